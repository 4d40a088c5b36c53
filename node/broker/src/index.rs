//! The index on disk: a snapshot of the state, and one file for each segment of later log entries.
//!
//! The snapshot contains the state at the *retention cut*, which is the newest log entry that retention deleted.
//!
//! A damaged segment is rebuilt from the log. The snapshot cannot be rebuilt, because its log entries are deleted, so
//! the node keeps a spare copy (`cut_file.rs`).
//!
//! A segment is written only after its log entries are flushed. So the index never reaches beyond the end of the log.

mod cut_file;
mod file;
mod locators;
mod open;
mod rebuild;
mod room;
mod scrub;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use wiber_protocol::{codec::DecodeError, ids::LogId};
use wiber_storage::{Disk, DiskFile, Log, Stamp};

pub(crate) use cut_file::{check_snapshot_lost, is_lost_snapshot, read_cut_part, replace_closed_snapshot};
pub(crate) use locators::{Locator, LocatorDraft, Row, TopicHash};
pub(crate) use open::{OpenedIndex, open, saved_end};
pub(crate) use writer::IndexWriter;

use wiber_folder::{
    atomic_file::{TemporaryFileMode, error_with_path, replace, sync_dir},
    data_dir::CUT_SNAPSHOT_FILE,
};
use wiber_state::{
    Packer, RememberedId, SavedState, SealedSegment, SegmentChanges, SegmentTables, Snapshot, StateLimits,
    SumPurpose, Tables, WindowLimits,
};

/// Maximum number of saved segments whose tables are cached in memory, for readers of old records.
const CACHED_SEGMENTS: usize = 8;
const SEGMENT_SUFFIX: &str = ".part";

/// The reason why an index file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Damage {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Bad(#[from] DecodeError),
    #[error("the index segment belongs to another cluster or Raft group")]
    Foreign,
    #[error("the file name is wrong: the index segment in the file begins at entry {0}")]
    Misnamed(u64),
}

/// The index files in one directory. The lock `writing` allows only one writer at a time.
pub(crate) struct Index {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    stamp: Stamp,
    limits: StateLimits,
    /// The log that damaged segments are rebuilt from.
    log: Log,
    writing: Mutex<SnapshotOnDisk>,
    /// The number of bytes that should be reserved on disk for the next snapshot.
    expected_bytes: watch::Sender<u64>,
    /// The number of bytes that are actually reserved on disk for the next snapshot.
    held_bytes: AtomicU64,
    /// The size of the newest checkpoint that was encoded.
    checkpoint_bytes: AtomicU64,
    /// The metadata of the snapshot on disk. `None` if there is no snapshot.
    known_cut: Mutex<Option<cut_file::SnapshotInfo>>,
    /// Maximum size of a snapshot's spare copy in memory, in bytes. A larger spare copy is written to a file.
    max_spare_bytes: usize,
    /// Whether a reader has found both the snapshot and its spare copy damaged.
    is_cut_lost: AtomicBool,
    /// The repairs that are not reported yet, as `(file, where the intact data came from)`.
    repaired: Mutex<Vec<(PathBuf, &'static str)>>,
    /// Notified after a repair, and when the snapshot is lost.
    damage_found: Notify,
    /// Whether the [`IndexWriter`] is paused because the disk is full.
    is_disk_full: AtomicBool,
    /// Whether the disk had no space for the last snapshot that the leader sent.
    is_snapshot_refused: AtomicBool,
    /// The segments whose tables are cached, each with its first log index. The most recently read segment is last.
    cached: Mutex<Vec<(u64, Tables)>>,
    pub locators: locators::Locators,
}

/// The snapshot on disk, and the disk space that is reserved for the next one.
#[derive(Default)]
struct SnapshotOnDisk {
    /// The last log index that the snapshot on disk covers. `None` if there is no snapshot.
    cut: Option<u64>,
    /// The disk space reserved for the next snapshot, in bytes. It shrinks only if old log entries are deleted while
    /// the disk is full.
    reserved_bytes: u64,
    packer: Packer,
}

impl Index {
    /// Writes a sealed segment to disk and flushes it. Does nothing if the snapshot on disk already covers the segment.
    pub(crate) fn save(&self, segment: &SealedSegment) -> io::Result<()> {
        let mut written = self.writing.lock();
        if written.cut.is_some_and(|cut| segment.meta.first_index <= cut) {
            return Ok(());
        }
        // Reserve space for retention's next snapshot first. If this segment filled the disk, retention could not write
        // that snapshot.
        self.reserve_if_possible(&mut written, self.record_checkpoint_size(segment))?;
        self.write(segment, &mut written.packer)
    }

