//! Finds and counts the records of one priority.
//!
//! The default priority, 0, has no index. Its records are counted by subtracting the other priorities from the total.
//! An index for priority 0 would have to be built when the first job with another priority arrives, and that job would
//! wait until the whole backlog is indexed.

use std::{iter::successors, ops::Range};

use super::Topic;
use crate::{
    KeyOffsets,
    table::{PRIORITIES, Subset},
};

/// A search for priority 0 checks this many records one by one. Then it switches to a binary search over counts.
const LINEAR_SCAN_RECORDS: usize = if cfg!(test) { 1 } else { 8 };

impl Topic {
    pub(crate) fn priority_of(&self, offset: u64) -> i8 {
        let row = self.table().and_then(|table| table.get(offset));
        row.map_or(0, |row| row.terms.priority)
    }

    /// Returns the first offset within `offsets` that has a record of `subset`. If `priority` is given, the record must
    /// have that priority.
    pub(crate) fn next_offset_in(
        &self,
        subset: Subset<'_>,
        priority: Option<i8>,
        offsets: Range<u64>,
    ) -> Option<u64> {
        match (priority, subset) {
            _ if offsets.is_empty() => None,
            (None, Subset::Lane(parts, lane)) => self.next_in_lane(parts, lane, offsets),
            (None, Subset::Key(key)) => self.table()?.versions_in(key, offsets).next(),
            (Some(0), _) => self.next_without_priority(subset, offsets),
            (Some(priority), _) => self
                .table()?
                .offsets_with_priority(subset, priority)?
                .within(offsets)
                .next(),
        }
    }

    /// Counts the records of `subset` within `offsets`. If `priority` is given, counts only records with that priority.
    pub(crate) fn count_records_in(
        &self,
        subset: Subset<'_>,
        priority: Option<i8>,
        offsets: Range<u64>,
    ) -> u64 {
        let count = |rows: &KeyOffsets| rows.count_from(offsets.start) - rows.count_from(offsets.end);
        let indexed = |priority| self.table()?.offsets_with_priority(subset, priority).map(count);
        match (priority, subset) {
            _ if offsets.is_empty() => 0,
            (None, Subset::Lane(parts, lane)) => self.count_in_lane(parts, lane, offsets),
            (None, Subset::Key(key)) => self
                .table()
                .and_then(|table| table.offsets_of_key(key))
                .map_or(0, count),
            (Some(0), _) => {
                let others: u64 = PRIORITIES.into_iter().filter_map(indexed).sum();
                self.count_records_in(subset, None, offsets) - others
            }
            (Some(priority), _) => indexed(priority).unwrap_or(0),
        }
    }

    fn next_without_priority(&self, subset: Subset<'_>, offsets: Range<u64>) -> Option<u64> {
        let (mut from, end) = (offsets.start, offsets.end.min(self.high_watermark + 1));
        for _ in 0..LINEAR_SCAN_RECORDS {
            let next = self.next_offset_in(subset, None, from..end)?;
            if self.priority_of(next) == 0 {
                return Some(next);
            }
            from = next + 1;
        }
        // Find the first record of priority 0 by exponential search: double the range until its count of priority-0
        // records is not 0, then bisect the range.
        let has_one =
            |from: u64, length: u64| self.count_records_in(subset, Some(0), from..end.min(from + length)) > 0;
        let mut lengths = successors(Some(1), |length| (from + length < end).then(|| length * 2));
        let mut length = lengths.find(|length| has_one(from, *length))?;
        while length > 1 {
            length /= 2;
            if !has_one(from, length) {
                from += length;
            }
        }
        Some(from)
    }
}
