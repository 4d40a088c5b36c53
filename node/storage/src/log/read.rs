//! Reads entries from memory or from the files.

use std::io;

use super::Log;
use crate::{
    entry::StoredEntry,
    reader::{FrameRange, WantedEntries, read_entries},
    segment::{position_of, segment_path},
};

impl Log {
    /// Reads entries `from..to` from memory. Returns `None` if the range is empty or `from` is not in memory. Returns
    /// at most `max_bytes` of entry data, but at least one entry.
    pub fn read_hot(&self, from: u64, to: u64, max_bytes: usize) -> Option<Vec<StoredEntry>> {
        if from >= to {
            return None;
        }
        self.inner.shared.lock().state.hot.get(from, to, max_bytes)
    }

    /// Reads the entries `from..to`, as far as the log contains them. May block. Returns at most `max_bytes` of entry
    /// data, but at least one entry if there is any. The result never mixes entries from before and after a truncation.
    /// For errors, see [`is_damage`].
    pub fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<StoredEntry>> {
        self.read_wanted(WantedEntries::range(from, to), max_bytes)
    }

    /// Like [`Self::read`], but reads the entries at `indexes`, which must be ascending. Entries that are close together
    /// share one file read.
    pub fn read_listed(&self, indexes: &[u64], max_bytes: usize) -> io::Result<Vec<StoredEntry>> {
        let Some((&from, last)) = indexes.first().zip(indexes.last()) else {
            return Ok(Vec::new());
        };
        self.read_wanted(
            WantedEntries {
                from,
                to: last + 1,
                only: Some(indexes),
            },
            max_bytes,
        )
    }

    fn read_wanted(&self, wanted: WantedEntries<'_>, max_bytes: usize) -> io::Result<Vec<StoredEntry>> {
        loop {
            let generation = self.inner.shared.lock().state.generation;
            let read = self.read_once(generation, wanted, max_bytes);
            // If the log was truncated or purged during the read, read again.
            if self.inner.shared.lock().state.generation == generation {
                return read;
            }
        }
    }

    fn read_once(
        &self,
        generation: u64,
        mut wanted: WantedEntries<'_>,
        mut left_bytes: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        let mut entries: Vec<StoredEntry> = Vec::new();
        loop {
            let part = self.read_part(generation, wanted, left_bytes)?;
            if part.is_empty() {
                return Ok(entries);
            }
            // Add entries up to the byte limit. The first entry is added even if it exceeds the limit.
            for entry in part {
                if !entries.is_empty() && entry.bytes.len() > left_bytes {
                    return Ok(entries);
                }
                left_bytes = left_bytes.saturating_sub(entry.bytes.len());
                wanted.from = entry.index + 1;
                entries.push(entry);
            }
            if left_bytes == 0 {
                return Ok(entries);
            }
        }
    }

    /// Reads the first part of the wanted entries, from memory or from one contiguous range of a file.
    fn read_part(
        &self,
        generation: u64,
        wanted: WantedEntries<'_>,
        max_bytes: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        let locked = self.inner.shared.lock();
        let state = &locked.state;
        let (from, mut to) = (
            wanted.next_wanted_index(wanted.from.max(state.first_index)),
            wanted.to.min(state.end_index),
        );
        if from >= to || state.generation != generation {
            return Ok(Vec::new());
        }
        if let Some(part) = state
            .hot
            .get(from, if wanted.only.is_some() { from + 1 } else { to }, max_bytes)
        {
            return Ok(part);
        }
        let Some(at) = position_of(&state.segments, from) else {
            return Ok(Vec::new());
        };
        let (segment, next) = (&state.segments[at], state.segments.get(at + 1));
        to = to
            .min(next.map_or(u64::MAX, |next| next.base_index))
            .min(state.hot.start_index());
        if wanted.only.is_some() {
            let mut end = from + 1;
            while wanted.next_wanted_index(end) < to
                && segment.nearest_indexed_frame(wanted.next_wanted_index(end)).1
                    <= segment.known_position_after(end)
            {
                end = wanted.next_wanted_index(end) + 1;
            }
            to = to.min(end);
        }
        let (id, path) = (segment.id, segment_path(&self.inner.dir, segment.base_index));
        let range = FrameRange {
            end_position: segment.known_position_after(to),
            ..FrameRange::starting_near(segment, &path, from)
        };
        drop(locked);
        let file = self.inner.shared.open_files.get(&*self.inner.disk, id, &path);
        file.and_then(|file| read_entries(&*file, range, WantedEntries { from, to, ..wanted }, max_bytes))
            .map_err(|error| self.mark_suspect(generation, from, error))
    }
}
