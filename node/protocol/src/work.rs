//! The documents of job queues (`docs/jobs/work.md`): the settings of a group, and the answers to workers.

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use crate::settings::{
    ACK_TIMEOUT_MS, GroupChanges, GroupConfig, MAX_BACKOFF_STEPS, MAX_DELAY_MS, MAX_DELIVERIES, OnExhausted,
    Order,
};

/// Maximum stored size of a worker's error, in bytes. A longer error is truncated at the start.
pub const MAX_ERROR_BYTES: usize = 1_024;
/// The retry delays that Wiber's worker loops use if the group has no backoff. The first delay follows the first
/// failure, and so on. The last delay applies to all further failures.
pub const DEFAULT_BACKOFF_MS: [u64; 7] = [1_000, 5_000, 30_000, 120_000, 600_000, 1_800_000, 3_600_000];
/// Maximum number of records of one pull.
pub const MAX_PULL_RECORDS: u64 = 1_024;
/// The longest wait of one pull.
pub const MAX_PULL_WAIT_MS: u64 = 300_000;
/// Maximum number of dead letters that one request names.
pub const MAX_NAMED_LETTERS: usize = 10_000;
/// Maximum length of a receipt's text.
pub const MAX_RECEIPT_BYTES: usize = 256;

/// Selects the dead letters to redrive or drop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Letters {
    /// All dead letters of the group that are neither redriven nor dropped.
    All,
    /// The dead letters at these offsets of the dead-letter topic.
    Offsets(Vec<u64>),
}

/// The result of a redrive or a drop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settled {
    /// The number of dead letters that this request has redriven or dropped.
    pub count: u64,
    /// The number of dead letters that cannot be redriven, because their original topic has restarted at offset 1.
    pub outdated: u64,
    /// The number of dead jobs that were not redriven, because other jobs now use their unique names.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub skipped: u64,
    /// Whether the request stopped early, because the group has too many pending records. Repeat it later.
    pub is_full: bool,
    /// Set if the request ran out of time. These offsets of the dead-letter topic are left for the next request.
    pub rest: Option<Range<u64>>,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

/// The last answer (acknowledgement, nack, rejection or deferral) that took effect for a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LastAnswer {
    /// An acknowledgement, or a finish.
    Acked,
    Nacked,
    Rejected,
    /// The node is certain that no answer has taken effect.
    Unanswered,
    /// The node does not know: the delivery is too old, or its group is gone.
    Unknown,
    Deferred,
}

/// A delayed message that is not due yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DelayedRecord {
    pub id: String,
    /// When the delayed message is expected to become due, in milliseconds since the Unix epoch. This is an estimate,
    /// because a delay pauses while the cluster is down.
    pub due_ms: i64,
    /// The size of the body.
    pub bytes: u64,
}

/// Returns the retry delay after attempt number `attempt` has failed. Returns `None` if `backoff_ms` is empty.
pub fn backoff_after(attempt: u64, backoff_ms: &[u64]) -> Option<u64> {
    (1..=attempt).zip(backoff_ms).last().map(|(_, ms)| *ms)
}

/// Returns the part of a worker's error that is stored: at most the last `MAX_ERROR_BYTES`. The end is kept because a
/// traceback ends with the cause.
pub fn stored_error(error: &str) -> &str {
    &error[error.ceil_char_boundary(error.len().saturating_sub(MAX_ERROR_BYTES))..]
}

/// Returns the offset of the record that a receipt names. Programs outside Wiber must treat receipts as opaque.
#[doc(hidden)]
pub fn receipt_offset(receipt: &str) -> Option<u64> {
    u64::from_str_radix(receipt.split('-').nth(2)?, 16).ok()
}
