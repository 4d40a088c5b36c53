//! The *full checkpoint*: the whole state at the end of one index segment. A start loads it, and adds only the later
//! segments. So the time of a start does not depend on the length of the log.
//!
//! The file is made from the previous one and the segments since, without the state in memory. Those segments stay,
//! because a cut needs the state at an earlier point. So a node can always do without this file. It lacks the dedup window,
//! which the newest segments have.
//!
//! ```text
//! file = snapshot · cluster: u128 · group: u32 · count · { segment }* · length of the snapshot: u64 · crc32c: u32
//! ```

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use wiber_folder::atomic_file::{error_with_path, temporary_path};
use wiber_protocol::{codec::Reader, put};
use wiber_state::{SegmentMeta, Snapshot};
use wiber_storage::Stamp;

use super::{Damage, Index, cut_file::remove, file::checksum_mismatch, invalid_data_error};

const FILE_NAME: &str = "checkpoint";
const TRAILER_BYTES: usize = 12;
/// Opening the file of a segment takes about as long as loading this many bytes of its changes.
const FILE_COST_BYTES: u64 = 4_096;

/// A full checkpoint, with the sealed segments that it covers.
pub(super) struct FullCheckpoint {
    pub snapshot: Snapshot,
    pub segments: Vec<SegmentMeta>,
}

/// What a start would have to load.
#[derive(Default)]
pub(super) struct StartCost {
    /// The last entry that the full checkpoint covers. `None` without a usable file.
    pub covered: Option<u64>,
    /// The last entry of each later saved segment, and the cost of loading that segment.
    segments: VecDeque<(u64, u64)>,
    /// Whether the file was lost, so that `segments` lacks those that it covered.
    is_lost: bool,
}

impl StartCost {
    pub(super) fn add_segment(&mut self, last_index: u64, changed_bytes: u64) {
        self.segments
            .push_back((last_index, changed_bytes + FILE_COST_BYTES));
    }

    fn forget_up_to(&mut self, last_index: u64) {
        self.segments.retain(|(last, _)| *last > last_index);
    }
}

impl Index {
    pub(super) fn full_checkpoint_path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    /// Returns the last entry of the newest saved segment, if a start would have to load more than `bytes` of changes.
    pub(crate) fn full_checkpoint_due(&self, bytes: u64) -> Option<u64> {
        let cost = self.start_cost.lock();
        let newest = cost.segments.back().map(|(last, _)| *last);
        let is_due = cost.is_lost || cost.segments.iter().map(|(_, bytes)| bytes).sum::<u64>() > bytes;
        newest.filter(|_| is_due)
    }

