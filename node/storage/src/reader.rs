//! Reads entries from a log segment and verifies their checksums.
//!
//! The reader starts at a known frame and skips the frames before the first requested entry. The returned entries are
//! parts of the read buffer, not copies.

use std::{io, path::Path};

use bytes::Bytes;

use crate::{
    disk::DiskFile,
    entry::StoredEntry,
    format::{FRAME_HEADER_BYTES, FrameHeader, FrameSeed, Mismatch, check_padding},
    segment::{SPARSE_INDEX_SPACING_BYTES, Segment},
};

/// Maximum size of one file read, in bytes. A single larger frame is still read at once.
const MAX_CHUNK_BYTES: usize = 1 << 20;

/// The entries to read: the range `from..to`, or the subset that `only` lists.
#[derive(Clone, Copy)]
pub(crate) struct WantedEntries<'a> {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) only: Option<&'a [u64]>,
}

impl WantedEntries<'_> {
    pub(crate) fn range(from: u64, to: u64) -> Self {
        Self { from, to, only: None }
    }

    /// Returns the first wanted index at or after `index`. Without an `only` list, that is `index` itself. Returns
    /// `u64::MAX` if the list has no such index.
    pub(crate) fn next_wanted_index(&self, index: u64) -> u64 {
        self.only.map_or(index, |only| {
            only.get(only.partition_point(|listed| *listed < index))
                .copied()
                .unwrap_or(u64::MAX)
        })
    }
}

/// A range of frames in one segment.
#[derive(Clone, Copy)]
pub(crate) struct FrameRange<'a> {
    pub(crate) path: &'a Path,
    pub(crate) seed: FrameSeed,
    /// The index of the entry in the frame at `position`.
    pub(crate) index: u64,
    pub(crate) position: u64,
    /// The end of the last frame in the range.
    pub(crate) end_position: u64,
}

impl<'a> FrameRange<'a> {
    /// Returns the frames of a segment, starting at the nearest known frame at or before the entry `index`.
    pub(crate) fn starting_near(segment: &Segment, path: &'a Path, index: u64) -> Self {
        let (index, position) = segment.nearest_indexed_frame(index);
        Self {
            path,
            seed: segment.header.seed(),
            index,
            position,
            end_position: segment.len_bytes,
        }
    }

    pub(crate) fn mismatch(&self, position: u64, mismatch: &Mismatch) -> io::Error {
        let (file, expected, found) = (self.path.display(), &mismatch.expected, &mismatch.found);
        let text = format!("{file} is damaged at byte {position}: expected {expected}, found {found}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    pub(crate) fn read(&self, file: &dyn DiskFile, position: u64, len: usize) -> io::Result<Bytes> {
        self.read_behind(file, position, len, &[])
    }

    /// Like [`Self::read`], if an earlier read has already returned the first bytes.
    fn read_behind(&self, file: &dyn DiskFile, position: u64, len: usize, known: &[u8]) -> io::Result<Bytes> {
        let left = usize::try_from(self.end_position.saturating_sub(position)).unwrap_or(usize::MAX);
        if left < FRAME_HEADER_BYTES {
            let mismatch = Mismatch::new(
                "a frame",
                format!("the end of the segment's {} bytes", self.end_position),
            );
            return Err(self.mismatch(position, &mismatch));
        }
        let mut chunk = vec![0; len.min(left)];
        let (start, rest) = chunk.split_at_mut(known.len());
        start.copy_from_slice(known);
        file.read_at(rest, position + known.len() as u64)
            .map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("read {} at byte {position}: {error}", self.path.display()),
                )
            })?;
        Ok(chunk.into())
    }
}

