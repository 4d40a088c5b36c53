//! The replicated state of the streams of NATS clients. A stream's messages are the records of its topic, so this state
//! has only the definitions and the consumers.

mod changes;
mod consumer;
mod form;
mod messages;
mod selector;
#[cfg(test)]
mod tests;
mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::stream_op::StreamDefinition;

pub use self::{
    consumer::{Consumer, Delivery, Grant, Plan},
    selector::Selector,
};

// These limits must be the same on every node.
pub const MAX_STREAMS: usize = 1_000;
/// Maximum number of subjects in the definitions of all streams.
pub const MAX_STREAM_SUBJECTS: usize = 10_000;
pub const MAX_CONSUMERS: usize = 1_000;
/// While all consumers together wait for this many acknowledgements, only those with few pending messages deliver
/// new ones.
const MAX_PENDING: u64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    /// The log entry that created the stream. It tells the stream from a deleted one of the same name.
    pub id: u64,
    /// The log entry that last defined the stream.
    pub revision: u64,
    /// The cluster time of the creation, in microseconds since the Unix epoch.
    pub created_us: i64,
    pub definition: Arc<StreamDefinition>,
    /// The id of the newest message. Empty if its publisher chose none.
    pub last_id: String,
    /// The cluster time of the newest message, even if that is deleted.
    pub last_us: Option<i64>,
    /// A checkpoint shares the consumers, and each is copied at its next change.
    pub consumers: BTreeMap<Arc<str>, Arc<Consumer>>,
}

/// All streams, by the name of their topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    by_name: BTreeMap<Arc<str>, Stream>,
    /// The last log entry that defined or deleted a stream.
    pub streams_revision: u64,
    /// The last log entry that defined or deleted a consumer.
    pub consumers_revision: u64,
    consumer_count: usize,
    /// The number of messages that wait for an acknowledgement.
    pending: u64,
    /// The time at which each unused consumer is deleted, with its stream and its name.
    expiries: BTreeSet<(u64, Arc<str>, Arc<str>)>,
}

impl Streams {
    pub fn get(&self, name: &str) -> Option<&Stream> {
        self.by_name.get(name)
    }

    pub fn consumer(&self, stream: &str, name: &str) -> Option<&Consumer> {
        self.get(stream)?.consumers.get(name).map(Arc::as_ref)
    }

    pub fn is_work_queue(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|stream| stream.definition.is_work_queue)
    }

    /// Returns the streams, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Stream)> {
        self.by_name.iter()
    }

    /// Returns how many more messages may wait for an acknowledgement in the cluster.
    pub fn pending_room(&self) -> u64 {
        MAX_PENDING.saturating_sub(self.pending)
    }

    /// Returns the approximate memory use in bytes, without the definitions, which clones share.
    pub(super) fn size_bytes(&self) -> usize {
        const BYTES_PER_PENDING: usize = 80;
        self.by_name.len() * size_of::<Stream>()
            + self.consumer_count * size_of::<Consumer>()
            + usize::try_from(self.pending).unwrap_or_default() * BYTES_PER_PENDING
    }

    /// Returns the time of the replicated clock at which the next unused consumer is deleted.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(due_ms, ..)| *due_ms)
    }

    /// Deletes the consumers that were unused for too long.
    pub(super) fn expire(&mut self, log_index: u64, clock_ms: u64) {
        while let Some((_, stream, name)) = self
            .expiries
            .first()
            .filter(|(due_ms, ..)| *due_ms <= clock_ms)
            .cloned()
        {
            self.take_consumer(&stream, &name);
            self.consumers_revision = log_index;
        }
    }

    /// Deletes a stream with its consumers, if the topic `name` is one.
    pub(super) fn remove(&mut self, log_index: u64, name: &Arc<str>) {
        let Some(stream) = self.get(name) else { return };
        for consumer in stream.consumers.keys().cloned().collect::<Vec<_>>() {
            self.take_consumer(name, &consumer);
        }
        self.by_name.remove(name);
        (self.streams_revision, self.consumers_revision) = (log_index, log_index);
    }

    /// Removes a consumer. Every change takes the consumer out and puts it back, which keeps the totals up to date.
    fn take_consumer(&mut self, stream: &Arc<str>, name: &str) -> Option<(Arc<str>, Consumer)> {
        let (name, consumer) = self.by_name.get_mut(stream)?.consumers.remove_entry(name)?;
        self.consumer_count -= 1;
        self.pending -= consumer.pending_count();
        if let Some(due_ms) = consumer.expiry_ms() {
            self.expiries.remove(&(due_ms, stream.clone(), name.clone()));
        }
        Some((name, Arc::unwrap_or_clone(consumer)))
    }

    fn put_consumer(&mut self, stream: &Arc<str>, name: Arc<str>, consumer: Consumer) {
        let Some(known) = self.by_name.get_mut(stream) else {
            return;
        };
        self.consumer_count += 1;
        self.pending += consumer.pending_count();
        let expiry = consumer
            .expiry_ms()
            .map(|due_ms| (due_ms, stream.clone(), name.clone()));
        self.expiries.extend(expiry);
        known.consumers.insert(name, Arc::new(consumer));
    }
}
