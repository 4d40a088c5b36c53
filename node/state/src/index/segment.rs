//! The index tells which log entries contain a topic's records. Each index segment covers a range of log entries.
//!
//! The newest segment grows in memory. When it reaches a size limit or the leader ends it, it is *sealed*: written to a file that never
//! changes. All nodes seal a segment at the same log entry. Retention deletes whole segments.
//!
//! A sealed segment has three tables of fixed-width rows, with the same bytes in memory and in the file:
//!
//! ```text
//! notes      for each entry: Lamport time of the last record before the entry, u64
//! rejected   for each record without an offset, in ascending order: entry u32, position in the batch u32
//! runs       for each topic, and each entry with records of the topic, in ascending order: first offset u32, entry u32
//! ```
//!
//! `entry` counts the segment's log entries from 0. `first offset` counts from the topic's first offset in the segment.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wiber_protocol::codec::DecodeError;

use super::recent::RecentTopics;
use crate::{RunRange, SegmentRange, WindowLimits, extent::Run, sorted::partition_point};

/// The limits of the replicated state. They must be the same on every node, so that all nodes make the same decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateLimits {
    /// A segment is sealed when it covers this many bytes of log entries, or `segment_entries` entries. Smaller
    /// segments need less memory and make restarts faster.
    pub segment_bytes: u64,
    pub segment_entries: u32,
    pub window: WindowLimits,
    /// Maximum number of remembered names of revoked connections. [`crate::Revocations`] says what happens beyond it.
    pub revoked_names: usize,
}

impl Default for StateLimits {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segment_entries: 1 << 16,
            window: WindowLimits::default(),
            revoked_names: 4_096,
        }
    }
}

const NOTE_BYTES: usize = 8;
const REJECTED_BYTES: usize = 8;
const RUN_BYTES: usize = 8;

/// The data that a reader needs to compute the offset and the Lamport time of each record in a log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryNote {
    pub log_index: u64,
    /// The Lamport time of the last record before this entry.
    pub lamport_before: u64,
    /// The positions of the entry's records that have no offset, in ascending order.
    pub rejected: Vec<u32>,
}

/// A log entry that contains records of a certain topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The offset of the topic's first record in the entry.
    pub base_offset: u64,
    pub note: EntryNote,
}

/// The newest index segment, which still grows in memory. Its table `runs`, which maps offsets to log entries, is not
/// stored here: each [`crate::Topic`] keeps its own rows until the segment is complete.
#[derive(Clone, Debug, Default)]
pub(crate) struct GrowingSegment {
    pub first_index: u64,
    pub bytes: u64,
    pub weight: u64,
    /// The part of `bytes` that counts towards the cluster's `retention` limit: the bytes of topics without settings of
    /// their own.
    pub retained_bytes: u64,
    /// The progress of log cleaning when this segment began: the index of the first entry whose live records it had not
    /// copied yet.
    pub uncleaned: u64,
    /// Whether the newest entry is a *seal* entry. The leader appends a seal entry to end the segment before it is
    /// full.
    pub is_ended: bool,

    /// The number of rows that this segment's records have added to the tables of topics (`table.rs`).
    pub rows: usize,
    pub recent: RecentTopics,
    /// For each log entry, the Lamport time of the last record before the entry.
    lamport_before: Vec<u64>,
    /// `(log index, position in the batch)` for each rejected record. A rejected record has no offset.
    rejected: Vec<(u64, u32)>,
}

impl GrowingSegment {
    /// Creates an empty segment that begins at the log index `first_index`.
    pub(crate) fn starting_at(first_index: u64) -> Self {
        Self {
            first_index,
            recent: RecentTopics::starting_at(first_index),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lamport_before.is_empty()
    }

    pub(crate) fn is_full(&self, limits: StateLimits) -> bool {
        self.is_ended
            || self.bytes >= limits.segment_bytes
            || self.lamport_before.len() >= limits.segment_entries as usize
    }

    /// Returns the log index after the last entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.first_index + self.lamport_before.len() as u64
    }

