//! Read-only queries that combine several parts of the state.

mod chat;
pub(crate) mod deletions;
pub(crate) mod find;
pub(crate) mod jobs;
pub(crate) mod listing;
pub(crate) mod matching;
pub(crate) mod selection;
pub(crate) mod survey;
pub(crate) mod unread;

use std::sync::Arc;

use wiber_protocol::lanes::LaneList;

use crate::{ChoiceLimits, Consumer, DeliveryPlan, EntryNoteLookup, Key, State, Stream, Topic};

impl State {
    /// Returns whether this node's log contains all records that the state lists. If not, the node must not answer
    /// reads.
    ///
    /// Records are missing right after the node installs a snapshot. Later log entries bring copies of them, so the gap
    /// closes when the node has applied those entries.
    pub fn has_all_records(&self) -> bool {
        self.upkeep
            .cut_entry
            .is_none_or(|entry| entry < self.next_index())
    }

    /// Returns whether the node can serve reads now: it has all records, and no log entry is only partly applied.
    pub fn is_readable(&self) -> bool {
        self.has_all_records() && !self.has_entry_steps_left()
    }

    /// Returns when the state's next background work is due, by the replicated clock. Examples are expiring a record,
    /// forgetting a deleted topic and deleting an unused consumer.
    pub fn next_work_ms(&self) -> Option<u64> {
        self.topics
            .due_ms(self.streams.time.downtime_ms, self.upkeep.forget_until_ms)
            .into_iter()
            .chain(self.streams.reviews.values().copied())
            .chain(self.consumers.expiry_ms())
            .chain(self.jobs_due_ms())
            .chain((!self.sweeps.is_empty()).then_some(0))
            .chain(
                self.topics
                    .next_done()
                    .filter(|_| self.is_near_tracking_limit(0))
                    .map(|_| 0),
            )
            .min()
    }

    /// Checks whether the leader must write the cluster time to the log. If so, returns the name of a stream that needs
    /// this time to expire its messages.
    ///
    /// `time_us` is the cluster time as the leader measures it, and `clock_ms` is the replicated clock at the same
    /// moment.
    pub fn stream_needing_time(&self, clock_ms: u64, time_us: i64, error_us: u64) -> Option<&Arc<str>> {
        self.topics.any_aging_by_cluster_time().filter(|_| {
            !self
                .streams
                .time
                .agrees_with_measurement(clock_ms, time_us, error_us)
        })
    }

    /// Looks up the data needed to compute the offsets and Lamport times of a log entry's records. If the entry is
    /// deleted, uses the oldest remaining entry instead.
    pub fn entry_note(&self, log_index: u64) -> EntryNoteLookup {
        self.index.entry_note(log_index, self.lamport)
    }

    /// Returns whether the records of a topic are deleted when its consumers are done with them.
    pub fn deletes_consumed(&self, name: &str) -> bool {
        self.streams.deletes_consumed(name) || self.topics.get(name).is_some_and(Topic::deletes_done)
    }

    /// Converts a time of the replicated clock to the clock by which `topic` dates its records.
    pub fn topic_clock_ms(&self, topic: &Topic, clock_ms: u64) -> u64 {
        clock_ms + topic.clock_lead_ms(self.streams.time.downtime_ms)
    }

    /// Returns a stream and its topic.
    pub fn stream(&self, name: &str) -> Option<(&Stream, &Topic)> {
        self.streams.get(name).zip(self.topics.get(name))
    }

    /// Computes which records `consumer` would deliver at `now_ms`. The consumer need not be part of the replicated
    /// state.
    pub fn plan_deliveries(
        &self,
        key: &Key,
        consumer: &Consumer,
        now_ms: u64,
        wanted: ChoiceLimits,
    ) -> DeliveryPlan {
        let source = consumer.source(key, &self.topics);
        consumer.plan_deliveries(source, now_ms, wanted, self.consumers.shared_capacity())
    }

    /// Lists up to `limit` lanes of a consumer, starting after the lane name `after`. All times use the replicated
    /// clock.
    pub fn lanes(&self, key: &Key, now_ms: u64, after: &str, limit: usize) -> Option<LaneList> {
        let consumer = self.consumers.get(key)?;
        let source = consumer.source(key, &self.topics);
        Some(consumer.list_lanes(source, self.consumers.shared_capacity(), now_ms, after, limit))
    }

    /// Returns the consumer's position: the next offset that its search for new records will examine.
    pub fn position(&self, key: &Key, consumer: &Consumer) -> u64 {
        consumer.position(key, &self.topics)
    }

    /// Counts the records that a consumer has skipped for now, because they must wait for their key or lane.
    pub fn skipped_waiting_count(&self, key: &Key) -> u64 {
        let passed = |consumer: &Consumer| consumer.skipped_waiting_count(key, &self.topics);
        self.consumers.get(key).map_or(0, passed)
    }
}