    /// Returns the size that a snapshot at the segment's end would have. Also updates `checkpoint_bytes` to the size of
    /// the segment's checkpoint.
    fn record_checkpoint_size(&self, segment: &SealedSegment) -> u64 {
        let snapshot_bytes = segment.snapshot_bytes();
        self.checkpoint_bytes
            .store(snapshot_bytes - segment.bytes_after_checkpoint, Relaxed);
        snapshot_bytes
    }

    fn write(&self, segment: &SealedSegment, packer: &mut Packer) -> io::Result<()> {
        let path = self.dir.join(segment_file_name(segment.meta.first_index));
        replace(
            &*self.disk,
            &path,
            &file::encode(segment, self.stamp, packer),
            TemporaryFileMode::Anew,
        )
    }

    /// Replaces the index's segment files up to the log entry `at` with one snapshot. `at` must be the last entry of a
    /// segment. `unsaved` holds the complete segments that are not on disk yet.
    pub(crate) fn cut_at(
        &self,
        at: LogId,
        cut_entry: Option<u64>,
        unsaved: &[Arc<SealedSegment>],
    ) -> io::Result<()> {
        let mut written = self.writing.lock();
        if written.cut.is_none_or(|cut| cut < at.index) {
            let (saved, ids) = self.state_before(at.index + 1, unsaved, SumPurpose::Snapshot)?;
            let snapshot = saved.into_cut(ids, cut_entry).map_err(invalid_data_error)?;
            self.write_cut(&mut written, snapshot.encode().map_err(invalid_data_error)?)?;
        }
        self.delete_segments(at.index)?;
        self.finish_cut(&mut written)
    }