    /// Adds the next log entry.
    pub(crate) fn push(&mut self, log_index: u64, entry_bytes: u64, lamport_before: u64) {
        if self.is_empty() {
            self.first_index = log_index;
            self.recent = RecentTopics::starting_at(log_index);
        }
        assert_eq!(
            log_index,
            self.end_index(),
            "this node has skipped or repeated an entry"
        );
        self.bytes += entry_bytes;
        self.lamport_before.push(lamport_before);
    }

    /// Marks the record at position `ordinal` of the newest entry as rejected. A rejected record has no offset.
    pub(crate) fn reject(&mut self, log_index: u64, ordinal: u32) {
        self.rejected.push((log_index, ordinal));
    }

    pub(crate) fn entry_note(&self, log_index: u64) -> Option<EntryNote> {
        let at = usize::try_from(log_index.checked_sub(self.first_index)?).ok()?;
        let lamport_before = *self.lamport_before.get(at)?;
        let first = self.rejected.partition_point(|(index, _)| *index < log_index);
        let of_entry = self.rejected[first..].iter();
        let rejected = of_entry.take_while(|(index, _)| *index == log_index);
        Some(EntryNote {
            log_index,
            lamport_before,
            rejected: rejected.map(|(_, ordinal)| *ordinal).collect(),
        })
    }

    /// Returns the log index of the entry that contains the first record after the Lamport time `lamport`. If no later
    /// record exists yet, returns the index of the last entry. Returns `None` if the record is in an earlier segment.
    pub(crate) fn entry_after(&self, lamport: u64) -> Option<u64> {
        let beyond = self.lamport_before.partition_point(|before| *before <= lamport);
        Some(self.first_index + beyond.checked_sub(1)? as u64)
    }

    /// Encodes the tables of the segment. A *run* is the records of one topic in one log entry, and `runs` yields
    /// `(first offset, log index)` for each.
    pub(crate) fn tables(&self, runs: impl ExactSizeIterator<Item = (u32, u64)>) -> Tables {
        let size = self.lamport_before.len() * NOTE_BYTES
            + self.rejected.len() * REJECTED_BYTES
            + runs.len() * RUN_BYTES;
        let mut out = BytesMut::with_capacity(size);
        for lamport in &self.lamport_before {
            out.put_u64_le(*lamport);
        }
        for (index, ordinal) in &self.rejected {
            out.put_u32_le(self.entry_position(*index));
            out.put_u32_le(*ordinal);
        }
        let run_count = runs.len();
        for (offset, index) in runs {
            out.put_u32_le(offset);
            out.put_u32_le(self.entry_position(index));
        }
        Tables {
            first_index: self.first_index,
            entry_count: self.lamport_before.len(),
            rejected_count: self.rejected.len(),
            run_count,
            bytes: out.freeze(),
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the limit of entries in a segment is a u32"
    )]
    fn entry_position(&self, log_index: u64) -> u32 {
        (log_index - self.first_index) as u32
    }
}

/// The tables of a sealed segment. Clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tables {
    first_index: u64,
    entry_count: usize,
    rejected_count: usize,
    run_count: usize,
    bytes: Bytes,
}

impl Tables {
    /// Creates the tables from the bytes of a file. The caller must verify the checksum first.
    pub fn new(
        first_index: u64,
        (entry_count, rejected_count, run_count): (usize, usize, usize),
        bytes: Bytes,
    ) -> Result<Self, DecodeError> {
        let need = entry_count
            .saturating_mul(NOTE_BYTES)
            .saturating_add(rejected_count.saturating_mul(REJECTED_BYTES))
            .saturating_add(run_count.saturating_mul(RUN_BYTES));
        if bytes.len() != need {
            return Err(DecodeError::Short {
                what: "index tables",
                need,
                have: bytes.len(),
            });
        }
        Ok(Self {
            first_index,
            entry_count,
            rejected_count,
            run_count,
            bytes,
        })
    }

