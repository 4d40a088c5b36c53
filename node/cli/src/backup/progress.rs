//! Tracks the progress of a continuous backup: where it continues, how far a restore would get, and whether a new full
//! copy (base) is due.

use std::time::Duration;

use wiber_protocol::entry::Entry;

use super::{
    catalog::{Catalog, ListedPiece, Moment},
    read, scrub,
    store::Store,
};
use crate::output::warn;

/// A new full copy (the *base*) is taken after this time, because a restore must read all incremental files since the
/// last base. It is taken sooner if those files together are larger than both the base and [`MIN_BYTES_FOR_NEW_BASE`].
const BASE_PERIOD: Duration = Duration::from_hours(24);
const MIN_BYTES_FOR_NEW_BASE: u64 = 256 << 20;
/// The maximum number of failed uploads to remember. A failed upload could still have stored its file, which must then
/// be deleted later. Files beyond this limit are found in the store at the next start.
const MAX_FAILED_UPLOADS: usize = 10_000;

pub(super) fn micros(time: Duration) -> i64 {
    time.as_micros().try_into().unwrap_or(i64::MAX)
}

pub(super) struct Progress {
    pub catalog: Catalog,
    /// The last log entry that the backup covers, and its checksum. The entry is either stored already, or part of a
    /// full copy that is in progress. `None` until the first full copy has begun.
    pub position: Option<(Moment, Option<u32>)>,
    /// From this log index on, the backup has no gap. These entries can be restored once the backup also has a base (a
    /// full copy of the state) that ends at or after this index.
    pub unbroken_from: u64,
    /// The last log entry in the newest base (a full copy of the state) that this backup writer has started to store.
    pub base_index: u64,
    /// Set while a lost file forces the backup to take a new full copy (base). Lists the files of the broken bases,
    /// which are deleted once the new one is stored.
    pub mending: Option<Vec<String>>,
    /// Set while checks of the backup store fail. Holds the newest backed-up time as of the first failure.
    unchecked_from_us: Option<i64>,
    /// Set while a file that the backup needs cannot be read. Holds the newest backed-up time as of the first failed
    /// read.
    unread_from_us: Option<i64>,
    /// The backup files whose upload or deletion has failed. They could still exist in the store, so they are deleted
    /// when other files of the same age expire.
    doubtful: Vec<ListedPiece>,
}

/// Deletes the backup file `bad_key`, and any damaged files at the end of the backup. Their log entries are then
/// fetched again, if the cluster still has them. Returns the files that could not be deleted.
fn delete_damaged(store: &Store, catalog: &mut Catalog, mut bad_key: Option<String>) -> Vec<ListedPiece> {
    let damaged_end = |catalog: &Catalog| {
        let found = scrub::damaged_piece(store, catalog, catalog.ranges().pop()?.last.index);
        let key = found.inspect_err(|error| warn(&format!("{error:#}"))).ok()??;
        warn(&format!("{store}/{key} is damaged; taking a new base"));
        Some(key)
    };
    let mut undeleted = Vec::new();
    while let Some(key) = bad_key.take().or_else(|| damaged_end(catalog)) {
        if let Some(piece) = catalog.remove_piece(&key)
            && let Err(error) = store.delete(&key)
        {
            warn(&format!("{error:#}"));
            undeleted.push(piece);
        }
    }
    undeleted
}

impl Progress {
    /// Finds the log entry after which the backup continues. If a file is missing or damaged, the backup starts over
    /// with a new full copy (base). `bad_key` names a file that is already known to be bad.
    pub(super) fn resume(store: &Store, mut catalog: Catalog, bad_key: Option<String>) -> Self {
        let has_lost_files = bad_key.is_some();
        let mut mending = bad_key.as_ref().map(|key| {
            let broken = catalog
                .bases
                .iter()
                .find_map(|(base, files)| files.contains_key(key).then_some(*base));
            broken.map(|base| catalog.remove_base(base)).unwrap_or_default()
        });
        while let Some(base) = catalog.newest_base()
            && let Some(fault) = catalog.find_base_fault(store, base).transpose()
        {
            let broken = mending.get_or_insert_default();
            match fault {
                Ok(_) if has_lost_files => {}
                Ok(fault) => warn(&format!("{fault}; taking a new base")),
                // The base could not be checked. Keep it, because it may be intact.
                Err(error) => {
                    warn(&format!("{error:#}; taking a new base"));
                    break;
                }
            }
            broken.extend(catalog.remove_base(base));
        }
        let pieces = catalog.pieces.len();
        let undeleted = delete_damaged(store, &mut catalog, bad_key);
        if catalog.pieces.len() < pieces {
            mending.get_or_insert_default();
        }
        let (id, range) = (catalog.cluster_id, catalog.ranges().pop());
        if mending.is_none() && range.is_none() && catalog.extent.newest.is_some() {
            warn(&format!("{store} has lost its bases; taking a new base"));
        }
        // If a damaged backup file could not be deleted, a restore would fail at that file. The backup must then start
        // over with a new full copy.
        let position = range.filter(|_| undeleted.is_empty()).and_then(|range| {
            let last = range.last;
            let checksum = match catalog.pieces.iter().rfind(|piece| piece.end.index == last.index) {
                Some(piece) => {
                    read::read_piece(store, id, *piece).map(|piece| piece.entries.last().map(Entry::checksum))
                }
                None => read::parts_of(store, id, catalog.newest_base()?).map(|parts| parts.last_checksum),
            };
            let checksum = checksum.inspect_err(|error| warn(&format!("{error:#}; taking a new base")));
            Some((last, checksum.ok()?))
        });
        Self {
            unbroken_from: range.map_or(0, |range| range.first.index),
            position,
            catalog,
            mending,
            base_index: 0,
            unchecked_from_us: None,
            unread_from_us: None,
            doubtful: undeleted,
        }
    }

