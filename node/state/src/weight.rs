//! Estimates how much of the log some records occupy. A record's *weight* is the size of its body plus a constant.

/// The bytes that are added to a record's body size to estimate its size in the log: roughly its id and timestamps.
const RECORD_WEIGHT: u64 = 64;

pub(super) fn weight(records: u64, bytes: u64) -> u64 {
    records * RECORD_WEIGHT + bytes
}

/// Returns the share `part / whole` of `bytes`. The result is 0 only if `part` or `bytes` is 0.
pub(super) fn proportional_bytes(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = (u128::from(bytes) * u128::from(part)).div_ceil(whole.max(1).into());
    u64::try_from(share).map_or(bytes, |share| share.min(bytes))
}
