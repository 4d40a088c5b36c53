//! Protects this node's committed entries by refusing appends and snapshots that contradict them.
//!
//! The Raft engine does not check entries that it has already committed. It reports them as stored, whatever the leader
//! sent. Normally the leader compares the two logs before it sends anything. A leader that runs Wiber's first release
//! skips that comparison, so the follower must detect the conflict.

use wiber_protocol::{
    ids::{LogId, RaftId, Vote},
    rpc::{AppendReply, AppendRequest, Response, SnapshotChunk},
};
use wiber_state::mutant::{self, Mutant};

use super::monitor;
use crate::{
    cluster::refusal::Refusal,
    history::can_compare,
    raft::{APPEND_BYTES, LogStore, PeerCheck as _},
    replica::Replica,
};

/// Checks an append or a heartbeat for conflicts. On `Ok`, the caller may pass it to the Raft engine. `Err` holds the
/// response to send back instead.
#[expect(clippy::result_large_err, reason = "the caller sends the response at once")]
pub(crate) async fn check_append(
    replica: &Replica,
    append: &AppendRequest,
    from: RaftId,
) -> Result<(), Response> {
    let histories = &replica.histories;
    if let Some(reason) = histories.refusal(from) {
        return Err(Response::Refused(reason));
    }
    let index = match first_contradicted_index(&replica.log, append).await {
        Some(index) => index,
        None if is_second_leader(replica, append.vote) => match can_compare_with(replica, from) {
            // The sender is a second leader of this term, but its log agrees with this node's. Answer with a higher
            // vote, so that it steps down and a new term begins.
            Some(true) => return Err(Response::Append(AppendReply::HigherVote(next_term_vote(replica)))),
            Some(false) => replica.log.first_of_term(append.vote.term),
            None => return Err(Response::Refused("the logs are not compared yet".to_owned())),
        },
        None => {
            histories.record_leader_commit(append.leader_commit, from);
            return Ok(());
        }
    };
    if histories.record_conflict(from, index) {
        let leader = histories.names.name_of(from);
        tracing::error!(target: "raft", "refused an append of {leader}: it would replace the committed entry {index}");
    }
    Err(Response::Refused(format!(
        "this node has committed another entry {index}"
    )))
}

/// Returns whether `vote` names a second leader for the current term. The Raft engine would fail if it saw such a vote.
/// A term can have two leaders only if a voter voted twice, because its data folder was restored from a copy.
fn is_second_leader(replica: &Replica, vote: Vote) -> bool {
    let known = replica.raft.state(|state| state.vote());
    known.committed && known.term == vote.term && known.voted_for != vote.voted_for
}

/// Returns a vote in the next term. A leader of the current term steps down when it sees this vote.
fn next_term_vote(replica: &Replica) -> Vote {
    Vote {
        term: replica.raft.state(|state| state.vote().term) + 1,
        voted_for: replica.own,
        committed: false,
    }
}

/// Returns whether the member `id` can compare histories. `None` if this node is not connected to it.
fn can_compare_with(replica: &Replica, id: RaftId) -> Option<bool> {
    let member = replica.raft.state(|state| state.member(id).cloned())?;
    replica.links.link_to(&member).connected()?;
    Some(can_compare())
}

/// Checks a snapshot before it replaces this node's log. Fails if the snapshot contradicts a committed entry, or comes
/// from a second leader of the same term.
///
/// Also fetches the running hash of the leader's log at the snapshot's last entry, and continues hashing from that
/// value. Without it, later comparisons of the two logs could cover only the newest entries.
pub(crate) async fn check_snapshot(
    replica: &Replica,
    chunk: &SnapshotChunk,
    from: RaftId,
) -> Result<(), Refusal> {
    let Some(last) = chunk.last else { return Ok(()) };
    let committed = replica.log.committed();
    if is_second_leader(replica, chunk.vote) {
        return Err(Refusal::SecondLeader);
    }
    if committed.is_some_and(|committed| contradicts(&replica.log, committed, last)) {
        replica.histories.record_conflict(from, last.index);
        return Err(Refusal::OtherEntry(last.index));
    }
    if let Some(mark) = monitor::fetch_mark(replica, from, last).await {
        replica.log.log().continue_chain(mark);
    }
    replica.histories.deleted.forget();
    Ok(())
}

