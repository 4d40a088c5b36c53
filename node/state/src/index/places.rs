//! Looks up log entries by log index or by Lamport time.
//!
//! If the entry is in a sealed segment, a lookup returns only the segment. The caller then searches that segment,
//! because the search can require a read from disk.

use super::{EntryNote, Index, SegmentContents};
use crate::SegmentMeta;

/// A sealed segment, with its tables if they are in memory.
#[derive(Clone, Debug)]
pub struct SegmentTables {
    /// The first log index of the segment, which identifies the segment.
    pub segment: u64,
    /// The contents in memory, or `None` if they must be read from the segment's file.
    pub unsaved: Option<SegmentContents>,
}

/// The result of [`crate::State::entry_note`], which looks up the [`EntryNote`] of a log entry.
#[derive(Clone, Debug)]
pub enum EntryNoteLookup {
    /// The `EntryNote` of the log entry is in memory, so no further search is needed.
    Here(EntryNote),
    /// The entry's `EntryNote` must be looked up in the tables of this sealed index segment.
    IndexSegment(SegmentTables),
    /// The entry is not applied yet. Its records will have Lamport times after `lamport`.
    Beyond { lamport: u64 },
}

/// The result of [`Index::entry_after`]: a log entry, or where to search for it.
#[derive(Clone, Debug)]
pub enum EntryLookup {
    /// The log index of the entry.
    Here(u64),
    /// All sealed segments, oldest first. The caller must search them for the entry.
    Segments(Vec<SegmentTables>),
}

impl Index {
    /// Returns the log index of the oldest entry that is not deleted. If no entry is left, returns the index that the
    /// next entry will have.
    pub fn first_index(&self) -> u64 {
        self.segments
            .front()
            .map_or(self.growing.first_index, |segment| segment.first_index)
    }

    /// Looks up the [`EntryNote`] of a log entry. If the entry is deleted, uses the oldest remaining entry instead.
    /// `lamport` is the Lamport time of the newest record.
    pub(crate) fn entry_note(&self, log_index: u64, lamport: u64) -> EntryNoteLookup {
        let log_index = log_index.max(self.first_index());
        if let Some(note) = self.growing.entry_note(log_index) {
            return EntryNoteLookup::Here(note);
        }
        match self.segment_at(log_index) {
            Some(segment) => EntryNoteLookup::IndexSegment(self.tables(segment.first_index)),
            None => EntryNoteLookup::Beyond { lamport },
        }
    }

    /// Finds the log entry with the first record after the Lamport time `lamport`, or the last entry if there is no
    /// such record yet. If the entry could be in a sealed segment, returns the segments for the caller to search.
    pub fn entry_after(&self, lamport: u64) -> EntryLookup {
        if let Some(index) = self.growing.entry_after(lamport) {
            return EntryLookup::Here(index);
        }
        if self.segments.is_empty() {
            return EntryLookup::Here(self.first_index());
        }
        let segments = self.segments().map(|segment| self.tables(segment.first_index));
        EntryLookup::Segments(segments.collect())
    }

    /// Returns the segment that contains the log entry, or the oldest one if the entry was deleted.
    /// Returns `None` if the entry is not in a sealed segment yet.
    pub fn segment_at(&self, log_index: u64) -> Option<&SegmentMeta> {
        let at = self
            .segments
            .partition_point(|segment| segment.last.index < log_index);
        self.segments.get(at)
    }

    /// Returns the sealed segment that begins at the log index `segment`.
    pub fn tables(&self, segment: u64) -> SegmentTables {
        let unsaved = self.segments_to_save().find(|of| of.meta.first_index == segment);
        SegmentTables {
            segment,
            unsaved: unsaved.map(|of| of.contents.clone()),
        }
    }
}
