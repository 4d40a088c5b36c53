//! Finds the log entry that contains a given record of a topic.
//!
//! A topic has a [`Run`] for each of its log entries in the index segment that is still being written. Older records
//! are found on disk, in the node's locators. Only a topic that is not [compact](Topic::is_compact) also lists them:
//! with a [`SegmentRange`] for each sealed segment, and a [`CopiedRun`] for each chunk that cleaning has written.

use std::sync::Arc;

use super::{Topic, push_tightly};
use crate::extent::{Run, RunRange};

/// The records of a topic in a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentRange {
    /// The first log index of the segment, which identifies the segment.
    pub segment: u64,
    /// The topic's first offset in the segment.
    pub base_offset: u64,
    pub runs: RunRange,
}

/// A topic with records in a sealed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTopic {
    pub name: Arc<str>,
    pub range: SegmentRange,
    /// The topic's last offset in the segment.
    pub last_offset: u64,
}

/// A range of offsets whose records log cleaning has copied into one chunk. It starts after the previous range's
/// `last_offset`.
///
/// Records with a row in the topic's table do not need it, because the row says where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CopiedRun {
    pub last_offset: u64,
    /// Identifies the chunk that log cleaning has copied the records into: the index of one old log entry that the
    /// chunk replaces. It stays valid even if the chunk is copied again.
    pub log_index: u64,
}

impl Topic {
    /// Returns whether the record at `offset` was written to the growing segment.
    pub(crate) fn is_in_growing(&self, offset: u64) -> bool {
        self.runs.first().is_some_and(|run| run.base_offset <= offset)
    }

    /// Returns the sealed segment that contains the record at `offset`, or `None` if the growing segment contains it or
    /// the topic is compact. If retention has deleted the record, returns the topic's oldest sealed segment.
    pub(crate) fn segment_range(&self, offset: u64) -> Option<SegmentRange> {
        if self.is_in_growing(offset) {
            return None;
        }
        let at = self
            .segment_ranges
            .partition_point(|segment_range| segment_range.base_offset <= offset);
        self.segment_ranges.get(at.saturating_sub(1)).copied()
    }

    /// Returns the offset of the topic's first record at or after the log entry `log_index`, or the next free offset if
    /// there is none. Searches only the index segment that is still being written.
    pub fn first_offset_in_growing(&self, log_index: u64) -> u64 {
        let run = self.growing_runs(log_index).next();
        run.map_or(self.high_watermark + 1, |run| run.base_offset)
    }

    /// Returns the log entries of the unsealed segment that contain records of this topic, from the entry `log_index`
    /// on.
    pub(crate) fn growing_runs(&self, log_index: u64) -> impl Iterator<Item = Run> {
        let at = self.runs.partition_point(|run| run.log_index < log_index);
        self.runs[at..].iter().copied()
    }

    /// Returns the log entries of the growing segment that contain the topic's records from `offset` on.
    pub(crate) fn runs_from(&self, offset: u64) -> &[Run] {
        let first = self.runs.partition_point(|run| run.base_offset <= offset);
        &self.runs[first.saturating_sub(1)..]
    }

    pub(super) fn copied_runs(&self) -> &[CopiedRun] {
        self.rare.as_ref().map_or(&[], |rare| &rare.copied)
    }

    fn copied_run(&self, offset: u64) -> Option<&CopiedRun> {
        let runs = self.copied_runs();
        runs.get(runs.partition_point(|run| run.last_offset < offset))
    }

    /// Returns the log index under which to look for a copy of the record at `offset`, made by log cleaning. The copy
    /// might not exist. `None` means that it certainly does not, unless the topic is compact.
    pub(crate) fn chunk_address(&self, offset: u64) -> Option<u64> {
        let row = self.table().and_then(|table| table.get(offset));
        row.map(|row| row.log_index)
            .or_else(|| Some(self.copied_run(offset)?.log_index))
    }

    /// Notes that log cleaning has copied the record at `offset` into a chunk, so that readers can find it there.
    /// `log_index` is the first log index that the chunk covers.
    pub(crate) fn record_chunk_copy(&mut self, offset: u64, log_index: u64) {
        let runs = &mut self.rare_mut().copied;
        match runs.last_mut().filter(|run| run.log_index == log_index) {
            Some(run) => run.last_offset = offset,
            None => push_tightly(
                runs,
                CopiedRun {
                    last_offset: offset,
                    log_index,
                },
            ),
        }
    }

    pub(super) fn forget_locations(&mut self) {
        self.segment_ranges = Vec::new();
        if let Some(rare) = &mut self.rare {
            rare.copied = Vec::new();
        }
    }

    /// Forgets the locations of deleted records, after the log was deleted up to the index `cut`.
    pub(crate) fn drop_obsolete_locations(&mut self, cut: u64) {
        self.segment_ranges.retain(|range| range.segment > cut);
        self.segment_ranges.shrink_to_fit();
        if let Some(rare) = &mut self.rare {
            rare.copied.retain(|run| run.last_offset >= self.log_start_offset);
        }
    }

    /// Moves the list of log entries that hold this topic's records into `rows`, the table of the segment being sealed.
    /// Returns the `SegmentRange` that points to those rows. A compact topic keeps it only until it is saved.
    pub(crate) fn seal_runs(&mut self, segment: u64, rows: &mut Vec<(u32, u64)>) -> Option<SegmentRange> {
        let runs = std::mem::take(&mut self.runs);
        let base_offset = runs.first()?.base_offset;
        let narrow = |of: u64| u32::try_from(of).expect("a segment has far fewer records than 2^32");
        let range = RunRange {
            first: narrow(rows.len() as u64),
            count: narrow(runs.len() as u64),
        };
        rows.extend(
            runs.into_iter()
                .map(|run| (narrow(run.base_offset - base_offset), run.log_index)),
        );
        push_tightly(
            &mut self.segment_ranges,
            SegmentRange {
                segment,
                base_offset,
                runs: range,
            },
        );
        self.segment_ranges.last().copied()
    }

    /// Estimates the address of the first stored record at or after `offset`. `segment_end` returns the last entry of
    /// the sealed segment that has a given entry.
    pub(crate) fn estimate_address(
        &self,
        offset: u64,
        segment_end: impl Fn(u64) -> Option<u64>,
    ) -> Option<u64> {
        let offset = self.next_stored(offset)?;
        if let Some(row) = self.table().and_then(|table| table.get(offset)) {
            return Some(row.log_index);
        }
        let at = self.spans.partition_point(|span| span.end() <= offset);
        let span = self.spans.get(at)?;
        let first = match at.checked_sub(1) {
            _ if !span.is_merged => span.segment.max(self.created_index),
            Some(previous) => self.spans[previous].segment,
            None => self.created_index,
        };
        let last = segment_end(span.segment)
            .unwrap_or(u64::MAX)
            .min(self.last_log_index);
        let passed = last.saturating_sub(first).saturating_mul(offset + 1 - span.first);
        Some(first + passed / u64::from(span.count))
    }
}
