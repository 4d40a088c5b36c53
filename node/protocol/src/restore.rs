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
    /// When a node received this restore record, in cluster time. A restored message keeps its original publish times.
    pub arrived_us: i64,
    pub part: Bytes,
}

impl Restored {
    /// The `number` of an abort record. That record deletes everything that the unfinished restore has stored.
    pub const ABORT: u64 = u64::MAX;
}

/// The body of a restore request. Its size is at most [`crate::import::MAX_REQUEST_BYTES`]. A request without batches
/// only checks that the user can restore topics into this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Encoded batches. Each is committed after the one before.
    pub batches: Vec<Bytes>,
}

/// The answer to a request: the current state of its restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The restore has not begun, or was aborted.
    Absent,
    Unfinished(Begun),
    Complete,
}

/// The start of a restore: the index of its first log entry, and the replicated clock at that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    pub log_index: u64,
    pub clock_ms: u64,
    /// The number of records that the restore deleted from existing topics.
    pub replaced: u64,
}

wire! { Compact:
    struct Restored { token, number, arrived_us, part as Fixed }
    struct Request { batches as Fixed }
    struct Begun { log_index, clock_ms, replaced }
}
