//! Opens the index, and restores the newest possible state from its files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use wiber_folder::{
    atomic_file::{TEMPORARY_EXTENSION, error_with_path, sync_dir},
    data_dir::REBUILD_ADVICE,
};
use wiber_state::{
    IndexFileJob, SavedState, SegmentChanges, SegmentMeta, Snapshot, State, StateLimits, SumPurpose,
};
use wiber_storage::{Disk, Log, Stamp};

use super::{
    Damage, Index, SegmentCache, SnapshotOnDisk,
    cut_file::{MAX_SPARE_BYTES, remove},
    file, invalid_data_error, is_lost_snapshot, locators, segment_file_name,
    sum::{OnDamage, Sum},
};

/// The opened index and the restored state.
pub(crate) struct OpenedIndex {
    pub index: Index,
    /// The newest saved state that does not reach beyond the log's end. The caller must apply the later log entries to
    /// it.
    pub state: State,
    /// One message, with path and reason, for each segment file that was deleted because it was damaged or reached
    /// beyond the log's end. The oldest file comes first. These segments are rebuilt when the log entries are applied
    /// again.
    pub dropped: Vec<String>,
}

/// Returns the first log index after the newest saved segment. `None` if its file cannot be read; [`open`] reports why.
pub(crate) fn saved_end(dir: &Path, disk: &dyn Disk, stamp: Stamp) -> Option<u64> {
    let newest = disk
        .list(dir)
        .ok()?
        .iter()
        .filter_map(|name| super::first_index_in_name(name))
        .max()?;
    let file = disk.open(&dir.join(segment_file_name(newest))).ok()?;
    Some(file::read_header(&*file, stamp).ok()?.meta.last.index + 1)
}

/// Opens the index in the directory `dir`. Deletes damaged segments, which the caller then rebuilds from `log`.
///
/// Fails if the snapshot is unusable and the log no longer has the entries that the snapshot replaces.
pub(crate) fn open(
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    stamp: Stamp,
    limits: StateLimits,
    log: &Log,
) -> io::Result<OpenedIndex> {
    disk.create_dir_all(&dir)
        .map_err(|e| error_with_path(&dir, "cannot create", &e))?;
    for name in disk
        .list(&dir)
        .map_err(|e| error_with_path(&dir, "cannot list", &e))?
    {
        let path = dir.join(&name);
        if locators::entries_in_name(&name).is_none()
            && path.extension().is_some_and(|of| of == TEMPORARY_EXTENSION)
        {
            disk.unlink(&path)
                .map_err(|e| error_with_path(&path, "cannot delete", &e))?;
        }
    }
    // Sync the directory, so that a snapshot written before this restart survives a power loss. The log entries that
    // the snapshot replaces may already be deleted.
    sync_dir(&*disk, &dir)?;
    let mut index = Index {
        dir,
        disk,
        stamp,
        limits,
        log: log.clone(),
        writing: Mutex::default(),
        known_cut: Mutex::default(),
        max_spare_bytes: MAX_SPARE_BYTES,
        is_cut_lost: AtomicBool::new(false),
        repaired: Mutex::default(),
        failed_repair: Mutex::default(),
        damage_found: tokio::sync::Notify::new(),
        held_bytes: 0.into(),
        expected_bytes: tokio::sync::watch::Sender::new(0),
        checkpoint_bytes: 0.into(),
        is_disk_full: AtomicBool::new(false),
        is_snapshot_refused: AtomicBool::new(false),
        cached_tables: SegmentCache::new(),
        cached_contents: SegmentCache::new(),
        repairing: Mutex::default(),
        encoding: Mutex::default(),
        start_cost: Mutex::default(),
        locators: locators::Locators::default(),
    };
    let snapshot = match index.open_cut() {
        Err(error) if is_lost_snapshot(&error) => {
            return Err(io::Error::other(format!("{error}; {REBUILD_ADVICE}")));
        }
        opened => opened?.unwrap_or_default(),
    };
    let (cut, mut dropped) = (snapshot.checkpoint.applied, Vec::new());
    let mut state = match index.restore(snapshot, &mut dropped) {
        // A segment that the full checkpoint covers could not be rebuilt. Without the checkpoint, the node replays it.
        Err(error) if index.start_cost.lock().covered.is_some() => {
            tracing::warn!(target: "storage", "loading the index segments instead of the full checkpoint: {error}");
            index.cut_full_checkpoint(u64::MAX)?;
            index.restore(index.snapshot()?.unwrap_or_default(), &mut dropped)?
        }
        restored => restored?,
    };
    index.open_locators(cut.map_or(0, |cut| cut.index + 1))?;
    let mut written = SnapshotOnDisk {
        cut: cut.map(|cut| cut.index),
        ..SnapshotOnDisk::default()
    };
    let snapshot_bytes = state.snapshot_bytes();
    index.checkpoint_bytes.store(
        snapshot_bytes - state.bytes_after_checkpoint(),
        std::sync::atomic::Ordering::Relaxed,
    );
    index.reserve_if_possible(&mut written, snapshot_bytes)?;
    *index.writing.get_mut() = written;
    if let Some(at) = state.upkeep.cut {
        // Delete the log's oldest entries again, in case the node stopped halfway through the last deletion.
        //
        // A deletion normally waits until the log entry that ordered it (`cut_entry`) is on disk. Skip that wait if a
        // snapshot on disk already replaces the deleted entries. If that snapshot came from another node, this node's
        // log might not contain `cut_entry` at all.
        let cut_entry = state.upkeep.cut_entry.filter(|_| state.upkeep.cut > cut);
        state.index.push_job_front(IndexFileJob::Cut {
            at,
            cut_entry,
            unsaved: Vec::new(),
        });
    }
    Ok(OpenedIndex {
        index,
        state,
        dropped,
    })
}

