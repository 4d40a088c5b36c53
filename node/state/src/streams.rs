//! The replicated state of NATS streams: their definitions, their clock, and the work that is queued for the leader. A
//! stream's messages are stored elsewhere, as the records of the stream's topic.

mod advisory;
mod changes;
mod cluster_time;
mod copies;
mod form;
mod interest;
mod leader_tasks;

mod news;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use wiber_protocol::{pattern::Pattern, stream_op::StreamDefinition};

pub(crate) use self::changes::{ChangeResult, require};
pub use self::{
    advisory::Advisory,
    copies::StreamCopy,
    leader_tasks::{LeaderAction, LeaderTask, LeaderTaskName, LeaderTasks},
    news::StreamEvent,
};
use crate::{Consumers, Invariant, Kind, Topics, invariant::CheckResult};

// Maximum number of streams. This limit and the next must be the same on every node.
pub(crate) const MAX_STREAMS: usize = 4_096;
/// Maximum number of subjects in the definitions of all streams.
pub const MAX_STREAM_SUBJECTS: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    /// The index of the log entry that created the stream. A stream that is deleted and created again with the same
    /// name has a new id.
    pub id: u64,
    /// The log entry that last defined the stream.
    pub revision: u64,
    /// The cluster time of the creation, in microseconds since the Unix epoch.
    pub created_us: i64,
    pub definition: Arc<StreamDefinition>,
    /// The id of the newest message, or empty if the publisher set no id. When that message is erased, this field holds
    /// a hash of the id instead (see [`hashed_id`]).
    pub(crate) last_id: String,
    /// The cluster time of the newest message. The value stays even after that message is deleted.
    pub last_us: Option<i64>,
}

/// The prefix that marks a hashed id. No real id has it, because a NATS header cannot contain a newline.
const HASHED_ID_PREFIX: char = '\n';

/// Returns the hash that replaces the id of an erased message. A publisher can require a certain id for the stream's
/// last message, and the hash lets the stream still check that condition.
fn hashed_id(id: &str) -> String {
    format!(
        "{HASHED_ID_PREFIX}{}",
        &blake3::hash(id.as_bytes()).to_hex()[..32]
    )
}

impl Stream {
    /// Returns the id of the newest message, unless it was erased.
    pub fn last_id(&self) -> Option<&str> {
        Some(&*self.last_id).filter(|id| !id.starts_with(HASHED_ID_PREFIX))
    }

    pub(crate) fn has_last_id(&self, id: &str) -> bool {
        self.last_id == id || (self.last_id().is_none() && self.last_id == hashed_id(id))
    }
}

/// All streams, by the name of their topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    by_name: BTreeMap<Arc<str>, Stream>,
    /// The last log entry that defined or deleted a stream.
    pub streams_revision: u64,
    /// The last log entry that defined or deleted a consumer.
    pub consumers_revision: u64,
    pub(crate) time: cluster_time::ClusterTime,
    /// Maps a topic to the time of its next *review*. In a review, the topic's consumers check whether any of their
    /// pending messages were deleted. See `consumers/all/losses.rs`.
    pub(crate) reviews: BTreeMap<Arc<str>, u64>,
    pub(crate) copies: BTreeMap<Arc<str>, StreamCopy>,
    /// The last sequence number given to a NATS advisory (an event message) or to a task queued for the leader.
    last_serial: u64,
    /// `(subject pattern, stream)` for each stream that stores NATS advisories (event messages). This field and the
    /// next are computed by `update_derived_fields`.
    listeners: Vec<(Pattern, Arc<str>)>,
    pub(crate) longest_window_ms: u64,
    /// The tasks that are waiting for the leader to run them. Unlike the other fields, they are saved incrementally:
    /// each index segment stores only the changes.
    pub tasks: LeaderTasks,
    /// The events of the current entry, to be sent to core NATS subscribers.
    pub(crate) news: Vec<StreamEvent>,
}

impl Streams {
    pub fn get(&self, name: &str) -> Option<&Stream> {
        self.by_name.get(name)
    }

    /// Returns whether `name` is a stream in which acknowledgements delete messages.
    pub fn deletes_consumed(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|stream| stream.definition.deletes_consumed())
    }

    pub fn keeps_by_interest(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|stream| stream.definition.rules.by_interest)
    }

    /// Returns a copy for a checkpoint. It omits `tasks`, which are saved separately, and `news`, which is never saved.
    pub(crate) fn without_tasks(&self) -> Self {
        Self {
            by_name: self.by_name.clone(),
            reviews: self.reviews.clone(),
            copies: self.copies.clone(),
            listeners: self.listeners.clone(),
            tasks: LeaderTasks::default(),
            news: Vec::new(),
            ..*self
        }
    }

    /// Replaces `last_id` with its hash in each stream whose newest message is deleted, so that the id's text is
    /// erased.
    pub(crate) fn erase_last_ids(&mut self, topics: &Topics) {
        for (name, stream) in &mut self.by_name {
            let is_stored = topics
                .get(name)
                .is_some_and(|topic| topic.record_size(topic.high_watermark).is_some());
            if let Some(id) = stream.last_id().filter(|id| !id.is_empty() && !is_stored) {
                stream.last_id = hashed_id(id);
            }
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Recomputes `listeners` and `longest_window_ms` from the streams' definitions.
    fn update_derived_fields(&mut self) {
        (self.listeners, self.longest_window_ms) = Default::default();
        for (name, Stream { definition, .. }) in &self.by_name {
            let events = definition
                .subjects
                .iter()
                .filter(|subject| subject.as_str().starts_with("$JS.EVENT."));
            self.listeners
                .extend(events.map(|subject| (subject.clone(), name.clone())));
            self.longest_window_ms = self.longest_window_ms.max(definition.duplicate_window_ms);
        }
    }

    /// Returns the streams, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Stream)> {
        self.by_name.iter()
    }

    /// Returns the approximate memory use in bytes, without the definitions, which clones share.
    pub(super) fn size_bytes(&self) -> usize {
        self.by_name.len() * size_of::<Stream>()
    }

    /// Deletes the stream `name`. For a plain topic, only drops its entry in `reviews`, and keeps the topic.
    pub(super) fn remove(&mut self, log_index: u64, name: &str) {
        self.reviews.remove(name);
        self.copies.remove(name);
        if self.by_name.remove(name).is_some() {
            (self.streams_revision, self.consumers_revision) = (log_index, log_index);
            self.update_derived_fields();
        }
    }

    pub(super) fn check(&self, topics: &Topics, consumers: &Consumers) -> CheckResult {
        for name in self.by_name.keys() {
            Invariant::Streams.require(topics.existing(name).is_some(), &[name])?;
        }
        for (name, copy) in &self.copies {
            Invariant::Streams.require(copy.last <= topics.high_watermark(name), &[name])?;
        }
        let nats = consumers
            .starting_at(Bound::Unbounded)
            .filter(|(key, _)| key.kind == Kind::Nats);
        let of_tasks = self.tasks.by_name.keys().map(|(stream, ..)| stream);
        for name in nats
            .map(|(key, _)| &key.topic)
            .chain(of_tasks)
            .chain(self.copies.keys())
        {
            Invariant::Streams.require(self.get(name).is_some(), &[name])?;
        }
        let mut rebuilt = self.without_tasks();
        rebuilt.update_derived_fields();
        Invariant::Streams.require(rebuilt == self.without_tasks(), &[])?;
        Invariant::LeaderTasks.require(self.tasks == LeaderTasks::new(self.tasks.by_name.clone()), &[])
    }
}
