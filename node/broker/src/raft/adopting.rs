//! Fits the log of a starting node to a snapshot that it has copied from another node, as the engine would for a snapshot
//! from the leader.

use std::io;

use wiber_protocol::ids::{LogId, RaftId, Vote};
use wiber_storage::{Done, Log, Recovered};

use super::{
    convert,
    log_store::{done, encode_vote, flushed, term_of_vote},
};

/// Prepares the log for a snapshot of the committed state after the entry `at`, and awaits `save`, which writes the snapshot.
/// `format` is the log format that the snapshot needs. The log must not be purged beyond `at`. The caller must open the log
/// again afterwards.
pub(crate) async fn adopt_snapshot(
    (log, recovered): (&Log, &Recovered),
    own: RaftId,
    (at, format): (LogId, u32),
    save: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let own_term = log.term_of(at.index);
    if own_term.is_some_and(|term| term != at.term) {
        if recovered
            .committed
            .max(recovered.purged)
            .is_some_and(|(_, index)| index >= at.index)
        {
            return Err(io::Error::other(format!(
                "the other nodes have committed another entry {}",
                at.index
            )));
        }
        run(|done| log.truncate_after(at.index.checked_sub(1), done)).await?;
    }
    // No entry may have a higher term than the vote, so raise the vote. The node votes for itself, which promises nothing to
    // any other node.
    if recovered.vote.as_deref().map_or(0, term_of_vote) < at.term {
        let vote = encode_vote(&convert::vote(Vote {
            term: at.term,
            voted_for: own,
            committed: false,
        }));
        run(|done| log.save_vote(vote, done)).await?;
    }
    run(|done| log.raise_version(format, done)).await?;
    save.await?;
    if own_term != Some(at.term) {
        run(|done| log.purge(at.term, at.index, done)).await?;
    }
    Ok(())
}

async fn run(command: impl FnOnce(Done)) -> io::Result<()> {
    let (done, wait) = done();
    command(done);
    flushed(wait).await
}
