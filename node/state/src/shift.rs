//! Moves times of the replicated clock: past the gap after a backup, or onto the clock of another cluster.

/// The time `from_ms` becomes `to_ms`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shift {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl Shift {
    /// The highest time means never, and stays. A time before the start of the new clock becomes 0.
    pub(crate) fn of(self, ms: u64) -> u64 {
        if ms == u64::MAX {
            ms
        } else {
            ms.saturating_add(self.to_ms).saturating_sub(self.from_ms)
        }
    }

    /// Like [`Self::of`], for a time that is 0 if there is none.
    pub(crate) fn of_any(self, ms: u64) -> u64 {
        if ms == 0 { ms } else { self.of(ms) }
    }
}
