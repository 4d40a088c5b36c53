//! Estimates the share of the log that records take.

/// The weight of a record without its body: about the size of an id and the times.
const RECORD_WEIGHT: u64 = 64;

pub(super) fn weight(records: u64, bytes: u64) -> u64 {
    records * RECORD_WEIGHT + bytes
}

/// Returns the share `part / whole` of `bytes`. The result is 0 only if `part` or `bytes` is 0.
pub(super) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = (u128::from(bytes) * u128::from(part)).div_ceil(whole.max(1).into());
    u64::try_from(share).map_or(bytes, |share| share.min(bytes))
}

/// Where live records are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Home {
    /// At this address: in the chunk that covers it, or else in this log entry.
    Origin(u64),
    /// In the index segment that begins at this log entry.
    Segment(u64),
}
