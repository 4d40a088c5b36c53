//! The index on disk: a snapshot of the state, and one file for each segment of later log entries.
//!
//! The snapshot contains the state at the *retention cut*, which is the newest log entry that retention deleted.
//!
//! A damaged segment is rebuilt from the log. The snapshot cannot be rebuilt, because its log entries are deleted, so
//! the node keeps a spare copy (`cut_file.rs`).
//!
//! A full checkpoint (`full_checkpoint.rs`) shortens the start, and the locators (`locators.rs`) find old records. Both are
//! rebuilt, too.
//!
//! A segment is written only after its log entries are flushed. So the index never reaches beyond the end of the log.

mod cache;
mod cut_file;
mod file;
mod full_checkpoint;
mod locators;
mod open;
mod rebuild;
mod room;
mod scrub;
mod sum;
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
pub(crate) use locators::{
    AllRows, Amended, ChatRows, ChatView, Coverage, Damaged, Destination, FoundRows, Locator, LocatorSet,
    Merge, Row, Spot, Surveyed, TopicKey, WantedRows,
};
pub(crate) use open::{OpenedIndex, open, saved_end};
pub(crate) use writer::IndexWriter;

use wiber_folder::{
    atomic_file::{TemporaryFileMode, error_with_path, replace, sync_dir},
    data_dir::CUT_SNAPSHOT_FILE,
};
use wiber_state::{Packer, SealedSegment, SegmentContents, SegmentTables, StateLimits, Tables};

use self::{cache::SegmentCache, full_checkpoint::StartCost, sum::OnDamage};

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
    /// Lets readers repair one segment at a time, because a repair needs much memory. Locked before `writing`.
    repairing: Mutex<()>,
    /// Keeps a cut and a full checkpoint apart, because each holds the encoded state in memory twice. Locked before
    /// `writing`.
    encoding: Mutex<()>,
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
    /// The error of a reader's repair that could not write to the disk.
    failed_repair: Mutex<Option<String>>,
    /// Notified after a repair, and when the snapshot is lost.
    damage_found: Notify,
    /// Whether the [`IndexWriter`] is paused because the disk is full.
    is_disk_full: AtomicBool,
    /// Whether the disk had no space for the last snapshot that the leader sent.
    is_snapshot_refused: AtomicBool,
    cached_tables: SegmentCache<Tables, CACHED_SEGMENTS>,
    cached_contents: SegmentCache<SegmentContents, CACHED_SEGMENTS>,
    /// Locked after `writing`.
    start_cost: Mutex<StartCost>,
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
        self.write(segment, &mut written.packer)?;
        (self.start_cost.lock()).add_segment(segment.meta.last.index, segment.delta.repeated_bytes());
        // The scan for the locators is about to read the segment's last entries.
        (self.cached_contents).put(segment.meta.first_index, segment.contents.clone());
        Ok(())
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
        let _turn = self.encoding.lock();
        let mut written = self.writing.lock();
        if written.cut.is_none_or(|cut| cut < at.index) {
            let sum = self.sum_before(at.index + 1, unsaved, OnDamage::Rebuild)?;
            let snapshot = sum
                .saved
                .into_cut(Vec::new(), cut_entry)
                .map_err(invalid_data_error)?;
            let encoder = snapshot
                .encode_without_ids(self.limits.window.ids)
                .map_err(invalid_data_error)?;
            drop(snapshot);
            let bytes = encoder.finish(&self.ids_after(&sum.segments, unsaved, OnDamage::Rebuild)?);
            self.write_cut(&mut written, bytes)?;
        }
        self.cut_locators(at.index + 1)?;
        self.delete_segments(at.index)?;
        self.finish_cut(&mut written)
    }

    /// Replaces all index files with an encoded snapshot from another node.
    pub(crate) fn install(&self, snapshot: Bytes) -> io::Result<()> {
        let mut written = self.writing.lock();
        self.write_cut(&mut written, snapshot)?;
        self.cut_locators(written.cut.map_or(0, |cut| cut + 1))?;
        self.delete_segments(u64::MAX)?;
        self.finish_cut(&mut written)
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the tables of a sealed segment. Blocks if they must be read from the segment's file.
    pub(crate) fn tables_of(&self, sealed: SegmentTables) -> io::Result<Tables> {
        match sealed.unsaved {
            Some(contents) => Ok(contents.tables),
            None => self.tables(sealed.segment),
        }
    }

    /// Returns the tables of the saved segment that starts at the log index `segment`. Rebuilds a missing or damaged
    /// file. Fails with `NotFound` if retention deleted the segment. Blocks the thread while it reads the disk.
    pub(crate) fn tables(&self, segment: u64) -> io::Result<Tables> {
        (self.cached_tables).get_or_load(segment, || self.read_saved(segment, file::Header::tables))
    }

    /// Like [`Self::tables_of`], but with the segment's topics, which take longer to read.
    pub(crate) fn contents_of(&self, sealed: SegmentTables) -> io::Result<SegmentContents> {
        let load = || self.read_saved(sealed.segment, file::Header::contents);
        match sealed.unsaved {
            Some(contents) => Ok(contents),
            None => self.cached_contents.get_or_load(sealed.segment, load),
        }
    }

    fn read_saved<T>(
        &self,
        segment: u64,
        read: impl Fn(&file::Header, &dyn DiskFile) -> Result<T, Damage>,
    ) -> io::Result<T> {
        match self.read_segment(segment, &read) {
            Err(error) if needs_rebuild(&error) => {
                let check = || self.read_segment(segment, &read).map(drop);
                let rebuilt = self.rebuild_beside_writes(segment, check);
                if !rebuilt.inspect_err(|error| self.note_failed_repair(error))? {
                    return Err(not_found(format!(
                        "retention deleted the index segment that begins at entry {segment}"
                    )));
                }
                self.read_segment(segment, read)
            }
            other => other,
        }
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

    /// Deletes the files of all segments that begin at or before `log_index`, and a full checkpoint that covers no later one.
    fn delete_segments(&self, log_index: u64) -> io::Result<()> {
        self.cut_full_checkpoint(log_index)?;
        let firsts = self.saved_segments()?;
        self.remove(firsts.into_iter().filter(|first| *first <= log_index))
    }

    /// Deletes segment files, and syncs the directory to make the deletion durable.
    fn remove(&self, firsts: impl Iterator<Item = u64>) -> io::Result<()> {
        let mut removed = false;
        for first in firsts {
            let path = self.dir.join(segment_file_name(first));
            self.disk
                .unlink(&path)
                .map_err(|e| error_with_path(&path, "cannot delete", &e))?;
            self.cached_tables.remove(first);
            self.cached_contents.remove(first);
            removed = true;
        }
        if removed {
            sync_dir(&*self.disk, &self.dir)
        } else {
            Ok(())
        }
    }

    /// Deletes a file, but not durably.
    fn unlink_if_present(&self, path: &Path) -> io::Result<()> {
        match self.disk.unlink(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error_with_path(path, "cannot delete", &error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn cut_path(&self) -> PathBuf {
        self.dir.join(CUT_SNAPSHOT_FILE)
    }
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
