//! A set of offsets that takes limited memory, for the messages that do not count as unread.

use std::{iter::Sum, ops::Range};

use wiber_protocol::{chat::rooms::MAX_RUNS, codec::Compact, wire};

/// Beyond this many ranges, the two oldest become one, which only knows how many of its offsets are not in the set.
const MAX_RANGES: usize = MAX_RUNS;

/// What is known of a count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CountBounds {
    pub least: u64,
    pub most: u64,
}

impl Sum for CountBounds {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            least: sum.least + part.least,
            most: sum.most + part.most,
        })
    }
}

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
        self.push_range(offset..offset + 1);
    }

    /// Adds at least one offset, above all others.
    pub(crate) fn push_range(&mut self, offsets: Range<u64>) {
        match self.list.last_mut().filter(|last| last.end == offsets.start) {
            Some(last) => last.end = offsets.end,
            None => self.list.push(Stretch {
                first: offsets.start,
                end: offsets.end,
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

    /// Counts the set's stored records among `offsets`. `stored` counts the stored records of any range.
    pub(crate) fn count(&self, offsets: &Range<u64>, stored: impl Fn(Range<u64>) -> u64) -> CountBounds {
        let later = self
            .list
            .iter()
            .rev()
            .take_while(|range| range.end > offsets.start);
        let bounds = later.map(|range| {
            let stored = stored(range.first.max(offsets.start)..range.end.min(offsets.end));
            CountBounds {
                least: stored.saturating_sub(range.others),
                most: stored.min(range.end - range.first - range.others),
            }
        });
        bounds.sum()
    }

    /// Returns whether the set can have any of `offsets`.
    pub(crate) fn may_overlap(&self, offsets: &Range<u64>) -> bool {
        self.list
            .iter()
            .any(|range| range.first.max(offsets.start) < range.end.min(offsets.end))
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
    fn beyond_the_limit_a_count_is_exact_outside_the_oldest_range_and_bounded_within_it() {
        let mut ranges = Ranges::default();
        (1..=1_000).for_each(|n| ranges.push(2 * n));
        assert!(ranges.is_consistent(2_000));
        for first in 1..=2_001 {
            let CountBounds { least, most } = ranges.count(&(first..u64::MAX), |of| of.end - of.start);
            assert!((least..=most).contains(&(1_001 - first.div_ceil(2))), "{first}");
            assert!(least == most || (3..1_491).contains(&first), "{first}");
        }
    }
}
