//! Chooses the pieces that a restore reads after a base, and derives the restorable moments from them.
//!
//! Pieces can overlap, because a merged piece repeats the entries of smaller ones. A *chain* is a choice of pieces that
//! continues the log without a gap. It prefers long pieces, so that a restore needs few requests.

use std::ops::RangeInclusive;

use super::catalog::{Base, Catalog, ListedPiece, Moment};

/// The moments from `first` to `last` can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub first: Base,
    pub last: Moment,
}

impl Catalog {
    /// Returns the pieces that `base` may use, sorted by their first entry.
    fn usable_pieces(&self, base: Base) -> impl Iterator<Item = ListedPiece> {
        let start = ListedPiece::lowest(base.pieces_from.unwrap_or(0));
        let later = self.pieces.range(start..).copied();
        later.filter(move |piece| base.may_use(*piece))
    }

    /// Returns the chain that a restore of the newest moment from `base` reads.
    pub(super) fn chain(&self, base: Base) -> impl Iterator<Item = ListedPiece> {
        self.chain_from(base, base.first_needed(), i64::MAX)
    }

    /// Returns the chain of `base` from the entry `next` up to the first gap.
    ///
    /// Around the time `until_us` it takes the shortest pieces. Their times tell a restore where to stop, even if
    /// entries have no time or a wrong one.
    pub(super) fn chain_from(
        &self,
        base: Base,
        mut next: u64,
        until_us: i64,
    ) -> impl Iterator<Item = ListedPiece> {
        let mut later = self.usable_pieces(base).peekable();
        let mut candidates: Vec<ListedPiece> = Vec::new();
        std::iter::from_fn(move || {
            candidates.retain(|piece| piece.end.index >= next);
            let begun = std::iter::from_fn(|| later.next_if(|piece| piece.first <= next));
            candidates.extend(begun.filter(|piece| piece.end.index >= next));
            let in_time = candidates.iter().filter(|piece| piece.end.time_us <= until_us);
            let longest = in_time.max_by_key(|piece| piece.end);
            let chosen = *longest.or_else(|| candidates.iter().min_by_key(|piece| piece.end))?;
            next = chosen.end.index + 1;
            Some(chosen)
        })
    }

    /// Returns the oldest entry in the files of `base`, at which the cluster's log began with `first_index`. The first
    /// piece after a full base can begin even earlier, if the backup lagged behind a cut.
    pub(super) fn oldest_entry(&self, base: Base, first_index: u64) -> u64 {
        let first_piece = self.chain(base).next();
        first_piece.map_or(first_index, |piece| piece.first.min(first_index))
    }

    /// Returns the entries up to `last` that a thin base takes from pieces, but that none of its pieces has. For a full
    /// base, returns none.
    pub(super) fn missing_entries(&self, base: Base, last: u64) -> Vec<RangeInclusive<u64>> {
        let mut missing = Vec::new();
        let Some(mut next) = base.pieces_from else {
            return missing;
        };
        for piece in self.usable_pieces(base).take_while(|piece| piece.first <= last) {
            if piece.first > next {
                missing.push(next..=piece.first - 1);
            }
            next = next.max(piece.end.index + 1);
        }
        if next <= last {
            missing.push(next..=last);
        }
        missing
    }

    /// Returns the latest moment that `base` and its chain can restore, or `None` if the base itself lacks entries.
    pub(super) fn last_restorable_moment(&self, base: Base) -> Option<Moment> {
        let end = self.chain(base).last().map(|piece| piece.end);
        let last = match end {
            Some(end) if end.index >= base.index => end,
            _ if base.first_needed() > base.index => base.moment(),
            _ => return None,
        };
        Some(self.extended_while_idle(Moment {
            time_us: last.time_us.max(base.time_us),
            ..last
        }))
    }

    /// If `head.json` gives a later time for the entry of `moment`, the cluster was idle until then. Returns the moment
    /// with that later time.
    pub(super) fn extended_while_idle(&self, moment: Moment) -> Moment {
        let newest = self.extent.newest.filter(|newest| newest.index == moment.index);
        newest.map_or(moment, |newest| newest.max(moment))
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for &base in self.bases.keys() {
            match ranges.last_mut() {
                // The chain of this base ends where the range ends.
                Some(range) if range.last.index > base.index => {}
                Some(range) if range.last.index == base.index => {
                    range.last = range
                        .last
                        .max(self.last_restorable_moment(base).unwrap_or_default());
                }
                _ => {
                    let last = self.last_restorable_moment(base);
                    ranges.extend(last.map(|last| Range { first: base, last }));
                }
            }
        }
        ranges
    }

