//! Imports a stream from `nats-server`. Defines the requests that `wiber import --from` sends to a node, and the
//! records that the node writes to the log. Importing needs log format 4.
//!
//! An import can be repeated to bring the copy up to date; each round is called a *pass*. The copy keeps the source's
//! sequence numbers, so this works only while nothing else stores messages in it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    codec::{Compact, Fixed},
    stream_op::ConsumerDefinition,
    wire,
};

/// The log format that an import needs.
pub const IMPORT_FORMAT: u32 = 4;
/// Maximum size of an encoded [`Request`].
pub const MAX_REQUEST_BYTES: usize = 16 << 20;
/// The highest sequence number that a stream may have. It stays below 2^53, up to which JavaScript's numbers are exact.
pub const MAX_SEQUENCE: u64 = 1 << 52;
/// Maximum number of unacknowledged messages that an imported consumer tracks. Messages beyond this limit are delivered
/// as if they were new.
pub const MAX_UNACKNOWLEDGED: usize = 65_536;

/// The kind of an imported record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Imported {
    /// A copied message. `age_ms` is its age at the time of the import.
    Message { age_ms: u64 },
    /// A placeholder for a message that the source has deleted. It fills the offset, because a topic's records in one
    /// log entry must have consecutive offsets.
    Gap,
}

/// The log record for one step of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a record has its operation in a box")]
pub enum ImportOp {
    /// Begins a round of copying. The stream must either be a copy of the same source, or never have stored a message.
    /// The source is identified by its creation time, `created_us`.
    Begin {
        created_us: i64,
    },
    /// Skips sequence numbers: the stream's last sequence number, now `end`, becomes `last`.
    Skip {
        end: u64,
        last: u64,
    },
    Delete {
        offsets: Vec<u64>,
    },
    /// Creates or replaces a consumer.
    Consumer {
        name: String,
        definition: ConsumerDefinition,
        position: Position,
    },
    /// Ends a round of copying. `last_us` is the time of the source's last message.
    End {
        last_us: Option<i64>,
    },
}

/// The position of a consumer. Each pair is (delivery number, stream sequence).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub created_us: i64,
    pub delivered: (u64, u64),
    pub ack_floor: (u64, u64),
    /// Sorted by sequence.
    pub unacknowledged: Vec<Unacknowledged>,
    /// The messages that have reached `max_deliver`.
    pub given_up: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unacknowledged {
    pub offset: u64,
    /// The consumer's sequence number for the first delivery of this message.
    pub delivery: u64,
    pub attempts: u64,
    /// The message is delivered again after this time.
    pub wait_ms: u64,
}

/// The body of `POST /import` on the admin port. Every request can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub stream: String,
    /// The creation time of the source, which distinguishes it from other streams with the same name.
    pub created_us: i64,
    pub step: Step,
}

/// The steps of an import pass, in their order. Configurations are the JSON of `nats-server`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A dry run that changes nothing. The remarks in the answer say which settings Wiber refuses.
    Check { config: String, consumers: Vec<String> },
    /// Deletes the stream's copy from an earlier import, if this import cannot continue it.
    Discard,
    /// Creates the stream unless it exists, and begins a round of copying.
    Begin { config: String },
    /// Deletes the messages in these inclusive ranges of sequence numbers.
    Delete { ranges: Vec<(u64, u64)> },
    /// Applies the source's current configuration to the stream.
    Configure { config: String },
    /// Stores the messages that the copy lacks. `messages` contains all of the source's messages between `after` and
    /// `last`.
    Append {
        after: u64,
        messages: Vec<Message>,
        last: u64,
    },
    /// Copies these consumers. The answer's `remarks` warn about any consumer that will deliver acknowledged messages
    /// again.
    Consumers { consumers: Vec<SourceConsumer> },
    /// Deletes all durable consumers except the listed ones, and ends this round of copying.
    End {
        consumers: Vec<String>,
        last_us: Option<i64>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    pub sequence: u64,
    pub time_us: i64,
    pub subject: String,
    /// The block of headers. It may be empty.
    pub headers: Bytes,
    pub body: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceConsumer {
    pub config: String,
    pub position: Position,
    /// If set, the source has reported only the number of unacknowledged messages. All delivered messages above the
    /// acknowledgement floor then count as unacknowledged.
    pub unacknowledged_count: Option<u64>,
}

/// The state of the copied stream after a step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub last: u64,
    pub messages: u64,
    /// Whether the import can continue with this copy. False if Wiber has added a message of its own to the copy, such
    /// as a scheduled message or an advisory, since the last round of copying.
    pub can_continue: bool,
    pub max_message_bytes: u64,
    pub remarks: Vec<String>,
    /// The index of the last log entry that the node has applied, or `None` if the node is too old to report it. The
    /// client needs it for the header [`crate::revocation::HEADER_CONNECTION`].
    pub applied_index: Option<u64>,
}

wire! { Compact:
    enum Imported { 0 => Message { age_ms }, 1 => Gap }
    enum ImportOp {
        0 => Begin { created_us },
        1 => Skip { end, last },
        2 => Delete { offsets },
        3 => Consumer { name, definition, position },
        4 => End { last_us },
    }
    struct Position { created_us, delivered, ack_floor, unacknowledged, given_up }
    struct Unacknowledged { offset, delivery, attempts, wait_ms }
    struct Request { stream, created_us, step }
    enum Step {
        0 => Check { config, consumers },
        1 => Discard,
        2 => Begin { config },
        3 => Delete { ranges },
        4 => Configure { config },
        5 => Append { after, messages, last },
        6 => Consumers { consumers },
        7 => End { consumers, last_us },
    }
    struct Message { sequence, time_us, subject, headers as Fixed, body as Fixed }
    struct SourceConsumer { config, position, unacknowledged_count }
}
