//! Writes the founding membership, which is the first entry of a new cluster. The entry starts an empty log, or is
//! appended to the log of an earlier cluster.

use std::io;

use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::{GroupId, LogId, RaftId, Vote},
    membership::Membership,
};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::{Log, Recovered};

use super::{
    convert,
    log_store::{encode_vote, term_of_vote, to_stored_entry},
};

/// Writes the first entry, which lists the members, into the empty log of a founding member. Every founding member
/// writes the same entry.
///
/// Call this before the engine starts, because the engine refuses to write that entry once the node has voted. A node
/// that voted first would depend on the candidate to send it the entry. If the candidate then failed, the node would
/// have no membership, and could never start an election.
pub(crate) fn write_founding_entry(
    log: &Log,
    recovered: &mut Recovered,
    own: RaftId,
    founding: &Membership,
) -> io::Result<()> {
    // Do not write the founding entry if the log is empty only because it was damaged. The lost entries might have
    // changed the members, and the founding entry would bring back the original ones.
    let has_forgotten = recovered.lost.is_some() && recovered.vote.as_deref().map_or(0, term_of_vote) > 0;
    if log.last().is_some() || has_forgotten || !founding.members.contains_key(&own) {
        return Ok(());
    }
    if mutant::is_broken(Mutant::FirstEntryOnlyFromFounder) {
        let founder = founding.members.iter().min_by_key(|(_, member)| &member.name);
        if founder.is_some_and(|(id, _)| *id != own) {
            return Ok(());
        }
    }
    append(log, recovered, LogId { term: 0, index: 0 }, founding)
}

/// Appends the entry that lists the first members of a new cluster, at the log position `at`. Does nothing if the log
/// already reaches `at`.
///
/// Also saves a committed vote for this node in `at.term`. To the Raft engine, it then looks as if this node won that
/// election, wrote the entry and stopped.
pub(crate) fn append_founding_entry(
    log: &Log,
    recovered: &mut Recovered,
    own: RaftId,
    at: LogId,
    founding: &Membership,
) -> io::Result<()> {
    let next = log.last().map_or(0, |(_, last)| last + 1);
    if next > at.index {
        return Ok(());
    }
    if next < at.index {
        let text = format!(
            "the log ends before entry {next}, but the cluster begins at entry {}",
            at.index
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let vote = encode_vote(&convert::to_engine_vote(Vote {
        term: at.term,
        voted_for: own,
        committed: true,
    }));
    log.save_vote(vote.clone(), Box::new(|_| ()));
    recovered.vote = Some(vote);
    append(log, recovered, at, founding)
}

fn append(log: &Log, recovered: &mut Recovered, at: LogId, founding: &Membership) -> io::Result<()> {
    let entry = Entry::encode(
        GroupId(0),
        at,
        EntryKind::Membership,
        (0, false),
        &founding.encode(),
    );
    // Do not wait for these writes. They reach the disk before any later write, and if one fails, the log's observer
    // stops the node.
    log.append(vec![to_stored_entry(&entry)], Box::new(|_| ()))?;
    recovered.last = Some((at.term, at.index));
    Ok(())
}
