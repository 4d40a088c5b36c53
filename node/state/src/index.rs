//! The index of the log: its segments (`segment.rs`), lookups in them (`places.rs`), and the pending writes and
//! deletions of their files (`jobs.rs`).

mod contents;
mod jobs;
mod places;
mod recent;
mod sealed;
mod segment;

use std::{collections::VecDeque, sync::Arc};

use wiber_protocol::ids::LogId;

#[cfg(test)]
pub(crate) use self::recent::RecentTopics;
pub use self::{
    contents::SegmentContents,
    jobs::IndexFileJob,
    places::{EntryLookup, EntryNoteLookup, SegmentTables},
    sealed::SealedSegment,
    segment::{EntryNote, Position, StateLimits, Tables},
};
pub(crate) use self::{recent::RecentRun, segment::GrowingSegment};
use crate::{Invariant, SegmentMeta, invariant::CheckResult, mutant};

#[derive(Clone, Debug, Default)]
pub struct Index {
    pub(crate) growing: GrowingSegment,
    /// The metadata of the sealed segments, oldest first. Until a segment's file is written, its contents are held by
    /// its `IndexFileJob::Save` in `jobs`.
    segments: VecDeque<SegmentMeta>,
    /// The changes to the index files that are not written yet, in order.
    jobs: VecDeque<IndexFileJob>,
}

impl Index {
    /// Creates an index from `segments` that already have files. The growing segment starts at the entry `next_index`.
    pub(crate) fn new(segments: impl Iterator<Item = SegmentMeta>, next_index: u64) -> Self {
        Self {
            growing: GrowingSegment::starting_at(next_index),
            segments: segments.collect(),
            jobs: VecDeque::new(),
        }
    }

    /// Returns the sealed segments, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentMeta> + Clone {
        self.segments.iter()
    }

    /// Returns the sealed segments from the one that contains the entry `log_index` on, oldest first.
    pub fn segments_from(&self, log_index: u64) -> impl DoubleEndedIterator<Item = &SegmentMeta> {
        let first = self.segments.partition_point(|meta| meta.last.index < log_index);
        self.segments.range(first..)
    }

    /// Returns the replicated clock at the end of the last sealed segment before the entry `log_index`.
    pub fn clock_before(&self, log_index: u64) -> Option<u64> {
        let count = self.segments.partition_point(|meta| meta.last.index < log_index);
        Some(self.segments[count.checked_sub(1)?].clock_ms)
    }

    /// Returns the first log index of the growing segment.
    pub fn sealed_end(&self) -> u64 {
        self.growing.first_index
    }

    /// Returns how many bytes of the growing segment count towards the cluster's `retention` limit.
    pub fn growing_bytes(&self) -> u64 {
        self.growing.retained_bytes
    }

    /// Returns the size of the entries in the growing segment.
    pub fn unsealed_bytes(&self) -> u64 {
        self.growing.bytes
    }

    /// Adds a sealed segment, and queues a request to write it to a file.
    pub(crate) fn push(&mut self, segment: Arc<SealedSegment>) {
        self.segments.push_back(segment.meta.clone());
        self.jobs.push_back(IndexFileJob::Save(segment));
    }

    /// Deletes the segments up to the log entry `last_index`, and queues a request to delete their files.
    ///
    /// Returns the `LogId` of that entry. Returns `None` if the node never had these segments, because it started from
    /// a snapshot.
    pub(crate) fn cut(&mut self, last_index: u64, cut_entry: Option<u64>) -> Option<LogId> {
        let count = self.segments().position(|meta| meta.last.index == last_index)? + 1;
        let at = self.segments.drain(..count).next_back()?.last;
        let mut unsaved = Vec::new();
        self.jobs.retain(|job| {
            let is_covered = match job {
                IndexFileJob::Save(segment) => {
                    segment.meta.last <= at && !mutant::is_invariant_broken(Invariant::Index)
                }
                IndexFileJob::Cut { .. } => true,
            };
            if is_covered {
                unsaved.extend_from_slice(job.segments());
            }
            !is_covered
        });
        self.jobs.push_front(IndexFileJob::Cut {
            at,
            cut_entry,
            unsaved,
        });
        Some(at)
    }

    pub(crate) fn check(&self, next_index: u64) -> CheckResult {
        let ends = self.segments().map(|meta| meta.last.index + 1);
        let starts = self
            .segments()
            .map(|meta| meta.first_index)
            .chain([self.growing.first_index]);

        let holds = ends.eq(starts.skip(1))
            && self.growing.end_index() == next_index
            && self
                .segments_to_save()
                .all(|segment| self.segments.contains(&segment.meta));
        Invariant::Index.require(holds, &[])
    }
}
