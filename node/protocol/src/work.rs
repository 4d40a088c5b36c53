//! The documents of job queues (`docs/work.md`): the settings of a group, and the answers to workers.

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use crate::settings::{
    ACK_TIMEOUT_MS, GroupChanges, GroupConfig, MAX_BACKOFF_STEPS, MAX_DELAY_MS, MAX_DELIVERIES, OnExhausted,
    Order,
};

/// A worker's error is cut to this many of its last bytes.
pub const MAX_ERROR_BYTES: usize = 1_024;
/// The default retry delays of Wiber's worker loops, for a group without a backoff: the first applies after the first
/// failure, and so on. The last delay repeats.
pub const DEFAULT_BACKOFF_MS: [u64; 7] = [1_000, 5_000, 30_000, 120_000, 600_000, 1_800_000, 3_600_000];
/// Maximum number of records of one pull.
pub const MAX_PULL_RECORDS: u64 = 1_024;
/// The longest wait of one pull.
pub const MAX_PULL_WAIT_MS: u64 = 300_000;
/// Maximum number of dead letters that one request names.
pub const MAX_NAMED_LETTERS: usize = 10_000;
/// Maximum length of a receipt's text.
pub const MAX_RECEIPT_BYTES: usize = 256;

/// The dead letters that a redrive or a drop concerns.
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
    /// The number of dead letters that cannot be redriven, because their topic has begun at offset 1 again.
    pub outdated: u64,
    /// The number of dead jobs that were not redriven, because other jobs have their unique names.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub skipped: u64,
    /// Whether the request stopped early, because the group has too many pending records. Repeat it later.
    pub is_full: bool,
    /// If set, the request has used up its time. The next one continues with these offsets of the dead-letter topic.
    pub rest: Option<Range<u64>>,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

/// The last acknowledgement, nack, rejection or deferral that has taken effect with a receipt.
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
    /// When the message is expected, in milliseconds since the Unix epoch. A delay does not run while the cluster is down.
    pub due_ms: i64,
    /// The size of the body.
    pub bytes: u64,
}

/// Returns the delay after the failure of this attempt, or `None` if `backoff_ms` is empty.
pub fn backoff_after(attempt: u64, backoff_ms: &[u64]) -> Option<u64> {
    (1..=attempt).zip(backoff_ms).last().map(|(_, ms)| *ms)
}

/// Returns as much of a worker's error as is stored: its end, where a traceback has the cause.
pub fn stored_error(error: &str) -> &str {
    &error[error.ceil_char_boundary(error.len().saturating_sub(MAX_ERROR_BYTES))..]
}

/// Returns the offset of the record that a receipt names. Programs outside Wiber must treat receipts as opaque.
#[doc(hidden)]
pub fn receipt_offset(receipt: &str) -> Option<u64> {
    u64::from_str_radix(receipt.split('-').nth(2)?, 16).ok()
}
