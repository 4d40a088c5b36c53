//! Applies changes to streams.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    rpc::PublishOutcome,
    stream_op::{StreamDefinition, StreamOp, StreamRefusal},
    topic_op::{TopicOp, TopicSettings},
};

use super::{MAX_STREAM_SUBJECTS, Stream};
use crate::{
    Delivery, State, Topic,
    sweeps::Unfinished,
    topic::{Keys, Purge},
};

pub(super) type Changed = Result<(), PublishOutcome>;

pub(super) fn require(condition: bool, refusal: StreamRefusal) -> Changed {
    condition.then_some(()).ok_or(PublishOutcome::Stream(refusal))
}

/// Patterns by their text before the first wildcard. Two patterns overlap only if one such text begins with the other, so
/// thousands of subjects need not be compared pair by pair.
pub(super) struct ByPrefix<'a>(BTreeMap<&'a str, Vec<&'a Pattern>>);

impl<'a> ByPrefix<'a> {
    pub(super) fn of(patterns: &'a [Pattern]) -> Self {
        let mut by_prefix = BTreeMap::<_, Vec<_>>::new();
        for pattern in patterns {
            by_prefix.entry(pattern.prefix()).or_default().push(pattern);
        }
        Self(by_prefix)
    }

    pub(super) fn overlaps(&self, others: &[Pattern]) -> bool {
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
            StreamOp::Tick => {
                self.tick(record);
                Ok(None)
            }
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
        // The stream has no consumer yet, so it would delete the records.
        let has_records = self.topics.get(name).is_some_and(|topic| topic.records() > 0);
        require(
            !(definition.rules.by_interest && revision == 0 && has_records),
            StreamRefusal::TopicHasOtherLimits,
        )?;
        let (mut streams, mut subjects) = (1, definition.subjects.len());
        let own = ByPrefix::of(&definition.subjects);
        for (_, other) in self.streams.iter().filter(|(other, _)| ***other != *name) {
            let theirs = &other.definition.subjects;
            require(!own.overlaps(theirs), StreamRefusal::SubjectsOverlap)?;
            (streams, subjects) = (streams + 1, subjects + theirs.len());
        }
        require(
            streams <= self.max_streams() && subjects <= MAX_STREAM_SUBJECTS,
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
        let (name, rules) = (&record.topic, definition.rules);
        let old = self.streams.get(name).map(|old| old.definition.rules);
        if rules.by_cluster_time || (old.is_none() && self.is_format_3) {
            let downtime_ms = self.streams.time.downtime_ms;
            self.topics
                .edit(name, log_index, |topic| topic.count_downtime(downtime_ms));
        }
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
        self.streams.derive();
        if old.is_some_and(|old| !old.by_interest) {
            self.review_interest(name);
        }
    }

    /// Returns the topic of a stream, unless its settings forbid deleting records.
    pub(super) fn deletable(&self, name: &str) -> Result<&Topic, PublishOutcome> {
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

    fn delete_message(&mut self, name: &Arc<str>, offset: u64) -> Changed {
        require(
            self.deletable(name)?.size_of(offset).is_some(),
            StreamRefusal::NoSuchMessage,
        )?;
        require(
            self.topics.edit(name, 0, |topic| topic.remove(offset)),
            StreamRefusal::MessageHasNoKey,
        )?;
        if !self.is_format_3 {
            for key in self.consumers.busy(name).cloned().collect::<Vec<_>>() {
                self.edit_consumer(&key, |consumer, context| consumer.finish(offset, context.source));
            }
        }
        Ok(())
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
