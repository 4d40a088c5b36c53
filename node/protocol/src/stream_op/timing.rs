//! The fields of a NATS message that concern its expiry or a schedule. They need log format 3.

use crate::codec::Compact;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub life: Life,
    /// The cluster time when a schedule is due, in microseconds since the Unix epoch. If `fulfils` is `None`, this
    /// message defines the schedule. If `fulfils` is set, this message is a run of a schedule, and `due_us` is the time
    /// of the next run.
    pub due_us: Option<i64>,
    /// Storing this message deletes the schedule on this subject.
    pub ends_schedule: Option<String>,
    pub fulfils: Option<Fulfilment>,
}

/// How a record expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Life {
    /// The record expires by the rules of its topic.
    #[default]
    Plain,
    /// When the record's time to live ends, older records of its key are not deleted with it.
    Alone,
    /// Like `Alone`, and no delete marker is published when the record expires.
    Marker,
    /// The record never expires, not even by `max_age`.
    Lasting,
}

/// The kinds of messages that the leader must publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderTaskKind {
    Schedule,
    Marker,
    Advisory,
}

/// Identifies the leader task (a scheduled message, marker or advisory) that this message completes. The message is
/// refused if the task is no longer pending in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fulfilment {
    pub kind: LeaderTaskKind,
    /// For a schedule, its offset. For any other task, the same as `serial`.
    pub number: u64,
    /// The task's unique number. It is never reused for another leader task.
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
