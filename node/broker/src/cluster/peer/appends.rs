//! Passes the appends that arrive on one connection to the Raft engine, without waiting for each reply.
//!
//! If the engine refuses an append, it also refuses all later appends that it has already received. The next append to
//! arrive starts a new stream to the engine.

use std::collections::VecDeque;

use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use wiber_protocol::{
    event::RpcKind,
    rpc::{AppendReply, AppendRequest, Header, Response},
};
use wiber_storage::{Log, UNFLUSHED_BYTES};

use super::{answers::AnswerQueue, full_disk};
use crate::{
    cluster::divergence::conflict,
    raft::{DecodedAppend, EngineStopped},
    replica::{Replica, ReplicaCell},
    rpc::APPEND_WINDOW,
};

pub(super) type AppendQueue = mpsc::Sender<(Header, AppendRequest)>;

/// Starts the task that handles the appends of one connection. The task ends when the returned sender is dropped.
pub(super) fn start(replica: ReplicaCell, answers: AnswerQueue) -> AppendQueue {
    let (sender, mut queue) = mpsc::channel(APPEND_WINDOW);
    crate::platform::runtime::spawn(async move {
        let Some(replica) = replica.get() else { return };
        while let Some(first) = queue.recv().await {
            if run_stream(&replica, first, &mut queue, &answers).await.is_none() {
                return;
            }
        }
    });
    sender
}

/// Passes appends to the engine until one is refused. Returns `None` if the connection has ended or must be closed.
async fn run_stream(
    replica: &Replica,
    first: (Header, AppendRequest),
    queue: &mut mpsc::Receiver<(Header, AppendRequest)>,
    answers: &AnswerQueue,
) -> Option<()> {
    let (feed, input) = mpsc::channel(APPEND_WINDOW);
    let mut replies = std::pin::pin!(replica.raft.append_stream(ReceiverStream::new(input)));
    let mut waiting: VecDeque<Header> = VecDeque::new();
    // The size in bytes of each append in `waiting`, the appends that the engine has not answered yet.
    let mut sizes: VecDeque<u64> = VecDeque::new();
    let mut next = Some(first);
    loop {
        if let Some((header, mut append)) = next.take() {
            if let Err(answer) = conflict::check_append(replica, &append, header.from).await {
                waiting.push_back(header);
                refuse_all_waiting(waiting, answers, &answer).await?;
                return Some(());
            }
            let accepted = accepted_entries(replica, &append);
            // A *probe* is an append that begins beyond the end of this log. Pass it to the Raft engine even on a full
            // disk: the answer tells the leader where this log ends, which the leader must know before it can send a
            // snapshot.
            let is_probe = || {
                waiting.is_empty()
                    && append.prev.map(|prev| prev.index) > replica.log.log().last().map(|(_, index)| index)
                    && replica
                        .disk_space
                        .accepts_snapshot_replacing_log(append.vote.voted_for)
            };
            if accepted == 0 && !append.entries.is_empty() && !is_probe() {
                waiting.push_back(header);
                refuse_all_waiting(waiting, answers, &refusal_response("the disk is full")).await?;
                return Some(());
            }
            append.entries.truncate(accepted);
            sizes.push_back(size_bytes(&append));
            match DecodedAppend::decode(append) {
                Ok(request) => {
                    feed.send(request).await.ok()?;
                    waiting.push_back(header);
                }
                Err(reason) => {
                    // Close the connection. Either the peer sent an invalid entry, or the entry was damaged in transit,
                    // since frames have no checksum.
                    tracing::error!(target: "rpc", "a peer sent an invalid entry, closing its connection: {reason}");
                    return None;
                }
            }
        }
        let reply = tokio::select! {
            biased;
            reply = replies.next(), if !waiting.is_empty() => reply,
            more = queue.recv(), if can_accept_append(replica.log.log(), &sizes) => {
                next = Some(more?);
                continue;
            }
        };
        let ended = match reply {
            Some(Ok(stored @ AppendReply::Stored(_))) => {
                replica.heard_from_leader();
                sizes.pop_front();
                answer_oldest_append(&mut waiting, answers, stored).await?;
                continue;
            }
            Some(Ok(refused)) => refused,
            Some(Err(EngineStopped)) | None => return None,
        };
        answer_oldest_append(&mut waiting, answers, ended).await?;
        let answer = refusal_response("an append before this one was refused");
        refuse_all_waiting(waiting, answers, &answer).await?;
        return Some(());
    }
}

/// Returns whether another append can be passed to the engine now. `sizes` has the sizes of the unanswered appends.
///
/// On a full disk, only one append is passed at a time. An unanswered append might not have reached the log yet, so the
/// log would report more spare space than is really left.
fn can_accept_append(log: &Log, sizes: &VecDeque<u64>) -> bool {
    sizes.is_empty()
        || (sizes.len() < APPEND_WINDOW
            && sizes.iter().sum::<u64>() <= UNFLUSHED_BYTES.min(log.reserve_bytes() / 4)
            && log.has_disk_space())
}

fn size_bytes(append: &AppendRequest) -> u64 {
    append.entries.iter().map(|entry| entry.len() as u64).sum()
}

/// Returns how many entries at the start of `append` this node accepts. It accepts all of them unless its disk is full.
fn accepted_entries(replica: &Replica, append: &AppendRequest) -> usize {
    let log = replica.log.log();
    if log.has_disk_space()
        || size_bytes(append) <= replica.disk_space.replication_budget_bytes(append.vote.voted_for)
    {
        return append.entries.len();
    }
    full_disk::accepted_entries(append, log.spare_bytes(), |id| {
        log.term_of(id.index) == Some(id.term)
    })
}

fn refusal_response(reason: &str) -> Response {
    Response::Refused(reason.to_owned())
}

/// Sends the same answer to all waiting requests.
async fn refuse_all_waiting(
    waiting: VecDeque<Header>,
    answers: &AnswerQueue,
    answer: &Response,
) -> Option<()> {
    for request in waiting {
        answers.send(request, RpcKind::Append, answer.clone()).await?;
    }
    Some(())
}

async fn answer_oldest_append(
    waiting: &mut VecDeque<Header>,
    answers: &AnswerQueue,
    reply: AppendReply,
) -> Option<()> {
    let request = waiting.pop_front()?;
    answers
        .send(request, RpcKind::Append, Response::Append(reply))
        .await
}
