//! The newest segment: its file, and the frames that are not written to it yet.
//!
//! Frames are collected in one buffer and written with one call: when [`crate::writer`] flushes, or earlier if the
//! buffer is large.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    appender::Appender,
    disk::{Disk, DiskFile},
    entry::{Stamp, StoredEntry},
    failure::{Failure, with_context},
    format::{
        FRAME_HEADER_BYTES, FrameHeader, FrameSeed, SEGMENT_HEADER_BYTES, SegmentHeader, chain_hash,
        frame_bytes,
    },
    segment::{SPARSE_INDEX_SPACING_BYTES, Segment, SegmentId, segment_path},
    vote::Start,
};

/// When the buffer reaches this size, its frames are written without waiting for the next flush. This limits the
/// buffer's memory.
const WRITE_CHUNK_BYTES: usize = 4 << 20;
/// A flush of at most this many bytes also writes zeros after its data. The next flushes overwrite the zeros, which is
/// faster than extending the file. For larger flushes the gain is too small.
const FILL_FOR_BYTES: usize = 16 << 10;
/// On a full disk, space is reserved in steps of at most this size. So up to this much free space can stay unreserved.
const RESERVE_STEP_BYTES: u64 = 64 << 10;

pub(crate) struct Tail {
    pub(crate) id: SegmentId,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    pub(crate) header: SegmentHeader,
    seed: FrameSeed,
    /// Tracks where the file's frames end, and buffers the frames that are not written yet.
    appender: Appender,
    /// The file size up to which disk space is reserved. The file can grow to this size even if the disk is full.
    reserved_bytes: u64,
    /// The size of the file, including the zeros after its frames.
    filled_bytes: u64,
    /// New points of the sparse index: the log index of an entry, and the entry's position in the file. One point is
    /// added about every [`SPARSE_INDEX_SPACING_BYTES`].
    index_points: Vec<(u64, u64)>,
    /// The size of all frames since the last sync.
    unsynced_bytes: u64,
    /// The end of the log after the last entry, whether that entry is buffered or written.
    pub(crate) end: LogEnd,
}

/// Describes the end of the log. The header of the next segment stores these values.
#[derive(Clone, Copy)]
pub(crate) struct LogEnd {
    pub(crate) index: u64,
    pub(crate) last_term: u64,
    pub(crate) prefix_hash: u64,
    /// The index of the first entry that `prefix_hash` covers, see [`SegmentHeader::chain_from`].
    pub(crate) chain_from: u64,
}

impl LogEnd {
    /// Returns the end position of an empty log that begins at `start`. The running hash over the entries restarts
    /// there.
    pub(crate) fn of_emptied_log(start: Start) -> Self {
        Self {
            index: start.first_index,
            last_term: start.purged_term.unwrap_or(0),
            prefix_hash: 0,
            chain_from: start.first_index,
        }
    }
}

/// Disk space that was reserved for a segment but not used.
pub(crate) struct UnusedReservation {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    size_bytes: u64,
    is_needed: bool,
}

impl UnusedReservation {
    pub(crate) fn release(self) -> Result<(), Failure> {
        if !self.is_needed {
            return Ok(());
        }
        let released = self.file.set_len(self.size_bytes);
        match with_context("release the unused space of", &self.path, released) {
            // Ignore a full disk: a copy-on-write file system needs free space even to shorten a file. The segment then
            // keeps its unused space.
            Err(failure) if failure.is_full() => Ok(()),
            other => other,
        }
    }
}

