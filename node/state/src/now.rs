//! The context that is passed to each part of the state while an entry is applied: log position, time and log format.

use wiber_protocol::upkeep::ClusterLimits;

/// Maximum number of records, or spans of records (see `topic.rs`), that one expiry pass deletes. A pass runs before
/// and after each batch, and must take only milliseconds. If more are overdue, the leader appends extra log entries to
/// trigger more passes.
const EXPIRIES_PER_ENTRY: usize = 2_048;
/// The value of `EXPIRIES_PER_ENTRY` before log format 3.
const LEGACY_EXPIRIES_PER_ENTRY: usize = 8_192;

/// The log entry that is being applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub log_index: u64,
    pub term: u64,
    /// The replicated clock, which pauses while the cluster is down.
    pub clock_ms: u64,
    /// Cluster time in Unix milliseconds. It is used only for display.
    pub date_ms: u64,
    pub format: Format,
}

/// The log format, and the limits that the cluster has agreed on. An entry is always applied by the rules of the format
/// that was current when the entry was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    pub number: u32,
    pub limits: ClusterLimits,
}

impl Default for Format {
    fn default() -> Self {
        Self {
            number: 1,
            limits: ClusterLimits::FORMAT_1,
        }
    }
}

impl Format {
    pub(crate) fn at_least(self, number: u32) -> bool {
        self.number >= number
    }

    /// Sets the limits, and raises the log format to `number`. Never lowers the format.
    pub(crate) fn raise(&mut self, number: u32, limits: ClusterLimits) {
        (self.number, self.limits) = (self.number.max(number), limits);
    }

    pub(crate) fn expiries_per_entry(self) -> usize {
        if self.at_least(3) {
            EXPIRIES_PER_ENTRY
        } else {
            LEGACY_EXPIRIES_PER_ENTRY
        }
    }

    /// Returns how many bytes of an entry count towards the cluster-wide `retention` limit. In log format 1, the whole
    /// entry counts. From format 2 on, only `of_topics` counts: the bytes that belong to topics without settings of
    /// their own.
    pub(crate) fn retained_bytes(self, entry_bytes: u64, of_topics: u64) -> u64 {
        if self.at_least(2) { of_topics } else { entry_bytes }
    }
}
