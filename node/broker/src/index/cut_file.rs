//! Stores the snapshot of the state at the point where the log was cut, and a spare copy of that snapshot.
//!
//! A damaged snapshot cannot be rebuilt: the state has changed since the cut, and the log before the cut is deleted. A
//! node therefore keeps a spare copy: in memory, or in a second file if the snapshot is large. If one copy is damaged,
//! reads use the other copy, and the scrubber repairs the damaged copy.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use wiber_folder::{
    atomic_file::{TemporaryFileMode, error_with_path, is_disk_full, replace, sync_dir},
    data_dir::CUT_SNAPSHOT_FILE,
};
use wiber_state::{Checkpoint, RememberedId, Snapshot};
use wiber_storage::{Disk, DiskFile, Log};

use super::{Index, SnapshotOnDisk, invalid_data_error};

/// The name of the file that holds the snapshot's spare copy.
pub(super) const SPARE_FILE_NAME: &str = "cut.spare";
/// The size up to which the spare copy of the snapshot is kept in memory. A larger copy goes to a file, once the disk
/// has space for it.
pub(super) const MAX_SPARE_BYTES: usize = 32 << 20;
/// The snapshot is read in parts of this size, both by the scrubber and to answer another node.
pub(super) const PART_BYTES: usize = 1 << 20;

/// The metadata of this node's snapshot, kept in memory so that the file need not be read.
pub(super) struct SnapshotInfo {
    checkpoint: Checkpoint,
    size_bytes: u64,
    id_count: usize,
    /// The checksum at the end of the file.
    pub checksum: u32,
    /// The spare copy of the snapshot, if it is kept in memory. `None` if it is kept in a file.
    pub spare: Option<Bytes>,
}

impl SnapshotInfo {
    fn new(checkpoint: Checkpoint, id_count: usize, bytes: Bytes) -> Self {
        Self {
            checkpoint,
            id_count,
            size_bytes: bytes.len() as u64,
            checksum: bytes.last_chunk().map_or(0, |last| u32::from_le_bytes(*last)),
            spare: Some(bytes),
        }
    }
}

/// The error of a node that has no intact copy of its snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LostSnapshotError(String);

/// Returns whether `error` says that this node has no intact snapshot, and must copy one from another node.
pub(crate) fn is_lost_snapshot(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(<dyn std::error::Error + Send + Sync>::is::<LostSnapshotError>)
}

/// Reads the snapshot in `dir`, and falls back to the spare file if the main file is damaged or ends before the log
/// entry `needed`. Returns `(checkpoint, bytes, path of the file that was used)`.
fn read_intact(dir: &Path, disk: &dyn Disk, needed: Option<u64>) -> io::Result<(Checkpoint, Bytes, PathBuf)> {
    let read = |name| {
        let path = dir.join(name);
        let bytes = Bytes::from(disk.open(&path)?.read_all()?);
        let checkpoint = Snapshot::checkpoint_of(&bytes).map_err(invalid_data_error)?;
        if checkpoint.applied.map(|at| at.index) < needed {
            return Err(io::Error::other("it is older than the start of the log"));
        }
        Ok((checkpoint, bytes, path))
    };
    read(CUT_SNAPSHOT_FILE).or_else(|error| {
        let lost = LostSnapshotError(format!(
            "{} is damaged: {error}",
            dir.join(CUT_SNAPSHOT_FILE).display()
        ));
        read(SPARE_FILE_NAME).map_err(|_| io::Error::other(lost))
    })
}

/// Returns an error text if the start of the log was deleted and `dir` has no intact snapshot that replaces it. The
/// index can then be opened only with a snapshot from another node. Blocks.
pub(crate) fn check_snapshot_lost(dir: &Path, disk: &dyn Disk, log: &Log) -> Option<String> {
    let (_, purged) = log.purged()?;
    Some(read_intact(dir, disk, Some(purged)).err()?.to_string())
}

/// Replaces the snapshot file in `dir` with `bytes`. The index must not be open. Blocks.
pub(crate) fn replace_closed_snapshot(dir: &Path, disk: &dyn Disk, bytes: &[u8]) -> io::Result<()> {
    disk.create_dir_all(dir)
        .map_err(|e| error_with_path(dir, "cannot create", &e))?;
    // Delete the damaged file first, because a full disk may have no other room for the new file.
    remove(disk, &dir.join(CUT_SNAPSHOT_FILE))?;
    replace(disk, &dir.join(CUT_SNAPSHOT_FILE), bytes, TemporaryFileMode::Anew)
}

