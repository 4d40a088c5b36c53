//! The state of a log in memory: where it starts and ends, what is durable, and which segments exist.
//!
//! Invariant: `purged < first_index <= end_index`.
//!
//! A truncation removes entries from this state at once, and from the files later. Until then, the files still hold the
//! old entries. Reads at those indexes return the newly appended entries from memory, never the old entries.

use std::{collections::VecDeque, io};

use crate::{
    api::LogStats,
    entry::{MAX_ENTRY_BYTES, StoredEntry},
    hot_tail::HotTail,
    segment::{Segment, SegmentId},
    stats::FlushTimes,
    tail::Tail,
    terms::TermRuns,
};

pub(crate) struct State {
    /// See [`crate::Log::version`].
    pub(crate) version: u32,
    /// The start of the log. No entry has a lower index.
    pub(crate) first_index: u64,
    /// `(term, index)` of the last purged entry.
    pub(crate) purged: Option<(u64, u64)>,
    /// The index after the last entry.
    pub(crate) end_index: u64,
    /// Entries below this index are durable. After a purge, this index can be lower than `first_index` until the purge
    /// is on disk.
    flushed_end: u64,
    /// The truncations that the writer has not yet applied to the files, oldest first. Each value is the log's end
    /// index after that truncation.
    pending_truncations: VecDeque<u64>,
    pub(crate) hot: HotTail,
    pub(crate) terms: TermRuns,
    /// The segments by base index. The last one is being written.
    pub(crate) segments: Vec<Segment>,
    /// Increases with every truncation and purge. A reader compares it before and after reading a file, and discards
    /// the result if it has changed.
    pub(crate) generation: u64,
    pub(crate) flush_times: FlushTimes,
}

impl State {
    pub(crate) fn new(
        version: u32,
        purged: Option<(u64, u64)>,
        first_index: u64,
        end_index: u64,
        hot_tail_bytes: usize,
        terms: TermRuns,
        segments: Vec<Segment>,
    ) -> Self {
        Self {
            version,
            first_index,
            purged,
            end_index,
            flushed_end: end_index,
            pending_truncations: VecDeque::new(),
            hot: HotTail::new(end_index, hot_tail_bytes),
            terms,
            segments,
            generation: 0,
            flush_times: FlushTimes::default(),
        }
    }

    fn is_empty(&self) -> bool {
        self.first_index == self.end_index
    }

