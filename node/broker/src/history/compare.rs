//! Compares two logs by their marks, without I/O. A *mark* is the fingerprint of a log at one entry: index, term, the
//! entry's checksum, and a running hash over the log up to there.

use wiber_protocol::{
    ids::LogId,
    rpc::{LogMark, MAX_LOG_MARKS},
};
use wiber_storage::Mark;

/// The value of [`Mark::from`] for an entry without a hash: the entry was deleted, and the node remembers only its
/// term.
pub(crate) const NO_HASH: u64 = u64::MAX;

/// Compares this node's log with a peer's, using a fingerprint (`Mark`) of each at the same entry. Returns `None` if
/// the fingerprints cannot be compared.
///
/// If both running hashes start at the same entry, `Some(true)` proves that the logs agree up to this point. Otherwise
/// it proves only that this one entry is the same.
pub(crate) fn is_same(own: &Mark, theirs: &LogMark) -> Option<bool> {
    if (own.index, own.term) != (theirs.log_id.index, theirs.log_id.term) {
        return (own.index == theirs.log_id.index).then_some(false);
    }
    if own.from == theirs.from && own.from != NO_HASH {
        return Some(own.hash == theirs.hash);
    }
    Some(own.entry_crc? == theirs.entry_crc?)
}

pub(crate) fn to_message(mark: &Mark) -> LogMark {
    LogMark {
        log_id: LogId {
            term: mark.term,
            index: mark.index,
        },
        from: mark.from,
        hash: mark.hash,
        entry_crc: mark.entry_crc,
    }
}

pub(crate) fn from_message(mark: &LogMark) -> Mark {
    Mark {
        index: mark.log_id.index,
        term: mark.log_id.term,
        from: mark.from,
        hash: mark.hash,
        entry_crc: mark.entry_crc,
    }
}

/// Returns the indexes at which to compare two logs: `last`, `last - 1`, `last - 2`, `last - 4` and so on.
///
/// They are needed if the logs' running hashes start at different entries, and so cannot be compared. One index would
/// not be enough, because even diverged logs can share an identical empty entry.
pub(crate) fn sample_indexes(last: u64) -> Vec<u64> {
    let distances = std::iter::once(0).chain((0..16).map(|power| 1_u64 << power));
    distances
        .map_while(|distance| last.checked_sub(distance))
        .collect()
}

/// Returns evenly spaced log indexes, for narrowing down where two logs diverge. The logs agree at the index `same` and
/// disagree at `differs`. The result lies strictly between these two indexes, and can be empty.
pub(crate) fn indexes_between(same: Option<u64>, differs: u64) -> Vec<u64> {
    let first = same.map_or(0, |same| same + 1);
    let count = differs.saturating_sub(first);
    let parts = count.min(MAX_LOG_MARKS as u64);
    // The multiplication cannot overflow for logs of fewer than 2^56 entries.
    (0..parts).map(|part| first + part * count / parts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_MARK: Mark = Mark {
        index: 9,
        term: 2,
        from: 0,
        hash: 7,
        entry_crc: Some(5),
    };

    #[test]
    fn hashes_count_only_if_they_start_at_the_same_entry() {
        let same = to_message(&OWN_MARK);
        let other_hash = LogMark { hash: 8, ..same };
        let other_chain = LogMark {
            hash: 8,
            from: 4,
            ..same
        };
        let other_term = LogMark {
            log_id: LogId { term: 3, index: 9 },
            ..same
        };
        let other_index = LogMark {
            log_id: LogId { term: 2, index: 8 },
            ..same
        };
        assert_eq!(is_same(&OWN_MARK, &same), Some(true));
        assert_eq!(is_same(&OWN_MARK, &other_hash), Some(false));
        assert_eq!(is_same(&OWN_MARK, &other_chain), Some(true));
        let other_entry = LogMark {
            entry_crc: Some(6),
            ..other_chain
        };
        assert_eq!(is_same(&OWN_MARK, &other_entry), Some(false));
        let purged = LogMark {
            entry_crc: None,
            ..other_chain
        };
        assert_eq!(is_same(&OWN_MARK, &purged), None);
        assert_eq!(is_same(&OWN_MARK, &other_term), Some(false));
        assert_eq!(is_same(&OWN_MARK, &other_index), None);
        let deleted = Mark {
            from: NO_HASH,
            entry_crc: None,
            ..OWN_MARK
        };
        assert_eq!(is_same(&deleted, &to_message(&deleted)), None);
        assert_eq!(is_same(&deleted, &other_term), Some(false));
    }

    /// Searches for the first difference in a log of `last + 1` entries, as the divergence monitor does. Also returns
    /// the number of request rounds that the search took.
    fn search_first_difference(first: u64, last: u64) -> (u64, u32) {
        let (mut same, mut differs, mut rounds) = (None, last, 0);
        loop {
            let asked = indexes_between(same, differs);
            if asked.is_empty() {
                return (differs, rounds);
            }
            rounds += 1;
            same = asked.iter().copied().rfind(|index| *index < first).or(same);
            differs = asked.into_iter().find(|index| *index >= first).unwrap_or(differs);
        }
    }

    #[test]
    fn the_first_difference_is_found_in_a_few_rounds() {
        for (first, last) in [
            (0, 0),
            (0, 5),
            (5, 5),
            (3, 300),
            (299, 300),
            (1, 3),
            (70_000, 90_000),
        ] {
            let (found, rounds) = search_first_difference(first, last);
            assert_eq!(found, first, "of {last}");
            assert!(rounds <= 3, "{rounds} rounds for {first} of {last}");
        }
        assert!(search_first_difference(123_456_789, 1 << 32).1 <= 5);
    }

    #[test]
    fn samples_reach_back_but_not_beyond_the_first_entry() {
        assert_eq!(sample_indexes(0), [0]);
        assert_eq!(sample_indexes(5), [5, 4, 3, 1]);
        assert_eq!(sample_indexes(1 << 20).len(), 17);
    }
}
