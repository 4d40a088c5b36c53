//! The terms of all entries, kept in memory. Consecutive entries with the same term are stored as one run. There are
//! few runs, because terms change rarely.

use std::collections::VecDeque;

#[derive(Clone, Default)]
pub(crate) struct TermRuns {
    /// `(first index, term)` for each run of consecutive entries with the same term. A run ends where the next one
    /// begins.
    runs: VecDeque<(u64, u64)>,
}

impl TermRuns {
    pub(crate) fn push(&mut self, index: u64, term: u64) {
        if self.runs.back().is_none_or(|(_, last)| *last != term) {
            self.runs.push_back((index, term));
        }
    }

    /// Drops entries at and beyond `end_index`.
    pub(crate) fn truncate(&mut self, end_index: u64) {
        while self.runs.back().is_some_and(|(start, _)| *start >= end_index) {
            self.runs.pop_back();
        }
    }

    /// Drops runs that end at or below `first_index`.
    pub(crate) fn purge(&mut self, first_index: u64) {
        while self.runs.get(1).is_some_and(|(start, _)| *start <= first_index) {
            self.runs.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.runs.clear();
    }

    /// Returns the term of an existing entry.
    pub(crate) fn get(&self, index: u64) -> Option<u64> {
        let after = self.runs.partition_point(|(start, _)| *start <= index);
        Some(self.runs[after.checked_sub(1)?].1)
    }

    /// Returns `(first index, term)` for each term among the entries `from..to`. These entries must exist.
    pub(crate) fn runs_within(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let next = self.runs.partition_point(|(start, _)| *start <= from);
        let runs = self.runs.range(next.saturating_sub(1)..);
        let runs = runs.map(|(start, term)| ((*start).max(from), *term));
        runs.take_while(|(start, _)| *start < to).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_known_for_every_entry_after_a_truncation_and_a_purge() {
        let mut runs = TermRuns::default();
        for (index, term) in [(3, 1), (4, 1), (5, 2), (6, 2), (7, 5)] {
            runs.push(index, term);
        }
        let terms = |runs: &TermRuns| (2..9).map(|index| runs.get(index)).collect::<Vec<_>>();
        assert_eq!(
            terms(&runs),
            [None, Some(1), Some(1), Some(2), Some(2), Some(5), Some(5)]
        );
        assert_eq!(runs.runs_within(4, 7), [(4, 1), (5, 2)]);
        assert_eq!(runs.runs_within(7, 8), [(7, 5)]);
        assert_eq!(runs.runs_within(7, 7), []);
        runs.truncate(7);
        runs.push(7, 6);
        assert_eq!(runs.get(7), Some(6));
        runs.purge(6);
        assert_eq!((runs.get(4), runs.get(6), runs.get(7)), (None, Some(2), Some(6)));
        assert_eq!(runs.runs.len(), 2);
    }
}
