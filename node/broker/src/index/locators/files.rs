//! Opens, checks and deletes the files of locators. Every function blocks on disk I/O.

use std::{
    cmp::Reverse,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use wiber_folder::atomic_file::{error_with_path, sync_dir};
use wiber_storage::FramePosition;

use super::{Coverage, Locator, sorted::Store};
use crate::index::{Damage, Index};

const SUFFIX: &str = ".locator";
/// The locators that were written before the switch to log format 8 have this suffix.
const EARLY_SUFFIX: &str = ".locator.tmp";
const DRAFT_SUFFIX: &str = ".locator.new.tmp";

/// Returns the first and the last log index of the locator with this file name.
pub(in crate::index) fn entries_in_name(name: &str) -> Option<(u64, u64)> {
    let stem = name
        .strip_suffix(SUFFIX)
        .or_else(|| name.strip_suffix(EARLY_SUFFIX))?;
    let (first, last) = stem.split_once('-')?;
    first.parse().ok().zip(last.parse().ok())
}

impl Index {
    fn path_with(&self, coverage: &Coverage, suffix: &str) -> PathBuf {
        (self.dir).join(format!(
            "{:020}-{}{suffix}",
            coverage.first_index, coverage.last_index
        ))
    }

    pub(super) fn locator_path(&self, coverage: &Coverage) -> PathBuf {
        self.path_with(coverage, SUFFIX)
    }

    pub(super) fn locator_draft_path(&self, coverage: &Coverage) -> PathBuf {
        self.path_with(coverage, DRAFT_SUFFIX)
    }

    /// Opens the locators of the entries from `first_index` on, and deletes all other locator files. After an interrupted
    /// merge, its result is kept instead of its inputs.
    pub(in crate::index) fn open_locators(&self, first_index: u64) -> io::Result<()> {
        let names = (self.disk.list(&self.dir)).map_err(|e| error_with_path(&self.dir, "cannot list", &e))?;
        let mut files: Vec<_> = (names.iter())
            .filter_map(|name| Some((entries_in_name(name)?, self.dir.join(name))))
            .collect();
        files.sort_unstable_by_key(|((first, last), path)| (Reverse(*last), *first, path.clone()));
        self.locators.edit(|set| set.cut(first_index));
        for ((_, last), path) in files {
            let is_used = match (last >= first_index).then(|| self.read_locator(&path)) {
                Some(Ok(locator)) => self.locators.edit(|set| set.replace(&[], locator.into())),
                Some(Err(damage)) => {
                    tracing::info!(target: "storage", "rebuilding the locator {} from the log: {damage}", path.display());
                    false
                }
                None => false,
            };
            if !is_used {
                self.unlink_if_present(&path)?;
            }
        }
        Ok(())
    }

    fn read_locator(&self, path: &Path) -> Result<Locator, Damage> {
        let locator = Locator::open(Store::File(self.disk.open(path)?), Some(path.to_owned()))?;
        let coverage = &locator.coverage;
        let last = FramePosition {
            index: coverage.last_index,
            position: coverage.last_position,
        };
        let is_of_this_log = self.log.hash_at(last)? == coverage.log_hash
            && self.log.term_of(coverage.applied.index) == Some(coverage.applied.term);
        if !is_of_this_log {
            return Err(io::Error::other("it describes other log entries").into());
        }
        Ok(locator)
    }

    /// Puts `new` in the place of `old`, and deletes the files that are not needed then. If the locators have changed
    /// meanwhile, drops `new` instead.
    pub(crate) fn replace_locators(&self, old: &[Arc<Locator>], new: Locator) -> io::Result<()> {
        let new = Arc::new(new);
        let is_replaced = self.locators.edit(|set| set.replace(old, new.clone()));
        let unused = if is_replaced {
            old
        } else {
            std::slice::from_ref(&new)
        };
        let paths = unused.iter().filter_map(|locator| locator.path.as_ref());
        paths
            .filter(|path| !is_replaced || Some(*path) != new.path.as_ref())
            .try_for_each(|path| self.unlink_if_present(path))
    }

    /// Deletes the locators whose entries all lie below `first_index`.
    pub(in crate::index) fn cut_locators(&self, first_index: u64) -> io::Result<()> {
        self.locators.edit(|set| set.cut(first_index));
        // List the directory, to find also the files that an earlier attempt could not delete.
        let names = (self.disk.list(&self.dir)).map_err(|e| error_with_path(&self.dir, "cannot list", &e))?;
        let mut has_deleted = false;
        for name in names {
            if entries_in_name(&name).is_some_and(|(_, last)| last < first_index) {
                self.unlink_if_present(&self.dir.join(name))?;
                has_deleted = true;
            }
        }
        if has_deleted {
            sync_dir(&*self.disk, &self.dir)?;
        }
        Ok(())
    }

    /// Has the entries of a damaged locator located again. Does nothing if the locator was replaced meanwhile.
    pub(crate) fn report_damaged_locator(&self, locator: &Arc<Locator>, damage: &Damage) {
        // Every edit wakes the readers that wait for locators. They would find the same damage, and never pause.
        if !self.locators.current().contains(locator) {
            return;
        }
        let is_news = self.locators.edit(|set| {
            let is_intact = set.contains(locator);
            if is_intact {
                set.intact.retain(|other| !Arc::ptr_eq(other, locator));
                set.damaged.push(locator.clone());
            }
            is_intact
        });
        if let Some(path) = locator.path.as_ref().filter(|_| is_news) {
            tracing::warn!(target: "storage", "rebuilding the locator {} from the log: {damage}", path.display());
            self.unlink_locator_or_warn(path);
            self.record_repair(path.clone(), "the log");
        }
        self.locators.wanted.notify_one();
    }

    /// Checks one part of the locator file that begins at the entry `first_index`. Returns the number of checked bytes.
    pub(crate) fn scrub_locator(&self, first_index: u64, part: usize) -> io::Result<u64> {
        let current = self.locators.current();
        let locator = current.starting_at(first_index).first();
        let Some((locator, path)) = locator.and_then(|locator| Some((locator, locator.path.as_ref()?)))
        else {
            return Ok(0);
        };
        let checked = match self.disk.open(path) {
            Ok(file) => locator
                .file
                .verify_section(file, part.min(locator.part_count() - 1)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(error.into()),
            Err(error) => return Err(error_with_path(path, "cannot open", &error)),
        };
        Ok(checked.unwrap_or_else(|damage| {
            self.report_damaged_locator(locator, &damage);
            0
        }))
    }

    pub(super) fn unlink_locator_or_warn(&self, path: &Path) {
        if let Err(error) = self.unlink_if_present(path) {
            tracing::warn!(target: "storage", "{error}");
        }
    }
}
