//! Checks and changes the definitions of streams.

use std::sync::Arc;

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    stream_op::{ConsumerDefinition, StreamDefinition, StreamRefusal},
};

use super::{MAX_STREAM_SUBJECTS, Stream, Streams};
use crate::{Consumers, Invariant, Key, Topic, Topics, mutant, now::Now, overlaps::PatternSet};

pub(crate) type ChangeResult = Result<(), PublishOutcome>;

pub(crate) fn require(condition: bool, refusal: StreamRefusal) -> ChangeResult {
    condition.then_some(()).ok_or(PublishOutcome::Stream(refusal))
}

impl Streams {
    /// Checks whether `definition` is allowed for the stream `name`. `replaces` is the revision that the request
    /// expects the stream to have, or 0 for a new stream. `max_streams` is the cluster's limit.
    pub(crate) fn check_definition(
        &self,
        name: &str,
        definition: &StreamDefinition,
        replaces: u64,
        topics: &Topics,
        max_streams: usize,
    ) -> ChangeResult {
        let revision = self.get(name).map_or(0, |stream| stream.revision);
        require(revision == replaces, StreamRefusal::Outdated)?;
        let without_key = topics.get(name).and_then(Topic::newest_untracked);
        require(
            !definition.is_work_queue || revision > 0 || without_key.is_none(),
            StreamRefusal::WorkQueueNeedsKeys,
        )?;
        // Refuse to create a stream with retention by interest on a topic that already has records. That retention
        // deletes every record that no consumer needs. A new stream has no consumers, so it would delete all the
        // records.
        let has_records = topics.get(name).is_some_and(|topic| topic.records() > 0);
        require(
            !(definition.rules.by_interest && revision == 0 && has_records),
            StreamRefusal::TopicHasOtherLimits,
        )?;
        let (mut streams, mut subjects) = (1, definition.subjects.len());
        let own = PatternSet::from_patterns(&definition.subjects);
        for (_, other) in self.iter().filter(|(other, _)| ***other != *name) {
            let theirs = &other.definition.subjects;
            require(!own.overlaps(theirs), StreamRefusal::SubjectsOverlap)?;
            (streams, subjects) = (streams + 1, subjects + theirs.len());
        }
        require(
            streams <= max_streams && subjects <= MAX_STREAM_SUBJECTS,
            StreamRefusal::TooManyStreams,
        )
    }

    /// Creates or redefines a stream. Returns true if the stream already existed and did not use interest retention.
    pub(crate) fn define(
        &mut self,
        record: &Record,
        definition: &StreamDefinition,
        topics: &mut Topics,
        now: Now,
    ) -> bool {
        let (name, rules, log_index) = (&record.topic, definition.rules, now.log_index);
        let old = self.get(name).map(|old| old.definition.rules);
        if rules.by_cluster_time || (old.is_none() && now.format.at_least(3)) {
            let downtime_ms = self.time.downtime_ms;
            topics.edit(name, log_index, |topic| {
                topic.start_aging_by_cluster_time(downtime_ms);
            });
        }
        let definition = Arc::new(definition.clone());
        let stream = self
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
        self.streams_revision = log_index;
        if !mutant::is_invariant_broken(Invariant::Streams) {
            self.update_derived_fields();
        }
        old.is_some_and(|old| !old.by_interest)
    }

    /// Checks whether the new definition is allowed for the consumer `key`. `revisions` is the `[stream revision,
    /// consumer revision]` that the request expects.
    pub(crate) fn check_consumer(
        &self,
        key: &Key,
        definition: &ConsumerDefinition,
        revisions: [u64; 2],
        consumers: &Consumers,
        max_consumers: usize,
    ) -> ChangeResult {
        let stream = self.get(&key.topic).ok_or(PublishOutcome::NoSuchTopic)?;
        let revision = consumers.get(key).map_or(0, |consumer| consumer.revision);
        require([stream.revision, revision] == revisions, StreamRefusal::Outdated)?;
        let (count, most) = (
            consumers.nats_consumer_count(&key.topic) as u64,
            stream.definition.max_consumers,
        );
        let has_room = consumers.len() < max_consumers && most.is_none_or(|most| count < most);
        require(has_room || revision > 0, StreamRefusal::TooManyConsumers)?;
        let overlaps =
            stream.definition.is_work_queue && consumers.filters_may_overlap(key, &definition.filters);
        require(!overlaps, StreamRefusal::FiltersOverlap)
    }

    /// Notes that `record` is the newest message of its stream, and returns the stream's definition. Returns `None` if
    /// the topic is not a stream.
    pub(crate) fn record_newest_message(&mut self, record: &Record) -> Option<&StreamDefinition> {
        let stream = self.by_name.get_mut(&record.topic)?;
        let extras = record.extras();
        if extras.imported().is_none() && extras.timing().is_none_or(|timing| timing.fulfils.is_none()) {
            self.copies.remove(&record.topic);
        }
        stream.last_us = Some(record.corrected_us);
        stream.last_id.clear();
        if record.client_id {
            stream.last_id.push_str(&record.id);
        }
        Some(&stream.definition)
    }
}
