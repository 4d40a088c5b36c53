//! Provides *marks*. A mark is a hash of the log up to an index. Two nodes exchange marks to compare their logs without
//! sending entries.

use std::io;

use super::Log;
use crate::{
    entry::Mark,
    reader::{FrameRange, find_end_of},
    segment::{Segment, position_of, segment_path},
};

impl Log {
    /// Returns the mark of the entry at `index`, or `None` if the entry is not on disk. The mark of the last purged
    /// entry is sometimes still available. Can block on disk reads, but reads only the headers near the entry.
    pub fn mark(&self, index: u64) -> io::Result<Option<Mark>> {
        loop {
            let (generation, segment) = self.segment_for_mark(index);
            let mark = match segment {
                Some(segment) => match self.read_mark(index, &segment) {
                    // Return no mark instead of an error if the entry is purged, because damage to a purged entry is
                    // never repaired.
                    Err(_) if self.purged().is_some_and(|(_, purged)| index <= purged) => Ok(None),
                    read => read.map_err(|error| self.mark_suspect(generation, index, error)),
                },
                None => Ok(None),
            };
            // If the log was truncated or purged during the read, read again.
            if self.inner.shared.lock().state.generation == generation {
                return mark;
            }
        }
    }

    /// Makes this log continue the running hash of another log, so that the two stay comparable. `mark` is the other
    /// log's hash at some index.
    ///
    /// This has an effect only if the next purge deletes all entries and ends at that index, as happens when a snapshot
    /// is installed. If the process ends before the purge is on disk, the log starts a new chain of hashes instead.
    pub fn continue_chain(&self, mark: Mark) {
        self.inner.shared.lock().next_chain = Some(mark);
    }

    fn segment_for_mark(&self, index: u64) -> (u64, Option<Segment>) {
        let locked = self.inner.shared.lock();
        let state = &locked.state;
        let is_kept = index.saturating_add(1) >= state.first_index;
        let is_flushed = state.flushed_index().is_some_and(|flushed| index <= flushed);
        // Find the segment that contains the entry. Special case: the entry just before the first segment is in no
        // segment, but its mark is in the first segment's header. So use the first segment for that entry.
        let segment = match position_of(&state.segments, index) {
            Some(at) => state.segments.get(at),
            None => state
                .segments
                .first()
                .filter(|first| first.base_index == index + 1),
        };
        let segment = segment.filter(|_| is_kept && is_flushed);
        (state.generation, segment.cloned())
    }

    fn read_mark(&self, index: u64, segment: &Segment) -> io::Result<Option<Mark>> {
        let header = segment.header;
        if index < segment.base_index {
            let mark = Mark {
                index,
                term: header.base_term,
                from: header.chain_from,
                hash: header.prefix_hash,
                entry_crc: None,
            };
            // Return `None` if the log's running hash starts after `index`. This happens in a log that was emptied,
            // which has no hash over its earlier entries.
            return Ok(Some(mark).filter(|mark| mark.from <= index));
        }
        let path = segment_path(&self.inner.dir, segment.base_index);
        let files = &self.inner.shared.open_files;
        let file = files.get(&*self.inner.disk, segment.id, &path)?;
        let range = FrameRange::starting_near(segment, &path, index);
        let (_, frame) = find_end_of(&*file, range, index)?;
        Ok(Some(Mark {
            index,
            term: frame.term,
            from: header.chain_from,
            hash: frame.prefix_hash,
            entry_crc: Some(frame.entry_crc),
        }))
    }
}
