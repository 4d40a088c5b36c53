//! A part of one node's log, as `GET /log` on the admin port describes it. It contains no message body.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// Maximum number of entries in a [`LogPage`].
pub const PAGE_ENTRIES: u64 = 13;
/// Maximum number of segments in a [`LogPage`].
pub const PAGE_SEGMENTS: u64 = 5;

/// The entries and the segment files around one index of a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogPage {
    pub first_index: u64,
    pub last_index: u64,
    pub flushed_index: u64,
    pub commit_index: u64,
    /// At most 13 entries, in log order.
    pub entries: Vec<EntrySummary>,
    /// At most 5 segments, in log order.
    pub segments: Vec<SegmentSummary>,
}

/// A log entry without its payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EntrySummary {
    pub index: u64,
    pub term: u64,
    /// `records`, `blank`, `membership`, `limits`, `expire`, `chunk` or `cut`.
    pub kind: String,
    pub bytes: u64,
    pub records: u64,
    /// The topic of the first record.
    pub topic: Option<String>,
    /// The id of the first record, if it is a message.
    pub id: Option<String>,
    /// What the entry or its first record does, if it is not a message.
    pub detail: Option<String>,
}

/// A segment file of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SegmentSummary {
    pub first_index: u64,
    /// `null` for the segment that is being written.
    pub last_index: Option<u64>,
    /// The flushed size.
    pub bytes: u64,
}

/// Returns a window of at most `count` positions within `all`. The window is centred on `wanted`, and shifted if needed
/// to stay within `all`.
pub fn around(wanted: u64, all: RangeInclusive<u64>, count: u64) -> RangeInclusive<u64> {
    let (first, last) = all.into_inner();
    let start = wanted
        .saturating_sub(count / 2)
        .min(last.saturating_sub(count - 1))
        .max(first);
    start..=last.min(start.saturating_add(count - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_stays_inside_the_log() {
        assert_eq!(around(50, 10..=99, 5), 48..=52);
        assert_eq!(around(0, 10..=99, 5), 10..=14);
        assert_eq!(around(u64::MAX, 10..=99, 5), 95..=99);
        assert_eq!(around(1, 0..=2, 5), 0..=2);
        assert!(around(7, RangeInclusive::new(8, 7), 5).is_empty());
    }
}
