//! Changes to streams and their consumers (`docs/reference/nats.md`). Each change is a record in the stream's topic.
//!
//! A *stream* is a topic that stores the NATS messages of some subjects. A message's subject is the key of its record,
//! and its sequence is the offset. A *consumer* tracks which messages were delivered and acknowledged.

mod form;
pub mod import;
#[cfg(test)]
mod tests;
mod timing;

use bytes::Bytes;

use self::import::{IMPORT_FORMAT, ImportOp, Imported};
pub use self::timing::{Fulfilment, LeaderTaskKind, Life, Timing};
use crate::{
    pattern::Pattern,
    settings::GroupPolicy,
    topic_op::TopicSettings,
    work::{OnExhausted, Order},
};

/// The stream-specific settings. The other settings of a stream are stored with its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamDefinition {
    pub subjects: Vec<Pattern>,
    /// The deduplication window: a repeated message id counts as a duplicate for this many milliseconds of the
    /// replicated clock.
    pub duplicate_window_ms: u64,
    pub max_consumers: Option<u64>,
    /// Whether new messages are refused for a subject that already has `keep_per_key` messages.
    pub refuses_full_subjects: bool,
    /// Whether the stream refuses all messages.
    pub is_sealed: bool,
    /// Whether an acknowledgement deletes its message.
    pub is_work_queue: bool,
    pub rules: StreamRules,
    /// The configuration as clients see it, in JSON. Applying the log never reads it.
    pub config: String,
}

/// Stream settings that need log format 3 if any of them differs from its default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct StreamRules {
    /// Whether a message is deleted once no consumer needs it.
    pub by_interest: bool,
    /// Whether to measure message ages in cluster time. Matters only for a stream from before log format 3, because
    /// newer streams always do so.
    pub by_cluster_time: bool,
    /// Whether the stream publishes a marker message on a subject when the subject's last message expires.
    pub has_markers: bool,
    /// Whether stored messages are also sent to the subscribers of another subject.
    pub republishes: bool,
    /// Whether the stream uses any further setting that needs log format 3. Older nodes would ignore such a setting.
    pub is_extended: bool,
}

/// Which messages an acknowledgement covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AckPolicy {
    /// Messages need no acknowledgement.
    #[default]
    None,
    /// The message and all earlier ones.
    All,
    /// Only the message.
    Explicit,
}

/// The definition of a group or a NATS consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerDefinition {
    /// The settings that groups and NATS consumers have in common. In a NATS consumer, `max_deliveries` is 0 for no
    /// limit.
    pub settings: GroupPolicy,
    /// Which messages to deliver: the subject filters of a NATS consumer, or the `keys` setting of a group. An empty
    /// list selects all messages.
    pub filters: Vec<Pattern>,
    pub ack_policy: AckPolicy,
    /// The acknowledgement timeouts for the second and later delivery attempts, if they differ from the first timeout.
    /// The last value applies to all further attempts.
    pub later_timeouts_ms: Vec<u64>,
    /// Maximum number of unacknowledged messages. At this limit, the consumer delivers no new message.
    pub max_pending: u64,
    /// The consumer is deleted when nobody has used it for this long.
    pub inactive_ms: Option<u64>,
    /// Whether messages go to a subscription instead of waiting for requests.
    pub is_push: bool,
    pub rules: WorkRules,
    /// The configuration as clients see it, in JSON. Applying the log never reads it.
    pub config: String,
}

/// Consumer settings that need log format 3 if any of them differs from its default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkRules {
    /// Whether an exhausted or rejected record is copied to the dead-letter topic.
    pub has_dead_letters: bool,
    /// How long the consumer stays paused after it is defined. A paused consumer counts as in use.
    pub pause_ms: u64,
    /// The percentage of acknowledgements that cause an advisory.
    pub sample_percent: u64,
}

/// Where a new consumer starts to deliver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerStart {
    pub offset: u64,
    /// Below this offset, only the newest message of each subject is delivered.
    pub newest_below: u64,
}

/// A receiver's answer to a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    Done,
    /// The message is never delivered again. Before log format 3, this answer affects only this message, even if
    /// acknowledgements also cover earlier ones.
    Terminate,
    /// The message is delivered again after this many milliseconds.
    Retry(u64),
    /// The acknowledgement timeout begins again.
    InProgress,
    /// Undoes the delivery attempt with this number. The attempt was counted, but its receiver had already left.
    Unsent(u64),
}

/// A node's request for the next messages of a consumer. The state machine selects the messages when it applies the
/// request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryRequest {
    /// The request has no effect unless the consumer has this revision.
    pub revision: u64,
    /// The consumer can skip ahead to this offset. The node has checked that no undelivered message for the consumer
    /// lies below it.
    pub skip_to: u64,
    pub count: u64,
    /// Identifies the task that waits for the messages.
    pub receiver: u64,
}

/// A change to a stream. A *revision* is the index of the log entry that last defined a stream or a consumer. A change
/// is refused unless its `replaces` is the current revision. A stream or consumer that does not exist has revision 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamOp {
    /// Creates or updates the stream. If the topic already exists, a new stream adopts it. Otherwise the stream begins
    /// at `first_offset`.
    Define {
        definition: StreamDefinition,
        settings: TopicSettings,
        first_offset: u64,
        replaces: u64,
    },
    /// Deletes the stream with its topic.
    Delete,
    /// Deletes the messages below the offset `before` that match `filter`, except for the newest `keep`.
    Purge {
        filter: Option<Pattern>,
        before: u64,
        keep: u64,
    },
    DeleteMessage {
        offset: u64,
    },
    /// Reports the current cluster time. The time is the timestamp of the record that carries this change. Needs log
    /// format 3.
    Tick,
    /// Changes the consumer with this name.
    Consumer(String, ConsumerOp),
    Import(ImportOp),
}

