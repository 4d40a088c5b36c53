//! Shifts times of the replicated clock during a restore. A shift either accounts for the time since the backup, or
//! converts times to another cluster's clock.

/// A constant shift that maps the time `from_ms` to `to_ms`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeShift {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl TimeShift {
    /// Shifts the time `ms`. `u64::MAX` means "never" and is unchanged. A result below zero becomes 0.
    pub(crate) fn shift_time(self, ms: u64) -> u64 {
        if ms == u64::MAX {
            ms
        } else {
            ms.saturating_add(self.to_ms).saturating_sub(self.from_ms)
        }
    }

    /// Like [`Self::shift_time`], but 0 means "not set" and is unchanged.
    pub(crate) fn shift_if_set(self, ms: u64) -> u64 {
        if ms == 0 { ms } else { self.shift_time(ms) }
    }
}
