//! Begins a new cluster on the log of an earlier one.

use std::io;

use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::{GroupId, LogId, RaftId, Vote},
    membership::Membership,
};
use wiber_storage::{Log, Recovered};

use super::{
    convert,
    log_store::{encode_vote, stored},
};

/// Appends the founding membership of the new cluster as the entry `at`. Does nothing if the log already has it.
///
/// The log then looks as if this node had been elected in the term of `at`, had written the entry and had stopped.
pub(crate) fn found_on(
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
    let vote = encode_vote(&convert::vote(Vote {
        term: at.term,
        voted_for: own,
        committed: true,
    }));
    let entry = Entry::encode(
        GroupId(0),
        at,
        EntryKind::Membership,
        (0, false),
        &founding.encode(),
    );
    // Nobody needs to wait for these writes. They reach the disk before every later one, and if one fails, the log's
    // observer stops the node.
    log.save_vote(vote.clone(), Box::new(|_| ()));
    log.append(vec![stored(&entry)], Box::new(|_| ()))?;
    recovered.vote = Some(vote);
    recovered.last = Some((at.term, at.index));
    Ok(())
}