/// Returns up to `PART_BYTES` of the snapshot in `dir`, from `offset` on. The receiver must verify the assembled
/// snapshot. Blocks.
pub(crate) fn read_cut_part(
    dir: &Path,
    disk: &dyn Disk,
    index: Option<&Index>,
    offset: u64,
) -> io::Result<Bytes> {
    let part = |size: u64| {
        usize::try_from(size.saturating_sub(offset)).map_or(PART_BYTES, |rest| rest.min(PART_BYTES))
    };
    if let Some(bytes) = index.and_then(Index::spare_in_memory) {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        return Ok(bytes.slice(start..start + part(bytes.len() as u64)));
    }
    let file = disk.open(&dir.join(CUT_SNAPSHOT_FILE))?;
    let mut bytes = vec![0; part(file.size_bytes()?)];
    file.read_at(&mut bytes, offset)?;
    Ok(bytes.into())
}

/// Returns the checksum of the first `size` bytes of a file.
pub(super) fn checksum_of_start(file: &dyn DiskFile, size: u64) -> io::Result<u32> {
    let mut checksum = 0;
    for position in (0..size).step_by(PART_BYTES) {
        let mut part =
            vec![0; usize::try_from(size - position).map_or(PART_BYTES, |rest| rest.min(PART_BYTES))];
        file.read_at(&mut part, position)?;
        checksum = crc32c::crc32c_append(checksum, &part);
    }
    Ok(checksum)
}

/// Deletes a file durably, if it exists. Returns whether the file existed.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.unlink(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error_with_path(path, "cannot delete", &error)),
        Ok(()) => sync_dir(disk, path.parent().unwrap_or(path)).map(|()| true),
    }
}

impl Index {
    /// Reads the snapshot when the node starts.
    ///
    /// If no copy of it is intact, the outcome depends on the log. A log whose start was deleted needs the snapshot, so
    /// the call fails. A complete log needs none, so the damaged copies are just deleted.
    pub(super) fn open_cut(&self) -> io::Result<Option<Snapshot>> {
        let (purged, spare) = (
            self.log.purged().map(|(_, index)| index),
            self.dir.join(SPARE_FILE_NAME),
        );
        let (checkpoint, bytes, path) = match read_intact(&self.dir, &*self.disk, purged) {
            Err(_) if purged.is_none() => {
                if remove(&*self.disk, &self.cut_path())? {
                    self.record_repair(self.cut_path(), "the log");
                }
                return remove(&*self.disk, &spare).map(|_| None);
            }
            found => found?,
        };
        let (snapshot, size) = (Snapshot::decode(&bytes).map_err(invalid_data_error)?, bytes.len());
        let mut known = SnapshotInfo::new(checkpoint, snapshot.ids.len(), bytes);
        // Decide whether to keep the file with the snapshot's spare copy.
        //
        // If the snapshot was just read from that file, keep it: it is the only intact copy until the main file is
        // repaired. Otherwise keep the file only if its checksum matches, and the snapshot is too large to hold in
        // memory.
        if path != spare {
            if size > self.max_spare_bytes && self.stored_checksum(&spare).ok() == Some(known.checksum) {
                known.spare = None;
            } else {
                remove(&*self.disk, &spare)?;
            }
        }
        *self.known_cut.lock() = Some(known);
        Ok(Some(snapshot))
    }

    pub(super) fn stored_checksum(&self, path: &Path) -> io::Result<u32> {
        let (file, mut bytes) = (self.disk.open(path)?, [0; 4]);
        file.read_at(&mut bytes, file.size_bytes()?.saturating_sub(4))?;
        Ok(u32::from_le_bytes(bytes))
    }

    /// Returns the snapshot that replaces the deleted start of the log, or `None` if nothing was ever deleted.
    pub(crate) fn snapshot(&self) -> io::Result<Option<Snapshot>> {
        let decode = |(_, bytes)| Snapshot::decode(&bytes).map_err(invalid_data_error);
        self.snapshot_file()?.map(decode).transpose()
    }

    /// Like [`Self::snapshot`], but without the ids, and empty if there is none.
    pub(super) fn snapshot_without_ids(&self) -> io::Result<Snapshot> {
        let Some((_, bytes)) = self.snapshot_file()? else {
            return Ok(Snapshot::default());
        };
        Ok(Snapshot::decode_without_ids(&bytes)
            .map_err(invalid_data_error)?
            .0)
    }

    /// Returns at least the newest `count` of the snapshot's ids, or all of them, oldest first.
    pub(super) fn snapshot_ids(&self, count: usize) -> io::Result<Vec<RememberedId>> {
        match self.read_newest_ids(count) {
            Some(ids) => Snapshot::decode_ids(ids).map_err(invalid_data_error),
            // This takes the spare copy, or reports that both copies are lost.
            None => Ok(self.snapshot()?.unwrap_or_default().ids),
        }
    }

