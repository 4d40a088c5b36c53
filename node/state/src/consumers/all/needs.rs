//! Decides whether any consumer still needs a stored record. Topics with `retention: done` and NATS streams with
//! interest retention ask before they delete a record. A schedule asks to learn whether its last job is unfinished.

use std::{
    ops::Bound,
    sync::{Arc, LazyLock},
};

use wiber_protocol::stream_op::AckPolicy;

use super::{Consumers, summary::UNFILTERED};
use crate::{
    Topics,
    consumers::{
        consumer::Consumer,
        context::RecordSource,
        job::PendingPlace,
        key::{Key, Kind},
    },
    mutant::{self, Mutant},
    topic::WorkBudget,
};

static NO_NAME: LazyLock<Arc<str>> = LazyLock::new(|| "".into());

impl Consumer {
    /// Returns whether the consumer still needs the record at `offset`. A NATS consumer also needs a message that has
    /// used up its attempts: no dead letter holds a copy, so the original must be kept.
    fn needs(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let is_open = self
            .pending()
            .get(&offset)
            .map(|pending| pending.place != PendingPlace::Parked);
        is_open.unwrap_or_else(|| {
            self.nats.kept_offsets().contains(&offset) || self.backlog.awaits_first_delivery(offset, source)
        })
    }
}

impl Consumers {
    /// Returns the groups and then the NATS consumers of a topic.
    pub fn on_topic<'a>(&'a self, topic: &'a Arc<str>) -> impl Iterator<Item = (&'a Key, &'a Consumer)> {
        self.starting_at(Bound::Included(&Key::group(topic.clone(), NO_NAME.clone())))
            .take_while(move |(key, _)| key.topic == *topic)
    }

    /// Returns whether some consumer still has to process the record at `offset`.
    ///
    /// A deleted record counts only while a worker is running it. A record that has used up its attempts at a NATS
    /// consumer does not count, because a schedule would otherwise wait for it for ever.
    pub fn is_needed(&self, topics: &Topics, topic: &Arc<str>, offset: u64) -> bool {
        let is_stored = topics
            .get(topic)
            .is_some_and(|of| of.record_size(offset).is_some());
        self.on_topic(topic).any(|(key, consumer)| {
            match consumer.pending().get(&offset).map(|pending| pending.place) {
                Some(PendingPlace::Held) => true,
                Some(PendingPlace::Parked) => false,
                Some(
                    PendingPlace::Waiting | PendingPlace::Queued | PendingPlace::Due | PendingPlace::Watched,
                ) => is_stored,
                None => {
                    is_stored
                        && consumer
                            .backlog
                            .awaits_first_delivery(offset, consumer.source(key, topics))
                }
            }
        })
    }

    /// Returns whether any consumer needs the record at `offset`. Skips consumers whose filters cannot match the
    /// record's key.
    ///
    /// The search starts at the consumer whose name follows `after`, because consumers often acknowledge in the order
    /// of their names. If `a` has just acknowledged the record, `b` then still needs it, and the first check ends the
    /// search.
    pub(crate) fn any_needs(
        &self,
        topics: &Topics,
        topic: &Arc<str>,
        offset: u64,
        after: Option<&Key>,
        work: &mut WorkBudget,
    ) -> bool {
        let row = topics.table(topic).and_then(|table| table.get(offset));
        let subject = row.and_then(|row| row.key()).unwrap_or(topic);
        let behind = |kind| {
            after
                .filter(|after| after.kind == kind)
                .map_or(&*NO_NAME, |after| &after.name)
        };
        let (first, last) = (
            Key::group(topic.clone(), NO_NAME.clone()),
            Key::group(topic.clone(), behind(Kind::Group).clone()),
        );
        let plain = &self.summary.sets[UNFILTERED];
        let later = plain.range((Bound::Excluded(&last), Bound::Unbounded));
        let plain = later
            .take_while(|key| key.topic == *topic)
            .chain(plain.range(&first..=&last))
            .cloned();
        let filtered = [Kind::Group, Kind::Nats].into_iter().flat_map(|kind| {
            let names = self.filters[kind as usize].candidates_for_subject(topic, subject, behind(kind));
            names.map(move |name| Key {
                topic: topic.clone(),
                kind,
                name: name.clone(),
            })
        });
        plain.chain(filtered).any(|key| {
            work.spend(WorkBudget::SEARCH_COST);
            self.get(&key)
                .is_some_and(|consumer| consumer.needs(offset, consumer.source(&key, topics)))
        })
    }

    /// Returns whether any consumer has finished processing the stored record at `offset`. A consumer that was created
    /// at a later offset, or moved there, has only skipped the record and does not count.
    pub(crate) fn any_has_ended(
        &self,
        topics: &Topics,
        topic: &Arc<str>,
        offset: u64,
        work: &mut WorkBudget,
    ) -> bool {
        self.on_topic(topic).any(|(key, consumer)| {
            work.spend(WorkBudget::SEARCH_COST);
            let source = consumer.source(key, topics);
            let first = consumer
                .ledger
                .as_ref()
                .map_or(u64::MAX, |ledger| ledger.start_offset());
            consumer.definition.ack_policy != AckPolicy::None
                && (offset >= first.max(consumer.newest_below())
                    || mutant::is_broken(Mutant::SkippedCountsAsDone))
                && consumer.backlog.selects(offset, source)
                && !consumer.needs(offset, source)
        })
    }

    /// Returns whether any NATS consumer has yet to deliver the message at `offset`, or awaits its acknowledgement.
    /// Streams with interest-based retention keep such a message.
    ///
    /// The search starts after the consumer named `after`. Pass `None` for a new message, which counts as needed by
    /// every consumer whose filter matches.
    pub(crate) fn any_nats_consumer_needs(
        &self,
        topics: &Topics,
        stream: &Arc<str>,
        offset: u64,
        after: Option<&str>,
        work: &mut WorkBudget,
    ) -> bool {
        let row = topics.table(stream).and_then(|table| table.get(offset));
        let subject = row.and_then(|row| row.key()).unwrap_or(stream);
        let mut names = self.filters[Kind::Nats as usize].candidates_for_subject(
            stream,
            subject,
            after.unwrap_or_default(),
        );
        names.any(|name| {
            work.spend(WorkBudget::SEARCH_COST);
            let key = Key::nats(stream.clone(), name.clone());
            self.get(&key).is_some_and(|consumer| {
                let is_open = consumer.nats.kept_offsets().contains(&offset)
                    || consumer
                        .pending()
                        .get(&offset)
                        .is_some_and(|pending| pending.copy.is_none());
                let is_needed = after.is_none()
                    || (is_open && !mutant::is_broken(Mutant::InterestIgnoresPending))
                    || (consumer
                        .backlog
                        .is_still_in_backlog(offset, consumer.source(&key, topics))
                        && !consumer.backlog.is_cancelled_ahead(offset));
                is_needed && consumer.selector(stream).matches(subject)
            })
        })
    }
}