    /// Writes a full checkpoint at the entry `last_index`, which ends a saved segment. Of the other writes, only a
    /// cut waits for it. Fails with `NotFound` if a cut has deleted a needed file. Blocks.
    pub(crate) fn write_full_checkpoint(&self, last_index: u64) -> io::Result<()> {
        let _turn = self.encoding.lock();
        let sum = self.sum_intact_segments(last_index + 1)?;
        let snapshot = sum.saved.into_full_checkpoint().map_err(invalid_data_error)?;
        let body = snapshot.encode().map_err(invalid_data_error)?;
        drop(snapshot);
        let mut rest = BytesMut::new();
        rest.put_u128_le(self.stamp.cluster);
        rest.put_u32_le(self.stamp.group);
        put!(&mut rest, sum.segments);
        rest.put_u64_le(body.len() as u64);
        rest.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&body), &rest));
        let path = self.full_checkpoint_path();
        let draft = temporary_path(&path);
        let written =
            (self.write_draft(&draft, [&body, &rest])).and_then(|()| self.adopt_draft(&draft, last_index));
        self.unlink_if_present(&draft)?;
        written.map_err(|e| error_with_path(&path, "cannot write", &e))
    }

    fn write_draft(&self, path: &Path, parts: [&[u8]; 2]) -> io::Result<()> {
        /// Flush in parts of this size. One large flush would delay the flushes of the log.
        const FLUSHED_BYTES: usize = 4 << 20;
        self.unlink_if_present(path)?;
        let file = self.disk.create(path)?;
        file.reserve(parts.iter().map(|part| part.len() as u64).sum())?;
        let mut position = 0;
        for part in parts.iter().flat_map(|part| part.chunks(FLUSHED_BYTES)) {
            file.write_at(part, position)?;
            position += part.len() as u64;
            if part.len() == FLUSHED_BYTES {
                file.sync_data()?;
            }
        }
        file.sync_all()
    }

    fn adopt_draft(&self, draft: &Path, last_index: u64) -> io::Result<()> {
        let written = self.writing.lock();
        if written.cut >= Some(last_index) {
            return Ok(());
        }
        self.disk.rename(draft, &self.full_checkpoint_path())?;
        let mut cost = self.start_cost.lock();
        cost.covered = Some(last_index);
        cost.is_lost = false;
        cost.forget_up_to(last_index);
        Ok(())
    }

    /// Reads the full checkpoint. Returns `None` if there is none, or if it is damaged or of another log.
    pub(super) fn read_full_checkpoint(&self) -> Option<FullCheckpoint> {
        let path = self.full_checkpoint_path();
        let read = self.disk.open(&path).and_then(|file| file.read_all());
        match read
            .map_err(Damage::from)
            .and_then(|bytes| self.decode_full_checkpoint(bytes.into()))
        {
            Ok(found) => Some(found),
            Err(Damage::Io(error)) if error.kind() == io::ErrorKind::NotFound => None,
            Err(damage) => {
                tracing::warn!(target: "storage", "loading the index segments instead of {}: {damage}", path.display());
                None
            }
        }
    }

    fn decode_full_checkpoint(&self, mut bytes: Bytes) -> Result<FullCheckpoint, Damage> {
        let too_short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let end = bytes.len().checked_sub(TRAILER_BYTES).ok_or_else(too_short)?;
        let found = crc32c::crc32c(&bytes[..bytes.len() - size_of::<u32>()]);
        let mut trailer = bytes.split_off(end);
        let body_len = usize::try_from(trailer.get_u64_le()).map_or(end, |len| len.min(end));
        let expected = trailer.get_u32_le();
        if found != expected {
            return Err(checksum_mismatch("full checkpoint", expected, found));
        }
        let mut rest = Reader::new(bytes.split_off(body_len));
        let stamp = Stamp {
            cluster: rest.u128("cluster")?,
            group: rest.u32("group")?,
        };
        if stamp != self.stamp {
            return Err(Damage::Foreign);
        }
        Ok(FullCheckpoint {
            segments: rest.get("segments")?,
            snapshot: Snapshot::decode(&bytes)?,
        })
    }

    /// Deletes the full checkpoint if it covers no entry after `last_index`. The
    /// caller must hold the lock `writing`.
    pub(super) fn cut_full_checkpoint(&self, last_index: u64) -> io::Result<()> {
        let mut cost = self.start_cost.lock();
        cost.forget_up_to(last_index);
        if cost.covered > Some(last_index) {
            return Ok(());
        }
        cost.covered = None;
        drop(cost);
        remove(&*self.disk, &self.full_checkpoint_path()).map(drop)
    }

    /// Checks the full checkpoint. If it is damaged, deletes it, so that it is written again. Returns the number of checked
    /// bytes. Blocks.
    pub(crate) fn scrub_full_checkpoint(&self) -> io::Result<u64> {
        let path = self.full_checkpoint_path();
        let Some(covered) = self.start_cost.lock().covered else {
            return Ok(0);
        };
        if let (Ok((found, bytes)), Ok(stored)) = (self.checksum_of(&path), self.stored_checksum(&path))
            && found == stored
        {
            return Ok(bytes);
        }
        let _written = self.writing.lock();
        let mut cost = self.start_cost.lock();
        if cost.covered == Some(covered) {
            cost.covered = None;
            cost.is_lost = true;
            cost.segments.push_front((covered, 0));
            drop(cost);
            remove(&*self.disk, &path)?;
            self.record_repair(path, "the index segments");
        }
        Ok(0)
    }
}
