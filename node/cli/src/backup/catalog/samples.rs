//! Catalogs for tests, in which the time of each entry equals its index.

use super::{Base, Catalog, ClusterId, ListedPiece, Moment};

pub(in crate::backup) fn moment(index: u64) -> Moment {
    let time_us = index.cast_signed();
    Moment { index, time_us }
}

pub(in crate::backup) fn full(index: u64) -> Base {
    Base {
        index,
        time_us: index.cast_signed(),
        pieces_from: None,
    }
}

pub(in crate::backup) fn thin(first: u64, index: u64) -> Base {
    Base {
        pieces_from: Some(first),
        ..full(index)
    }
}

/// Each of `pieces` is the first and the last index of a piece.
pub(in crate::backup) fn catalog(bases: &[Base], pieces: &[(u64, u64)]) -> Catalog {
    let id = ClusterId(7);
    let bases = bases.iter().map(|base| Catalog::base_key(id, *base, None));
    let pieces = pieces.iter().map(|&(first, last)| {
        let end = moment(last);
        Catalog::piece_key(id, ListedPiece { first, end, bytes: 1 })
    });
    let files: Vec<_> = bases.chain(pieces).map(|key| (key, 1)).collect();
    Catalog::from_files(id, &files)
}

pub(in crate::backup) fn spans(pieces: impl IntoIterator<Item = ListedPiece>) -> Vec<(u64, u64)> {
    let span = |piece: ListedPiece| (piece.first, piece.end.index);
    pieces.into_iter().map(span).collect()
}
