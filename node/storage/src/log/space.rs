//! The disk space of a log: what it uses, and what it reserves (`reserve.rs`).

use std::{io, sync::Arc};

use super::Log;
use crate::{
    api::Done,
    disk::DiskSize,
    segment::position_of,
    shared::{Phase, Shared, Task},
};

/// The reserved disk space of a log, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Reserved {
    /// The reserved space that was left at the last check.
    pub spare_bytes: u64,
    /// The target size of the reservation. The disk counts as full while less reserved space than this is left.
    pub wanted_bytes: u64,
    /// The part of `wanted_bytes` that is still available for the entries that cleaning copies.
    pub unspent_bytes: u64,
    /// The space that the largest step of cleaning needs.
    pub step_bytes: u64,
    /// The size of the entries that cleaning has copied, but whose original files are not deleted yet.
    pub copied_bytes: u64,
}

/// While this guard exists, the log reserves no more disk space. See [`Log::lend_reserved_space`].
pub struct ReserveLoan(Arc<Shared>);

impl Drop for ReserveLoan {
    fn drop(&mut self) {
        self.0.lock().demand.loans -= 1;
    }
}

impl Log {
    /// Returns false if the disk is full. Appends then consume the log's reserved space, so callers should append only
    /// essential entries and reject the rest. While the disk is full, the log checks for free space every second.
    pub fn has_disk_space(&self) -> bool {
        self.inner.shared.lock().has_disk_space
    }

    /// Returns [`crate::LogOptions::reserve_bytes`].
    pub fn reserve_bytes(&self) -> u64 {
        self.inner.options.reserve_bytes
    }

    /// Reserves `bytes` of disk space in addition to [`Self::reserve_bytes`], starting with the next write. If the disk
    /// cannot provide this extra space, it counts as full.
    pub fn reserve_extra(&self, bytes: u64) {
        self.inner.shared.lock().demand.extra_bytes = bytes;
    }

    /// Reserves another `bytes` of disk space for log cleaning, which appends copies of old entries. Report each copy
    /// with [`Self::note_copy`].
    ///
    /// The log normally reserves more space than it needs. With `is_scarce`, this margin is much smaller.
    pub fn reserve_for_copies(&self, bytes: u64, is_scarce: bool) {
        let purged_bytes = self.purged_bytes();
        let mut locked = self.inner.shared.lock();
        locked.demand.set_purged_bytes(purged_bytes);
        (locked.demand.for_copies, locked.demand.is_scarce) = (bytes, is_scarce);
        let is_short = locked.spare_bytes < locked.demand.wanted_bytes(self.reserve_bytes());
        if is_short && locked.has_disk_space && locked.phase == Phase::Open && !locked.has_work() {
            let done = Box::new(drop);
            self.inner.shared.push(&mut locked, Task::Barrier { done });
        }
    }

    /// Counts the next `bytes` appended bytes as copies of old entries, so that they are charged to the space reserved
    /// for copies. Once the copies are written, the same amount of old files can be deleted.
    pub fn note_copy(&self, bytes: u64) {
        self.inner.shared.lock().demand.copied_bytes += bytes;
    }

    /// Releases up to `bytes` of the reserved space for use by another file. `done` is called when the space is free.
    pub fn lend_reserved_space(&self, bytes: u64, done: Done) -> ReserveLoan {
        self.inner.shared.lock().demand.loans += 1;
        self.queue_command(done, |_, done| Task::Lend { bytes, done });
        ReserveLoan(Arc::clone(&self.inner.shared))
    }

    /// Returns how much of the reserved disk space was left at the last check, in bytes.
    pub fn spare_bytes(&self) -> u64 {
        self.inner.shared.lock().spare_bytes
    }

    pub fn reserved(&self) -> Reserved {
        let locked = self.inner.shared.lock();
        Reserved {
            spare_bytes: locked.spare_bytes,
            wanted_bytes: locked.demand.wanted_bytes(self.reserve_bytes()),
            unspent_bytes: locked.demand.unspent_bytes(),
            step_bytes: locked.demand.for_copies,
            copied_bytes: locked.demand.copied_bytes,
        }
    }

    /// Measures the file system that contains the log. Blocks.
    pub fn disk_size(&self) -> io::Result<DiskSize> {
        self.inner.disk.size(&self.inner.dir)
    }

    /// Returns the size of all segment files.
    pub fn file_bytes(&self) -> u64 {
        self.bytes_before(u64::MAX)
    }

    /// Estimates how many bytes of the files belong to purged entries.
    pub fn purged_bytes(&self) -> u64 {
        self.bytes_before(self.purged().map_or(0, |(_, index)| index + 1))
    }

    /// Returns how many bytes of the files come before the entry at `index`. The result may be off by 64 KiB.
    pub fn bytes_before(&self, index: u64) -> u64 {
        let locked = self.inner.shared.lock();
        let segments = &locked.state.segments;
        let Some(at) = position_of(segments, index) else {
            return 0;
        };
        let within = if index >= segments[at].end_index {
            segments[at].len_bytes
        } else {
            segments[at].estimate_position(index)
        };
        within
            + segments[..at]
                .iter()
                .map(|segment| segment.len_bytes)
                .sum::<u64>()
    }
}
