//! The fields of a NATS message that concern its expiry or a schedule. They need log format 3.

use crate::codec::Compact;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub life: Life,
    /// When a schedule is next due, as cluster time in microseconds since the Unix epoch.
    ///
    /// It is set on the message that defines the schedule, and on each message that the schedule publishes. Only the
    /// latter have `fulfils` set.
    pub due_us: Option<i64>,
    /// If set, storing this message also deletes the schedule on the given subject.
    pub ends_schedule: Option<String>,
    pub fulfils: Option<Fulfilment>,
}

/// How a record expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Life {
    /// The record expires by the rules of its topic.
    #[default]
    Plain,
    /// The record expires alone: when its time to live ends, older records of its key stay.
    Alone,
    /// Like `Alone`. In addition, no delete marker is published when the record expires.
    Marker,
    /// The record never expires, not even by `max_age`.
    Lasting,
}

/// The kinds of messages that the leader must publish by itself, without a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderTaskKind {
    Schedule,
    Marker,
    Advisory,
}

/// Identifies the pending task that the leader completes by publishing this message. The message is a scheduled
/// message, a delete marker or an advisory. It is refused if the task is no longer pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fulfilment {
    pub kind: LeaderTaskKind,
    /// If `kind` is `Schedule`, the offset of the schedule. Otherwise the same as `serial`.
    pub number: u64,
    /// A number that identifies this task. No other task of the leader ever gets the same number.
    pub serial: u64,
}

impl Life {
    pub const ALL: [Self; 4] = [Self::Plain, Self::Alone, Self::Marker, Self::Lasting];
}

crate::wire! { Compact:
    struct Timing { life, due_us, ends_schedule, fulfils }
    enum Life [Plain, Alone, Marker, Lasting]
    struct Fulfilment { kind, number, serial }
    enum LeaderTaskKind [Schedule, Marker, Advisory]
}