/// Returns the index of the first committed entry in `log` that `append` contradicts, if any. An append from an earlier
/// term is not checked, because the Raft engine refuses it anyway.
async fn first_contradicted_index(log: &LogStore, append: &AppendRequest) -> Option<u64> {
    let committed = log.committed()?;
    let is_outdated = append.vote.term < log.voted_term().max(committed.term);
    if is_outdated || mutant::is_broken(Mutant::HistoriesNotCompared) {
        return None;
    }
    if let Some(prev) = append.prev.filter(|prev| contradicts(log, committed, *prev)) {
        return Some(prev.index);
    }
    let first = append.prev.map_or(0, |prev| prev.index + 1);
    let end = (first + append.entries.len() as u64).min(committed.index + 1);
    let mut next = first.max(log.log().purged().map_or(0, |(_, purged)| purged + 1));
    while next < end {
        // If the stored entries cannot be read, they cannot be compared, so report no conflict.
        let stored = log.read_stored(next, end, APPEND_BYTES).await.ok()?;
        // The read returns nothing if retention has deleted the entries in the meantime. Report no conflict then.
        next = stored.last()?.index + 1;
        for entry in stored {
            let at = usize::try_from(entry.index - first).ok()?;
            if append.entries.get(at).is_some_and(|sent| *sent != entry.bytes) {
                return Some(entry.index);
            }
        }
    }
    None
}

/// Returns whether the entry at `at.index` is committed on this node with a term other than `at.term`.
fn contradicts(log: &LogStore, committed: LogId, at: LogId) -> bool {
    let own = log.log().term_of(at.index);
    at.index <= committed.index && own.is_some_and(|term| term != at.term)
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use bytes::Bytes;
    use wiber_folder::atomic_file::DiskFiles;
    use wiber_memory_disk::MemoryDisk;
    use wiber_protocol::{
        entry::{Entry, EntryKind},
        ids::GroupId,
    };
    use wiber_storage::{Log, LogOptions, NoObserver, Stamp, StoredEntry};

    use super::*;
    use crate::{
        clock::{ClusterClock, Lamport, SystemClock},
        observe::trace::Trace,
    };

    const COMMITTED: LogId = LogId { term: 2, index: 4 };

    /// Returns an encoded entry. Pass different values of `trace` to get entries with the same term and index but
    /// different bytes.
    fn entry(term: u64, index: u64, trace: u64) -> Bytes {
        let log_id = LogId { term, index };
        let entry = Entry::encode(GroupId(0), log_id, EntryKind::Blank, (trace, false), &[]);
        entry.bytes().clone()
    }

    /// Returns a log with the entries 0 to 7 of term 2. They are committed up to [`COMMITTED`].
    fn log() -> LogStore {
        let disk = Arc::new(MemoryDisk::new());
        let options = LogOptions::new(Stamp::default());
        let (log, recovered) =
            Log::open(Path::new("/log"), options, disk.clone(), Arc::new(NoObserver)).expect("a log");
        let entries = (0..8).map(|index| StoredEntry {
            index,
            term: 2,
            bytes: entry(2, index, 0),
        });
        log.append(entries.collect(), Box::new(|_| {}))
            .expect("an open log");
        let lamport = Lamport::open_threadless(Path::new("/lamport"), DiskFiles(disk)).expect("a clock");
        let clock = ClusterClock::standalone(Arc::new(SystemClock::new()));
        let trace = Trace::new("n1".into(), 0, clock, Arc::new(lamport), 1);
        let store = LogStore::new(log, &recovered, Arc::default(), trace).expect("a store");
        store.raise_commit_index(Some(COMMITTED));
        store
    }

    #[tokio::test]
    async fn an_append_may_repeat_committed_entries_but_not_replace_them() {
        let log = log();
        let append = |term, prev: Option<(u64, u64)>, entries: &[Bytes]| AppendRequest {
            vote: Vote {
                term,
                committed: true,
                ..Vote::default()
            },
            prev: prev.map(|(term, index)| LogId { term, index }),
            leader_commit: None,
            entries: entries.to_vec(),
        };
        let same: Vec<Bytes> = (0..6).map(|index| entry(2, index, 0)).collect();
        let uncommitted = [entry(3, 5, 9)];
        let other = [entry(2, 3, 0), entry(2, 4, 9)];
        for (request, expected) in [
            (append(3, None, &same), None),
            (append(3, Some((2, 4)), &uncommitted), None),
            // No conflict is reported for a previous entry that is not committed, because the Raft engine handles that
            // case itself.
            (append(3, Some((3, 6)), &[]), None),
            (append(3, Some((3, 4)), &[]), Some(4)),
            // A conflict: the entry has the same term and index, but different contents.
            (append(3, Some((2, 2)), &other), Some(4)),
            // No conflict is reported for an append from a former leader, because the Raft engine refuses it anyway.
            (append(1, Some((1, 2)), &other), None),
        ] {
            assert_eq!(
                first_contradicted_index(&log, &request).await,
                expected,
                "{request:?}"
            );
        }
    }
}