    /// Returns the backup's current position, if a full copy and the incremental files after it can restore that
    /// position.
    pub(super) fn restorable_position(&self) -> Option<Moment> {
        let (base, (at, _)) = self.catalog.newest_base().zip(self.position)?;
        (base.index >= self.unbroken_from).then_some(at)
    }

    pub(super) fn has_reached_base(&self) -> bool {
        self.position.is_some_and(|(at, _)| at.index >= self.base_index)
    }

    /// Notes in the catalog how far a restore would get. The value is saved with the next write of the backup's head
    /// file.
    pub(super) fn update_extent(&mut self) {
        self.catalog.extent.newest = self.restorable_position().or(self.catalog.extent.newest);
    }

    /// Returns the time of the newest moment that a restore would reach.
    pub(super) fn restorable_time_us(&self) -> Option<i64> {
        let newest = || {
            self.restorable_position()
                .or_else(|| Some(self.catalog.last_restorable_moment(self.catalog.newest_base()?)))
        };
        self.unverified_since_us().or_else(|| Some(newest()?.time_us))
    }

    pub(super) fn record_failed_piece(&mut self, piece: ListedPiece) {
        if self.doubtful.len() < MAX_FAILED_UPLOADS {
            self.doubtful.push(piece);
        }
    }

    pub(super) fn record_check_result(&mut self, has_passed: bool) {
        self.unchecked_from_us = self.restorable_time_us().filter(|_| !has_passed);
    }

    pub(super) fn record_read_result(&mut self, has_passed: bool) {
        self.unread_from_us = self.restorable_time_us().filter(|_| !has_passed);
    }

    fn unverified_since_us(&self) -> Option<i64> {
        self.unchecked_from_us.or(self.unread_from_us)
    }

    pub(super) fn needs_base(&self, keep: Duration) -> bool {
        let newest = self
            .catalog
            .bases
            .last_key_value()
            .filter(|_| self.mending.is_none());
        let Some(((base, files), at)) = newest.zip(self.restorable_position()) else {
            return true;
        };
        let later = self
            .catalog
            .pieces
            .iter()
            .rev()
            .take_while(|piece| piece.end.index > base.index);
        let is_old = at.time_us - base.time_us > micros(keep.min(BASE_PERIOD));
        at.index > base.index
            && (is_old
                || later.map(|piece| piece.bytes).sum::<u64>()
                    > MIN_BYTES_FOR_NEW_BASE.max(files.values().sum()))
    }

    /// Finds the files that are not needed to restore any moment within `keep`, and removes them from the catalog.
    /// Returns their keys. Delete the files in the returned order.
    pub(super) fn take_outdated(&mut self, keep: Duration) -> Vec<String> {
        let mut keys = std::mem::take(&mut self.catalog.leftovers);
        // Measure ages from the newest backed-up moment, not from the current time. That way, no file expires while the
        // backup is failing, and a wrong clock on this machine cannot expire files.
        let Some(newest) = self
            .restorable_position()
            .filter(|_| self.unverified_since_us().is_none())
        else {
            return keys;
        };
        let catalog = &mut self.catalog;
        let (bases, pieces) = catalog.outdated_files(newest.time_us.saturating_sub(micros(keep)));
        for base in bases {
            keys.extend(catalog.remove_base(base));
            catalog.extent.kept_from = catalog.bases.keys().next().map_or(0, |base| base.index);
        }
        let kept_from = catalog.extent.kept_from;
        let doubtful = self.doubtful.extract_if(.., |piece| piece.end.index <= kept_from);
        for piece in doubtful.chain(pieces) {
            catalog.pieces.remove(&piece);
            keys.push(Catalog::piece_key(catalog.cluster_id, piece));
        }
        keys
    }
}
