//! Keeps a leader from sending entries that a follower already has, or cannot use yet.
//!
//! The engine finds the end of a follower's log by binary search, and sends entries with each step of the search. It
//! also resends entries if their acknowledgement was lost. On a slow link, that can add up to many times the data that
//! the follower lacks.
//!
//! So the leader first probes with empty appends. The follower accepts an empty append only if it has the append's
//! previous entry, so each answer shows whether the follower has that entry.

use std::{ops::ControlFlow, time::Duration};

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use wiber_protocol::rpc::Response;
use wiber_state::mutant::{self, Mutant};

use super::{Peer, PeerCheck, Rpc};
use crate::raft::{
    convert,
    types::{LogId, TypeConfig},
};

type Append = AppendEntriesRequest<TypeConfig>;
type Answer = Rpc<AppendResult<TypeConfig>>;

/// An append smaller than this is sent at once, without probing for the entries that the follower already has. This
/// saves round trips after an election.
const MIN_BYTES: usize = 4 << 10;

pub(super) fn size_bytes(append: &Append) -> usize {
    append
        .entries
        .iter()
        .map(|entry| entry.encode().bytes().len())
        .sum()
}

/// Removes the entries that the peer already has from `append`. If nothing needs to be sent, returns `Break` with the
/// answer for the engine. Call this only while no other append is in flight.
pub(super) async fn skip_stored_entries<C: PeerCheck>(
    peer: &Peer<C>,
    append: &mut Append,
    max_wait: Duration,
) -> ControlFlow<Answer> {
    if size_bytes(append) < MIN_BYTES || mutant::is_broken(Mutant::ProbesCarryEntries) {
        return ControlFlow::Continue(());
    }
    match probe_for_entry(peer, append, append.prev_log_id, max_wait).await {
        Ok(Ok(_)) => {}
        refused => return ControlFlow::Break(refused),
    }
    // Search for the first entry that the peer lacks. The peer is known to have `entries[..held]` and to lack
    // `entries[lacked..]`. Usually it has none or all of the entries, so probe the first and the last entry before
    // bisecting.
    let count = append.entries.len();
    let (mut held, mut lacked) = (0, count);
    while held < lacked {
        let at = match held {
            0 => 0,
            _ if lacked == count => count - 1,
            _ => usize::midpoint(held, lacked),
        };
        match probe_for_entry(peer, append, Some(append.entries[at].log_id), max_wait).await {
            Ok(Ok(_)) => held = at + 1,
            Ok(Err(AppendError::Conflict { .. })) => lacked = at,
            failed => return ControlFlow::Break(failed),
        }
    }
    if let Some(last_held) = append.entries.drain(..held).next_back() {
        append.prev_log_id = Some(last_held.log_id);
    }
    if append.entries.is_empty() {
        return ControlFlow::Break(Ok(Ok(append.prev_log_id)));
    }
    ControlFlow::Continue(())
}

/// Asks whether the peer has the entry `at`.
async fn probe_for_entry<C: PeerCheck>(
    peer: &Peer<C>,
    append: &Append,
    at: Option<LogId>,
    max_wait: Duration,
) -> Answer {
    let question = peer.append_request(Append {
        vote: append.vote,
        prev_log_id: at,
        leader_commit: append.leader_commit,
        entries: Vec::new(),
    });
    match peer.call_while_progressing(question, max_wait).await? {
        Response::Append(reply) => Ok(convert::append_result(&reply)),
        _ => peer.unexpected_response(),
    }
}