    /// Returns `(key, size)` for the files of `base` and of its chain, sorted by key. Skips the first `skipped` files,
    /// and returns at most `count`.
    pub(super) fn needed_files(&self, base: Base, skipped: usize, count: usize) -> Vec<(String, u64)> {
        let Some(files) = self.bases.get(&base) else {
            return Vec::new();
        };
        let own = files
            .iter()
            .skip(skipped)
            .map(|(key, bytes)| (key.clone(), *bytes));
        let pieces = self.chain(base).skip(skipped.saturating_sub(files.len()));
        let pieces = pieces.map(|piece| (Self::piece_key(self.cluster_id, piece), piece.bytes));
        own.chain(pieces).take(count).collect()
    }

    /// Describes the entries that are missing after `index`.
    pub(super) fn describe_gap_after(&self, index: u64) -> String {
        let starts = self.pieces.iter().map(|piece| piece.first.saturating_sub(1));
        let next = starts
            .chain(self.bases.keys().map(|base| base.index))
            .filter(|last| *last > index)
            .min();
        let last = next
            .or(self.extent.newest.map(|newest| newest.index))
            .unwrap_or(index + 1);
        self.describe_gap(&(index + 1..=last))
    }

    pub(super) fn describe_gap(&self, missing: &RangeInclusive<u64>) -> String {
        let first = missing.start();
        format!(
            "the log entries {first} to {} are missing ({}/log/{first:020}-…)",
            missing.end(),
            self.cluster_id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalog::samples::{catalog, full, spans, thin};

    #[test]
    fn a_range_goes_from_a_base_to_the_first_gap() {
        let pieces = [(11, 15), (11, 16), (17, 20), (25, 30), (38, 45)];
        let catalog = catalog(&[full(10), full(17), thin(26, 28), full(40)], &pieces);
        let ranges = catalog.ranges();
        let ranges: Vec<_> = ranges.iter().map(|of| (of.first.index, of.last.index)).collect();
        assert_eq!(ranges, [(10, 20), (40, 45)]);
    }

    #[test]
    fn a_piece_that_spans_a_full_base_can_have_entries_from_before_its_cut() {
        let lagged = catalog(&[full(10)], &[(3, 12), (13, 20)]);
        assert_eq!(lagged.oldest_entry(full(10), 8), 3);
        let timely = catalog(&[full(10)], &[(3, 10), (11, 20)]);
        assert_eq!(timely.oldest_entry(full(10), 8), 8);
    }

    #[test]
    fn a_chain_takes_merged_pieces_but_ends_with_the_shortest() {
        let pieces = [
            (11, 12),
            (11, 16),
            (13, 14),
            (15, 16),
            (17, 18),
            (17, 22),
            (19, 20),
            (21, 22),
        ];
        let catalog = catalog(&[full(10)], &pieces);
        assert_eq!(spans(catalog.chain(full(10))), [(11, 16), (17, 22)]);
        let until_19 = catalog.chain_from(full(10), 11, 19).take(3);
        assert_eq!(spans(until_19), [(11, 16), (17, 18), (19, 20)]);
    }

    #[test]
    fn a_merged_piece_stands_in_for_a_lost_small_one() {
        let catalog = catalog(&[full(10)], &[(11, 12), (11, 16), (15, 16)]);
        assert_eq!(spans(catalog.chain_from(full(10), 11, 14)), [(11, 12), (11, 16)]);
    }

    #[test]
    fn a_thin_base_uses_no_piece_with_entries_from_before_its_cut() {
        let base = thin(13, 30);
        let catalog = catalog(&[base], &[(11, 14), (15, 20), (24, 28)]);
        assert_eq!(catalog.missing_entries(base, 30), [13..=14, 21..=23, 29..=30]);
        assert_eq!(catalog.last_restorable_moment(base), None);
    }

    #[test]
    fn a_piece_that_spans_the_cut_and_the_end_of_a_thin_base_leaves_a_gap_behind_the_base() {
        let base = thin(13, 15);
        let catalog = catalog(&[base], &[(11, 18), (19, 20)]);
        let missing = catalog.missing_entries(base, 20);
        assert_eq!(missing.first(), Some(&(13..=18)));
    }
}
