//! Computes how much disk space the log must keep reserved.

/// The disk space that the log reserves in addition to [`crate::LogOptions::reserve_bytes`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExtraReserve {
    /// See [`crate::Log::reserve_extra`].
    pub(crate) extra_bytes: u64,
    /// See [`crate::Log::reserve_for_copies`].
    pub(crate) for_copies: u64,
    pub(crate) is_scarce: bool,
    /// The size of the entries that cleaning has copied, but whose original files are not deleted yet.
    pub(crate) copied_bytes: u64,
    /// The number of bytes in the oldest file that belong to purged entries.
    purged_bytes: u64,
    /// The part of `copied_bytes` whose original records are already purged. The purge has taken these bytes out of
    /// `for_copies`, so `unspent_bytes` must not subtract them a second time.
    settled_bytes: u64,
    /// How many [`crate::ReserveLoan`]s currently borrow from the reserved disk space. While there are any, no more
    /// space is reserved.
    pub(crate) loans: u32,
}

impl ExtraReserve {
    /// Sets `purged_bytes`, the size of the oldest file's purged part. If the value changes, also recomputes
    /// `settled_bytes`.
    pub(crate) fn set_purged_bytes(&mut self, bytes: u64) {
        if bytes != self.purged_bytes {
            (self.purged_bytes, self.settled_bytes) = (bytes, bytes.min(self.copied_bytes));
        }
    }

    /// Returns the unused part of the disk space that is reserved for the records that log cleaning copies.
    pub(crate) fn unspent_bytes(self) -> u64 {
        self.for_copies
            .saturating_sub(self.copied_bytes.saturating_sub(self.settled_bytes))
    }

    pub(crate) fn wanted_bytes(self, reserve_bytes: u64) -> u64 {
        reserve_bytes + self.extra_bytes + self.unspent_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_within_a_file_leaves_the_space_for_the_rest_of_its_step() {
        let mut demand = ExtraReserve {
            for_copies: 40,
            copied_bytes: 50,
            ..ExtraReserve::default()
        };
        demand.set_purged_bytes(60);
        assert_eq!(demand.unspent_bytes(), 40);
        demand.copied_bytes += 10;
        demand.set_purged_bytes(60);
        assert_eq!(demand.unspent_bytes(), 30);
    }
}