    /// Replaces all index files with an encoded snapshot from another node.
    pub(crate) fn install(&self, snapshot: Bytes) -> io::Result<()> {
        let mut written = self.writing.lock();
        self.write_cut(&mut written, snapshot)?;
        self.delete_segments(u64::MAX)?;
        self.finish_cut(&mut written)
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the tables of a sealed segment. Blocks if they must be read from the segment's file.
    pub(crate) fn tables_of(&self, sealed: SegmentTables) -> io::Result<Tables> {
        sealed.unsaved.map_or_else(|| self.tables(sealed.segment), Ok)
    }

    /// Returns the tables of the saved segment that starts at the log index `segment`. Rebuilds a missing or damaged
    /// file. Fails with `NotFound` if retention deleted the segment. Blocks the thread while it reads the disk.
    pub(crate) fn tables(&self, segment: u64) -> io::Result<Tables> {
        let mut cached = self.cached.lock();
        if let Some(at) = cached.iter().position(|(first, _)| *first == segment) {
            let found = cached.remove(at);
            let tables = found.1.clone();
            cached.push(found);
            return Ok(tables);
        }
        drop(cached);
        let tables = match self.read_segment(segment, |header, file| header.tables(file)) {
            Err(error) if needs_rebuild(&error) => {
                let written = self.writing.lock();
                if written.cut.is_some_and(|cut| segment <= cut) {
                    return Err(not_found(format!(
                        "retention deleted the index segment that begins at entry {segment}"
                    )));
                }
                self.read_or_rebuild(segment, |header, file| header.tables(file))?
            }
            other => other?,
        };
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED_SEGMENTS {
            cached.remove(0);
        }
        cached.push((segment, tables.clone()));
        Ok(tables)
    }

    /// Returns `(state, ids in the dedup window)` as they were just before the log entry `end`. That entry must be the
    /// first of a segment. Rebuilds missing and damaged segment files. The caller must hold the lock `writing`.
    fn state_before(
        &self,
        end: u64,
        unsaved: &[Arc<SealedSegment>],
        purpose: SumPurpose,
    ) -> io::Result<(SavedState, Vec<RememberedId>)> {
        let Snapshot {
            checkpoint,
            ids,
            deltas,
        } = self.snapshot()?.unwrap_or_default();
        let (mut next, mut clock_ms) = (
            checkpoint.applied.map_or(0, |cut| cut.index + 1),
            checkpoint.clock_ms,
        );
        let mut saved = SavedState::new(checkpoint, deltas, purpose).map_err(invalid_data_error)?;
        let in_memory = |first| unsaved.iter().find(|segment| segment.meta.first_index == first);
        let mut firsts = Vec::new();
        while next < end {
            let (meta, changes) = match in_memory(next) {
                Some(segment) => (
                    segment.meta.clone(),
                    SegmentChanges::new(segment.after.clone(), segment.delta.clone()),
                ),
                None => self.read_or_rebuild(next, |header, file| header.changes(file, &saved))?,
            };
            saved.add(changes).map_err(invalid_data_error)?;
            firsts.push(next);
            (next, clock_ms) = (meta.last.index + 1, meta.clock_ms);
        }
        if next != end {
            return Err(not_found(format!(
                "no index segment ends right before entry {end}"
            )));
        }
        let ids_of = |first| match in_memory(first) {
            Some(segment) => Ok(segment.ids.clone()),
            None => self.ids_of(first),
        };
        Ok((
            saved,
            remembered_ids(self.limits.window, clock_ms, &firsts, ids_of, ids)?,
        ))
    }

    fn ids_of(&self, segment: u64) -> io::Result<Vec<RememberedId>> {
        self.read_or_rebuild(segment, |header, file| header.ids(file))
    }

    fn read_segment<T>(
        &self,
        first: u64,
        read: impl Fn(&file::Header, &dyn DiskFile) -> Result<T, Damage>,
    ) -> io::Result<T> {
        let path = self.dir.join(segment_file_name(first));
        let file = self
            .disk
            .open(&path)
            .map_err(|e| error_with_path(&path, "cannot open", &e))?;
        file::read_header(&*file, self.stamp)
            .and_then(|header| match header.meta.first_index {
                found if found != first => Err(Damage::Misnamed(found)),
                _ => read(&header, &*file),
            })
            .map_err(|damage| damage_error(&path, &damage))
    }

    /// Reads from a segment's file. If the file is missing or damaged, rebuilds it first. The caller must hold the lock
    /// `writing`.
    fn read_or_rebuild<T>(
        &self,
        first: u64,
        read: impl Fn(&file::Header, &dyn DiskFile) -> Result<T, Damage>,
    ) -> io::Result<T> {
        match self.read_segment(first, &read) {
            Err(error) if needs_rebuild(&error) => {
                self.rebuild(first, &error)?;
                self.read_segment(first, read)
            }
            other => other,
        }
    }

    /// Returns the first log index of each segment that has a file, in ascending order.
    fn saved_segments(&self) -> io::Result<Vec<u64>> {
        let names = self.disk.list(&self.dir);
        let names = names.map_err(|e| error_with_path(&self.dir, "cannot list", &e))?;
        let mut firsts: Vec<u64> = names
            .iter()
            .filter_map(|name| first_index_in_name(name))
            .collect();
        firsts.sort_unstable();
        Ok(firsts)
    }

    /// Deletes the files of all segments that begin at or before `log_index`.
    fn delete_segments(&self, log_index: u64) -> io::Result<()> {
        let had_locators = self.delete_locators(log_index)?;
        let firsts = self.saved_segments()?;
        self.remove(
            firsts.into_iter().filter(|first| *first <= log_index),
            had_locators,
        )
    }

    /// Deletes segment files, and syncs the directory to make the deletion durable. Pass `removed` as true if the
    /// caller has deleted other files in the directory, so that it is synced even if `firsts` is empty.
    fn remove(&self, firsts: impl Iterator<Item = u64>, mut removed: bool) -> io::Result<()> {
        for first in firsts {
            let path = self.dir.join(segment_file_name(first));
            self.disk
                .unlink(&path)
                .map_err(|e| error_with_path(&path, "cannot delete", &e))?;
            self.cached.lock().retain(|(cached, _)| *cached != first);
            removed = true;
        }
        if removed {
            sync_dir(&*self.disk, &self.dir)
        } else {
            Ok(())
        }
    }

    pub(crate) fn cut_path(&self) -> PathBuf {
        self.dir.join(CUT_SNAPSHOT_FILE)
    }
}

/// Collects the message ids that a node must remember to recognize duplicates, oldest first.
///
/// `ids_of` reads the ids of one of the `segments`. `before` holds the older ids, from the snapshot. `clock_ms` is the
/// replicated clock at the end of the last segment.
fn remembered_ids(
    window: WindowLimits,
    clock_ms: u64,
    segments: &[u64],
    ids_of: impl Fn(u64) -> io::Result<Vec<RememberedId>>,
    before: Vec<RememberedId>,
) -> io::Result<Vec<RememberedId>> {
    let mut newest_first: Vec<RememberedId> = Vec::new();
    let of_segments = segments.iter().rev().map(|first| ids_of(*first));
    for ids in of_segments.chain([Ok(before)]) {
        for id in ids?.into_iter().rev() {
            if id.is_expired(window.age_ms, clock_ms) || newest_first.len() == window.ids {
                newest_first.reverse();
                return Ok(newest_first);
            }
            newest_first.push(id);
        }
    }
    newest_first.reverse();
    Ok(newest_first)
}

/// Returns whether the error means that a segment's file is missing or damaged, so that the segment must be rebuilt.
fn needs_rebuild(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound)
}

fn invalid_data_error(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn not_found(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, text)
}

fn segment_file_name(first_index: u64) -> String {
    format!("{first_index:020}{SEGMENT_SUFFIX}")
}

fn first_index_in_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SEGMENT_SUFFIX)?;
    let first = digits.parse().ok()?;
    (segment_file_name(first) == name).then_some(first)
}

fn damage_error(path: &Path, damage: &Damage) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{}: {damage}", path.display()),
    )
}
