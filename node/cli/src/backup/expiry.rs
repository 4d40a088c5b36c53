//! Decides which files no kept moment needs.
//!
//! A base expires when a later base is older than `--keep`. A piece expires when it is older than `--keep`, and either
//! no kept base may use it or a merged piece has replaced it.

use std::{cmp::Reverse, collections::BTreeSet};

use super::catalog::{Base, Catalog, ListedPiece};

#[derive(Default)]
pub(super) struct Outdated {
    pub bases: Vec<Base>,
    pub pieces: Vec<ListedPiece>,
}

impl Catalog {
    /// Returns the files that are not needed to restore to any time from `since_us` on.
    pub(super) fn outdated_files(&self, since_us: i64) -> Outdated {
        let Some(oldest) = self.oldest_kept_base(since_us) else {
            return Outdated::default();
        };
        let (bases, kept): (Vec<Base>, Vec<Base>) = self.bases.keys().partition(|base| **base < oldest);
        let cuts: BTreeSet<u64> = kept.iter().filter_map(|base| base.pieces_from).collect();
        let oldest_full = kept.iter().find(|base| base.pieces_from.is_none());
        let is_usable = |piece: &ListedPiece| {
            cuts.first().is_some_and(|first| piece.first >= *first)
                || oldest_full.is_some_and(|base| base.may_use(*piece))
        };
        let old = self.pieces.iter().filter(|piece| piece.end.time_us <= since_us);
        let (usable, mut pieces): (Vec<ListedPiece>, Vec<ListedPiece>) = old.copied().partition(is_usable);
        pieces.extend(replaced_pieces(usable, &cuts));
        Outdated { bases, pieces }
    }

    fn oldest_kept_base(&self, since_us: i64) -> Option<Base> {
        let bases = || self.bases.keys().copied();
        let base = bases()
            .rfind(|base| base.time_us <= since_us)
            .or(bases().next())?;
        let end = match self.last_restorable_moment(base) {
            Some(end) if end.time_us >= since_us => return Some(base),
            Some(end) => end.index,
            None => base.index,
        };
        // A piece between the base and `since_us` is missing. Keep the first base after the gap instead, if there is
        // one.
        Some(bases().find(|later| later.index > end).unwrap_or(base))
    }
}

/// Returns those of the `old` pieces whose entries are all in another of them. `cuts` has the first entry of each thin
/// base.
fn replaced_pieces(mut old: Vec<ListedPiece>, cuts: &BTreeSet<u64>) -> Vec<ListedPiece> {
    old.sort_by_key(|piece| (piece.first, Reverse(piece.end)));
    // Pieces are merged when a further piece follows them. Waiting until that piece is old, too, leaves a restore that
    // began before the merge the whole of `--keep` to read them.
    let newest_first = old.last().map_or(0, |piece| piece.first);
    let mut covered_below = 0;
    old.retain(|piece| {
        let is_replaced = piece.end.index < covered_below;
        // A piece that spans a cut is of no use to the thin base of that cut.
        let next_cut = cuts.range(piece.first + 1..).next();
        if piece.end.index < newest_first && next_cut.is_none_or(|cut| *cut > piece.end.index) {
            covered_below = covered_below.max(piece.end.index + 1);
        }
        is_replaced
    });
    old
}

#[cfg(test)]
mod tests {
    use super::super::catalog::samples::{catalog, full, spans, thin};

    #[test]
    fn nothing_is_outdated_that_a_kept_moment_needs() {
        let catalog = catalog(&[full(10), full(17), full(40)], &[(11, 15), (16, 20), (41, 45)]);
        let counts = |since_us| {
            let outdated = catalog.outdated_files(since_us);
            (outdated.bases.len(), outdated.pieces.len())
        };
        assert_eq!(
            [5, 16, 17, 20, 21, 1_000].map(counts),
            [(0, 0), (0, 0), (1, 1), (1, 1), (2, 2), (2, 2)]
        );
    }

    #[test]
    fn the_entries_before_a_cut_leave_when_its_base_is_old() {
        let pieces = [(11, 12), (13, 16), (15, 16), (17, 30), (31, 40)];
        let catalog = catalog(&[full(10), thin(15, 30)], &pieces);
        let early = catalog.outdated_files(29);
        assert!(early.bases.is_empty() && early.pieces.is_empty());
        let late = catalog.outdated_files(30);
        assert_eq!(late.bases, [full(10)]);
        assert_eq!(spans(late.pieces), [(11, 12), (13, 16)]);
    }

    #[test]
    fn small_pieces_stay_until_the_piece_after_their_merge_is_old() {
        let catalog = catalog(&[full(10)], &[(11, 12), (11, 16), (13, 16), (17, 50), (51, 60)]);
        assert_eq!(catalog.outdated_files(49).pieces, []);
        assert_eq!(spans(catalog.outdated_files(50).pieces), [(11, 12), (13, 16)]);
    }

    #[test]
    fn a_merged_piece_that_spans_a_cut_replaces_nothing_after_the_cut() {
        let pieces = [(11, 12), (11, 16), (13, 16), (17, 20), (21, 60)];
        let catalog = catalog(&[full(10), thin(13, 50)], &pieces);
        assert_eq!(catalog.outdated_files(40).pieces, []);
    }
}
