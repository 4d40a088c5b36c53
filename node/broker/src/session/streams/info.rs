//! Describes streams and consumers.

use std::sync::Arc;

use wiber_protocol::pattern::Pattern;
use wiber_state::{Key, RowTable, Selector};

use super::Stream;
use crate::{
    jetstream::{
        config::{ConsumerConfig, StreamConfig},
        error::ApiError,
    },
    session::Session,
};

/// The totals of the streams that a user is allowed to see. Also holds the cluster's limits.
#[derive(Default)]
pub struct Totals {
    pub streams: usize,
    pub consumers: usize,
    pub messages: u64,
    pub bytes: u64,
    pub max_streams: usize,
    pub max_consumers: usize,
}

/// A stream's description. Times are cluster times, in microseconds since the Unix epoch.
pub struct StreamInfo {
    pub config: StreamConfig,
    pub created_us: i64,
    pub messages: u64,
    pub bytes: u64,
    pub subjects: u64,
    pub consumers: usize,
    /// The sequence and the time of the oldest message.
    pub first: (u64, Option<i64>),
    /// The sequence and the time of the newest message, even if that message is deleted.
    pub last: (u64, Option<i64>),
    /// Whether the cluster has other members.
    pub is_replicated: bool,
}

/// A consumer's description. `delivered` and `ack_floor` are
/// `((delivery count, stream sequence), time of the last change)`.
pub struct ConsumerInfo {
    pub config: ConsumerConfig,
    pub created_us: i64,
    pub delivered: ((u64, u64), Option<i64>),
    pub ack_floor: ((u64, u64), Option<i64>),
    pub unacknowledged: u64,
    pub redelivered: usize,
    pub undelivered: u64,
    /// The pulls that wait on this node.
    pub waiting_pulls: usize,
}

impl Session {
    /// Returns the totals over the streams, from this node's local state.
    pub fn stream_totals(&self) -> Totals {
        let mut totals = Totals::default();
        let Some(replica) = self.broker.replica() else {
            return totals;
        };
        let state = replica.state();
        (totals.max_streams, totals.max_consumers) = (state.max_streams(), state.max_consumers());
        let listed = state
            .streams
            .iter()
            .filter(|(name, _)| self.rights.may_list(name));
        for (name, topic) in listed.filter_map(|(name, _)| Some((name, state.topics.get(name)?))) {
            totals.streams += 1;
            totals.consumers += state.consumers.nats_consumer_count(name);
            totals.messages += topic.records();
            totals.bytes += topic.bytes();
        }
        totals
    }
}

impl Stream<'_> {
    pub async fn info(&self) -> Result<StreamInfo, ApiError> {
        let (config, _) = self.config()?;
        let local_consumers = self.session.broker.consumers.local_names(self.name).len();
        let is_replicated = !self.replica.other_members().is_empty();
        let mut info = {
            let state = self.replica.state();
            let (stream, topic) = state.stream(self.name).ok_or(ApiError::NO_STREAM)?;
            let last = topic.high_watermark;
            StreamInfo {
                config,
                created_us: stream.created_us,
                messages: topic.records(),
                bytes: topic.bytes(),
                subjects: topic.table().map_or(0, RowTable::key_count),
                consumers: state.consumers.nats_consumer_count(self.name) + local_consumers,
                first: (topic.next_stored(0).unwrap_or(last + u64::from(last > 0)), None),
                last: (last, stream.last_us),
                is_replicated,
            }
        };
        if info.messages > 0 {
            let first = self.replica.read_offset(self.name, info.first.0).await?;
            info.first.1 = first.map(|record| record.corrected_us);
        }
        Ok(info)
    }

    /// Calls `visit` with each matching subject and its number of messages.
    pub async fn subjects(&self, filter: Pattern, mut visit: impl FnMut(&str, u64)) -> Result<(), ApiError> {
        // Listing subjects needs the right to read, because a subject is a record's key and so part of its content.
        self.require_read(Some(filter.as_str()))?;
        let filters = [filter];
        let selector = Selector::for_subjects(self.name, &filters);
        self.replica
            .visit_subjects(selector, |subject, versions| visit(subject, versions.count()))
            .await;
        Ok(())
    }

    /// Returns the sequence numbers of deleted messages. `searched` limits how many sequence numbers are checked,
    /// starting at the oldest stored message.
    pub fn deleted_sequences(&self, searched: usize) -> Option<Vec<u64>> {
        let state = self.replica.state();
        let topic = state.topics.get(self.name)?;
        let sequences = topic
            .next_stored(0)
            .into_iter()
            .flat_map(|first| first..=topic.high_watermark);
        let is_deleted = |offset: &u64| topic.next_stored(*offset) != Some(*offset);
        Some(sequences.take(searched).filter(is_deleted).collect())
    }

    pub fn consumer_names(&self) -> Result<Vec<Arc<str>>, ApiError> {
        let mut names = self.session.broker.consumers.local_names(self.name);
        let state = self.replica.state();
        state.streams.get(self.name).ok_or(ApiError::NO_STREAM)?;
        let replicated = state.consumers.of_topic(Key::nats(self.name, ""));
        names.extend(replicated.map(|(key, _)| key.name.clone()));
        names.sort();
        Ok(names)
    }

    pub async fn consumer_info(&self, name: &str) -> Result<ConsumerInfo, ApiError> {
        let consumers = &self.session.broker.consumers;
        let (searched, waiting_pulls) = (
            consumers.searched_offset(self.name, name),
            consumers.waiting_pulls(self.name, name),
        );
        let passed = self
            .replica
            .state()
            .skipped_waiting_count(&Key::nats(self.name, name));
        let (mut info, definition, newest_below, next) = self.with_consumer(name, |consumer| {
            let info = ConsumerInfo {
                config: ConsumerConfig::from_definition(&consumer.definition),
                created_us: consumer.nats.created_us,
                delivered: (consumer.progress.delivered, consumer.nats.delivered_us),
                ack_floor: (consumer.progress.ack_floor, consumer.nats.acknowledged_us),
                unacknowledged: consumer.pending_count(),
                redelivered: consumer.redelivered_count(),
                undelivered: passed,
                waiting_pulls,
            };
            (
                info,
                consumer.definition.clone(),
                consumer.newest_below(),
                consumer.next_offset(),
            )
        })?;
        if !self.shows_filters(name, &info.config) {
            info.config.hide_subjects();
        }
        let selector = Selector {
            newest_below,
            ..Selector::for_subjects(self.name, &definition.filters)
        };
        info.undelivered += self.replica.count_matching(selector, next.max(searched)).await.0;
        Ok(info)
    }
}
