//! Decides which locators to merge next.
//!
//! Neighbours of similar size are merged, so each row is rewritten only a logarithmic number of times, and the number of
//! locators grows only with the logarithm of the log's size.

use std::ops::Range;

/// A merge takes at least `MIN_INPUTS` locators of similar size, and never more than `MAX_INPUTS`.
const MIN_INPUTS: usize = 4;
const MAX_INPUTS: usize = 16;
/// A locator covers at most this many full index segments, or 16 GiB of log. That bounds the disk space of a merge, and
/// the time to rebuild a damaged file.
const MAX_SEGMENTS: u64 = 256;
/// Locators leave the memory when they have 1/`SAVED_SIZE_SHARE` of a full index segment's size, or cover as much log as
/// one. A start must scan the entries of the others again, but each file's syncs compete with those of the log.
const SAVED_SIZE_SHARE: u64 = 128;
/// This size is always enough. One scan of short messages reaches it, so a start need not repeat that scan.
const SAVED_BYTES: u64 = 256 << 10;

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub entries: Range<u64>,
    pub log_bytes: u64,
    pub size_bytes: u64,
    pub is_saved: bool,
}

pub(super) struct Planner {
    /// Sorted by their entries.
    pub locators: Vec<Candidate>,
    pub segment_bytes: u64,
    /// The first entry of the log.
    pub first_index: u64,
    /// The entry after the last erasure. No locator may reach across it, because the erasure must delete whole files.
    pub erased_end: Option<u64>,
}

impl Planner {
    fn are_joinable(&self, older: &Candidate, newer: &Candidate) -> bool {
        older.entries.end == newer.entries.start && Some(newer.entries.start) != self.erased_end
    }

    /// Returns the longest runs of joinable locators that are all saved, or all in memory. The newest comes first.
    fn runs(&self, is_saved: bool) -> Vec<Range<usize>> {
        let mut runs = Vec::new();
        let mut start = 0;
        let is_same_run = |a: &Candidate, b: &Candidate| a.is_saved == b.is_saved && self.are_joinable(a, b);
        for run in self.locators.chunk_by(is_same_run) {
            runs.extend((run[0].is_saved == is_saved).then_some(start..start + run.len()));
            start += run.len();
        }
        runs.reverse();
        runs
    }

    fn sum(&self, run: Range<usize>, of: fn(&Candidate) -> u64) -> u64 {
        self.locators[run].iter().map(of).sum()
    }

    /// Returns locators in memory that should be merged into a file.
    pub(super) fn next_to_save(&self) -> Option<Range<usize>> {
        let is_due = |run: &Range<usize>| {
            let first = &self.locators[run.start];
            let previous = run.start.checked_sub(1).map(|at| &self.locators[at]);
            let is_closed_before =
                previous.map_or(self.first_index, |of| of.entries.end) >= first.entries.start;
            let next = self.locators.get(run.end);
            let is_closed_after =
                next.is_some_and(|of| of.entries.start == self.locators[run.end - 1].entries.end);
            is_closed_before && is_closed_after
                || self.sum(run.clone(), |of| of.size_bytes)
                    >= SAVED_BYTES.min(self.segment_bytes / SAVED_SIZE_SHARE)
                || self.sum(run.clone(), |of| of.log_bytes) >= self.segment_bytes
        };
        let run = self.runs(false).into_iter().find(is_due)?;
        Some(run.start..run.end.min(run.start + MAX_INPUTS))
    }

    /// Returns the newest neighbours of which none has more than half of their entries' size.
    pub(super) fn next_to_merge(&self, is_saved: bool) -> Option<Range<usize>> {
        let is_balanced = |inputs: &Range<usize>| {
            let log_bytes = self.sum(inputs.clone(), |of| of.log_bytes);
            log_bytes <= self.segment_bytes.saturating_mul(MAX_SEGMENTS)
                && (self.locators[inputs.clone()].iter()).all(|input| 2 * input.log_bytes <= log_bytes)
        };
        let ending_at = |run: &Range<usize>, end: usize| {
            let counts = (MIN_INPUTS..=MAX_INPUTS.min(end - run.start)).rev();
            counts.map(|count| end - count..end).find(is_balanced)
        };
        let runs = self.runs(is_saved);
        (runs.iter()).find_map(|run| {
            (run.start + 1..=run.end)
                .rev()
                .find_map(|end| ending_at(run, end))
        })
    }

    /// Returns the oldest file if the log has deleted most of its entries.
    pub(super) fn next_to_shorten(&self) -> Option<Range<usize>> {
        let oldest = self.locators.first().filter(|oldest| oldest.is_saved)?;
        let is_mostly_deleted = self.first_index > oldest.entries.start.midpoint(oldest.entries.end);
        (is_mostly_deleted && self.first_index < oldest.entries.end).then_some(0..1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn planner() -> Planner {
        Planner {
            locators: Vec::new(),
            segment_bytes: u64::MAX,
            first_index: 0,
            erased_end: None,
        }
    }

    fn append(planner: &mut Planner, log_bytes: u64) {
        let start = planner.locators.last().map_or(0, |last| last.entries.end);
        planner.locators.push(Candidate {
            entries: start..start + 1,
            log_bytes,
            size_bytes: 1,
            is_saved: true,
        });
    }

    proptest! {
        #[test]
        fn the_files_stay_few_and_each_row_is_rewritten_seldom(sizes in prop::collection::vec(1_u64..64, 2_000)) {
            let mut planner = planner();
            let mut rewritten_bytes = 0;
            for size in &sizes {
                append(&mut planner, *size);
                while let Some(inputs) = planner.next_to_merge(true) {
                    let log_bytes = planner.sum(inputs.clone(), |of| of.log_bytes);
                    let end = planner.locators[inputs.end - 1].entries.end;
                    planner.locators.drain(inputs.start + 1..inputs.end);
                    planner.locators[inputs.start].entries.end = end;
                    planner.locators[inputs.start].log_bytes = log_bytes;
                    rewritten_bytes += log_bytes;
                }
                prop_assert!(planner.locators.len() <= 16, "{:?}", planner.locators);
            }
            prop_assert!(rewritten_bytes <= 10 * sizes.iter().sum::<u64>());
        }
    }

    #[test]
    fn no_merge_reaches_across_an_erasure() {
        let mut planner = planner();
        (0..7).for_each(|_| append(&mut planner, 1));
        assert_eq!(planner.next_to_merge(true), Some(0..7));
        planner.erased_end = Some(4);
        assert_eq!(planner.next_to_merge(true), Some(0..4));
    }
}
