//! Remembers the latest offset ranges whose records were deleted before their delivery. Each member of the group is
//! told about each skipped range once.

use std::collections::VecDeque;

use wiber_protocol::{codec::Compact, wire};

/// Maximum number of stored ranges. Above it, the two oldest ranges are merged.
const MAX_SKIPS: usize = 16;

/// The deleted ranges, oldest first, each as `[sequence number, first offset, last offset]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SkippedRanges(VecDeque<[u64; 3]>);

wire! { Compact: struct SkippedRanges { 0 } }

impl SkippedRanges {
    pub(crate) fn last_number(&self) -> u64 {
        self.0.back().map_or(0, |[number, ..]| *number)
    }

    pub(crate) fn ranges_after(&self, number: u64) -> impl Iterator<Item = [u64; 3]> {
        self.0.iter().copied().filter(move |[own, ..]| *own > number)
    }

    pub(super) fn add(&mut self, first: u64, last: u64) {
        self.0.push_back([self.last_number() + 1, first, last]);
        if self.0.len() > MAX_SKIPS
            && let Some([_, oldest, _]) = self.0.pop_front()
        {
            self.0[0][1] = self.0[0][1].min(oldest);
        }
    }

    /// Adds the range `first..end`, unless it is empty or the newest range already covers it.
    pub(super) fn add_unless_covered(&mut self, first: u64, end: u64) {
        let is_told = |[_, from, last]: &[u64; 3]| *from <= first && last + 1 >= end;
        if first < end && !self.0.back().is_some_and(is_told) {
            self.add(first, end - 1);
        }
    }
}
