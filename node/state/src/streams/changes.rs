//! Applies changes to streams and consumers.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    rpc::PublishOutcome,
    stream_op::{ConsumerDefinition, ConsumerOp, StreamDefinition, StreamOp, StreamRefusal},
    topic_op::{TopicOp, TopicSettings},
};

use super::{MAX_STREAM_SUBJECTS, MAX_STREAMS, Stream};
use crate::{
    Consumer, Delivery, Key, Kind, State, Topic, Wanted,
    sweeps::Unfinished,
    topic::{Keys, Purge, Work},
};

type Changed = Result<(), PublishOutcome>;

fn require(condition: bool, refusal: StreamRefusal) -> Changed {
    condition.then_some(()).ok_or(PublishOutcome::Stream(refusal))
}

/// Patterns by their text before the first wildcard. Two patterns overlap only if one such text begins with the other, so
/// thousands of subjects need not be compared pair by pair.
struct ByPrefix<'a>(BTreeMap<&'a str, Vec<&'a Pattern>>);

impl<'a> ByPrefix<'a> {
    fn of(patterns: &'a [Pattern]) -> Self {
        let mut by_prefix = BTreeMap::<_, Vec<_>>::new();
        for pattern in patterns {
            by_prefix.entry(pattern.prefix()).or_default().push(pattern);
        }
        Self(by_prefix)
    }

    fn overlaps(&self, others: &[Pattern]) -> bool {
        others.iter().any(|other| {
            let prefix = other.prefix();
            let ends = std::iter::once(0).chain(prefix.match_indices('.').map(|(at, _)| at + 1));
            let shorter = ends.filter_map(|end| self.0.get(&prefix[..end]));
            let longer = self
                .0
                .range(prefix..)
                .take_while(|(own, _)| own.starts_with(prefix));
            let mut candidates = shorter.chain(longer.map(|(_, own)| own)).flatten();
            candidates.any(|own| own.overlaps(other))
        })
    }
}

impl State {
    /// Returns a stream and its topic.
    pub fn stream(&self, name: &str) -> Option<(&Stream, &Topic)> {
        self.streams.get(name).zip(self.topics.get(name))
    }

    /// Applies a change. The result of a request for messages is added to `deliveries`.
    pub(crate) fn change_stream(
        &mut self,
        log_index: u64,
        record: &Record,
        op: &StreamOp,
        deliveries: &mut Vec<Delivery>,
    ) -> PublishOutcome {
        if let Some(refusal) = self.format_refusal(record) {
            return refusal;
        }
        let name = &record.topic;
        let count = |state: &Self| state.topics.get(name).map_or(0, Topic::records);
        let before = count(self);
        let changed = match op {
            _ if self.sweeps.is_deleting(name) && !matches!(op, StreamOp::Delete) => {
                Err(PublishOutcome::TopicBusy)
            }
            StreamOp::Define {
                definition,
                settings,
                first_offset,
                replaces,
            } => self
                .check_stream(name, definition, *replaces)
                .and_then(|()| self.define_topic(log_index, name, settings, *first_offset))
                .map(|()| self.define_stream(log_index, record, definition))
                .map(|()| None),
            _ if self.streams.get(name).is_none() => Err(PublishOutcome::NoSuchTopic),
            StreamOp::Delete => self.try_change(log_index, name, &TopicOp::Delete),
            StreamOp::Purge { filter, before, keep } => {
                self.purge_stream(name, filter.as_ref(), *before, *keep)
            }
            StreamOp::DeleteMessage { offset } => self.delete_message(name, *offset).map(|()| None),
            StreamOp::Consumer(consumer, op) => self
                .change_consumer(log_index, record, consumer, op, deliveries)
                .map(|()| None),
        };
        match changed {
            Ok(unfinished) => self.change_outcome(before - count(self), unfinished),
            Err(refusal) => refusal,
        }
    }

    fn check_stream(&self, name: &str, definition: &StreamDefinition, replaces: u64) -> Changed {
        let revision = self.streams.get(name).map_or(0, |stream| stream.revision);
        require(revision == replaces, StreamRefusal::Outdated)?;
        let without_key = self.topics.get(name).and_then(Topic::newest_untracked);
        require(
            !definition.is_work_queue || revision > 0 || without_key.is_none(),
            StreamRefusal::WorkQueueNeedsKeys,
        )?;
        let (mut streams, mut subjects) = (1, definition.subjects.len());
        let own = ByPrefix::of(&definition.subjects);
        for (_, other) in self.streams.iter().filter(|(other, _)| ***other != *name) {
            let theirs = &other.definition.subjects;
            require(!own.overlaps(theirs), StreamRefusal::SubjectsOverlap)?;
            (streams, subjects) = (streams + 1, subjects + theirs.len());
        }
        require(
            streams <= MAX_STREAMS && subjects <= MAX_STREAM_SUBJECTS,
            StreamRefusal::TooManyStreams,
        )
    }

