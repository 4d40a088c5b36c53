//! Counts the jobs that wait in a queue's lanes. A lane is not told when its jobs are deleted, so the counts come from
//! the topic's index.

use super::{Backlog, cursors::Cursor, lane::Lane};
use crate::{
    consumers::{context::RecordSource, job::LaneId},
    table::Subset,
};

/// Waiting jobs are counted exactly only up to this many lanes. With more lanes, a deleted job still counts as waiting
/// until `recount_lanes` runs.
const MOST_COUNTED_LANES: usize = 8_192;
/// Maximum number of records to inspect when counting a lane's waiting jobs. Beyond it, the count is approximate and
/// can include deleted jobs.
///
/// Usually every record is a waiting job, so none is inspected. The exceptions are a consumer with a filter, and one
/// whose `lanes` setting was lowered.
pub(super) const MAX_INSPECTED_RECORDS: u64 = 2_048;

impl Backlog {
    /// Returns whether the stored record at `offset` is a waiting job, and also returns its key. `offset` must be in
    /// the range that its lane has not delivered yet.
    pub(super) fn is_in_backlog<'a>(&self, offset: u64, source: RecordSource<'a>) -> (bool, Option<&'a str>) {
        let row = source.topic.table().and_then(|table| table.get(offset));
        let (key, size) = self
            .selector(source.name)
            .key_and_wanted_size(source.topic, offset, row);
        let priority = self.priority_of(offset, source);
        (
            size.is_some() && offset >= self.lanes().sorting.reached_earlier(key, priority),
            key,
        )
    }

    /// Returns whether every record within a lane's backlog is a waiting job. If so, the jobs can be counted without
    /// examining each record.
    pub(super) fn all_records_are_jobs(&self) -> bool {
        let lanes = self.lanes();
        self.selects_all()
            && lanes
                .sorting
                .earlier
                .iter()
                .all(|split| split.parts <= lanes.parts)
    }

    /// Counts the backlog of a lane without the deleted records.
    pub(super) fn count_stored_backlog(
        &self,
        lane: &Lane,
        visits: &mut u64,
        source: RecordSource<'_>,
    ) -> u64 {
        let waiting = lane.backlog.waiting();
        waiting
            .map(|(priority, _)| self.count_stored_jobs(lane, priority, visits, source))
            .sum()
    }

    fn count_stored_jobs(
        &self,
        lane: &Lane,
        priority: i8,
        visits: &mut u64,
        source: RecordSource<'_>,
    ) -> u64 {
        let Cursor { from, jobs } = lane.backlog.get(priority);
        if jobs == 0 {
            return 0;
        }
        let (subset, end) = (
            Subset::Lane(self.lanes().parts, &lane.name),
            self.lanes().sorted_to(self.next),
        );
        let mut stored = self.count_records_in(subset, priority, from..end, source);
        if !self.all_records_are_jobs() && stored <= *visits {
            *visits -= stored;
            stored = self
                .offsets_in(subset, priority, from..end, source)
                .filter(|offset| self.is_in_backlog(*offset, source).0)
                .count() as u64;
        }
        stored.min(jobs)
    }

    /// Recounts the jobs with `priority` in the lane `id`. If some were deleted, lowers the lane's count and tells the
    /// group's members that records were skipped.
    pub(super) fn recount(&mut self, id: LaneId, priority: i8, visits: &mut u64, source: RecordSource<'_>) {
        let lane = self.lanes().get(id);
        let Cursor { from, jobs } = lane.backlog.get(priority);
        let deleted = jobs - self.count_stored_jobs(lane, priority, visits, source);
        if deleted > 0 {
            self.lanes_mut().remove_from_backlog(id, priority, deleted, from);
            self.record_skip_if_deleted(from, source);
        }
    }

    /// Estimates the number of jobs that wait in lanes, in constant time.
    pub(crate) fn backlog_of_lanes(&self) -> u64 {
        let lanes = self.lanes.as_ref();
        lanes.map_or(0, |lanes| {
            lanes.backlog.saturating_add_signed(lanes.sorting.unsorted.max(0))
        })
    }

    /// Counts the jobs that must be assigned to lanes again, because the lanes have changed. If there are many, returns
    /// an estimate.
    pub(super) fn estimate_unsorted(&self, source: RecordSource<'_>) -> u64 {
        self.count_unsorted(source)
            .unwrap_or(self.lanes().sorting.unsorted.max(0).cast_unsigned())
    }

    /// Returns the exact number of jobs that must be assigned to lanes again. Returns `None` if counting would visit
    /// too many records.
    pub(super) fn count_unsorted(&self, source: RecordSource<'_>) -> Option<u64> {
        let Some(from) = self.lanes().sorting.again_from else {
            return Some(0);
        };
        let records = source
            .topic
            .records_from(from)
            .take_while(|(offset, _)| *offset < self.next);
        let jobs = records.filter(|(offset, _)| self.is_in_backlog(*offset, source).0);
        (source.topic.count(from..self.next) <= MAX_INSPECTED_RECORDS).then(|| jobs.count() as u64)
    }

    /// Returns whether the count of waiting jobs can include deleted jobs. That is the case when an exact count would
    /// visit too many records.
    pub(crate) fn may_count_deleted_jobs(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| {
            let is_plain = lanes.sorting.again_from.is_none() && self.all_records_are_jobs();
            !is_plain
                && lanes
                    .lowest_offset_bound()
                    .is_some_and(|low| self.next.saturating_sub(low) > MAX_INSPECTED_RECORDS)
        })
    }

    /// Returns the number of waiting jobs and their lowest offset. Includes cancelled jobs, and jobs that still have to
    /// be reassigned to a lane.
    pub(super) fn waiting_in_lanes(&self, source: RecordSource<'_>) -> (u64, Option<u64>) {
        let Some(lanes) = &self.lanes else {
            return (0, None);
        };
        let (unsorted, mut visits) = (self.estimate_unsorted(source), MAX_INSPECTED_RECORDS);
        if lanes.len() > MOST_COUNTED_LANES {
            return (self.backlog_of_lanes(), lanes.lowest_offset_bound());
        }
        let sorted = lanes
            .iter()
            .map(|(_, lane)| self.count_stored_backlog(lane, &mut visits, source));
        let count = unsorted + sorted.sum::<u64>();
        let lowest = lanes.compute_lowest_offset().filter(|_| count > 0);
        (count, lowest.and_then(|offset| source.topic.next_stored(offset)))
    }
}
