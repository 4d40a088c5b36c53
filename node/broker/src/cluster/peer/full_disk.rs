//! Decides which entries a follower accepts on a full disk.
//!
//! The follower refuses new records. It still stores entries without records, in its reserved disk space: a membership
//! change, a retention decision, or the first entry of a leader's term. Otherwise strong reads would fail, and
//! retention could not free disk space. A log has no gaps, so to store such an entry the follower must also accept the
//! records that precede it.
//!
//! Old records that log cleaning copies forward count as new records here. While the leader itself refuses new records,
//! [`crate::write::disk_space`] lets the follower accept more kinds of entries.

use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::LogId,
    rpc::AppendRequest,
    upkeep::Upkeep,
};
use wiber_storage::UNFLUSHED_BYTES;

/// The new entries of one append are limited to `1 / RESERVE_DIVISOR` of the remaining reserved disk space.
const RESERVE_DIVISOR: u64 = 4;
/// An append up to this size is accepted even if no reserved space is left, for example after the log was truncated. It
/// usually fits into the file's last block. If it does not, the log's writer waits for free space.
const SMALL_APPEND_BYTES: u64 = 256;
/// Uncommitted records from earlier terms are accepted only while this much reserved space is left.
const MIN_SPARE_BYTES: u64 = 2 * UNFLUSHED_BYTES;

/// Returns how many entries at the start of `append` to accept. `spare_bytes` is the remaining reserved disk space.
/// `is_stored` returns whether an entry is already in the log.
pub(super) fn accepted_entries(
    append: &AppendRequest,
    spare_bytes: u64,
    is_stored: impl Fn(LogId) -> bool,
) -> usize {
    let max_new_bytes = (spare_bytes / RESERVE_DIVISOR).max(SMALL_APPEND_BYTES);
    // An entry is *inherited* if it is uncommitted and from an earlier leader's term. Accept inherited entries even if
    // they contain records. The new leader's first entry follows them, possibly in a later append, and this node cannot
    // store that entry without them.
    let is_inherited = |id: LogId| {
        id.term < append.vote.term && append.leader_commit.is_none_or(|commit| id.index > commit.index)
    };
    let (mut accepted, mut new_bytes) = (0, 0);
    for (before, bytes) in append.entries.iter().enumerate() {
        let Ok(entry) = Entry::decode(bytes.clone()) else {
            // Accept the whole append if an entry cannot be decoded. The caller then decodes that entry again and
            // reports the error.
            return append.entries.len();
        };
        let is_stored = is_stored(entry.log_id);
        if !is_stored {
            new_bytes += bytes.len() as u64;
        }
        if new_bytes > max_new_bytes {
            break;
        }
        if is_stored || !has_records(&entry) || (is_inherited(entry.log_id) && spare_bytes >= MIN_SPARE_BYTES)
        {
            accepted = before + 1;
        }
    }
    accepted
}

fn has_records(entry: &Entry) -> bool {
    entry.kind == EntryKind::Records
        || (entry.kind == EntryKind::Upkeep && Upkeep::is_chunk(&entry.payload()))
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{
        ids::{GroupId, Vote},
        upkeep::Chunk,
    };

    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns how many of `entries` a follower accepts. Each entry is `(term, size of its records)`, and their indexes
    /// start at `first`. The sender is the leader of term 5, and its commit index is 10.
    fn accepted_count(spare_mib: u64, first: u64, entries: &[(u64, usize)]) -> usize {
        let entry = |(&(term, size), index)| {
            let kind = if size == 0 {
                EntryKind::Blank
            } else {
                EntryKind::Records
            };
            Entry::encode(
                GroupId(0),
                LogId { term, index },
                kind,
                (0, false),
                &vec![0; size],
            )
            .bytes()
            .clone()
        };
        let append = AppendRequest {
            vote: Vote {
                term: 5,
                ..Vote::default()
            },
            prev: None,
            leader_commit: Some(LogId { term: 4, index: 10 }),
            entries: entries.iter().zip(first..).map(entry).collect(),
        };
        accepted_entries(&append, spare_mib << 20, |_| false)
    }

    #[test]
    fn a_chunk_counts_as_records_and_a_cut_does_not() {
        let log_id = LogId { term: 1, index: 9 };
        let entry =
            |step: Upkeep| Entry::encode(GroupId(0), log_id, EntryKind::Upkeep, (0, false), &step.encode());
        assert!(has_records(&entry(Upkeep::Chunk(Chunk::default()))));
        assert!(!has_records(&entry(Upkeep::Cut { last_index: 5 })));
    }

    #[test]
    fn the_first_entry_of_a_leader_is_accepted_without_reserved_space() {
        assert_eq!(accepted_count(0, 11, &[(5, 0), (5, 10)]), 1);
        assert_eq!(accepted_count(0, 11, &[(4, 1000), (5, 0)]), 0);
    }

    #[test]
    fn records_are_accepted_only_on_the_way_to_the_first_entry_of_a_leader() {
        assert_eq!(accepted_count(1, 10, &[(4, 1000), (5, 0), (5, 10)]), 2);
        assert_eq!(accepted_count(15, 11, &[(4, MIB)]), 1);
        assert_eq!(accepted_count(7, 11, &[(4, MIB)]), 0, "the reserve is low");
        assert_eq!(accepted_count(15, 10, &[(4, MIB)]), 0, "a majority has the entry");
        assert_eq!(accepted_count(15, 11, &[(5, 10)]), 0, "new records");
    }
}
