//! Reserves disk space for the next snapshot, and limits the unsaved index segments in memory.
//!
//! Retention must write a snapshot before it can free disk space. A temporary file reserves the space for this snapshot
//! in advance, so that retention works even on a full disk. The message ids in a snapshot take up to 40 MB.
//!
//! The reservation is larger than the current state needs, because the state can still grow on a full disk: the log
//! keeps accepting records into its own reserved space.
//!
//! A restart deletes the old temporary file instead of reusing it. If the power failed during a rename, that file can
//! also be the current snapshot, and writing to it would destroy the snapshot.

use std::{io, sync::atomic::Ordering::Relaxed};

use tokio::sync::oneshot;
use wiber_folder::atomic_file::{error_with_path, is_disk_full, temporary_path};
use wiber_state::{SealedSegment, State};
use wiber_storage::{BLOCK_BYTES, ReserveLoan};

use super::{Index, SnapshotOnDisk};

/// The node stops applying log entries while the queue of the [`super::IndexWriter`] has more items than this, unless
/// they take less memory than half of a full segment's entries. So the many small segments of a chat can wait for a cut.
/// On a full disk, the limit is [`MAX_UNSAVED_BYTES`] instead.
const MAX_QUEUED_INDEX_WRITES: usize = 4;

/// On a full disk, the node stops applying log entries once its unsaved index segments take more bytes of memory than
/// this.
///
/// That is enough to index about 10 GiB of log, or 600 MiB if the records are tiny. A node that starts with a full disk
/// and a longer log cannot answer reads.
const MAX_UNSAVED_BYTES: usize = 512 << 20;

impl Index {
    /// Reserves disk space for a snapshot of `size_bytes`, so that [`Index::install`] does not fail on a full disk.
    pub(crate) fn reserve_for_install(&self, size_bytes: u64) -> io::Result<()> {
        let reserved = self.reserve_for_snapshot(&mut self.writing.lock(), size_bytes);
        self.is_snapshot_refused.store(reserved.is_err(), Relaxed);
        reserved
    }

    /// Borrows disk space for a snapshot from the log's reserve. Once the snapshot is written, the log can delete
    /// files, which refills the reserve. If `size_bytes` is `None`, borrows the expected size of this node's own next
    /// snapshot.
    pub(crate) async fn borrow_from_reserve(&self, size_bytes: Option<u64>) -> ReserveLoan {
        let (sender, lent) = oneshot::channel();
        let bytes = size_bytes.unwrap_or_else(|| *self.expected_bytes.borrow()) + BLOCK_BYTES as u64;
        let loan = self
            .log
            .lend_reserved_space(bytes, Box::new(move |result| drop(sender.send(result))));
        // The error can be ignored here, because a failed log stops the node.
        drop(lent.await);
        loan
    }

    /// Asks the [`super::IndexWriter`] for more reserved space if a snapshot of `state` would soon need it. Returns the
    /// approximate size of that snapshot.
    pub(crate) fn request_snapshot_space(&self, state: &State) -> u64 {
        let needed_bytes = self.checkpoint_bytes.load(Relaxed) + state.bytes_after_checkpoint();
        let ahead_bytes = needed_bytes.min(self.log.reserve_bytes());
        self.expected_bytes.send_if_modified(|expected_bytes| {
            let is_short = *expected_bytes < needed_bytes + ahead_bytes / 4 * 3;
            if is_short {
                *expected_bytes = needed_bytes + ahead_bytes;
            }
            is_short
        });
        needed_bytes
    }

    /// Returns how much of the log's reserved disk space would be needed if snapshots grew to `size_bytes`, as `(bytes
    /// for the next snapshot, additional bytes for later snapshots)`.
    ///
    /// Later snapshots need more, because the disk briefly holds two of the new size: the old one is deleted only after
    /// the new one is written.
    pub(crate) fn lacking_bytes(&self, size_bytes: u64) -> (u64, u64) {
        let lacking = |bytes: u64| bytes.saturating_sub(self.held_bytes.load(Relaxed));
        let for_next = lacking(size_bytes);
        let for_all = lacking(size_bytes + size_bytes.saturating_sub(self.snapshot_size_bytes()));
        (for_next, for_all.saturating_sub(for_next))
    }

