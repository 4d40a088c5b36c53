//! Updates the consumers of a topic after records were deleted. This applies to NATS consumers, and from log format 4
//! on also to groups.
//!
//! A deleted message must not keep its key locked or count as pending. So after each log entry is applied, the
//! consumers compare their pending messages with the deleted offsets. If that is too much work at once, it is done
//! shortly afterwards in the background (a *sweep*).

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use wiber_protocol::{jobs::JobState, pattern::Pattern};

use super::{Consumers, summary::WITH_UNACKED};
use crate::{
    Topics,
    consumers::{
        compat::FormatRules,
        consumer::{Consumer, DeliveryGrant},
        context::Env,
        job::PendingPlace,
        key::{Key, Kind},
        parts::ledger::Ledger,
        selector::Selector,
        transition::Transition,
    },
    topic::{Purge, WorkBudget},
};

/// Limits the work of [`Consumers::update_deletion_counts`] for one log entry: a topic with more consumers than this is
/// skipped.
///
/// Likewise, a consumer is skipped if its waiting keys, lanes and cancelled jobs add up to more than
/// `MAX_RECOUNTED_ITEMS`.
const MAX_RECOUNTED_CONSUMERS: usize = 16;
const MAX_RECOUNTED_ITEMS: usize = 1_024;

impl Consumers {
    /// Tells a topic's consumers that records were deleted: those at `offsets`, and all below the topic's first offset.
    /// Groups end these jobs, and NATS consumers stop waiting for the acknowledgements.
    ///
    /// Returns the last delivery of each message that a NATS consumer was waiting for. If the budget `work` is too
    /// small, changes no consumer and returns `None`.
    pub(crate) fn forget_deleted_records(
        &mut self,
        name: &Arc<str>,
        offsets: &[u64],
        work: &mut WorkBudget,
        env: Env<'_>,
    ) -> Option<Vec<(Key, DeliveryGrant)>> {
        let (start, mut lost) = (env.topics.log_start_offset(name), Vec::new());
        for key in self.consumers_with_unacked(name) {
            work.try_spend(WorkBudget::REMOVAL_COST + offsets.len() as u64)
                .then_some(())?;
            let mut own = Vec::new();
            for offset in self
                .get(key)
                .into_iter()
                .flat_map(|of| of.find_deleted_messages(start, offsets))
            {
                if FormatRules::for_format(env.now.format).charges_all_work() {
                    work.try_spend(WorkBudget::VISIT_COST).then_some(())?;
                }
                if let Some(offset) = offset {
                    work.try_spend(2 * WorkBudget::REMOVAL_COST).then_some(())?;
                    own.push(offset);
                }
            }
            lost.extend((!own.is_empty()).then(|| (key.clone(), own)));
        }
        let mut grants = Vec::new();
        for (key, mut offsets) in lost {
            if key.kind == Kind::Group {
                offsets.sort_unstable();
                self.edit_and_dispatch(&key, env, |group, context| {
                    group.end_deleted_jobs(&offsets, context);
                });
                continue;
            }
            self.edit(&key, env, |consumer, context| {
                let forgotten = offsets
                    .iter()
                    .filter_map(|offset| consumer.apply_message_deletion(*offset, context));
                grants.extend(forgotten.map(|grant| (key.clone(), grant)));
            });
        }
        Some(grants)
    }

    /// Makes the NATS consumers forget a deleted message at once, as log format 2 requires.
    pub(crate) fn forget_message(&mut self, stream: &Arc<str>, offset: u64, env: Env<'_>) {
        for key in self.consumers_with_unacked(stream).cloned().collect::<Vec<_>>() {
            self.edit(&key, env, |consumer, context| {
                consumer.apply_transition(offset, Transition::Ended(JobState::Cancelled), context);
            });
        }
    }

    /// Returns the topics where some consumer still has a pending record below the topic's start offset, that is, a
    /// deleted record.
    pub(crate) fn topics_with_deleted_pending(&self, topics: &Topics) -> BTreeSet<Arc<str>> {
        let is_behind = |key: &&Key| {
            let first = self.get(key).and_then(|consumer| consumer.pending().first());
            first.is_some_and(|(offset, _)| *offset < topics.log_start_offset(&key.topic))
        };
        let busy = self.summary.sets[WITH_UNACKED].iter();
        busy.filter(is_behind).map(|key| key.topic.clone()).collect()
    }

