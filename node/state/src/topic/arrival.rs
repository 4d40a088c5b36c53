//! What a topic must know to add a record.

/// The context of adding one record to a topic: its log entry, its time, and how to store it.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Arrival {
    pub log_index: u64,
    /// The first log index of the newest index segment, which is still growing.
    pub segment: u64,
    /// Whether the cluster's `retention` deletes the records of topics without settings.
    pub has_retention: bool,
    pub clock_ms: u64,
    /// The cluster's total downtime up to the record's arrival.
    pub downtime_ms: u64,
    /// Whether `downtime_ms` is provisional. If so, a later entry can correct the time of the record.
    pub is_unsure: bool,
    /// Whether the current log entry has used up its budget for deletions. If so, making room for this record deletes
    /// at most `MIN_DELETIONS_AT_ONCE` old records or runs of records.
    pub is_out_of_work: bool,
    /// For a tombstone: whether the caller itself deletes the older records with the same key.
    pub sweeps_key: bool,
    /// Whether to store the record as a *light* row (see [`crate::Row::is_light`]). All light rows with the same key count as
    /// a single record towards the limit of tracked records.
    pub is_light: bool,
    /// For an imported record, its age on the source server.
    pub age_ms: u64,
}
