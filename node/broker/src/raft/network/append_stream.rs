//! Sends the engine's appends to one follower, without waiting for the answers to earlier ones.

use std::{ops::ControlFlow, pin::pin, time::Duration};

use futures_util::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use wiber_protocol::rpc::Response;
use wiber_state::mutant::{self, Mutant};

use super::{Peer, PeerCheck, Rpc, overlap, to_rpc_error};
use crate::{
    platform::runtime,
    raft::{
        append_window::{AnsweredAppend, AppendWindow},
        commit_notices::CommitNotices,
        convert,
        types::TypeConfig,
    },
};

type Append = AppendEntriesRequest<TypeConfig>;

/// Drops redundant requests from the Raft engine's stream of appends. An append that only announces the commit index is
/// redundant if another append follows it closely, see [`CommitNotices`].
///
/// The engine matches answers by log id, so it does not miss the answer to a dropped request.
pub(super) fn without_replaced_notices(
    mut appends: impl Stream<Item = Append> + Unpin,
    mut has_readers: watch::Receiver<bool>,
) -> impl Stream<Item = Append> {
    async_stream::stream! {
        let mut notices = CommitNotices::new();
        let mut waiting = None;
        let mut wait = pin!(sleep(Duration::ZERO));
        loop {
            let next = tokio::select! {
                biased;
                next = appends.next() => next,
                () = &mut wait, if waiting.is_some() => {
                    notices.end_streak();
                    if let Some(notice) = waiting.take() {
                        yield notice;
                    }
                    continue;
                }
                // Decide about the waiting notice again.
                Ok(()) = has_readers.changed(), if waiting.is_some() => waiting.take(),
            };
            let Some(append) = next else { break };
            if waiting.take().is_some() {
                // Cancel the timer, which would otherwise wake the node for nothing.
                wait.set(sleep(Duration::ZERO));
            }
            let is_read = *has_readers.borrow_and_update();
            if !append.entries.is_empty() {
                notices.register_append(Instant::now());
            } else if let Some(until) = notices.register_notice(Instant::now(), is_read) {
                wait.as_mut().reset(until);
                waiting = Some(append);
                continue;
            } else {
                // Yield first, so that the leader applies the entry and answers its clients before it sends the commit
                // notices to the followers.
                tokio::task::yield_now().await;
            }
            yield append;
        }
        if let Some(notice) = waiting {
            yield notice;
        }
    }
}

/// Sends `appends` and returns the answers in order. Ends after the first error or refusal.
pub(super) fn send_appends<C: PeerCheck>(
    peer: &Peer<C>,
    appends: impl Stream<Item = Append>,
    max_wait: Duration,
) -> impl Stream<Item = Rpc<AppendResult<TypeConfig>>> {
    let link = &peer.link;
    async_stream::stream! {
        let mut input = pin!(appends);
        let mut window = AppendWindow::new(max_wait);
        let (mut open, mut may_overlap) = (true, true);
        loop {
            let AnsweredAppend { last, is_late, answer } = tokio::select! {
                biased;
                Some(answered) = window.next_answer(link) => answered,
                request = input.next(), if open && window.has_room() => {
                    let Some(mut request) = request else {
                        open = false;
                        continue;
                    };
                    if may_overlap {
                        let skipped = overlap::skip_stored_entries(peer, &mut request, max_wait).await;
                        if let ControlFlow::Break(result) = skipped {
                            let goes_on = matches!(result, Ok(Ok(_)));
                            yield result;
                            if goes_on {
                                continue;
                            }
                            return;
                        }
                        may_overlap = false;
                    }
                    if let Err(error) = peer.admit(max_wait).await {
                        yield Err(error);
                        return;
                    }
                    let last = request.entries.last().map(|entry| entry.log_id);
                    let bytes = overlap::size_bytes(&request);
                    let reply = link.send(peer.append_request(request), Some(peer.target)).await;
                    if last.is_some() && mutant::is_broken(Mutant::AckBeforeQuorum) {
                        runtime::spawn(reply);
                        yield Ok(Ok(last));
                        continue;
                    }
                    window.push(last, bytes, reply);
                    continue;
                }
                else => return,
            };
            let error = match answer {
                Ok(Response::Append(reply)) => {
                    let result = convert::append_result(&reply);
                    let stored = result.as_ref().ok().copied();
                    yield Ok(result);
                    let Some(stored) = stored else { return };
                    let holds_purge = is_late && last.is_some_and(|last| peer.purge_goal.is_after(last.index));
                    if stored < last {
                        // The follower stored only some of the entries. Return an error, so that the engine waits and
                        // then resends the rest.
                        link.partial_append_error()
                    } else if holds_purge && !mutant::is_broken(Mutant::SlowFollowerHoldsPurge) {
                        // End the stream with a timeout, so that the engine can trim the log and send this slow
                        // follower a snapshot instead. The engine deletes no entries while it is sending them, so
                        // waiting could fill this node's disk.
                        link.timed_out(max_wait)
                    } else {
                        continue;
                    }
                }
                Ok(_) => link.mismatch_error(),
                Err(error) => error,
            };
            yield Err(to_rpc_error(&error));
            return;
        }
    }
}