/// A change to a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a record has its operation in a box")]
pub enum ConsumerOp {
    /// Creates or updates the consumer.
    ///
    /// For an update in log format 3, `start` is the offset below which all messages that matched the old filters have
    /// been delivered.
    Define {
        definition: ConsumerDefinition,
        start: ConsumerStart,
        replaces: u64,
        /// The stream's revision at the time when `start` was computed.
        stream_revision: u64,
    },
    Delete,
    Deliver(DeliveryRequest),
    /// The receivers' answers, each with its message's offset. An empty list only marks the consumer as in use.
    Acknowledge(Vec<(u64, Ack)>),
    /// [`Ack::Terminate`] with the worker's reason. It needs log format 3.
    Terminate {
        offset: u64,
        reason: String,
    },
    /// Discards the state of all deliveries, and resumes at `offset`. Needs log format 3.
    Reset {
        offset: u64,
        replaces: u64,
    },
}

/// The older messages that a message replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollup {
    /// The new message replaces the earlier messages with a matching subject.
    Subject,
    All,
}

/// The fields of a record that a NATS client has published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamMessage {
    /// The NATS header block as it arrived. `None` if the same bytes can be rebuilt from the record's headers.
    pub header_block: Option<Bytes>,
    /// The message is stored only if the stream's newest message has this id.
    pub expect_id: Option<String>,
    /// A pattern and an offset. The message is stored only if the newest message matching the pattern is at that
    /// offset. Offset 0 requires that no message matches.
    pub expect_subject: Option<(Pattern, u64)>,
    pub rollup: Option<Rollup>,
    /// The message's expiry and schedule fields. A message with this field set needs log format 3.
    pub timing: Option<Box<Timing>>,
    /// Set if the record was imported from another server. The record then keeps that server's timestamp.
    pub imported: Option<Imported>,
}

/// A stream-specific reason to refuse a message or a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRefusal {
    /// The stream or the consumer has changed since the sender read it. The sender must read it again.
    Outdated,
    SubjectsOverlap,
    TooManyStreams,
    TooManyConsumers,
    /// Another consumer of the work queue already receives some of the same subjects.
    FiltersOverlap,
    NoSuchMessage,
    /// The record has no key, so it can be deleted only when it is the oldest in its topic.
    MessageHasNoKey,
    Sealed,
    WrongLastId,
    MaxMessages,
    MaxBytes,
    MaxMessagesOfSubject,
    /// A wildcard matches too many subjects, either in a publish condition (`expect_subject`) or in a rollup.
    WideWildcard,
    /// A work queue cannot delete a record that has no key. So it refuses such records, and cannot be created on a
    /// topic that already contains any.
    WorkQueueNeedsKeys,
    /// The new stream would take over a topic that has records. That needs the same limits as the topic's, and rules
    /// out retention by interest.
    TopicHasOtherLimits,
}

impl StreamDefinition {
    /// Returns whether acknowledgements delete messages.
    pub fn deletes_consumed(&self) -> bool {
        self.is_work_queue || self.rules.by_interest
    }
}

impl ConsumerDefinition {
    /// Returns the acknowledgement timeout of each delivery attempt. The last one also applies to all later attempts.
    pub fn ack_timeouts_ms(&self) -> impl Iterator<Item = u64> {
        std::iter::once(self.settings.ack_timeout_ms).chain(self.later_timeouts_ms.iter().copied())
    }

    pub fn ack_timeout_ms(&self, attempt: u64) -> u64 {
        let timeouts = (1..=attempt.max(1)).zip(self.ack_timeouts_ms());
        timeouts.last().map_or(0, |(_, timeout_ms)| timeout_ms)
    }

    pub fn max_deliveries(&self) -> Option<u64> {
        Some(self.settings.max_deliveries).filter(|max| *max > 0)
    }

    /// Returns whether the consumer is ordered by key, so that at most one record per key is pending.
    pub fn by_key(&self) -> bool {
        self.settings.order == Order::Key
    }

    /// Returns whether a job's key stays locked after the job has become a dead letter.
    pub fn holds(&self) -> bool {
        self.settings.on_exhausted == OnExhausted::Hold
    }

    fn log_format(&self) -> u32 {
        let has_rules = self.rules != WorkRules::default()
            || self.by_key()
            || self.holds()
            || !self.settings.backoff_ms.is_empty();
        self.settings
            .chosen()
            .log_format()
            .max(if has_rules { 3 } else { 2 })
    }
}

impl StreamOp {
    /// Returns the oldest log format that can store the change.
    pub(crate) fn log_format(&self) -> u32 {
        match self {
            Self::Define { definition, .. } if definition.rules != StreamRules::default() => 3,
            Self::Consumer(_, ConsumerOp::Define { definition, .. }) => definition.log_format(),
            Self::Tick | Self::Consumer(_, ConsumerOp::Terminate { .. } | ConsumerOp::Reset { .. }) => 3,
            Self::Import(_) => IMPORT_FORMAT,
            _ => 2,
        }
    }
}