impl Tail {
    /// Creates a segment at the log's end, and reserves `reserve_bytes` of disk space for it. The header is durable
    /// when the call returns. If the disk is full, the new file is deleted again.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        stamp: Stamp,
        version: u32,
        id: SegmentId,
        end: LogEnd,
        reserve_bytes: u64,
    ) -> Result<Self, Failure> {
        let path = segment_path(dir, end.index);
        let header = SegmentHeader {
            version,
            stamp,
            base_index: end.index,
            base_term: end.last_term,
            prefix_hash: end.prefix_hash,
            chain_from: end.chain_from,
            flushed_end: end.index,
        };
        let created = with_context("create", &path, disk.create(&path)).and_then(|file| {
            with_context("write", &path, file.write_at(&header.encode(), 0))?;
            let mut tail = Self::resume(disk, path.clone(), file, &Segment::new(id, header), end)?;
            tail.reserve_exactly(reserve_bytes)?;
            with_context("fsync", &path, tail.file.sync_all())?;
            with_context("fsync", dir, disk.sync_dir(dir))?;
            Ok(tail)
        });
        if created.as_ref().is_err_and(Failure::is_full) {
            match disk.unlink(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return with_context("unlink", &path, Err(error));
                }
                _ => with_context("fsync", dir, disk.sync_dir(dir))?,
            }
        }
        created
    }

    fn reserve_exactly(&mut self, ahead_bytes: u64) -> Result<(), Failure> {
        let size = self.len_bytes() + ahead_bytes;
        if ahead_bytes > 0 && size > self.reserved_bytes {
            with_context("reserve disk space for", &self.path, self.file.reserve(size))?;
            self.reserved_bytes = size;
        }
        Ok(())
    }

    fn reserve_if_space(&mut self, ahead_bytes: u64) -> Result<bool, Failure> {
        match self.reserve_exactly(ahead_bytes) {
            Err(failure) if failure.is_full() => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// Reserves disk space for at least `ahead_bytes` more bytes in the segment. If possible, also reserves
    /// `slack_bytes`, so that the next calls have nothing to do.
    ///
    /// If the disk has too little free space, reserves as much as possible and returns `false`. After a restart on a
    /// full disk, this is how the log rediscovers the space that the previous process had reserved for the file.
    pub(crate) fn try_reserve(&mut self, ahead_bytes: u64, slack_bytes: u64) -> Result<bool, Failure> {
        if self.spare_bytes() >= ahead_bytes
            || (slack_bytes > 0 && self.reserve_if_space(ahead_bytes + slack_bytes)?)
            || self.reserve_if_space(ahead_bytes)?
        {
            return Ok(true);
        }
        // Find the available space by binary search. Try the smallest step first, because usually no space is free.
        let step = (ahead_bytes / 64).clamp(1, RESERVE_STEP_BYTES);
        let (mut too_many, mut tried) = (ahead_bytes, self.spare_bytes() + step);
        while tried < too_many {
            if !self.reserve_if_space(tried)? {
                too_many = tried;
            }
            tried = self
                .spare_bytes()
                .midpoint(too_many)
                .max(self.spare_bytes() + step);
        }
        Ok(false)
    }

    /// Returns how much of the reserved disk space is left.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.reserved_bytes.saturating_sub(self.len_bytes())
    }

    /// Returns the disk space that was reserved for the segment but not used. Must be called after all frames are
    /// written.
    pub(crate) fn unused_reservation(&self) -> UnusedReservation {
        UnusedReservation {
            path: self.path.clone(),
            file: Arc::clone(&self.file),
            size_bytes: self.appender.written_bytes(),
            is_needed: self.reserved_bytes.max(self.filled_bytes) > self.appender.written_bytes(),
        }
    }

    /// Releases the segment's unused reserved space. The segment stays open for further frames. Call this only after
    /// all buffered frames are written.
    pub(crate) fn release_reservation(&mut self) -> Result<(), Failure> {
        self.unused_reservation().release()?;
        self.reserved_bytes = self.appender.written_bytes();
        self.filled_bytes = self.reserved_bytes;
        Ok(())
    }

    /// Prepares to append to the existing `segment`, after its last frame. Its frames must already be durable.
    pub(crate) fn resume(
        disk: &dyn Disk,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        segment: &Segment,
        end: LogEnd,
    ) -> Result<Self, Failure> {
        let appender = Appender::open(disk, &path, &file, segment.len_bytes);
        Ok(Self {
            id: segment.id,
            appender: with_context("read", &path, appender)?,
            path,
            file,
            header: segment.header,
            seed: segment.header.seed(),
            reserved_bytes: segment.len_bytes,
            filled_bytes: segment.len_bytes,
            index_points: Vec::new(),
            unsynced_bytes: 0,
            end,
        })
    }

    /// Opens the file of `segment`, and continues it like [`Self::resume`].
    pub(crate) fn reopen(
        disk: &dyn Disk,
        dir: &Path,
        segment: &Segment,
        end: LogEnd,
    ) -> Result<Self, Failure> {
        let path = segment_path(dir, segment.base_index);
        let file = with_context("open", &path, disk.open(&path))?;
        Self::resume(disk, path, file, segment, end)
    }

    pub(crate) fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    /// Returns the size of the segment, including buffered frames.
    pub(crate) fn len_bytes(&self) -> u64 {
        self.appender.written_bytes() + self.appender.pending_bytes() as u64
    }

    /// Returns whether an entry of `entry_len` bytes would make the segment exceed `segment_bytes`, and so belongs in
    /// the next segment. An empty segment is never full, however large the entry is.
    pub(crate) fn is_full_for(&self, entry_len: usize, segment_bytes: u64) -> bool {
        let len = self.len_bytes();
        len > SEGMENT_HEADER_BYTES as u64 && len + frame_bytes(entry_len) as u64 > segment_bytes
    }

    /// Adds the frame of the next entry to the buffer.
    pub(crate) fn stage(&mut self, entry: &StoredEntry, flushed_end: u64) -> Result<(), Failure> {
        assert_eq!(entry.index, self.end.index, "the log refuses appends with a gap");
        assert!(
            flushed_end <= entry.index,
            "an entry is flushed only after it is written"
        );
        let entry_crc = crc32c::crc32c(&entry.bytes);
        let prefix_hash = chain_hash(self.end.prefix_hash, entry.index, entry.term, entry_crc);
        let header = FrameHeader {
            entry_len: u32::try_from(entry.bytes.len()).unwrap_or(u32::MAX),
            index: entry.index,
            term: entry.term,
            flushed_end,
            prefix_hash,
            entry_crc,
        };
        let position = self.len_bytes();
        if self
            .index_points
            .last()
            .is_none_or(|(_, last)| position - last >= SPARSE_INDEX_SPACING_BYTES)
        {
            self.index_points.push((entry.index, position));
        }
        let padding_bytes = header.frame_bytes() - FRAME_HEADER_BYTES - entry.bytes.len();
        self.appender.push(&header.encode(self.seed, position));
        self.appender.push(&entry.bytes);
        self.appender.push(&[0; 8][..padding_bytes]);
        self.unsynced_bytes += header.frame_bytes() as u64;
        self.end.index = entry.index + 1;
        self.end.last_term = entry.term;
        self.end.prefix_hash = prefix_hash;
        if self.appender.pending_bytes() >= WRITE_CHUNK_BYTES {
            self.write_buffered_frames(0)?;
        }
        Ok(())
    }

    /// Returns how many zeros to write after the buffered frames. The next flushes overwrite these zeros, which is
    /// faster than making the file longer.
    fn zeros_ahead(&self, fill_bytes: u64) -> u64 {
        let end = self.len_bytes();
        if self.appender.pending_bytes() > FILL_FOR_BYTES || end <= self.filled_bytes {
            return 0;
        }
        // Stay within the reserved space, because writing zeros beyond it could fail on a full disk.
        (end + fill_bytes).min(self.reserved_bytes).saturating_sub(end)
    }

    fn write_buffered_frames(&mut self, zeros: u64) -> Result<(), Failure> {
        if self.appender.pending_bytes() > 0 {
            let written = self.appender.write(usize::try_from(zeros).unwrap_or(0));
            let end = with_context("write", &self.path, written).map_err(Failure::mark_repeatable)?;
            self.filled_bytes = self.filled_bytes.max(end);
        }
        Ok(())
    }

    /// Writes the buffered frames, and up to `fill_bytes` of zeros after them, and syncs the file. Returns the number
    /// of synced bytes and the duration of both steps in microseconds, or `None` if there was nothing to sync.
    pub(crate) fn flush(&mut self, disk: &dyn Disk, fill_bytes: u64) -> Result<Option<(u64, u64)>, Failure> {
        if self.unsynced_bytes == 0 {
            return Ok(None);
        }
        let start_us = disk.now_us();
        self.write_buffered_frames(self.zeros_ahead(fill_bytes))?;
        with_context("fdatasync", &self.path, self.file.sync_data())?;
        let elapsed_us = disk.now_us().saturating_sub(start_us);
        Ok(Some((std::mem::take(&mut self.unsynced_bytes), elapsed_us)))
    }

    /// Removes and returns the new points of the sparse index.
    pub(crate) fn take_index_points(&mut self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.index_points)
    }
}
