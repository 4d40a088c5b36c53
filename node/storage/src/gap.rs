//! Replaces damaged frames in place, with entries from another copy of the log.
//!
//! The chain of hashes makes this safe. The hashes before and after the damage are known, and only the original entries
//! lead from the first hash to the second. These entries have their original size, so they fill the gap exactly.
//!
//! The oldest segment can start with purged entries, and no log can supply those. If the damage includes purged
//! entries, the patch leaves a hole in their place. The hash before the first kept entry is then unknown, so the other
//! log must supply it. The patch is accepted only if the entries lead from that hash to the known hash after the gap.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use crate::{
    disk::Disk,
    entry::StoredEntry,
    failure::{Failure, with_context},
    format::{FRAME_HEADER_BYTES, FrameHeader, SegmentHeader, chain_hash, frame_bytes},
    scan::{BufferedFile, SegmentScan},
    segment::Segment,
};

/// A damaged part of a segment: its header, or consecutive entries.
#[derive(Clone, Debug)]
pub struct Gap {
    file: PathBuf,
    header: SegmentHeader,
    /// The position of the first damaged frame, or 0 for the segment's header.
    position: u64,
    entries: Range<u64>,
    /// The log's hash before the first missing entry. `None` if the gap begins with purged entries, which are not part
    /// of `entries`. The hash is then taken from the other copy of the log, which supplies the missing entries.
    hash_before: Option<u64>,
    hash_after: u64,
    /// The file position at which the gap ends. Only set if the gap begins with purged entries.
    end_position: Option<u64>,
    /// The log's [`crate::state::State::generation`] when the gap was found, if the log was open. If the generation has
    /// changed since, the gap is stale and its patch is not written.
    pub(crate) generation: u64,
}

/// The bytes that fill a [`Gap`].
#[derive(Debug)]
pub struct Patch {
    pub(crate) gap: Gap,
    bytes: Vec<u8>,
}

impl Gap {
    /// Returns the gap for a segment whose header is damaged or missing. `header` is the header that the segment should
    /// have.
    pub(crate) fn for_missing_header(file: &Path, header: SegmentHeader) -> Self {
        Self {
            file: file.to_owned(),
            header,
            position: 0,
            entries: header.base_index..header.base_index,
            hash_before: Some(header.prefix_hash),
            hash_after: header.prefix_hash,
            end_position: None,
            generation: 0,
        }
    }

    /// Returns the gap that follows a segment's valid frames. Returns `None` if the gap's end cannot be determined.
    /// `end` is `(index, hash)` at the end of the segment, if known.
    pub(crate) fn after_valid_frames(
        scanned: &SegmentScan,
        window: &mut BufferedFile,
        header: SegmentHeader,
        end: Option<(u64, u64)>,
    ) -> io::Result<Option<Self>> {
        let first = scanned.end_index;
        let after = match window.next_header(header.seed(), scanned.len_bytes)? {
            Some((_, frame)) if frame.index == first => Some((first + 1, frame.prefix_hash)),
            Some((_, frame)) => Some((frame.index, frame.hash_before())),
            None => end,
        };
        let after = after.filter(|(end, _)| *end > first);
        Ok(after.map(|(end, hash_after)| Self {
            position: scanned.len_bytes,
            entries: first..end,
            hash_before: Some(scanned.prefix_hash),
            hash_after,
            ..Self::for_missing_header(window.path(), header)
        }))
    }

    /// Shrinks the gap's list of missing entries to those from `first_index` on, because earlier entries are purged.
    /// `segment` is the segment of the open log that contains this gap.
    pub(crate) fn without_purged(
        mut self,
        first_index: u64,
        segment: &Segment,
        window: &mut BufferedFile,
    ) -> io::Result<Self> {
        if self.entries.start < first_index && first_index < self.entries.end {
            let next = window.next_header(self.header.seed(), self.position)?;
            self.end_position = Some(next.map_or(segment.len_bytes, |(at, _)| at));
            (self.entries.start, self.hash_before) = (first_index, None);
        }
        Ok(self)
    }

    /// Returns the log index whose hash must be fetched from another copy of the log, or `None` if the gap needs none.
    /// Pass the fetched hash to [`Self::with_hash_before`].
    pub fn needs_hash_at(&self) -> Option<u64> {
        self.hash_before.is_none().then(|| self.entries.start - 1)
    }

    #[must_use]
    pub fn with_hash_before(self, hash: u64) -> Self {
        Self {
            hash_before: Some(hash),
            ..self
        }
    }

    pub fn file(&self) -> &Path {
        &self.file
    }

    pub(crate) fn base_index(&self) -> u64 {
        self.header.base_index
    }

    /// Returns the indexes of the missing entries. There are none if only the segment's header is damaged.
    pub fn entries(&self) -> Range<u64> {
        self.entries.clone()
    }

    /// Builds the patch that fills the gap with `entries`. Returns `None` if `entries` are not exactly the missing
    /// entries.
    pub fn patch(&self, entries: &[StoredEntry]) -> Option<Patch> {
        if !entries.iter().map(|entry| entry.index).eq(self.entries()) {
            return None;
        }
        let (mut bytes, mut hash, mut gap) = (Vec::new(), self.hash_before?, self.clone());
        if let Some(end_position) = self.end_position {
            let size_bytes: usize = entries.iter().map(|entry| frame_bytes(entry.bytes.len())).sum();
            gap.position = end_position
                .checked_sub(size_bytes as u64)
                .filter(|at| *at > self.position)?;
        }
        if self.position == 0 {
            bytes.extend(self.header.encode());
        }
        let seed = self.header.seed();
        for entry in entries {
            let entry_crc = crc32c::crc32c(&entry.bytes);
            hash = chain_hash(hash, entry.index, entry.term, entry_crc);
            let frame = FrameHeader {
                entry_len: u32::try_from(entry.bytes.len()).ok()?,
                index: entry.index,
                term: entry.term,
                flushed_end: self.entries.start,
                prefix_hash: hash,
                entry_crc,
            };
            bytes.extend(frame.encode(seed, gap.position + bytes.len() as u64));
            bytes.extend_from_slice(&entry.bytes);
            let padding_bytes = frame.frame_bytes() - FRAME_HEADER_BYTES - entry.bytes.len();
            bytes.resize(bytes.len() + padding_bytes, 0);
        }
        (hash == self.hash_after).then_some(Patch { gap, bytes })
    }
}

impl Patch {
    /// Writes and syncs the patch. Creates the segment's file if it is missing.
    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let path = &self.gap.file;
        let file = match disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(path),
            opened => opened,
        };
        let file = with_context("open", path, file)?;
        with_context("write", path, file.write_at(&self.bytes, self.gap.position))?;
        with_context("fsync", path, file.sync_all())?;
        let dir = path.parent().unwrap_or(path);
        with_context("fsync", dir, disk.sync_dir(dir))
    }
}
