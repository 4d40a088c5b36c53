//! Keeps disk space reserved after the end of the log, so that the log can be written and shortened on a full disk.
//!
//! The space is reserved in the newest segment's file, and moves to each new segment. The disk counts as full while the
//! reservation is below its target size.
//!
//! Part of the reservation is for copying the oldest entries, so that their files can be deleted. Using up this part
//! does not make the disk count as full, because deleting those files frees the space again.

use crate::{disk::BLOCK_BYTES, failure::Failure, shared::DISK_SPACE_CHECK_INTERVAL, writer::Writer};

impl Writer {
    /// Starts a new segment with `reserve_bytes` of reserved space. If the old segment had more than that left in
    /// reserve, its reservation moves to the new segment.
    ///
    /// Returns `false` if the disk is too full for a new segment. New entries then use the old segment's reserved
    /// space.
    fn roll_reserving(&mut self, reserve_bytes: u64) -> Result<bool, Failure> {
        let wanted_bytes = self.shared.lock().demand.wanted_bytes(self.options.reserve_bytes);
        let (unused, spare_bytes) = (self.tail.unused_reservation(), self.tail.spare_bytes());
        match self.open_segment(self.tail.end, reserve_bytes) {
            Ok(()) => {
                unused.release()?;
                // Reserve the released space again at once, before other programs take it.
                self.tail.try_reserve(spare_bytes.min(wanted_bytes), 0)?;
                let sealed = self.shared.lock().state.segments.iter().nth_back(1).cloned();
                if let Some(sealed) = sealed
                    .filter(|sealed| sealed.suspicion.is_none() && self.options.unchecked_below.is_some())
                {
                    self.summarise(&sealed);
                }
                Ok(true)
            }
            Err(failure) if failure.is_full() => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Starts a new segment if the disk has free space for it.
    pub(crate) fn roll(&mut self) -> Result<bool, Failure> {
        self.roll_reserving(self.options.reserve_bytes)
    }

    /// Starts a new segment. If the disk is full, frees the old segment's reserved space to make room. Otherwise the
    /// old segment would stay the newest one, and could never be deleted to free space.
    pub(crate) fn roll_using_reserve(&mut self) -> Result<bool, Failure> {
        if self.roll()? {
            return Ok(true);
        }
        let header_bytes = (self.options.reserve_bytes / 32).min(2 * BLOCK_BYTES as u64);
        let Some(moved_bytes @ 1..) = self.tail.spare_bytes().checked_sub(header_bytes) else {
            return Ok(false);
        };
        self.tail.release_reservation()?;
        let has_rolled = self.roll_reserving(moved_bytes)? || self.roll_reserving(0)?;
        self.tail.try_reserve(moved_bytes, 0)?;
        Ok(has_rolled)
    }

    /// Returns at most `bytes` of the reserved space to the file system.
    pub(crate) fn lend_reserved_space(&mut self, bytes: u64) -> Result<(), Failure> {
        let spare_bytes = self.tail.spare_bytes();
        let least_bytes = spare_bytes.min(self.options.reserve_bytes / 32);
        self.tail.release_reservation()?;
        self.tail
            .try_reserve(spare_bytes.saturating_sub(bytes).max(least_bytes), 0)?;
        Ok(())
    }

    /// Like [`Self::reserve_disk_space`], but checks for free space only occasionally while the disk is full.
    ///
    /// This protects other nodes on the same disk. A node briefly releases its reserved space when it starts a new
    /// segment. The nodes write at the same moments, so a check on every write could grab that space.
    pub(crate) fn reserve_if_due(&mut self) -> Result<(), Failure> {
        let is_due = self.shared.lock().has_disk_space
            || self.must_roll
            || u128::from(self.disk.now_us().saturating_sub(self.refused_at_us))
                >= DISK_SPACE_CHECK_INTERVAL.as_micros();
        if is_due {
            return self.reserve_disk_space();
        }
        self.report_reserved();
        Ok(())
    }

    /// Reserves disk space for the next entries, and reports whether the disk is full. All frames must be synced before
    /// the call.
    pub(crate) fn reserve_disk_space(&mut self) -> Result<(), Failure> {
        let (reserve_bytes, demand) = (self.options.reserve_bytes, self.shared.lock().demand);
        if demand.loans > 0 {
            self.report_reserved();
            return Ok(());
        }
        // A large reservation is meant to hold several segments. So it may be used to start the next segment, even on a
        // full disk.
        let is_large = demand.extra_bytes > 0 || demand.for_copies > reserve_bytes / 4;
        let has_segment = !self.must_roll
            || if is_large {
                self.roll_using_reserve()
            } else {
                self.roll()
            }?;
        // If disk space is scarce, reserve only a little more than needed. On a shared disk, another node might need
        // that space for its own reservation.
        let slack_bytes = reserve_bytes / if demand.is_scarce { 16 } else { 1 };
        let is_reserved = (has_segment || is_large)
            && self
                .tail
                .try_reserve(demand.wanted_bytes(reserve_bytes), slack_bytes)?;
        if !is_reserved {
            self.refused_at_us = self.disk.now_us();
        }
        self.report_disk_space(has_segment && is_reserved, self.tail.spare_bytes());
        Ok(())
    }

    fn report_reserved(&mut self) {
        let wanted_bytes = self.shared.lock().demand.wanted_bytes(self.options.reserve_bytes);
        let spare_bytes = self.tail.spare_bytes();
        self.report_disk_space(!self.must_roll && spare_bytes >= wanted_bytes, spare_bytes);
    }

    pub(crate) fn report_disk_space(&mut self, has_disk_space: bool, spare_bytes: u64) {
        let before = {
            let mut locked = self.shared.lock();
            locked.spare_bytes = spare_bytes;
            std::mem::replace(&mut locked.has_disk_space, has_disk_space)
        };
        if before != has_disk_space {
            self.observer.disk_space_changed(has_disk_space);
        }
    }
}
