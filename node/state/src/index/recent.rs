//! Lists which topics have records in the newest log entries.
//!
//! A subscription to many topics finds new records in this list, which is faster than searching each topic.

use std::{collections::VecDeque, sync::Arc};

/// Maximum number of rows in the list [`RecentTopics`]. Beyond this limit, the oldest row is removed.
const MAX_ROWS: usize = 16_384;

/// A topic's records in one log entry.
#[derive(Clone, Debug)]
pub(crate) struct RecentRun {
    pub log_index: u64,
    /// The offset of the first record.
    pub base_offset: u64,
    pub topic: Arc<str>,
}

/// The topics of the newest log entries, one row for each entry and topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentTopics {
    rows: VecDeque<RecentRun>,
    /// The list is complete from this log index on. Earlier entries can be missing from `rows`.
    from: u64,
}

impl RecentTopics {
    /// Creates an empty list for the log entries from the index `from` on.
    pub(crate) fn starting_at(from: u64) -> Self {
        Self {
            rows: VecDeque::new(),
            from,
        }
    }

    pub(crate) fn push(&mut self, row: RecentRun) {
        if self.rows.len() >= MAX_ROWS
            && let Some(oldest) = self.rows.pop_front()
        {
            self.from = oldest.log_index + 1;
        }
        self.rows.push_back(row);
    }

    /// Returns the rows from the log index `log_index` on, or `None` if some of them are missing.
    pub(crate) fn rows_from(&self, log_index: u64) -> Option<impl Iterator<Item = &RecentRun>> {
        if log_index < self.from {
            return None;
        }
        let first = self.rows.partition_point(|row| row.log_index < log_index);
        Some(self.rows.range(first..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_removed_rows_are_not_returned() {
        let mut recent = RecentTopics::starting_at(5);
        let last = 5 + MAX_ROWS as u64;
        for row in 0..2 * (last - 5) {
            recent.push(RecentRun {
                log_index: 5 + row / 2,
                base_offset: 1,
                topic: "t".into(),
            });
        }
        let count = |from| recent.rows_from(from).map(Iterator::count);
        assert_eq!(count(last), Some(0));
        assert_eq!(count(last - 1), Some(2));
        let first_kept = last - MAX_ROWS as u64 / 2;
        assert_eq!((count(first_kept), count(first_kept - 1)), (Some(MAX_ROWS), None));
        assert_eq!(
            RecentTopics::starting_at(5).rows_from(4).map(Iterator::count),
            None
        );
    }
}
