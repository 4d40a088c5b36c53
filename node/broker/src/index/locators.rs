//! A *locator* is a file that lists the position and the checksum of each record in a range of log entries. It lets a
//! reader load only one topic's records, instead of whole entries that mix many topics.
//!
//! Locators are a cache: they are not flushed, replicated or backed up, and a read without them is only slower.
//! `upkeep/locators.rs` writes them, and `read/fetch/page/located.rs` uses them.

mod form;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt::Display,
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use wiber_folder::atomic_file::error_with_path;
use wiber_storage::DiskFile;

pub(crate) use self::form::{Locator, LocatorDraft, Row, TopicHash};
use super::{Damage, Index, not_found};

/// The suffix makes a locator file look temporary, so that an older release deletes it at startup after a downgrade.
/// That release does not maintain locators, so they would become stale when it deletes records.
const SUFFIX: &str = ".locator.tmp";
/// Maximum number of locator files that stay open. Beyond it, the smallest one is closed, because it serves the fewest
/// reads.
const MAX_OPEN_FILES: usize = 32;

type OpenFile = (Arc<Locator>, Arc<dyn DiskFile>);

/// The headers of the usable locator files. A locator file stores the positions of the records in one or more index
/// segments, or in part of one if the segment was still growing.
#[derive(Default)]
pub(crate) struct Locators {
    by_first_index: Mutex<BTreeMap<u64, Arc<Locator>>>,
    /// Locked before `by_first_index`.
    open_files: Mutex<Vec<OpenFile>>,
    /// Set when a reader needed a locator file for a completed index segment, and there was none. The background task
    /// that writes these files then runs sooner.
    pub is_missed: AtomicBool,
}

impl Locators {
    pub(crate) fn covering(&self, log_index: u64) -> Option<Arc<Locator>> {
        let all = self.by_first_index.lock();
        let (_, locator) = all.range(..=log_index).next_back()?;
        (log_index <= locator.last.index).then(|| locator.clone())
    }

    fn is_current(&self, locator: &Arc<Locator>) -> bool {
        self.covering(locator.first_index)
            .is_some_and(|known| Arc::ptr_eq(&known, locator))
    }

    fn open_file(&self, locator: &Arc<Locator>) -> Option<Arc<dyn DiskFile>> {
        let files = self.open_files.lock();
        let (_, file) = files.iter().find(|(of, _)| Arc::ptr_eq(of, locator))?;
        Some(file.clone())
    }

    fn keep_open(&self, locator: &Arc<Locator>, file: &Arc<dyn DiskFile>) {
        let mut files = self.open_files.lock();
        // Among files of a similar size, the newer ones are read more often.
        let rank = |of: &Locator| Reverse((of.file_bytes.checked_ilog(4), of.first_index));
        if let Err(at) = files.binary_search_by_key(&rank(locator), |(of, _)| rank(of))
            && self.is_current(locator)
        {
            files.insert(at, (locator.clone(), file.clone()));
            files.truncate(MAX_OPEN_FILES);
        }
    }

    /// Closes the files of replaced and deleted locators, because an open file keeps its disk space.
    fn close_outdated(&self) {
        self.open_files.lock().retain(|(of, _)| self.is_current(of));
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.by_first_index
            .lock()
            .values()
            .map(|locator| locator.file_bytes)
            .sum()
    }
}

/// Returns the first log index of the locator with this file name.
pub(super) fn first_index_in_name(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.split_once('-')?.0.parse().ok()
}

impl Index {
    fn locator_path(&self, locator: &Locator) -> PathBuf {
        self.dir.join(format!(
            "{:020}-{}{SUFFIX}",
            locator.first_index, locator.last.index
        ))
    }

    /// Lists the files of locators, each with its first log index, in order.
    fn locator_files(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let names = self
            .disk
            .list(&self.dir)
            .map_err(|e| error_with_path(&self.dir, "cannot list", &e))?;
        let file = |name: &String| Some((first_index_in_name(name)?, self.dir.join(name)));
        let mut files: Vec<_> = names.iter().filter_map(file).collect();
        files.sort_unstable();
        Ok(files)
    }

