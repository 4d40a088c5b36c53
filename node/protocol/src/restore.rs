//! Restoring topics from a backup: what `wiber restore --topic` sends to `POST /restore`.
//!
//! A restore is a series of numbered records. The state machine accepts each number once and in order, so any request
//! can be repeated on any node. Only `wiber_state` interprets the records.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    codec::{Compact, Fixed},
    wire,
};

/// The log format that restored topics and [`crate::upkeep::Upkeep::Gap`] need.
pub const RESTORE_FORMAT: u32 = 5;

/// Marks a record as a part of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// A random number that names the restore.
    pub token: u64,
    /// The record's position in the restore, from 0, or [`Self::ABORT`].
    pub number: u64,
    /// The cluster time at which a node received the record. A message itself keeps the times of its publish.
    pub arrived_us: i64,
    pub part: Bytes,
}

impl Restored {
    /// The number of the record that deletes what an unfinished restore has stored.
    pub const ABORT: u64 = u64::MAX;
}

/// The body of a restore request, of at most [`crate::import::MAX_REQUEST_BYTES`]. A request without batches only asks
/// whether this user can restore topics into this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Encoded batches. Each is committed after the one before.
    pub batches: Vec<Bytes>,
}

/// The answer to a request: the current state of its restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The restore has not begun, or is given up.
    Absent,
    Unfinished(Begun),
    Complete,
}

/// The log entry that began a restore, and the replicated clock there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    pub log_index: u64,
    pub clock_ms: u64,
    /// The number of records in the existing topics that the restore has deleted.
    pub replaced: u64,
}

wire! { Compact:
    struct Restored { token, number, arrived_us, part as Fixed }
    struct Request { batches as Fixed }
    struct Begun { log_index, clock_ms, replaced }
}
