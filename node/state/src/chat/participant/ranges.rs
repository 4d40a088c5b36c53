//! A set of offsets that takes limited memory, for the messages that do not count as unread.

use std::ops::Range;

use wiber_protocol::{codec::Compact, wire};

/// Beyond this many ranges, the two oldest become one, which only knows how many of its offsets are not in the set. A
/// count that covers only a part of that range can be too low.
const MAX_RANGES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stretch {
    first: u64,
    end: u64,
    /// How many offsets in `first..end` are not in the set.
    others: u64,
}

/// Sorted ranges that do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges {
    list: Vec<Stretch>,
}

wire! { Compact:
    struct Stretch { first, end, others }
    struct Ranges { list }
}

impl Ranges {
    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// Adds an offset that is above all others.
    pub(crate) fn push(&mut self, offset: u64) {
        match self.list.last_mut().filter(|last| last.end == offset) {
            Some(last) => last.end += 1,
            None => self.list.push(Stretch {
                first: offset,
                end: offset + 1,
                others: 0,
            }),
        }
        if self.list.len() > MAX_RANGES {
            let (second, oldest) = (self.list.remove(1), &mut self.list[0]);
            oldest.others += second.first - oldest.end;
            oldest.end = second.end;
        }
    }

    /// Forgets the ranges that lie wholly below `offset`.
    pub(crate) fn forget_below(&mut self, offset: u64) {
        self.list.retain(|range| range.end > offset);
        if self.list.is_empty() {
            self.list = Vec::new();
        }
    }

    /// Returns the consecutive offsets of the set around `offset`, if that is known to be in the set.
    pub(crate) fn around(&self, offset: u64) -> Option<Range<u64>> {
        let range = self
            .list
            .get(self.list.partition_point(|range| range.end <= offset))?;
        (range.first <= offset && range.others == 0).then_some(range.first..range.end)
    }

    /// Returns the ranges whose offsets are all in the set, oldest first.
    pub(crate) fn exact(&self) -> impl DoubleEndedIterator<Item = Range<u64>> {
        let exact = self.list.iter().filter(|range| range.others == 0);
        exact.map(|range| range.first..range.end)
    }

    /// Returns the offset from which on the set is known exactly.
    pub(crate) fn exact_from(&self) -> u64 {
        self.list
            .first()
            .filter(|oldest| oldest.others > 0)
            .map_or(0, |oldest| oldest.end)
    }

    /// Counts the set's stored records from `first` on. `stored` counts the stored records of any range.
    pub(crate) fn count_from(&self, first: u64, stored: impl Fn(Range<u64>) -> u64) -> u64 {
        let later = self.list.iter().rev().take_while(|range| range.end > first);
        later
            .map(|range| stored(range.first.max(first)..range.end).saturating_sub(range.others))
            .sum()
    }

    pub(crate) fn is_consistent(&self, high_watermark: u64) -> bool {
        let edges = self.list.iter().flat_map(|range| [range.first, range.end]);
        self.len() <= MAX_RANGES && edges.chain([high_watermark + 1]).is_sorted()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_a_count_is_exact_outside_the_oldest_range_and_never_too_high() {
        let mut ranges = Ranges::default();
        (1..=1_000).for_each(|n| ranges.push(2 * n));
        assert!(ranges.is_consistent(2_000));
        for first in 1..=2_001 {
            let (count, exact) = (
                ranges.count_from(first, |of| of.end - of.start),
                1_001 - first.div_ceil(2),
            );
            assert!(
                count == exact || (3..1_491).contains(&first) && count < exact,
                "{first}"
            );
        }
    }
}
