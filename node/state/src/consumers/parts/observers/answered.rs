//! Remembers a worker's answer (such as an ack or a nack) to each recent delivery of a group.
//!
//! If the node's reply gets lost, the worker sends its answer again, and the node reports that the receipt has expired.
//! With this module, the worker can find out whether its first answer took effect.
//!
//! No decision of `apply` depends on the remembered answers, so they work in every log format. They are not saved, so a
//! node has only the answers that it has applied since it started.

use std::collections::BTreeMap;

use wiber_protocol::{work::LastAnswer, work_op::Verdict};

use crate::mutant::{self, Mutant};

/// These constants limit how many answers a group remembers. They count ranges: consecutive deliveries with the same
/// answer. Over its limit, a group forgets the oldest.
///
/// Each group gets an equal share of `CLUSTER_RANGE_BUDGET`, clamped to `FEWEST_RANGES..=MOST_RANGES`. It also gets one
/// range per pending record.
const FEWEST_RANGES: usize = 4;
const MOST_RANGES: usize = 4_096;
const CLUSTER_RANGE_BUDGET: usize = 131_072;

/// Maps the delivery numbers of one group to the workers' answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentAnswers {
    /// Runs of deliveries with the same answer: maps the first delivery number to `(last delivery number, answer)`. A
    /// group without failures has few runs.
    ranges: BTreeMap<u64, (u64, LastAnswer)>,
    /// Up to and including this delivery number, answers can be missing from `ranges`.
    incomplete_to: u64,
}

/// Always equal: the contents depend on when the node started, and must not make two states differ.
impl PartialEq for RecentAnswers {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentAnswers {}

impl RecentAnswers {
    /// Returns an empty value for a group that was just loaded. The answers to its first `deliveries` deliveries are
    /// unknown.
    pub(crate) fn unknown_up_to(deliveries: u64) -> Self {
        Self {
            ranges: BTreeMap::new(),
            incomplete_to: deliveries,
        }
    }

    /// Records a worker's accepted answer to `delivery`. The group's number of `pending` jobs and the cluster's number
    /// of `consumers` decide how much of the history of answers is kept.
    pub(crate) fn record_verdict(
        &mut self,
        delivery: u64,
        verdict: &Verdict,
        pending: usize,
        consumers: usize,
    ) {
        let answer = match verdict {
            Verdict::Ack => LastAnswer::Acked,
            Verdict::Nack { .. } => LastAnswer::Nacked,
            Verdict::Reject { .. } => LastAnswer::Rejected,
            Verdict::Defer { .. } => LastAnswer::Deferred,
            Verdict::Extend | Verdict::Unsent => return,
        };
        self.record_answer(delivery, answer);
        self.trim((CLUSTER_RANGE_BUDGET / consumers.max(1)).clamp(FEWEST_RANGES, MOST_RANGES) + pending);
    }

    fn range_of(&self, delivery: u64) -> Option<(u64, u64, LastAnswer)> {
        let (&first, &(last, answer)) = self.ranges.range(..=delivery).next_back()?;
        (delivery <= last).then_some((first, last, answer))
    }

    fn record_answer(&mut self, delivery: u64, answer: LastAnswer) {
        // Replace any earlier answer. A receipt stays valid for a while after a nack, so a delivery can have two
        // answers.
        if let Some((first, last, earlier)) = self.range_of(delivery) {
            self.ranges.remove(&first);
            let parts = [(first, delivery - 1), (delivery + 1, last)].into_iter();
            let parts = parts.filter(|(first, last)| first <= last);
            self.ranges
                .extend(parts.map(|(first, last)| (first, (last, earlier))));
        }
        let mut last = delivery;
        if let Some(&(end, _)) = self
            .ranges
            .get(&(delivery + 1))
            .filter(|(_, next)| *next == answer)
        {
            self.ranges.remove(&(delivery + 1));
            last = end;
        }
        match self.ranges.range_mut(..delivery).next_back() {
            Some((_, (end, previous))) if *end + 1 == delivery && *previous == answer => *end = last,
            _ => _ = self.ranges.insert(delivery, (last, answer)),
        }
    }

    pub(crate) fn answer_to(&self, delivery: u64) -> LastAnswer {
        match self.range_of(delivery) {
            Some((.., answer)) => answer,
            None if mutant::is_broken(Mutant::ExpiryTakenForAnswer) => LastAnswer::Acked,
            None if delivery > self.incomplete_to => LastAnswer::Unanswered,
            None => LastAnswer::Unknown,
        }
    }

    fn trim(&mut self, most: usize) {
        while self.ranges.len() > most
            && let Some((_, (last, _))) = self.ranges.pop_first()
        {
            self.incomplete_to = self.incomplete_to.max(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ANSWERS: [LastAnswer; 3] = [LastAnswer::Acked, LastAnswer::Nacked, LastAnswer::Rejected];

    proptest! {
        #[test]
        fn an_answer_is_told_truly_or_is_unknown(
            answers in prop::collection::vec((1_u64..20, prop::sample::select(&ANSWERS[..])), 0..60),
            most in 1_usize..30,
        ) {
            let (mut answered, mut all) = (RecentAnswers::default(), BTreeMap::new());
            for (delivery, answer) in answers {
                answered.record_answer(delivery, answer);
                answered.trim(most);
                all.insert(delivery, answer);
            }
            for delivery in 1..=20 {
                let (told, truth) = (answered.answer_to(delivery), all.get(&delivery).copied());
                let is_forgotten = told == LastAnswer::Unknown && most < 20;
                prop_assert!(is_forgotten || told == truth.unwrap_or(LastAnswer::Unanswered));
            }
        }
    }

    #[test]
    fn acknowledgements_in_any_order_become_one_range() {
        let mut answered = RecentAnswers::unknown_up_to(3);
        for delivery in [5, 9, 7, 6, 8] {
            answered.record_answer(delivery, LastAnswer::Acked);
        }
        assert_eq!(answered.ranges.len(), 1);
        assert_eq!(
            [3, 4].map(|delivery| answered.answer_to(delivery)),
            [LastAnswer::Unknown, LastAnswer::Unanswered]
        );
    }
}
