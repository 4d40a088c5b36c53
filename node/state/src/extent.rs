//! Describes which log entries an index segment covers, and which records of each topic.

use std::sync::Arc;

use wiber_protocol::{codec::Compact, ids::LogId, wire};

/// The records of one topic in one log entry. Their offsets are consecutive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub base_offset: u64,
    pub log_index: u64,
}

/// The range of log entries that an index segment covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentMeta {
    pub first_index: u64,
    pub last: LogId,
    /// The total size of the encoded entries.
    pub bytes: u64,
    /// The total *weight* of the records in the entries: each record's body size plus a constant overhead, in bytes.
    pub weight: u64,
    /// The replicated clock after the last entry, in milliseconds.
    pub clock_ms: u64,
}

wire! { Compact: struct SegmentMeta { first_index, last, bytes, weight, clock_ms } }

/// The range of rows that belong to one topic in a sealed segment's `runs` table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRange {
    pub first: u32,
    pub count: u32,
}

/// The newest record of a topic: its offset, and the index of the log entry that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TopicEnd {
    pub name: Arc<str>,
    pub high_watermark: u64,
    pub last_log_index: u64,
}

/// The records of one topic in an index segment.
pub(super) struct SegmentTopic {
    pub base_offset: u64,
    pub bytes: u32,
    pub runs: RunRange,
}