    /// Loads the locator files (caches of record positions), and deletes those that are unusable. A usable file belongs
    /// to this log, starts at or after the entry `next`, and overlaps no file loaded before.
    pub(super) fn open_locators(&self, mut next: u64) -> io::Result<()> {
        for (first_index, path) in self.locator_files()? {
            match (first_index >= next).then(|| self.read_locator(&path)) {
                Some(Ok(locator)) => {
                    next = locator.last.index + 1;
                    self.locators
                        .by_first_index
                        .lock()
                        .insert(first_index, locator.into());
                    continue;
                }
                Some(Err(damage)) => log_locator_damage(&path, &damage),
                None => {}
            }
            self.unlink_locator(&path)?;
        }
        Ok(())
    }

    fn read_locator(&self, path: &Path) -> Result<Locator, Damage> {
        let locator = Locator::read(&*self.disk.open(path)?)?;
        if self.locator_path(&locator) != path || self.log.hash_at(locator.last)? != locator.log_hash {
            return Err(io::Error::other("it describes other log entries").into());
        }
        Ok(locator)
    }

    /// Writes a locator file, which indexes the records in a range of log entries. Replaces the existing files that
    /// start within that range. Fails with `NotFound` if the entries have been deleted from the log meanwhile.
    pub(crate) fn save_locator(&self, draft: LocatorDraft) -> io::Result<()> {
        let (locator, bytes) = draft.encode();
        let written = self.writing.lock();
        if written.cut >= Some(locator.first_index) {
            return Err(not_found(format!("log entry {} is deleted", locator.first_index)));
        }
        let path = self.locator_path(&locator);
        self.unlink_locator(&path)?;
        if let Err(error) = self.disk.create(&path).and_then(|file| file.write_at(&bytes, 0)) {
            self.unlink_locator(&path)?;
            return Err(error_with_path(&path, "cannot write", &error));
        }
        let mut all = self.locators.by_first_index.lock();
        let replaced: Vec<_> = all
            .extract_if(locator.first_index..=locator.last.index, |_, _| true)
            .collect();
        all.insert(locator.first_index, locator.into());
        drop(all);
        self.locators.close_outdated();
        replaced
            .iter()
            .try_for_each(|(_, old)| self.unlink_locator(&self.locator_path(old)))
    }

    /// Looks up where the log stores a topic's records, from `offset` on. Reads only one section of the locator file,
    /// so it may not find them all. Blocks on disk I/O.
    pub(crate) fn locate(
        &self,
        locator: &Arc<Locator>,
        topic: TopicHash,
        offset: u64,
    ) -> Result<Vec<Row>, Damage> {
        if locator.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(file) = self.locators.open_file(locator) {
            return locator.rows(&*file, topic, offset);
        }
        let file = self.disk.open(&self.locator_path(locator))?;
        self.locators.keep_open(locator, &file);
        locator.rows(&*file, topic, offset)
    }

    /// Deletes a locator after a read that used it has failed, so that the locator is rebuilt. Does nothing if the
    /// locator was replaced or deleted during the read.
    pub(crate) fn discard_locator(&self, locator: &Arc<Locator>, damage: &Damage) {
        let mut all = self.locators.by_first_index.lock();
        if all
            .get(&locator.first_index)
            .is_some_and(|known| Arc::ptr_eq(known, locator))
        {
            all.remove(&locator.first_index);
            drop(all);
            self.locators.close_outdated();
            let path = self.locator_path(locator);
            log_locator_damage(&path, damage);
            if let Err(error) = self.unlink_locator(&path) {
                tracing::warn!(target: "storage", "{error}");
            }
        }
    }

    /// Deletes the locator files (caches of record positions) whose first log entry is at or before `log_index`.
    /// Returns whether there were any.
    pub(crate) fn delete_locators(&self, log_index: u64) -> io::Result<bool> {
        self.locators
            .by_first_index
            .lock()
            .retain(|first, _| *first > log_index);
        self.locators.close_outdated();
        let mut files = self.locator_files()?;
        files.retain(|(first, _)| *first <= log_index);
        files.iter().try_for_each(|(_, path)| self.unlink_locator(path))?;
        Ok(!files.is_empty())
    }

    fn unlink_locator(&self, path: &Path) -> io::Result<()> {
        match self.disk.unlink(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error_with_path(path, "cannot delete", &error))
            }
            _ => Ok(()),
        }
    }
}

fn log_locator_damage(path: &Path, damage: &impl Display) {
    tracing::info!(target: "storage", "rebuilding the locator {} from the log: {damage}", path.display());
}