impl Index {
    /// Restores the state from the full checkpoint or the snapshot `cut`, and then from the index segments that follow it without a gap.
    /// Deletes all other segment files. For each file that was damaged or reached beyond the log's end, adds a message
    /// to `dropped`.
    fn restore(&self, cut: Snapshot, dropped: &mut Vec<String>) -> io::Result<State> {
        let first_index = cut.checkpoint.applied.map_or(0, |at| at.index + 1);
        let mut sum = self.begin_sum(cut)?;
        let covered = first_index..sum.next_index;
        let mut useless = Vec::new();
        let last_entry = self.log.last().map(|(_, index)| index);
        for first in self
            .saved_segments()?
            .into_iter()
            .filter(|first| !covered.contains(first))
        {
            let next = sum.next_index;
            let path = self.dir.join(segment_file_name(first));
            // Use only the segment that begins at `next`. Any other segment is either obsolete, because retention has
            // deleted its entries, or comes after a gap.
            match (first == next).then(|| self.read_segment_changes(&path, first, &sum.saved)) {
                Some(Ok((meta, changes))) if Some(meta.last.index) <= last_entry => {
                    (self.start_cost.lock()).add_segment(meta.last.index, changes.repeated_bytes());
                    sum.add(meta, changes)?;
                    continue;
                }
                Some(Ok(_)) => dropped.push(format!(
                    "{}: the log ends before the end of the segment",
                    path.display()
                )),
                Some(Err(damage)) => {
                    dropped.push(format!("{}: {damage}", path.display()));
                    self.record_repair(path, "the log");
                }
                None if first > next && dropped.is_empty() => {
                    let missing = self.dir.join(segment_file_name(next));
                    dropped.push(format!("{} is missing", missing.display()));
                    self.record_repair(missing, "the log");
                }
                None => {}
            }
            useless.push(first);
        }
        self.remove(useless.into_iter())?;
        let ids = self.ids_after(&sum.segments, &[], OnDamage::Rebuild)?;
        (sum.saved.into_state(self.limits, ids, sum.segments)).map_err(invalid_data_error)
    }

    fn begin_sum(&self, cut: Snapshot) -> io::Result<Sum> {
        let end = self.log.last().map_or(0, |(_, index)| index + 1);
        if let Some(sum) = self.sum_from_full_checkpoint(end, SumPurpose::State)? {
            self.start_cost.lock().covered = Some(sum.next_index - 1);
            return Ok(sum);
        }
        remove(&*self.disk, &self.full_checkpoint_path())?;
        Sum::from_snapshot(cut, SumPurpose::State)
    }

    fn read_segment_changes(
        &self,
        path: &Path,
        first: u64,
        saved: &SavedState,
    ) -> Result<(SegmentMeta, SegmentChanges), Damage> {
        let file = self.disk.open(path)?;
        let header = file::read_header(&*file, self.stamp)?;
        if header.meta.first_index != first {
            return Err(Damage::Misnamed(header.meta.first_index));
        }
        header.changes(&*file, saved)
    }
}