/// Reads the wanted entries, which must lie in `range`. Returns at least one entry. Stops early if the next entry would
/// exceed `max_bytes` or would need another file read.
pub(crate) fn read_entries(
    file: &dyn DiskFile,
    range: FrameRange<'_>,
    wanted @ WantedEntries { from, to, .. }: WantedEntries<'_>,
    max_bytes: usize,
) -> io::Result<Vec<StoredEntry>> {
    let spacing = usize::try_from(SPARSE_INDEX_SPACING_BYTES).unwrap_or(MAX_CHUNK_BYTES);
    let mut chunk_bytes = max_bytes.saturating_add(2 * spacing).min(MAX_CHUNK_BYTES);
    let mut entries = Vec::new();
    let mut taken_bytes = 0;
    let (mut index, mut position) = (range.index, range.position);
    let mut frame_start = Bytes::new();
    while entries.is_empty() && index < to {
        let chunk = range.read_behind(file, position, chunk_bytes, &std::mem::take(&mut frame_start))?;
        let chunk_start = position;
        let mut at = 0;
        while index < to && at + FRAME_HEADER_BYTES <= chunk.len() {
            let header = FrameHeader::decode(&chunk[at..], range.seed, position)
                .and_then(|header| header.check_index(index).map(|()| header))
                .map_err(|mismatch| range.mismatch(position, &mismatch))?;
            let frame_bytes = header.frame_bytes();
            if range.end_position - position < frame_bytes as u64 {
                let mismatch = Mismatch::new(
                    format!("{frame_bytes} bytes"),
                    format!("the end at {}", range.end_position),
                );
                return Err(range.mismatch(position, &mismatch));
            }
            if index >= from && wanted.next_wanted_index(index) == index {
                let entry_len = header.entry_len as usize;
                if at + frame_bytes > chunk.len() {
                    // The buffer ends inside this frame, so return the entries collected so far. If there are none yet,
                    // read the rest of the frame.
                    frame_start = chunk.slice(at..);
                    chunk_bytes = frame_bytes;
                    break;
                }
                if !entries.is_empty() && taken_bytes + entry_len > max_bytes {
                    return Ok(entries);
                }
                let bytes = chunk.slice(at + FRAME_HEADER_BYTES..at + FRAME_HEADER_BYTES + entry_len);
                header
                    .check_entry(crc32c::crc32c(&bytes))
                    .and_then(|()| {
                        check_padding(&chunk[at + FRAME_HEADER_BYTES + entry_len..at + frame_bytes])
                    })
                    .map_err(|mismatch| range.mismatch(position, &mismatch))?;
                entries.push(StoredEntry {
                    index,
                    term: header.term,
                    bytes,
                });
                taken_bytes += entry_len;
            }
            at += frame_bytes;
            index += 1;
            position = chunk_start + at as u64;
        }
    }
    Ok(entries)
}

/// Returns the position at which the frame of the entry `index` begins.
pub(crate) fn find_start_of(file: &dyn DiskFile, range: FrameRange<'_>, index: u64) -> io::Result<u64> {
    if index > range.index {
        Ok(find_end_of(file, range, index - 1)?.0)
    } else {
        Ok(range.position)
    }
}

/// Returns the position at which the frame of the entry `index` ends, and the header of this frame.
pub(crate) fn find_end_of(
    file: &dyn DiskFile,
    range: FrameRange<'_>,
    index: u64,
) -> io::Result<(u64, FrameHeader)> {
    let chunk_bytes = usize::try_from(SPARSE_INDEX_SPACING_BYTES).unwrap_or(MAX_CHUNK_BYTES);
    let mut position = range.position;
    let mut at_index = range.index;
    loop {
        let chunk = range.read(file, position, chunk_bytes)?;
        let mut at = 0;
        while at + FRAME_HEADER_BYTES <= chunk.len() {
            let header = FrameHeader::decode(&chunk[at..], range.seed, position)
                .and_then(|header| header.check_index(at_index).map(|()| header))
                .map_err(|mismatch| range.mismatch(position, &mismatch))?;
            at += header.frame_bytes();
            position += header.frame_bytes() as u64;
            if at_index == index {
                return Ok((position, header));
            }
            at_index += 1;
        }
    }
}
