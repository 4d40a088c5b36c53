//! Installs a snapshot that a starting node has copied from another node, and adjusts the node's log to match. The Raft
//! engine does the same when it receives a snapshot from the leader.

use std::io;

use wiber_protocol::ids::{LogId, RaftId, Vote};
use wiber_storage::{Done, Log, Recovered};

use super::{
    convert,
    log_store::{await_flush, completion_channel, encode_vote, term_of_vote},
};

/// Prepares the log for a snapshot, and awaits `save`, which writes the snapshot. `at` is the last entry that the
/// snapshot covers, and `format` is the log format that the snapshot needs.
///
/// The log must not be purged beyond `at`. The caller must reopen the log afterwards.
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
        run_log_command(|done| log.truncate_after(at.index.checked_sub(1), done)).await?;
    }
    // The stored vote's term must not be lower than any log entry's term, so raise it to `at.term`. A vote must name a
    // candidate. Name this node itself, which promises nothing to the others.
    if recovered.vote.as_deref().map_or(0, term_of_vote) < at.term {
        let vote = encode_vote(&convert::to_engine_vote(Vote {
            term: at.term,
            voted_for: own,
            committed: false,
        }));
        run_log_command(|done| log.save_vote(vote, done)).await?;
    }
    run_log_command(|done| log.raise_version(format, done)).await?;
    save.await?;
    if own_term != Some(at.term) {
        run_log_command(|done| log.purge(at.term, at.index, done)).await?;
    }
    Ok(())
}

async fn run_log_command(command: impl FnOnce(Done)) -> io::Result<()> {
    let (done, wait) = completion_channel();
    command(done);
    await_flush(wait).await
}
