//! Tracks the progress of a continuous backup: where it continues, how far a restore would get, and whether a new base
//! is due.

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::entry::Entry;

use super::{
    catalog::{Base, Catalog, ListedPiece, Moment},
    scrub,
    store::Store,
    stored,
};
use crate::output::warn;

/// The writer asks the nodes this often whether they have cut their log since the newest base, or once per `--keep` if
/// that is shorter. The period bounds how much longer than `--keep` erased records stay in the backup.
const CUT_CHECK_PERIOD: Duration = Duration::from_hours(24);
/// The writer also asks when the files that a restore reads have doubled in size and have grown by this much. That
/// bounds the restore of a busy queue, whose log is far shorter than a day's entries.
const CUT_CHECK_BYTES: u64 = 256 << 20;
/// The maximum number of failed uploads to remember. A failed upload could still have stored its file, which must then
/// be deleted later. Files beyond this limit are found in the store at the next start.
const MAX_FAILED_UPLOADS: usize = 10_000;

pub(super) fn micros(time: Duration) -> i64 {
    time.as_micros().try_into().unwrap_or(i64::MAX)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseNeed {
    None,
    /// A base is due if the cluster has cut its log since the newest `base`. The backup has reached `at`.
    IfCut {
        base: Base,
        at: Moment,
    },
    /// The newest moment cannot be restored, or a file is lost.
    Urgent,
}

pub(super) struct Progress {
    pub catalog: Catalog,
    /// The last log entry that the backup covers, and its checksum. The entry is either stored already, or part of a
    /// base that is in progress. `None` until the first base has begun.
    pub position: Option<(Moment, Option<u32>)>,
    /// Set while entries are missing between the newest base and `position`.
    pub has_gap: bool,
    /// The entry with which the cluster's log began at the newest base, once that is known.
    pub base_first_index: Option<u64>,
    /// The last moment at which the cluster was seen not to have cut its log since the newest base.
    pub uncut_at: Moment,
    /// Pieces that begin at or before this entry are not merged, because the nodes lack their entries.
    pub cut_through: u64,
    /// The end of a piece that a restore could fail on, but that may still be in the store. A base that would need
    /// entries up to here is a full one.
    suspect_end: Option<u64>,
    /// The last log entry in the newest base that this backup writer has started to store.
    pub base_index: u64,
    /// Set while a lost file forces the backup to take a new base. Lists the files of the broken bases,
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
        let found = scrub::damaged_piece(store, catalog.cluster_id, catalog.newest_piece()?);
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

/// Returns the newest stored entry and its checksum, or `None` if there is none or its file cannot be read.
fn stored_end(store: &Store, catalog: &Catalog) -> Option<(Moment, Option<u32>)> {
    let piece = catalog.newest_piece();
    let is_later = |base: &Base| piece.is_none_or(|piece| piece.end.index < base.index);
    let (end, checksum) = if let Some(base) = catalog.newest_base().filter(is_later) {
        let parts = stored::parts_of(store, catalog.cluster_id, base);
        (base.moment(), parts.map(|parts| parts.last_checksum))
    } else {
        let read = stored::read_piece(store, catalog.cluster_id, piece?);
        (
            piece?.end,
            read.map(|piece| piece.entries.last().map(Entry::checksum)),
        )
    };
    let checksum = checksum.inspect_err(|error| warn(&format!("{error:#}; taking a new base")));
    Some((catalog.extended_while_idle(end), checksum.ok()?))
}

impl Progress {
    /// Finds the log entry after which the backup continues. If a file is missing or damaged, a new base becomes
    /// due. `bad_key` names a file that is already known to be bad.
    pub(super) fn resume(store: &Store, mut catalog: Catalog, bad_key: Option<String>) -> Self {
        let has_lost_files = bad_key.is_some();
        let mut mending = bad_key.as_ref().map(|key| {
            let broken = catalog
                .bases
                .iter()
                .find_map(|(base, files)| files.contains_key(key).then_some(*base));
            broken.map_or_default(|base| catalog.remove_base(base))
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
        if mending.is_none() && catalog.bases.is_empty() && catalog.extent.newest.is_some() {
            warn(&format!("{store} has lost its bases; taking a new base"));
        }
        // If a damaged backup file could not be deleted, a restore would fail at that file. The backup must then start
        // over with a new full base.
        let position = stored_end(store, &catalog).filter(|_| undeleted.is_empty());
        let restorable = catalog
            .newest_base()
            .and_then(|base| catalog.last_restorable_moment(base));
        Self {
            has_gap: restorable.map(|last| last.index) != position.map(|(at, _)| at.index),
            base_first_index: None,
            uncut_at: Moment::default(),
            cut_through: 0,
            suspect_end: undeleted.iter().map(|piece| piece.end.index).max(),
            position,
            catalog,
            mending,
            base_index: 0,
            unchecked_from_us: None,
            unread_from_us: None,
            doubtful: undeleted,
        }
    }

    /// Returns the backup's current position, if a base and its pieces can restore that position.
    pub(super) fn restorable_position(&self) -> Option<Moment> {
        let (at, _) = self.position?;
        (!self.has_gap).then_some(at)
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
                .or_else(|| Some(self.catalog.ranges().pop()?.last))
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

    /// Demands a new base that does not need the file `key`.
    pub(super) fn replace_unreadable(&mut self, key: &str) {
        let end = self.catalog.find_piece(key).map(|piece| piece.end.index);
        self.suspect_end = self.suspect_end.max(end);
        self.mending.get_or_insert_default();
    }

    /// Returns whether a new base can take its entries from the pieces, from the entry `first` on.
    pub(super) fn trusts_pieces_from(&self, first: u64) -> bool {
        self.position.is_some() && self.suspect_end.is_none_or(|end| end < first)
    }

    pub(super) fn lacks_base(&self) -> bool {
        self.mending.is_some() || self.restorable_position().is_none()
    }

    pub(super) fn base_need(&self, keep: Duration) -> BaseNeed {
        let newest = self.catalog.bases.last_key_value().filter(|_| !self.lacks_base());
        let Some(((&base, files), at)) = newest.zip(self.restorable_position()) else {
            return BaseNeed::Urgent;
        };
        let checked = self.uncut_at.max(base.moment());
        let mut earlier_bytes: u64 = files.values().sum();
        let mut later_bytes = 0;
        for piece in self.catalog.chain(base) {
            if piece.end.index > checked.index {
                later_bytes += piece.bytes;
            } else {
                earlier_bytes += piece.bytes;
            }
        }
        let is_old = at.time_us - checked.time_us > micros(keep.min(CUT_CHECK_PERIOD));
        if is_old || later_bytes > CUT_CHECK_BYTES.max(earlier_bytes) {
            BaseNeed::IfCut { base, at }
        } else {
            BaseNeed::None
        }
    }

    /// Adds a base whose `files` are all stored. The cluster's log began with the entry `first_index`.
    pub(super) fn add_base(&mut self, base: Base, first_index: u64, files: BTreeMap<String, u64>) {
        self.catalog.bases.insert(base, files);
        self.catalog
            .leftovers
            .extend(self.mending.take().unwrap_or_default());
        self.base_first_index = Some(first_index);
        self.has_gap = false;
        self.update_extent();
    }

    /// Returns the pieces in the newest base's chain whose entries the nodes may still have.
    pub(super) fn mergeable_pieces(&self) -> Vec<ListedPiece> {
        let Some(base) = self.catalog.newest_base() else {
            return Vec::new();
        };
        let chain = self.catalog.chain(base);
        chain.filter(|piece| piece.first > self.cut_through).collect()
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
        let since_us = newest.time_us.saturating_sub(micros(keep));
        let outdated = catalog.outdated_files(since_us);
        for base in outdated.bases {
            keys.extend(catalog.remove_base(base));
            catalog.extent.kept_from = catalog.bases.keys().next().map_or(0, |base| base.index);
        }
        for piece in &outdated.pieces {
            catalog.pieces.remove(piece);
        }
        self.suspect_end.take_if(|end| *end <= catalog.extent.kept_from);
        let doubtful = self
            .doubtful
            .extract_if(.., |piece| piece.end.time_us <= since_us);
        let pieces = doubtful.chain(outdated.pieces);
        keys.extend(pieces.map(|piece| Catalog::piece_key(catalog.cluster_id, piece)));
        keys
    }
}