    fn define_topic(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        settings: &TopicSettings,
        first_offset: u64,
    ) -> Changed {
        let Some(topic) = self.topics.existing(name) else {
            let (settings, from_one) = (settings.clone(), true);
            self.try_change(log_index, name, &TopicOp::Create { settings, from_one })?;
            self.topics
                .edit(name, log_index, |topic| topic.begin_at(first_offset));
            return Ok(());
        };
        // A stream that has the name of a topic by accident must not delete the topic's records.
        let limits = |of: &TopicSettings| {
            let discard = of.max_bytes.or(of.max_records).map(|_| of.discard);
            (
                [of.max_age_ms, of.max_bytes, of.max_records, of.keep_per_key],
                discard,
            )
        };
        let is_takeover = self.streams.get(name).is_none() && topic.records() > 0;
        require(
            !is_takeover || limits(settings) == limits(topic.bounds()),
            StreamRefusal::TopicHasOtherLimits,
        )?;
        let settings = TopicSettings {
            // NATS has no such setting, so a NATS client must not lift it.
            deny_delete: topic.bounds().deny_delete,
            ..settings.clone()
        };
        self.topics
            .edit(name, log_index, |topic| topic.configure(settings));
        Ok(())
    }

    fn define_stream(&mut self, log_index: u64, record: &Record, definition: &StreamDefinition) {
        let definition = Arc::new(definition.clone());
        let stream = self
            .streams
            .by_name
            .entry(record.topic.clone())
            .or_insert_with(|| Stream {
                id: log_index,
                revision: log_index,
                created_us: record.corrected_us,
                definition: definition.clone(),
                last_id: String::new(),
                last_us: None,
            });
        (stream.revision, stream.definition) = (log_index, definition);
        self.streams.streams_revision = log_index;
    }

    /// Returns the topic of a stream, unless its settings forbid deleting records.
    fn deletable(&self, name: &str) -> Result<&Topic, PublishOutcome> {
        let topic = self.topics.get(name).filter(|topic| !topic.bounds().deny_delete);
        topic.ok_or(PublishOutcome::DeleteDenied)
    }

    fn purge_stream(
        &mut self,
        name: &Arc<str>,
        filter: Option<&Pattern>,
        before: u64,
        keep: u64,
    ) -> Result<Unfinished, PublishOutcome> {
        self.check_purge(name)?;
        let before = before.max(self.topics.log_start_offset(name));
        let keys = filter.cloned().map_or(Keys::All, Keys::Matching);
        Ok(self.purge(name, Purge::new(keys, before, keep), true))
    }

    /// Makes the consumers of a stream stop waiting for deleted messages, from the consumer `next` and its `offset` on.
    /// Returns false if `work` is used up first. Then the two say where to go on.
    pub(crate) fn forget_deleted_pending(
        &mut self,
        stream: &Arc<str>,
        next: &mut Arc<str>,
        offset: &mut u64,
        work: &mut Work,
    ) -> bool {
        let mut from = Bound::Included(Key::nats(stream.clone(), next.clone()));
        loop {
            let following = self
                .consumers
                .starting_at(from.as_ref())
                .next()
                .map(|(key, consumer)| (key.clone(), consumer.pending_count()));
            let Some((key, pending)) = following.filter(|(key, _)| key.topic == *stream) else {
                break;
            };
            from = Bound::Excluded(key.clone());
            if pending == 0 && work.take(Work::SEARCH) {
                continue;
            }
            let first = if key.name == *next { *offset } else { 0 };
            work.spend(Work::REMOVAL);
            let rest = self.edit_consumer(&key, |consumer, context| {
                consumer.forget_deleted(context.source, first, work)
            });
            if let Some(rest) = rest.flatten().or((pending == 0).then_some(0)) {
                (*next, *offset) = (key.name, rest);
                return false;
            }
        }
        true
    }

    /// Returns the consumers of a stream from `first` on that meet a condition.
    fn consumers_with(&self, first: Key, condition: impl Fn(&Consumer) -> bool) -> Vec<Key> {
        let met = self
            .consumers
            .of_topic(first)
            .filter(|(_, consumer)| condition(consumer));
        met.map(|(key, _)| key.clone()).collect()
    }

