//! Sends the engine's appends to one follower, without waiting for the answers to earlier ones.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream::FuturesOrdered};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::rpc::{AppendReply, Request, Response};
use wiber_state::mutant::{self, Mutant};

use super::{
    APPEND_BYTES,
    commit_notices::CommitNotices,
    convert,
    network::{Peer, PeerCheck, Rpc, failed},
    types::TypeConfig,
};
use crate::{platform::runtime, rpc::APPEND_WINDOW};

type Append = AppendEntriesRequest<TypeConfig>;

/// Filters the engine's appends: drops each commit notice that a later append makes redundant (see [`CommitNotices`]).
/// The engine matches answers by log id, so a dropped notice needs no answer.
pub(super) fn without_replaced_notices(
    mut appends: impl Stream<Item = Append> + Unpin,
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
            };
            let Some(append) = next else { break };
            waiting = None;
            if !append.entries.is_empty() {
                notices.append(Instant::now());
            } else if let Some(until) = notices.notice(Instant::now()) {
                wait.as_mut().reset(until);
                waiting = Some(append);
                continue;
            }
            yield append;
        }
        if let Some(notice) = waiting {
            yield notice;
        }
    }
}

/// Returns how many slots of `APPEND_WINDOW` a request takes: one per `APPEND_BYTES` of entries, and at least one.
fn places(request: &Request) -> usize {
    let Request::Append(append) = request else {
        return 1;
    };
    let bytes: usize = append.entries.iter().map(Bytes::len).sum();
    (bytes / APPEND_BYTES).max(1)
}

/// Sends `appends` and returns the answers in order. Ends after the first error or refusal.
pub(super) fn answers<C: PeerCheck>(
    peer: &Peer<C>,
    appends: impl Stream<Item = Append>,
    max_wait: Duration,
) -> impl Stream<Item = Rpc<AppendResult<TypeConfig>>> {
    let link = &peer.link;
    async_stream::stream! {
        let mut input = pin!(appends);
        let mut in_flight = FuturesOrdered::new();
        let (mut open, mut window) = (true, 0);
        loop {
            let (last, places, answer) = tokio::select! {
                biased;
                Some(answer) = in_flight.next(), if !in_flight.is_empty() => answer,
                request = input.next(), if open && window < APPEND_WINDOW => {
                    let Some(request) = request else {
                        open = false;
                        continue;
                    };
                    if let Err(error) = peer.check_not_muted() {
                        yield Err(error);
                        return;
                    }
                    let last = request.entries.last().map(|entry| entry.log_id);
                    let admitted = timeout(max_wait, peer.check.admit(link, peer.target));
                    if let Err(error) = admitted.await.unwrap_or_else(|_| Err(link.timed_out(max_wait))) {
                        yield Err(failed(&error));
                        return;
                    }
                    let request = peer.append(request);
                    let places = places(&request);
                    let reply = link.send(request, Some(peer.target)).await;
                    if last.is_some() && mutant::is_broken(Mutant::AckBeforeQuorum) {
                        runtime::spawn(reply);
                        yield Ok(Ok(last));
                        continue;
                    }
                    window += places;
                    in_flight.push_back(async move {
                        let answer = match timeout(max_wait, link.answer(reply)).await {
                            Ok(answer) => answer,
                            Err(_) => Err(link.timed_out(max_wait)),
                        };
                        (last, places, answer)
                    });
                    continue;
                }
                else => return,
            };
            window -= places;
            match answer {
                Ok(Response::Append(reply)) => {
                    let result = result(&reply);
                    let ends = result.is_err();
                    let is_partial = matches!(&result, Ok(stored) if *stored < last);
                    yield Ok(result);
                    if is_partial {
                        // The peer has stored only some of the entries. After this error, the engine waits and then
                        // sends the others again.
                        yield Err(failed(&link.stored_partially()));
                    }
                    if ends || is_partial {
                        return;
                    }
                }
                Ok(_) => {
                    yield Err(failed(&link.mismatch()));
                    return;
                }
                Err(error) => {
                    yield Err(failed(&error));
                    return;
                }
            }
        }
    }
}

/// Converts a peer's answer to an append into the result that the engine expects.
pub(super) fn result(reply: &AppendReply) -> AppendResult<TypeConfig> {
    match reply {
        AppendReply::Stored(log_id) => Ok(log_id.map(convert::log_id)),
        AppendReply::Conflict(log_id) => Err(AppendError::Conflict {
            log_id: convert::log_id(*log_id),
            hint: None,
        }),
        AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(convert::vote(*vote))),
    }
}