    /// Reserves the space that [`Self::request_snapshot_space`] has asked for. Fails on a full disk.
    pub(super) fn reserve_expected(&self) -> io::Result<()> {
        let expected_bytes = *self.expected_bytes.borrow();
        self.reserve_for_snapshot(&mut self.writing.lock(), expected_bytes)
    }

    /// Returns whether the disk had no space for the last snapshot that the leader sent. The log may still have space.
    pub(crate) fn is_snapshot_refused(&self) -> bool {
        self.is_snapshot_refused.load(Relaxed)
    }

    /// Reserves at least `size_bytes` bytes of disk space for the next snapshot. If the disk is full, the call fails
    /// and the earlier reservation stays.
    pub(super) fn reserve_for_snapshot(
        &self,
        written: &mut SnapshotOnDisk,
        size_bytes: u64,
    ) -> io::Result<()> {
        let path = temporary_path(&self.cut_path());
        let file = match self.disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.disk.create(&path),
            opened => opened,
        };
        let file = file.map_err(|e| error_with_path(&path, "cannot create", &e))?;
        let wanted = size_bytes.max(written.reserved_bytes);
        let Err(mut error) = file.reserve(wanted) else {
            written.reserved_bytes = wanted;
            self.held_bytes.store(wanted, Relaxed);
            return Ok(());
        };
        self.reset_reservation(written)?;
        // The full reservation no longer fits on the disk. Try to reserve only `size_bytes`.
        if size_bytes < wanted && is_disk_full(&error) {
            match file.reserve(size_bytes) {
                Ok(()) => {
                    self.held_bytes.fetch_max(size_bytes, Relaxed);
                    return Ok(());
                }
                Err(again) => error = again,
            }
        }
        Err(error_with_path(&path, "cannot reserve disk space for", &error))
    }

    /// Like [`Self::reserve_for_snapshot`], but returns `Ok` if the disk is full, because the callers try again later.
    pub(super) fn reserve_if_possible(
        &self,
        written: &mut SnapshotOnDisk,
        size_bytes: u64,
    ) -> io::Result<()> {
        match self.reserve_for_snapshot(written, size_bytes) {
            Err(error) if !is_disk_full(&error) => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Reserves space again after a snapshot has used it up. On a full disk, the [`super::IndexWriter`] keeps trying.
    pub(super) fn renew_reservation(&self, written: &mut SnapshotOnDisk) -> io::Result<()> {
        // On a full disk, reserve only the current snapshot's size. A larger reservation would use up space that the
        // log has reserved for itself.
        if !self.log.has_disk_space() {
            written.reserved_bytes = self.snapshot_size_bytes();
        }
        self.expected_bytes.send_modify(|_| {});
        self.reserve_if_possible(written, 0)
    }

    /// Restores the reservation after a failed attempt to write a snapshot or to reserve more space. Empties the
    /// temporary file, and reserves its previous size again.
    pub(super) fn reset_reservation(&self, written: &SnapshotOnDisk) -> io::Result<()> {
        let path = temporary_path(&self.cut_path());
        let again = || {
            let file = self.disk.open(&path)?;
            file.set_len(0)?;
            file.reserve(written.reserved_bytes)
        };
        let restored = again();
        let held_bytes = if restored.is_ok() {
            written.reserved_bytes
        } else {
            0
        };
        self.held_bytes.store(held_bytes, Relaxed);
        match restored {
            Err(error) if error.kind() != io::ErrorKind::NotFound && !is_disk_full(&error) => {
                Err(error_with_path(&path, "cannot release disk space of", &error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns whether the node may apply more log entries now. If not, it must wait for the index writer.
    pub(crate) fn may_apply_more(&self, state: &State) -> bool {
        state.index.jobs().0 <= MAX_QUEUED_INDEX_WRITES
            || unsaved_bytes(state) as u64 <= self.limits.segment_bytes / 2
            || self.is_disk_full.load(Relaxed) && unsaved_bytes(state) <= MAX_UNSAVED_BYTES
    }
}

fn unsaved_bytes(state: &State) -> usize {
    state
        .index
        .unsaved_segments()
        .map(SealedSegment::size_bytes)
        .sum()
}
