//! Checks the index files against their checksums, and repairs them. Assume that every function here blocks on disk
//! I/O.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use wiber_folder::atomic_file::{error_with_path, is_disk_full};

use super::{
    Index,
    cut_file::{SPARE_FILE_NAME, checksum_of_start},
    file::Header,
    is_lost_snapshot, needs_rebuild, segment_file_name,
};

impl Index {
    /// Checks the file of the saved segment that begins at the entry `first`. Returns the number of checked bytes.
    pub(crate) fn scrub_segment(&self, first: u64) -> io::Result<u64> {
        let check = || {
            let path = self.dir.join(segment_file_name(first));
            let fresh = self.disk.open(&path).and_then(|file| file.forget_all_cached());
            fresh.map_err(|e| error_with_path(&path, "cannot open", &e))?;
            self.read_segment(first, Header::verify)
        };
        check().or_else(|_| self.rebuild_beside_writes(first, || check().map(drop)).map(|_| 0))
    }

    /// Checks the snapshot and its spare copy. Returns the number of checked bytes.
    pub(crate) fn scrub_cut(&self) -> io::Result<u64> {
        let checked = self.check_cut();
        let mut written = self.writing.lock();
        // After a failed check, check again under the lock: a new snapshot may have replaced the files meanwhile.
        let damaged = match checked.or_else(|_| self.check_cut()) {
            Ok(bytes) => return self.store_spare(&written).map(|()| bytes),
            Err(damaged) => damaged,
        };
        if let Some((_, bytes)) = self.snapshot_file()? {
            self.create_dir()?;
            self.write_cut(&mut written, bytes)?;
            self.record_repair(damaged, "this node's other copy");
        }
        self.finish_cut(&mut written).map(|()| 0)
    }

    /// Verifies the snapshot's files against their checksum, and returns the number of bytes checked. Fails with the
    /// path of the first damaged file.
    fn check_cut(&self) -> Result<u64, PathBuf> {
        let known = self
            .known_cut
            .lock()
            .as_ref()
            .map(|known| (known.checksum, known.spare.is_none()));
        let Some((checksum, has_spare_file)) = known else {
            return Ok(0);
        };
        let paths = [self.cut_path()]
            .into_iter()
            .chain(has_spare_file.then(|| self.dir.join(SPARE_FILE_NAME)));
        let check = |path: PathBuf| match (self.checksum_of(&path), self.stored_checksum(&path)) {
            (Ok((found, bytes)), Ok(stored)) if found == checksum && stored == checksum => Ok(bytes),
            _ => Err(path),
        };
        paths.map(check).sum()
    }

    /// Reads a file from the disk, bypassing the page cache, and returns `(checksum, size)`. Both exclude the last four
    /// bytes, which hold the stored checksum.
    pub(super) fn checksum_of(&self, path: &Path) -> io::Result<(u32, u64)> {
        let file = self.disk.open(path)?;
        file.forget_all_cached()?;
        let size = file.size_bytes()?.saturating_sub(4);
        Ok((checksum_of_start(&*file, size)?, size))
    }

    /// Replaces a lost snapshot with `bytes`, another node's snapshot at the entry `last`. Returns false if that
    /// snapshot is older than the lost one.
    pub(crate) fn replace_lost_cut(&self, bytes: Bytes, last: u64) -> io::Result<bool> {
        let mut written = self.writing.lock();
        if written.cut > Some(last) {
            return Ok(false);
        }
        self.create_dir()?;
        self.write_cut(&mut written, bytes)?;
        self.finish_cut(&mut written).map(|()| true)
    }

    pub(super) fn create_dir(&self) -> io::Result<()> {
        self.disk
            .create_dir_all(&self.dir)
            .map_err(|e| error_with_path(&self.dir, "cannot create", &e))
    }

    pub(super) fn record_repair(&self, path: PathBuf, source: &'static str) {
        self.repaired.lock().push((path, source));
        self.damage_found.notify_one();
    }

    /// Notes the error of a repair, if it means that the disk has failed.
    pub(super) fn note_failed_repair(&self, error: &io::Error) {
        if !(needs_rebuild(error)
            || is_disk_full(error)
            || is_lost_snapshot(error)
            || wiber_storage::is_damage(error))
        {
            *self.failed_repair.lock() = Some(error.to_string());
            self.damage_found.notify_one();
        }
    }

    pub(crate) fn take_failed_repair(&self) -> Option<String> {
        self.failed_repair.lock().take()
    }

    /// Returns the files that were repaired since the last call, each with the source of the intact data.
    pub(crate) fn take_repairs(&self) -> Vec<(PathBuf, &'static str)> {
        std::mem::take(&mut self.repaired.lock())
    }

    pub(crate) fn is_cut_lost(&self) -> bool {
        self.is_cut_lost.load(Relaxed)
    }

    /// Waits until damage is found. Call [`Self::take_repairs`] and [`Self::is_cut_lost`] afterwards to see what was
    /// damaged. Must not be called by two tasks at the same time.
    pub(crate) async fn await_damage(&self) {
        self.damage_found.notified().await;
    }
}
