//! Looks up log entries by log index or by Lamport time.
//!
//! For an entry in a sealed segment, the result is only the segment. The caller searches the segment, because this may
//! need a read from disk.

use super::{EntryNote, State, Tables};

/// A sealed segment, with its tables if they are in memory.
#[derive(Clone, Debug)]
pub struct SegmentTables {
    /// The first log index of the segment, which identifies the segment.
    pub segment: u64,
    /// The tables in memory, or `None` if they must be read from the segment's file.
    pub unsaved: Option<Tables>,
}

/// The result of [`State::note`], which looks up the [`EntryNote`] of a log entry.
#[derive(Clone, Debug)]
pub enum NoteAt {
    /// The note itself.
    Here(EntryNote),
    /// The note is in the tables of this sealed segment.
    IndexSegment(SegmentTables),
    /// The entry is not applied yet. Its records will have Lamport times after `lamport`.
    Beyond { lamport: u64 },
}

/// The result of [`State::entry_after`]: a log entry, or where to search for it.
#[derive(Clone, Debug)]
pub enum EntryAt {
    /// The log index of the entry.
    Here(u64),
    /// All sealed segments, oldest first. The caller must search them for the entry.
    Segments(Vec<SegmentTables>),
}

impl State {
    /// Returns the log index of the oldest entry that is not deleted, or [`Self::next_index`] if there is none.
    pub fn first_index(&self) -> u64 {
        match self.segments.front() {
            Some(segment) => segment.meta.first_index,
            None if self.growing.is_empty() => self.next_index(),
            None => self.growing.first_index,
        }
    }

    /// Returns the log index after the last applied entry.
    pub fn next_index(&self) -> u64 {
        self.applied.map_or(0, |at| at.index + 1)
    }

    /// Looks up the [`EntryNote`] of a log entry. If the entry is deleted, uses the oldest remaining entry instead.
    pub fn note(&self, log_index: u64) -> NoteAt {
        let log_index = log_index.max(self.first_index());
        if let Some(note) = self.growing.note(log_index) {
            return NoteAt::Here(note);
        }
        match self.segment_at(log_index) {
            Some(at) => NoteAt::IndexSegment(self.tables_of(at)),
            None => NoteAt::Beyond {
                lamport: self.lamport,
            },
        }
    }

    /// Finds the log entry with the first record after the Lamport time `lamport`, or the last entry if there is no
    /// such record yet.
    pub fn entry_after(&self, lamport: u64) -> EntryAt {
        if let Some(index) = self.growing.entry_after(lamport) {
            return EntryAt::Here(index);
        }
        if self.segments.is_empty() {
            return EntryAt::Here(self.first_index());
        }
        let segments = 0..self.segments.len();
        EntryAt::Segments(segments.map(|at| self.tables_of(at)).collect())
    }

    /// Returns the position in `segments` of the segment that contains the log entry, or 0 if the entry was deleted.
    /// Returns `None` if the entry is not in a sealed segment yet.
    pub(super) fn segment_at(&self, log_index: u64) -> Option<usize> {
        let at = self
            .segments
            .partition_point(|segment| segment.meta.last.index < log_index);
        (at < self.segments.len()).then_some(at)
    }

    pub(super) fn tables_of(&self, at: usize) -> SegmentTables {
        let segment = &self.segments[at];
        SegmentTables {
            segment: segment.meta.first_index,
            unsaved: segment.unsaved.as_ref().map(|segment| segment.tables.clone()),
        }
    }
}
