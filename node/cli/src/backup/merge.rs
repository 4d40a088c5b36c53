//! Merges small pieces, so that the number of files follows the size of the log and not its age.
//!
//! A merged piece is an ordinary piece. Its entries come from a node again, because reading the small pieces would cost
//! a request each. The small pieces stay for `--keep`, see `expiry.rs`.

use anyhow::ensure;
use wiber_folder::backup::FULL_PIECE_BYTES;

use super::{
    catalog::{Catalog, ListedPiece},
    follow::Follower,
};

/// The sizes up to which pieces are merged, largest first. An entry is uploaded at most once more for each size. A node
/// sends a piece of the largest size in one answer.
const MERGED_BYTES: [u64; 2] = [FULL_PIECE_BYTES as u64, 256 << 10];
/// A merge joins at least this many pieces, of which each has less than this fraction of the merged size.
const FEWEST_PIECES: usize = 8;

/// Returns the neighbours in `chain` to merge next.
fn next_merge(chain: &[ListedPiece]) -> Option<&[ListedPiece]> {
    MERGED_BYTES
        .into_iter()
        .find_map(|merged_bytes| first_complete_run(chain, merged_bytes))
}

/// Returns the first run of small pieces that is long enough to merge, and that the piece after it cannot extend.
fn first_complete_run(chain: &[ListedPiece], merged_bytes: u64) -> Option<&[ListedPiece]> {
    let mut start = 0;
    let mut bytes = 0;
    for (at, piece) in chain.iter().enumerate() {
        let is_small = piece.bytes < merged_bytes / FEWEST_PIECES as u64;
        bytes += piece.bytes;
        if is_small && bytes <= merged_bytes {
            continue;
        }
        if at - start >= FEWEST_PIECES {
            return Some(&chain[start..at]);
        }
        start = at + 1;
        bytes = 0;
    }
    None
}

impl Follower<'_> {
    /// Merges one run of small pieces, if one is due. Returns whether further runs may be due.
    pub(super) fn merge_pieces(&self) -> anyhow::Result<bool> {
        let chain = self.progress.lock().mergeable_pieces();
        let Some(run @ [first, .., last]) = next_merge(&chain) else {
            return Ok(false);
        };
        let Some(merged) = self.copy_entries(&(first.first..=last.end.index))? else {
            self.progress.lock().cut_through = last.end.index;
            return Ok(true);
        };
        ensure!(
            merged.end.index == last.end.index,
            "cannot merge pieces: the node does not have log entry {} yet",
            last.end.index
        );
        let mut scrub = self.scrub.lock();
        for small in run {
            scrub.forget(&Catalog::piece_key(self.cluster_id, *small));
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::catalog::Moment, *};

    /// Appends pieces of the given sizes, and merges as the writer does. Returns the chain, and the merged bytes.
    fn follow(sizes: impl Iterator<Item = u64>) -> (Vec<ListedPiece>, u64) {
        let mut chain: Vec<ListedPiece> = Vec::new();
        let mut merged_bytes = 0;
        for (first, bytes) in (1..).zip(sizes) {
            let end = Moment {
                index: first,
                time_us: 0,
            };
            chain.push(ListedPiece { first, end, bytes });
            while first % 100 == 0
                && let Some(run) = next_merge(&chain)
            {
                let merged = ListedPiece {
                    first: run[0].first,
                    end: run[run.len() - 1].end,
                    bytes: run.iter().map(|piece| piece.bytes).sum(),
                };
                assert!(merged.bytes <= FULL_PIECE_BYTES as u64);
                let start = chain.partition_point(|piece| piece.first < merged.first);
                let replaced = start..start + run.len();
                chain.splice(replaced, [merged]);
                merged_bytes += merged.bytes;
            }
        }
        (chain, merged_bytes)
    }

    #[test]
    fn a_week_of_pieces_of_any_size_leaves_few_files_for_at_most_two_more_uploads() {
        const WEEK: u64 = 7 * 43_200;
        let loads: [fn(u64) -> u64; 4] = [
            |_| 150,
            |_| 3_000,
            |at| if at % 1_000 == 0 { 2 << 20 } else { 150 },
            |at| 100 << (at * 7 % 11),
        ];
        for size_of in loads {
            let bytes: u64 = (0..WEEK).map(size_of).sum();
            let (chain, merged_bytes) = follow((0..WEEK).map(size_of));
            assert!(merged_bytes <= 2 * bytes);
            assert!(
                chain.len() as u64 <= 2_000 + (bytes >> 20),
                "{} files",
                chain.len()
            );
        }
    }

    #[test]
    fn large_pieces_are_not_uploaded_again() {
        assert_eq!(follow(std::iter::repeat_n(1 << 20, 1_000)).1, 0);
    }
}