    fn delete_message(&mut self, name: &Arc<str>, offset: u64) -> Changed {
        require(
            self.deletable(name)?.size_of(offset).is_some(),
            StreamRefusal::NoSuchMessage,
        )?;
        require(
            self.topics.edit(name, 0, |topic| topic.remove(offset)),
            StreamRefusal::MessageHasNoKey,
        )?;
        let waits = |consumer: &Consumer| consumer.waits_for_original(offset);
        for key in self.consumers_with(Key::nats(name.clone(), ""), waits) {
            self.edit_consumer(&key, |consumer, context| consumer.finish(offset, context.source));
        }
        Ok(())
    }

    fn change_consumer(
        &mut self,
        log_index: u64,
        record: &Record,
        name: &str,
        op: &ConsumerOp,
        deliveries: &mut Vec<Delivery>,
    ) -> Changed {
        let (key, mut done) = (Key::nats(record.topic.clone(), name), Vec::new());
        if let ConsumerOp::Define {
            definition,
            start,
            replaces,
            stream_revision,
        } = op
        {
            self.check_consumer(&key, definition, [*stream_revision, *replaces])?;
            self.streams.consumers_revision = log_index;
            if *replaces == 0 {
                let mut consumer =
                    Consumer::new(log_index, record.corrected_us, definition.clone().into(), *start);
                consumer.active_ms = self.clock_ms;
                if self.is_format_3 {
                    consumer.start_receipts();
                }
                self.consumers.insert(key, consumer);
                return Ok(());
            }
        }
        let changed = self.edit_consumer(&key, |consumer, context| {
            consumer.active_ms = context.now_ms;
            match op {
                ConsumerOp::Define { definition, .. } => {
                    consumer.configure(definition.clone().into(), context);
                }
                ConsumerOp::Delete => {}
                ConsumerOp::Deliver(request) => {
                    let mut delivery = Delivery::default();
                    if consumer.revision == request.revision {
                        delivery =
                            consumer.serve(Wanted::records(request.count, request.skip_to), record, context);
                    }
                    deliveries.push(Delivery {
                        receiver: request.receiver,
                        ..delivery
                    });
                }
                ConsumerOp::Acknowledge(acks) => {
                    let finished = acks
                        .iter()
                        .filter(|(offset, ack)| consumer.acknowledge(*offset, *ack, context));
                    done.extend(finished.map(|(offset, _)| *offset));
                    if !acks.is_empty() {
                        consumer.acknowledged_us = Some(record.corrected_us);
                    }
                }
            }
        });
        changed.ok_or(PublishOutcome::NoSuchGroup)?;
        for offset in done {
            self.consumed(&key, offset);
        }
        if *op == ConsumerOp::Delete {
            self.consumers.remove(&key);
            self.streams.consumers_revision = log_index;
        }
        Ok(())
    }

    /// `revisions` are the expected ones of the stream and of the consumer.
    fn check_consumer(&self, key: &Key, definition: &ConsumerDefinition, revisions: [u64; 2]) -> Changed {
        let stream = self.streams.get(&key.topic).ok_or(PublishOutcome::NoSuchTopic)?;
        let revision = self.consumers.get(key).map_or(0, |consumer| consumer.revision);
        require([stream.revision, revision] == revisions, StreamRefusal::Outdated)?;
        let has_room = self.consumers.len() < self.max_consumers()
            && stream
                .definition
                .max_consumers
                .is_none_or(|max| (self.consumers.count_in(&key.topic) as u64) < max);
        require(has_room || revision > 0, StreamRefusal::TooManyConsumers)?;
        let by_prefix = ByPrefix::of(&definition.filters);
        let shares_subjects = |(other, consumer): (&Key, &Consumer)| {
            let (own, theirs) = (&definition.filters, &consumer.definition.filters);
            other != key && (own.is_empty() || theirs.is_empty() || by_prefix.overlaps(theirs))
        };
        let mut others = self.consumers.of_topic(Key::nats(key.topic.clone(), ""));
        require(
            !(stream.definition.is_work_queue && others.any(shares_subjects)),
            StreamRefusal::FiltersOverlap,
        )
    }

    /// Deletes a message of a work queue that its NATS consumer is done with.
    pub(crate) fn consumed(&mut self, key: &Key, offset: u64) {
        if key.kind == Kind::Nats
            && self.streams.is_work_queue(&key.topic)
            && self.deletable(&key.topic).is_ok()
        {
            self.topics.edit(&key.topic, 0, |topic| topic.remove(offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_prefixes_find_every_overlap(texts in proptest::collection::vec(r"((a|ab|\*)\.){0,2}(a|ab|\*|>)", 2..5)) {
            let patterns: Vec<_> = texts.iter().map(|text| Pattern::new(text).unwrap()).collect();
            let (own, other) = patterns.split_at(patterns.len() - 1);
            let expected = own.iter().any(|own| own.overlaps(&other[0]));
            prop_assert_eq!(ByPrefix::of(own).overlaps(other), expected);
        }
    }
}