    pub fn row_counts(&self) -> (usize, usize, usize) {
        (self.entry_count, self.rejected_count, self.run_count)
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns up to `limit` log entries that contain a topic's records, starting at `offset`. `base_offset` is the
    /// topic's first offset in the segment.
    pub fn positions(&self, runs: RunRange, base_offset: u64, offset: u64, limit: usize) -> Vec<Position> {
        let rows = self.rows(runs);
        let behind = partition_point(rows.clone(), |row| {
            self.run_at_row(row, base_offset).base_offset <= offset
        });
        let runs =
            (behind.saturating_sub(1).max(rows.start)..rows.end).map(|row| self.run_at_row(row, base_offset));
        runs.take(limit)
            .filter_map(|run| {
                Some(Position {
                    base_offset: run.base_offset,
                    note: self.entry_note(run.log_index)?,
                })
            })
            .collect()
    }

    /// Returns a topic's runs from the log entry `log_index` on. A *run* is the topic's records in one log entry.
    pub(crate) fn runs_from(&self, range: SegmentRange, log_index: u64) -> impl Iterator<Item = Run> {
        let (rows, run) = (self.rows(range.runs), move |row| {
            self.run_at_row(row, range.base_offset)
        });
        (partition_point(rows.clone(), |row| run(row).log_index < log_index)..rows.end).map(run)
    }

    /// Converts a `RunRange` to row numbers, clamping its end to the table's length.
    fn rows(&self, runs: RunRange) -> Range<usize> {
        runs.first as usize..self.run_count.min(runs.first as usize + runs.count as usize)
    }

    /// Returns the log index after the segment's last entry.
    pub fn end_index(&self) -> u64 {
        self.first_index + self.entry_count as u64
    }

    fn run_at_row(&self, row: usize, base_offset: u64) -> Run {
        let at = self.entry_count * NOTE_BYTES + self.rejected_count * REJECTED_BYTES + row * RUN_BYTES;
        let mut row = &self.bytes[at..at + RUN_BYTES];
        Run {
            base_offset: base_offset + u64::from(row.get_u32_le()),
            log_index: self.first_index + u64::from(row.get_u32_le()),
        }
    }

    fn rejected_at_row(&self, row: usize) -> (u32, u32) {
        let at = self.entry_count * NOTE_BYTES + row * REJECTED_BYTES;
        let mut row = &self.bytes[at..at + REJECTED_BYTES];
        (row.get_u32_le(), row.get_u32_le())
    }

    /// Returns the Lamport time of the last record before the log entry at position `entry` of the segment.
    pub fn lamport_before(&self, entry: usize) -> Option<u64> {
        if entry >= self.entry_count {
            return None;
        }
        let mut note = &self.bytes[entry * NOTE_BYTES..][..NOTE_BYTES];
        Some(note.get_u64_le())
    }

    /// Finds the first record after the Lamport time `lamport`, and returns the log index of its entry. If the record
    /// is in another segment, returns the closest entry of this segment.
    pub fn entry_after(&self, lamport: u64) -> u64 {
        let behind = partition_point(0..self.entry_count, |entry| {
            self.lamport_before(entry) <= Some(lamport)
        });
        self.first_index + behind.saturating_sub(1) as u64
    }

    /// Returns the [`EntryNote`] of a log entry, or `None` if the entry is not in this segment.
    pub fn entry_note(&self, log_index: u64) -> Option<EntryNote> {
        let entry = usize::try_from(log_index.checked_sub(self.first_index)?).ok()?;
        let lamport_before = self.lamport_before(entry)?;
        let first = partition_point(0..self.rejected_count, |row| {
            (self.rejected_at_row(row).0 as usize) < entry
        });
        let rejected = (first..self.rejected_count)
            .map(|row| self.rejected_at_row(row))
            .take_while(|(of, _)| *of as usize == entry)
            .map(|(_, ordinal)| ordinal)
            .collect();
        Some(EntryNote {
            log_index,
            lamport_before,
            rejected,
        })
    }
}