    /// Reads the encoded ids from the snapshot's file, without holding the rest in memory. Returns `None` unless the whole
    /// file is intact.
    fn read_newest_ids(&self, count: usize) -> Option<Bytes> {
        let (end, id_count, checksum) = (self.known_cut.lock().as_ref())
            .map(|known| (known.size_bytes - 4, known.id_count, known.checksum))?;
        let mut ids = vec![0; count.min(id_count) * RememberedId::BYTES];
        let start = end - ids.len() as u64;
        let file = self.disk.open(&self.cut_path()).ok()?;
        let before = checksum_of_start(&*file, start).ok()?;
        file.read_at(&mut ids, start).ok()?;
        (crc32c::crc32c_append(before, &ids) == checksum).then(|| ids.into())
    }

    /// Returns the checkpoint and the verified bytes of the snapshot.
    pub(crate) fn snapshot_file(&self) -> io::Result<Option<(Checkpoint, Bytes)>> {
        let Some(needed) = self
            .known_cut
            .lock()
            .as_ref()
            .map(|known| known.checkpoint.applied)
        else {
            return Ok(None);
        };
        let verified = |bytes: Bytes| Some((Snapshot::checkpoint_of(&bytes).ok()?, bytes));
        if let Some(found) = self.spare_in_memory().and_then(verified) {
            return Ok(Some(found));
        }
        let found = read_intact(&self.dir, &*self.disk, needed.map(|at| at.index));
        if !self.is_cut_lost.swap(found.is_err(), Relaxed) && found.is_err() {
            self.damage_found.notify_one();
        }
        found.map(|(checkpoint, bytes, _)| Some((checkpoint, bytes)))
    }

    fn spare_in_memory(&self) -> Option<Bytes> {
        self.known_cut.lock().as_ref()?.spare.clone()
    }

    /// Returns the size of the snapshot on disk.
    pub(super) fn snapshot_size_bytes(&self) -> u64 {
        self.known_cut.lock().as_ref().map_or(0, |known| known.size_bytes)
    }

    pub(crate) fn cut_checkpoint(&self) -> Option<Checkpoint> {
        Some(self.known_cut.lock().as_ref()?.checkpoint.clone())
    }

    /// Writes an encoded snapshot into the disk space that is reserved for it. The caller must call
    /// [`Self::finish_cut`] afterwards.
    pub(super) fn write_cut(&self, written: &mut SnapshotOnDisk, bytes: Bytes) -> io::Result<()> {
        let (checkpoint, id_count) = Snapshot::decode_without_ids(&bytes)
            .map(|(snapshot, ids)| (snapshot.checkpoint, ids.len() / RememberedId::BYTES))
            .map_err(invalid_data_error)?;
        self.reserve_for_snapshot(written, bytes.len() as u64)?;
        if let Err(error) = replace(&*self.disk, &self.cut_path(), &bytes, TemporaryFileMode::Kept) {
            // Reset the temporary file that reserves the disk space, because the failed write can have left partial
            // data in it.
            self.reset_reservation(written)?;
            return Err(error);
        }
        self.held_bytes.store(0, Relaxed);
        written.cut = checkpoint.applied.map(|at| at.index);
        *self.known_cut.lock() = Some(SnapshotInfo::new(checkpoint, id_count, bytes));
        self.is_cut_lost.store(false, Relaxed);
        remove(&*self.disk, &self.dir.join(SPARE_FILE_NAME)).map(drop)
    }

    /// Reserves disk space for the next snapshot. Then writes the current snapshot's spare copy to its file, if the
    /// copy is too large for memory. If the disk has space for only one of the two, the reservation matters more, so it
    /// comes first.
    pub(super) fn finish_cut(&self, written: &mut SnapshotOnDisk) -> io::Result<()> {
        self.renew_reservation(written)?;
        self.store_spare(written)
    }

    /// Moves the snapshot's spare copy from memory into a file, if the copy is large and the disk has space.
    pub(super) fn store_spare(&self, _locked: &SnapshotOnDisk) -> io::Result<()> {
        let large = self
            .spare_in_memory()
            .filter(|bytes| bytes.len() > self.max_spare_bytes);
        let Some(bytes) = large.filter(|_| self.log.has_disk_space()) else {
            return Ok(());
        };
        match replace(
            &*self.disk,
            &self.dir.join(SPARE_FILE_NAME),
            &bytes,
            TemporaryFileMode::Anew,
        ) {
            Err(error) if is_disk_full(&error) => return Ok(()),
            stored => stored?,
        }
        if let Some(known) = &mut *self.known_cut.lock() {
            known.spare = None;
        }
        Ok(())
    }
}
