//! Opening the index: restores the newest state that the files on disk allow.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use wiber_folder::{
    atomic_file::{TEMPORARY_EXTENSION, at, sync_dir},
    data_dir::REBUILD,
};
use wiber_state::{Checkpoint, Delta, Job, SegmentMeta, Snapshot, State, StateLimits};
use wiber_storage::{Disk, Log, Stamp};

use super::{Damage, Index, Written, file, invalid, remembered_ids, segment_file_name};

/// The opened index and the restored state.
pub(crate) struct Opened {
    pub index: Index,
    /// The newest state in the files that is not ahead of the log. The caller must apply the later log entries to it.
    pub state: State,
    /// One message for each segment file that was deleted because it is damaged or ends after the log, with its path
    /// and the reason, oldest segment first. Applying the log entries again rebuilds the segments.
    pub dropped: Vec<String>,
}

/// The parts of a segment's file that are read at every start.
struct IndexSegment {
    meta: SegmentMeta,
    delta: Delta,
}

/// Returns the log index behind the newest segment's file, or `None` if that cannot be read. [`open`] reports why.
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
) -> io::Result<Opened> {
    disk.create_dir_all(&dir)
        .map_err(|e| at(&dir, "cannot create", &e))?;
    for name in disk.list(&dir).map_err(|e| at(&dir, "cannot list", &e))? {
        let path = dir.join(name);
        if path.extension().is_some_and(|of| of == TEMPORARY_EXTENSION) {
            disk.unlink(&path).map_err(|e| at(&path, "cannot delete", &e))?;
        }
    }
    // Make sure that the last process's snapshot survives a power loss. The log entries that it replaces may already be
    // deleted.
    sync_dir(&*disk, &dir)?;
    let mut index = Index {
        dir,
        disk,
        stamp,
        limits,
        log: log.clone(),
        writing: Mutex::default(),
        cut_checkpoint: Mutex::default(),
        expected_bytes: tokio::sync::watch::Sender::new(0),
        checkpoint_bytes: 0.into(),
        is_disk_full: AtomicBool::new(false),
        is_snapshot_refused: AtomicBool::new(false),
        cached: Mutex::new(Vec::new()),
    };
    let purged = log.purged().map(|(_, purged)| purged);
    let snapshot = match index.snapshot() {
        Err(error) if error.kind() == io::ErrorKind::InvalidData && purged.is_none() => {
            // The snapshot is damaged, but not needed, because the log still has all entries.
            let path = index.cut_path();
            index
                .disk
                .unlink(&path)
                .map_err(|e| at(&path, "cannot delete", &e))?;
            None
        }
        other => other?,
    };
    *index.cut_checkpoint.get_mut() = snapshot.as_ref().map(|cut| cut.checkpoint.clone());
    let cut = snapshot.as_ref().and_then(|cut| cut.checkpoint.applied);
    if let Some(purged) = purged.filter(|purged| cut.is_none_or(|cut| cut.index < *purged)) {
        let text = format!(
            "{}: the log up to entry {purged} is deleted, and the snapshot that replaces it is missing; {REBUILD}",
            index.cut_path().display(),
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut dropped = Vec::new();
    let (segments, newest) = index.usable_segments(cut.map(|cut| cut.index), log, &mut dropped)?;
    let mut state = index.restore(snapshot.unwrap_or_default(), segments, newest)?;
    let mut written = Written {
        cut: cut.map(|cut| cut.index),
        reserved_bytes: 0,
    };
    let snapshot_bytes = state.snapshot_bytes();
    index.checkpoint_bytes.store(
        snapshot_bytes - state.bytes_after_checkpoint(),
        std::sync::atomic::Ordering::Relaxed,
    );
    index.reserve_if_possible(&mut written, snapshot_bytes)?;
    *index.writing.get_mut() = written;
    if let Some(at) = state.upkeep.cut {
        // The last process may have stopped before it finished this cut, so the cut is done again. If its snapshot is
        // on disk already, the job must not wait for the entry: a node that received the snapshot may still lack it.
        let cut_entry = state.upkeep.cut_entry.filter(|_| state.upkeep.cut > cut);
        state.index.resume(Job::Cut {
            at,
            cut_entry,
            unsaved: Vec::new(),
        });
    }
    Ok(Opened {
        index,
        state,
        dropped,
    })
}

impl Index {
    /// Adds up the snapshot at the cut and the later segments. `newest` is the checkpoint of the last segment.
    fn restore(
        &self,
        mut cut: Snapshot,
        segments: Vec<IndexSegment>,
        newest: Option<Checkpoint>,
    ) -> io::Result<State> {
        let Some(mut checkpoint) = newest else {
            return State::restore(self.limits, cut, []).map_err(invalid);
        };
        // The log may have been cut again after the last segment was saved. The snapshot then has the newer cut.
        if cut.checkpoint.cut > checkpoint.cut {
            (checkpoint.cut, checkpoint.cut_entry) = (cut.checkpoint.cut, cut.checkpoint.cut_entry);
        }
        let (mut metas, mut deltas) = (Vec::new(), std::mem::take(&mut cut.deltas));
        for segment in segments {
            metas.push(segment.meta);
            deltas.push(segment.delta);
        }
        let firsts: Vec<u64> = metas.iter().map(|meta| meta.first_index).collect();
        let ids_of = |segment| self.ids_of(segment);
        let ids = remembered_ids(
            self.limits.window,
            checkpoint.clock_ms,
            &firsts,
            ids_of,
            Some(cut),
        )?;
        metas.retain(|meta| checkpoint.cut.is_none_or(|cut| meta.first_index > cut.index));
        State::restore(
            self.limits,
            Snapshot {
                checkpoint,
                ids,
                deltas,
            },
            metas,
        )
        .map_err(invalid)
    }

    /// Returns the segments after the cut, up to the first gap, and the last one's checkpoint. Deletes all other segment
    /// files, and adds a message to `dropped` for each one that is damaged or ends after the log.
    fn usable_segments(
        &self,
        cut: Option<u64>,
        log: &Log,
        dropped: &mut Vec<String>,
    ) -> io::Result<(Vec<IndexSegment>, Option<Checkpoint>)> {
        let mut newest = None;
        let mut usable: Vec<IndexSegment> = Vec::new();
        let mut useless = Vec::new();
        let first_entry = cut.map_or(0, |cut| cut + 1);
        let last_entry = log.last().map(|(_, index)| index);
        for first in self.saved_segments()? {
            let next = usable
                .last()
                .map_or(first_entry, |segment| segment.meta.last.index + 1);
            if first != next {
                // The segment lies before the retention cut or after a gap.
                useless.push(first);
                continue;
            }
            let path = self.dir.join(segment_file_name(first));
            let (segment, checkpoint) = match self.examine(&path, first) {
                Ok(segment) => segment,
                Err(Damage::Io(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                    return Err(at(&path, "cannot read", &error));
                }
                Err(damage) => {
                    dropped.push(format!("{}: {damage}", path.display()));
                    useless.push(first);
                    continue;
                }
            };
            if last_entry.is_some_and(|last| segment.meta.last.index <= last) {
                usable.push(segment);
                newest = Some(checkpoint);
            } else {
                dropped.push(format!(
                    "{}: the log ends before the end of the segment",
                    path.display()
                ));
                useless.push(first);
            }
        }
        self.remove(useless.into_iter())?;
        Ok((usable, newest))
    }

    fn examine(&self, path: &Path, first: u64) -> Result<(IndexSegment, Checkpoint), Damage> {
        let file = self.disk.open(path)?;
        let header = file::read_header(&*file, self.stamp)?;
        if header.meta.first_index != first {
            return Err(Damage::Misnamed(header.meta.first_index));
        }
        let (meta, delta) = header.delta(&*file)?;
        Ok((IndexSegment { meta, delta }, header.checkpoint(&*file)?))
    }
}
