//! The disk space that the log is asked to keep reserved.

/// What the log reserves in addition to [`crate::LogOptions::reserve_bytes`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// See [`crate::Log::reserve_extra`].
    pub(crate) extra_bytes: u64,
    /// See [`crate::Log::reserve_for_copies`].
    pub(crate) for_copies: u64,
    pub(crate) is_scarce: bool,
    /// The size of the copies for which no file was deleted yet.
    pub(crate) copied_bytes: u64,
    /// The purged part of the oldest file. `for_copies` no longer includes the copies of its entries.
    pub(crate) purged_bytes: u64,
    /// The number of [`crate::Loan`]s. While there is one, the reservation does not grow.
    pub(crate) loans: u32,
}

impl Demand {
    /// Returns the space for copies that is not used yet.
    pub(crate) fn unspent_bytes(self) -> u64 {
        self.for_copies
            .saturating_sub(self.copied_bytes.saturating_sub(self.purged_bytes))
    }

    pub(crate) fn wanted_bytes(self, reserve_bytes: u64) -> u64 {
        reserve_bytes + self.extra_bytes + self.unspent_bytes()
    }
}
