//! Reads parts of entries at known positions in the files. The caller stores the positions and checksums itself.

use std::{io, ops::Range};

use bytes::Bytes;

use super::Log;
use crate::{
    disk::DiskFile,
    entry::StoredEntry,
    format::{FRAME_HEADER_BYTES, FrameHeader, SEGMENT_HEADER_BYTES, frame_bytes},
    reader::{FrameRange, find_start_of},
    segment::{position_of, segment_path},
};

/// Byte ranges that lie closer together than this are prefetched as one, because each costs a request to the disk.
const NEAR_BYTES: u64 = 16 << 10;

/// An entry, and the position of its frame in its segment file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FramePosition {
    pub index: u64,
    pub position: u64,
}

impl Log {
    /// Returns the file positions of `entries`, which must be consecutive and flushed. May block.
    pub fn places_of(&self, entries: &[StoredEntry]) -> io::Result<Vec<FramePosition>> {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return Ok(Vec::new());
        };
        let mut next = self.with_entry_file(first, |file, range| find_start_of(file, range, first))?;
        let segments = self.segments();
        let place = |entry: &StoredEntry| {
            let is_first = segments
                .binary_search_by_key(&entry.index, |(base, _)| *base)
                .is_ok();
            let position = if is_first {
                SEGMENT_HEADER_BYTES as u64
            } else {
                next
            };
            next = position + frame_bytes(entry.bytes.len()) as u64;
            FramePosition {
                index: entry.index,
                position,
            }
        };
        Ok(entries.iter().map(place).collect())
    }

    /// Returns the hash of the log up to the entry at `place`. Fails if the entry is not there. May block.
    pub fn hash_at(&self, place: FramePosition) -> io::Result<u64> {
        self.with_entry_file(place.index, |file, range| {
            let bytes = range.read(file, place.position, FRAME_HEADER_BYTES)?;
            FrameHeader::decode(&bytes, range.seed, place.position)
                .and_then(|header| header.check_index(place.index).map(|()| header.prefix_hash))
                .map_err(|mismatch| range.mismatch(place.position, &mismatch))
        })
    }

    /// Reads a range of an entry's bytes. The caller must verify them with its own checksum. If the result is `None` or the
    /// checksum is wrong, call [`Self::read`] to get the entry or the error. May block.
    pub fn read_unchecked(&self, index: u64, bytes: Range<usize>) -> Option<Bytes> {
        let read = |file: &dyn DiskFile, range: FrameRange<'_>| {
            read_within(file, find_start_of(file, range, index)?, bytes)
        };
        self.with_entry_file(index, read).ok()
    }

    /// Like [`Self::read_unchecked`], but the caller supplies the frame's position. So the frame need not be searched
    /// for, and only the requested bytes are read. Reads from memory if possible.
    pub fn read_unchecked_at(&self, place: FramePosition, bytes: Range<usize>) -> io::Result<Bytes> {
        let hot = self.read_hot(place.index, place.index + 1, 0);
        if let Some(found) = hot.as_ref().and_then(|hot| hot.first()?.bytes.get(bytes.clone())) {
            return Ok(Bytes::copy_from_slice(found));
        }
        self.with_entry_file(place.index, |file, _| read_within(file, place.position, bytes))
    }

    /// Announces calls of [`Self::read_unchecked_at`], so that the disk can work on all of them at once. Does nothing if
    /// the first part is cached, because the others then usually are, too. Only the reads report errors. May block.
    pub fn prefetch(&self, parts: impl Iterator<Item = (FramePosition, Range<usize>)>) {
        let is_in_file = |place: &FramePosition| self.read_hot(place.index, place.index + 1, 0).is_none();
        let mut parts = parts
            .filter(|(place, _)| is_in_file(place))
            .map(|(place, bytes)| {
                let from = position_within(place.position, bytes.start);
                (place.index, from..from + bytes.len() as u64)
            })
            .peekable();
        let is_cold = parts.peek().is_some_and(|(index, first)| {
            let is_cached = self.with_entry_file(*index, |file, _| Ok(file.is_cached(first.start)));
            matches!(is_cached, Ok(false))
        });
        if !is_cold {
            return;
        }
        while let Some((index, mut joined)) = parts.next() {
            // A range of another file can have a nearby position by chance. It is then read without a prefetch.
            while let Some((_, near)) =
                parts.next_if(|(_, next)| (joined.end..joined.end + NEAR_BYTES).contains(&next.start))
            {
                joined.end = near.end;
            }
            let announced = self.with_entry_file(index, |file, _| {
                file.prefetch(joined.start, joined.end);
                Ok(())
            });
            if announced.is_err() {
                return;
            }
        }
    }

    /// Calls `read` with the file of the entry `index`. Fails with `NotFound` if the entry is purged or not flushed.
    fn with_entry_file<T>(
        &self,
        index: u64,
        read: impl FnOnce(&dyn DiskFile, FrameRange<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let locked = self.inner.shared.lock();
        let state = &locked.state;
        let segment = position_of(&state.segments, index)
            .map(|at| &state.segments[at])
            .filter(|segment| (state.first_index..segment.end_index).contains(&index))
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("the log lacks entry {index}")))?;
        let (id, path) = (segment.id, segment_path(&self.inner.dir, segment.base_index));
        let range = FrameRange::starting_near(segment, &path, index);
        drop(locked);
        read(
            &*self.inner.shared.open_files.get(&*self.inner.disk, id, &path)?,
            range,
        )
    }
}

/// Returns where the byte `at` of an entry lies in its file.
fn position_within(frame: u64, at: usize) -> u64 {
    frame + (FRAME_HEADER_BYTES + at) as u64
}

fn read_within(file: &dyn DiskFile, frame: u64, bytes: Range<usize>) -> io::Result<Bytes> {
    let mut read = vec![0; bytes.len()];
    file.read_at(&mut read, position_within(frame, bytes.start))?;
    Ok(read.into())
}