    /// Tells a topic's groups which of their pending records have been deleted. Checks only the offsets below `end`.
    ///
    /// Returns false if the budget `work` runs out. `next` (a group's name) and `offset` then tell the next call where
    /// to continue.
    pub(crate) fn mark_deleted_jobs_lost(
        &mut self,
        name: &Arc<str>,
        (next, offset): (&mut Arc<str>, &mut u64),
        end: u64,
        work: &mut WorkBudget,
        env: Env<'_>,
    ) -> bool {
        let mut from = Bound::Included(Key::group(name.clone(), next.clone()));
        while let Some(key) = self.summary.sets[WITH_UNACKED]
            .range((from, Bound::Unbounded))
            .next()
            .cloned()
            && (key.kind, &key.topic) == (Kind::Group, name)
            && let Some((group, topic)) = self.get(&key).zip(env.topics.get(name))
        {
            let first = if key.name == *next { *offset } else { 0 };
            let (mut deleted, mut rest) = (
                Vec::new(),
                (!work.try_spend(WorkBudget::SEARCH_COST)).then_some(first),
            );
            for (&offset, pending) in group.pending().range(first..end) {
                if rest.is_some() || !work.try_spend(2 * WorkBudget::SEARCH_COST) {
                    rest = Some(offset);
                    break;
                }
                if pending.is_affected_by_deletion() && topic.record_size(offset).is_none() {
                    deleted.push(offset);
                    work.spend(WorkBudget::REMOVAL_COST);
                }
            }
            if !deleted.is_empty() {
                self.edit_and_dispatch(&key, env, |group, context| {
                    group.end_deleted_jobs(&deleted, context);
                });
            }
            if let Some(rest) = rest {
                (*next, *offset) = (key.name, rest);
                return false;
            }
            from = Bound::Excluded(key);
        }
        true
    }

    /// Cancels the jobs that were sent back from the dead letters (redriven), if they match the purge.
    ///
    /// Returns false if the budget `work` runs out. `next` (a consumer) and the offset [`Purge::next`] then tell the
    /// next call where to continue.
    pub(crate) fn purge_redriven(
        &mut self,
        next: &mut Key,
        purge: &mut Purge,
        work: &mut WorkBudget,
        env: Env<'_>,
    ) -> bool {
        let mut from = Bound::Included(next.clone());
        while let Some(key) = self.summary.sets[WITH_UNACKED]
            .range((from, Bound::Unbounded))
            .next()
            .cloned()
            && key.topic == next.topic
            && let Some(consumer) = self.get(&key)
        {
            let first = if key == *next { purge.next } else { 0 };
            let (mut selected, mut rest) = (
                Vec::new(),
                (!work.try_spend(WorkBudget::VISIT_COST)).then_some(first),
            );
            let end = if consumer.pending().has_redriven() {
                purge.before
            } else {
                first
            };
            let source = consumer.source(&key, env.topics);
            for (&offset, pending) in consumer.pending().range(first..end) {
                if rest.is_some() || !work.try_spend(WorkBudget::SEARCH_COST + purge.filter_work()) {
                    rest = Some(offset);
                    break;
                }
                if pending.copy.is_some()
                    && pending.place != PendingPlace::Parked
                    && purge.selects(source.record_key(offset, pending.copy).map(AsRef::as_ref))
                {
                    selected.push(offset);
                    work.spend(WorkBudget::REMOVAL_COST);
                }
            }
            if !selected.is_empty() {
                self.edit_and_dispatch(&key, env, |consumer, context| {
                    consumer.cancel_purged_redrives(&selected, context);
                });
            }
            if let Some(rest) = rest {
                (*next, purge.next) = (key, rest);
                return false;
            }
            from = Bound::Excluded(key);
        }
        true
    }