    /// Returns `(term, index)` of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<(u64, u64)> {
        if self.is_empty() {
            return self.purged;
        }
        let index = self.end_index - 1;
        self.terms.get(index).map(|term| (term, index))
    }

    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        if (self.first_index..self.end_index).contains(&index) {
            return self.terms.get(index);
        }
        self.purged
            .filter(|(_, purged)| *purged == index)
            .map(|(term, _)| term)
    }

    /// Returns the index of the newest durable entry.
    pub(crate) fn flushed_index(&self) -> Option<u64> {
        if self.purged.is_none() && self.flushed_end <= self.first_index {
            return None;
        }
        self.flushed_end.checked_sub(1)
    }

    /// Checks whether these entries can be appended. Changes nothing.
    pub(crate) fn check_append(&self, entries: &[StoredEntry]) -> io::Result<()> {
        let refuse = |what: String| Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        let Some(first) = entries.first() else {
            return Ok(());
        };
        let anywhere = self.is_empty() && self.purged.is_none() && first.index >= self.first_index;
        if first.index != self.end_index && !anywhere {
            return refuse(format!(
                "cannot append at index {}: the next index is {}",
                first.index, self.end_index
            ));
        }
        for (entry, expected) in entries.iter().zip(first.index..) {
            if entry.index != expected || entry.index == u64::MAX {
                return refuse(format!(
                    "cannot append entry {}: the next index is {expected}",
                    entry.index
                ));
            }
            if entry.bytes.len() > MAX_ENTRY_BYTES {
                let len = entry.bytes.len();
                return refuse(format!(
                    "cannot append entry {}: it has {len} bytes, the limit is {MAX_ENTRY_BYTES}",
                    entry.index
                ));
            }
        }
        Ok(())
    }

    /// Appends entries that passed [`State::check_append`].
    pub(crate) fn append(&mut self, entries: &[StoredEntry]) {
        let Some(first) = entries.first() else { return };
        if first.index != self.end_index {
            self.restart(first.index);
        }
        for entry in entries {
            self.terms.push(entry.index, entry.term);
            self.hot.push(entry.clone());
        }
        self.end_index += entries.len() as u64;
        self.hot.trim(self.flushed_end);
        self.assert_positions();
    }

    /// Drops entries at and beyond `end_index`. Returns the log's new end, which is never below its start.
    pub(crate) fn truncate(&mut self, end_index: u64) -> u64 {
        let end_index = end_index.clamp(self.first_index, self.end_index);
        if end_index < self.end_index {
            self.end_index = end_index;
            self.hot.truncate(end_index);
            self.terms.truncate(end_index);
            self.flushed_end = self.flushed_end.min(end_index);
            self.generation += 1;
        }
        self.pending_truncations.push_back(end_index);
        self.assert_positions();
        end_index
    }

    /// Moves the start of the log after `index`. Returns `false` if the log already starts there or later.
    pub(crate) fn purge(&mut self, term: u64, index: u64) -> bool {
        let first_index = index + 1;
        // Skip a purge that does not move the log's start, unless it is the first purge at that start. That one is
        // needed to store `term`, the term of the entry before the start.
        if first_index < self.first_index || (first_index == self.first_index && self.purged.is_some()) {
            return false;
        }
        self.purged = Some((term, index));
        if first_index > self.end_index {
            self.restart(first_index);
        } else {
            self.first_index = first_index;
            self.hot.purge(first_index);
            self.terms.purge(first_index);
        }
        self.generation += 1;
        self.assert_positions();
        true
    }

    /// Deletes all entries and continues the log at `index`, which must be beyond its end.
    fn restart(&mut self, index: u64) {
        self.first_index = index;
        self.end_index = index;
        self.hot.purge(index);
        self.terms.clear();
    }

    /// Records a flush: all entries of `tail` are now on disk.
    pub(crate) fn flushed(&mut self, tail: &Tail, index_points: &[(u64, u64)]) {
        let flushed_end = tail.end.index;
        if let Some(segment) = self.segments.last_mut() {
            assert_eq!(segment.id, tail.id, "the last segment is the one that is written");
            (segment.len_bytes, segment.end_index) = (tail.len_bytes(), flushed_end);
            segment.end_hash = tail.end.prefix_hash;
            for (index, position) in index_points {
                segment.add_index_point(*index, *position);
            }
        }
        // Truncated entries do not count as flushed, even if the writer has just flushed them.
        let first_truncated = self.pending_truncations.iter().copied().min().unwrap_or(u64::MAX);
        self.flushed_end = flushed_end.min(first_truncated);
        self.hot.trim(self.flushed_end);
        self.assert_positions();
    }

    fn assert_positions(&self) {
        let (first, end, flushed) = (self.first_index, self.end_index, self.flushed_end);
        assert!(
            first <= end && flushed <= end && self.purged.is_none_or(|(_, purged)| purged < first),
            "the log's positions are out of order: purged {:?}, first {first}, flushed below {flushed}, end {end}",
            self.purged
        );
    }

    /// Truncates the segment `last` to `len_bytes` and removes all later segments. Returns the removed segments, whose
    /// files the caller must unlink.
    pub(crate) fn truncate_segments(&mut self, last: SegmentId, len_bytes: u64) -> Vec<Segment> {
        let Some(at) = self.segments.iter().position(|segment| segment.id == last) else {
            return Vec::new();
        };
        self.generation += 1;
        self.segments[at].truncate(len_bytes);
        self.segments.split_off(at + 1)
    }

    /// Removes the oldest pending truncation, because the writer has done it.
    pub(crate) fn truncation_done(&mut self) {
        self.pending_truncations.pop_front();
    }

    pub(crate) fn stats(&self) -> LogStats {
        LogStats {
            segments: self.segments.len(),
            bytes: self.segments.iter().map(|segment| segment.len_bytes).sum(),
            ..self.flush_times.summary()
        }
    }
}
