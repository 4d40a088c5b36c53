//! Lets the urgent jobs of a queue go first, without storing anything per waiting job.
//!
//! Within a lane (a subdivision of the queue), the jobs of one priority are delivered in offset order. So one offset
//! per priority is enough to find the next job of a lane or of a locked key.
//!
//! A queue without lanes gets a single permanent lane when its first job with a priority arrives. Until then, every
//! record has priority 0. Consumers that are not queues always use priority 0.

use std::{iter::from_fn, ops::Range};

use super::Backlog;
use crate::{
    consumers::{context::RecordSource, parts::pending::PendingJobs},
    mutant::{self, Mutant},
    table::{PRIORITIES, Subset},
};

impl Backlog {
    pub(crate) fn has_priorities(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| lanes.has_priorities)
    }

    /// Turns priorities on. Call it before the backlog's cursor moves past the first record that has a priority.
    pub(crate) fn enable_priorities(&mut self, pending: &PendingJobs, source: RecordSource<'_>) {
        self.set_up_lanes(false, pending, source);
        self.lanes_mut().has_priorities = true;
    }

    /// Returns the priorities in use, highest first. Until priorities are turned on, the list is `[0]`.
    pub(super) fn priorities(&self) -> &'static [i8] {
        if self.has_priorities() { &PRIORITIES } else { &[0] }
    }

    /// Returns the priorities grouped into *tiers*, highest first. Within a tier, the oldest job goes first. Normally
    /// each priority is its own tier. With `order: key`, all priorities form a single tier, so they do not affect the
    /// order.
    pub(super) fn tiers(&self) -> impl Iterator<Item = &'static [i8]> + use<> {
        let are_ignored = self.definition.by_key() || mutant::is_broken(Mutant::PriorityIgnored);
        self.priorities()
            .chunks(if are_ignored { PRIORITIES.len() } else { 1 })
    }

    pub(super) fn priority_of(&self, offset: u64, source: RecordSource<'_>) -> i8 {
        if self.has_priorities() {
            source.topic.priority_of(offset)
        } else {
            0
        }
    }

    /// Returns the first offset in `offsets` whose record has `priority` and belongs to `subset` (a lane or a key).
    pub(super) fn next_offset_in(
        &self,
        subset: Subset<'_>,
        priority: i8,
        offsets: Range<u64>,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        (source.topic).next_offset_in(subset, self.has_priorities().then_some(priority), offsets)
    }

    pub(super) fn offsets_in(
        &self,
        subset: Subset<'_>,
        priority: i8,
        offsets: Range<u64>,
        source: RecordSource<'_>,
    ) -> impl Iterator<Item = u64> {
        let mut from = offsets.start;
        from_fn(move || {
            let next = self.next_offset_in(subset, priority, from..offsets.end, source)?;
            from = next + 1;
            Some(next)
        })
    }

    pub(super) fn count_records_in(
        &self,
        subset: Subset<'_>,
        priority: i8,
        offsets: Range<u64>,
        source: RecordSource<'_>,
    ) -> u64 {
        (source.topic).count_records_in(subset, self.has_priorities().then_some(priority), offsets)
    }

    /// Adds all new records to the backlog, for a queue that has a single lane and no filter. The topic's index
    /// supplies the count for each priority, so no record is visited.
    pub(super) fn sort_by_counting(&mut self, source: RecordSource<'_>) {
        let (all, end) = (Subset::Lane(0, ""), source.topic.high_watermark + 1);
        for priority in PRIORITIES {
            if let Some(first) = self.next_offset_in(all, priority, self.next..end, source) {
                let jobs = self.count_records_in(all, priority, first..end, source);
                let lanes = self.lanes_mut();
                lanes.add_to_backlog(0, priority, jobs, first);
                lanes.sorting.low = lanes.sorting.low.min(first);
                self.found += jobs.cast_signed();
            }
        }
        self.advance_to(end);
    }
}