    /// Makes the consumers of a stream stop waiting for deleted messages. After a purge, pass the purged subjects as
    /// `purged`: the consumers then also skip past the purged messages.
    ///
    /// Returns false if the budget `work` runs out. `next` (a consumer's name) and `offset` then tell the next call
    /// where to continue.
    pub(crate) fn forget_deleted_pending(
        &mut self,
        stream: &Arc<str>,
        next: &mut Arc<str>,
        offset: &mut u64,
        purged: Option<&Pattern>,
        work: &mut WorkBudget,
        env: Env<'_>,
    ) -> bool {
        let firsts =
            purged.and_then(|subjects| Some((subjects, first_offsets(env.topics, stream, subjects)?)));
        let mut from = Bound::Included(Key::nats(stream.clone(), next.clone()));
        loop {
            let following = self
                .starting_at(from.as_ref())
                .next()
                .map(|(key, consumer)| (key.clone(), consumer.pending_count() + consumer.kept_count()));
            let Some((key, pending)) = following.filter(|(key, _)| key.topic == *stream) else {
                break;
            };
            from = Bound::Excluded(key.clone());
            if pending == 0 && firsts.is_none() && work.try_spend(WorkBudget::SEARCH_COST) {
                continue;
            }
            let first = if key.name == *next { *offset } else { 0 };
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                (*next, *offset) = (key.name, first);
                return false;
            }

            let rest = self.edit(&key, env, |consumer, context| {
                let filters = &consumer.definition.filters;
                let moved = firsts.and_then(|(subjects, [of_all, of_subjects])| {
                    let is_covered =
                        !filters.is_empty() && filters.iter().all(|filter| subjects.covers(filter.as_str()));
                    let is_touched =
                        filters.is_empty() || filters.iter().any(|filter| filter.overlaps(subjects));
                    let to = if is_covered { of_subjects } else { of_all };
                    is_touched.then(|| (to, consumer.ack_floor_after_purge(to, context.source)))
                });
                let rest = consumer.forget_deleted(first, work, context);
                if let Some((to, floor)) = moved.filter(|_| rest.is_none()) {
                    consumer.advance_past_purge(to, floor);
                }
                rest
            });
            if let Some(rest) = rest.flatten() {
                (*next, *offset) = (key.name, rest);
                return false;
            }
        }
        true
    }
}

impl Consumers {
    /// Updates the counts of lost and cancelled jobs in a topic's consumers, unless that is too much work.
    ///
    /// Call this both before and after a request deletes records. The first call counts all earlier deletions as lost,
    /// so that the second counts only the request's own deletions as cancelled.
    pub(crate) fn update_deletion_counts(&mut self, name: &Arc<str>, topics: &Topics) {
        self.update_deletion_counts_if(name, topics, |seen, sums| seen != sums);
    }

    /// Like [`Self::update_deletion_counts`], but updates only the consumers whose count of lost records is out of date.
    pub(crate) fn update_lost_counts(&mut self, name: &Arc<str>, topics: &Topics) {
        self.update_deletion_counts_if(name, topics, |seen, sums| seen.0 != sums.0);
    }

    fn update_deletion_counts_if(
        &mut self,
        name: &Arc<str>,
        topics: &Topics,
        is_behind: fn((u64, u64), (u64, u64)) -> bool,
    ) {
        let Some(topic) = topics.get(name).filter(|_| !self.is_empty()) else {
            return;
        };
        let (sums, all) = (topic.lost_and_cancelled(), || self.on_topic(name));
        let is_due = |consumer: &Consumer| {
            consumer
                .ledger
                .as_deref()
                .map(Ledger::last_deletion_counts)
                .is_some_and(|seen| is_behind(seen, sums))
                && !consumer.backlog.may_count_deleted_jobs()
                && consumer.backlog.counting_work() <= MAX_RECOUNTED_ITEMS
        };
        let few = all().take(if all().nth(MAX_RECOUNTED_CONSUMERS).is_none() {
            MAX_RECOUNTED_CONSUMERS
        } else {
            0
        });
        let keys: Vec<_> = few
            .filter(|(_, of)| is_due(of))
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            self.update(&key, |consumer, _| {
                consumer.count_deleted_jobs(consumer.source(&key, topics));
            });
        }
    }
}

/// Returns the offset of the stream's first message, and the offset of its first message that matches `subjects`. Both
/// are lower bounds: the true offsets can be higher.
fn first_offsets(topics: &Topics, stream: &str, subjects: &Pattern) -> Option<[u64; 2]> {
    const MAX_VISITS: usize = 1_024;
    let topic = topics.get(stream)?;
    let mut visits = Selector::for_subjects(stream, std::slice::from_ref(subjects))
        .scan(topic, 0)
        .enumerate();
    let matching = visits
        .find(|(at, (_, size))| size.is_some() || *at == MAX_VISITS)
        .map(|(_, (offset, _))| offset);
    Some([topic.next_stored(0), matching].map(|first| first.unwrap_or(topic.high_watermark + 1)))
}
