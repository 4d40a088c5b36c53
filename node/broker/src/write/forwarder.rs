//! Forwards the records that clients publish on a follower to the leader, and returns the results.
//!
//! The number of unanswered batches is limited for each term separately. So a leader that hangs does not delay the
//! batches for the next leader.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use wiber_protocol::rpc::{ForwardReply, ForwardRequest, Request, Response};

use super::{FORWARDS_IN_FLIGHT, Forward, PendingBatch, PublishResult, Submission};
use crate::{
    raft::Raft,
    rpc::{
        link::{Link, LinkError, PeerProcessState},
        links::Links,
    },
    timings::Timings,
    write::{disk_space::DiskSpace, log_format::LogFormat, purpose},
};

/// The task that forwards submissions to the leader in order.
pub(crate) struct Forwarder {
    pub links: Arc<Links>,
    pub raft: Raft,
    pub disk_space: Arc<DiskSpace>,
    pub log_format: Arc<LogFormat>,
    pub timings: &'static Timings,
}

/// Limits the number of unanswered batches that this node has sent to the leader of `term`.
struct Slots {
    term: u64,
    free: Arc<Semaphore>,
}

impl Slots {
    fn new(term: u64) -> Self {
        Self {
            term,
            free: Arc::new(Semaphore::new(FORWARDS_IN_FLIGHT)),
        }
    }
}

impl Forwarder {
    pub(super) async fn run(self: Arc<Self>, mut queue: mpsc::Receiver<Forward>) {
        let mut slots = Slots::new(0);
        let mut held_back: Option<Forward> = None;
        loop {
            let first = match held_back.take() {
                Some(forward) => forward,
                None => match queue.recv().await {
                    Some(forward) => forward,
                    None => return,
                },
            };
            let (leader, member, term) = (first.leader, first.member, first.submission.term);
            // Wait for a free in-flight slot before building the batch, so that submissions that arrive during the wait
            // still get into the batch.
            let Some(mut slot) = self.acquire_slots(&mut slots, term, 1).await else {
                first.submission.finish(PublishResult::NotLeader);
                continue;
            };
            let mut batch = PendingBatch::default();
            // On a full disk, batch only submissions with the same purpose, because the leader accepts or refuses a
            // batch as a whole.
            let may_refuse = self.disk_space.may_refuse();
            let purpose =
                |of: &Submission| purpose::purpose_of_records(&self.log_format.state.read(), &of.records);
            let kind = |of: &Submission| (of.term, may_refuse.then(|| purpose(of)));
            let first_kind = kind(&first.submission);
            batch.add(first.submission);
            while !batch.is_full() {
                match queue.try_recv() {
                    Ok(next) if next.leader == leader && kind(&next.submission) == first_kind => {
                        batch.add(next.submission);
                    }
                    Ok(other) => {
                        held_back = Some(other);
                        break;
                    }
                    Err(_) => break,
                }
            }
            if batch.is_empty() {
                continue;
            }
            if let further @ 1.. = batch.slots(FORWARDS_IN_FLIGHT) - 1 {
                let Some(further) = self.acquire_slots(&mut slots, term, further).await else {
                    batch.finish(&PublishResult::NotLeader);
                    continue;
                };
                slot.merge(further);
            }
            let link = self.links.link_to(&member);
            // Wait briefly for the connection to the leader, which a node that has just started may not have yet.
            let mut presence = link.presence();
            let known = presence.wait_for(|presence| *presence != PeerProcessState::Unknown);
            drop(tokio::time::timeout(self.timings.forward_connect, known).await);
            let Some(connected) = link.connected() else {
                batch.finish(&PublishResult::Unreachable(member));
                continue;
            };
            let format = self.log_format.current();
            let readable = connected.hello.max_format.format.max(format);
            let Some(mut batch) = batch.refuse_above_format(readable) else {
                continue;
            };
            let forward = ForwardRequest {
                term,
                records: batch.encode(0, format),
            };
            let reply = link
                .send_with_tracing(Request::Forward(forward), Some(leader), batch.is_followed())
                .await;
            let forwarder = self.clone();
            crate::platform::runtime::spawn(async move {
                let answer = tokio::select! {
                    biased;
                    answer = link.await_response(reply) => answer,
                    () = forwarder.await_late_answer_timeout(term) => Err(link.timed_out(forwarder.timings.forward_late_answer)),
                };
                finish(&link, answer, batch);
                drop(slot);
            });
        }
    }

    /// Waits for `count` free in-flight slots, which allow a batch to be sent to the leader of `term`. Returns `None`
    /// if the term ends first.
    async fn acquire_slots(&self, slots: &mut Slots, term: u64, count: u32) -> Option<OwnedSemaphorePermit> {
        if slots.term != term {
            *slots = Slots::new(term);
        }
        tokio::select! {
            biased;
            () = self.await_end_of_term(term) => None,
            slot = slots.free.clone().acquire_many_owned(count) => slot.ok(),
        }
    }

    /// Waits until [`Timings::forward_late_answer`] has passed since the end of `term`.
    async fn await_late_answer_timeout(&self, term: u64) {
        self.await_end_of_term(term).await;
        tokio::time::sleep(self.timings.forward_late_answer).await;
    }

    /// Waits until `term` is over or the engine stops.
    async fn await_end_of_term(&self, term: u64) {
        let mut leadership = self.raft.watch_leadership();
        while self.raft.state(|state| state.term() <= term) && leadership.changed().await.is_ok() {}
    }
}

/// Sends the leader's answer, or the error of the link, to the submitters of `batch`.
fn finish(link: &Link, answer: Result<Response, LinkError>, batch: PendingBatch) {
    match answer {
        Ok(Response::Forward(ForwardReply::Done(outcomes))) => {
            batch.finish_each(outcomes, PublishResult::Forwarded);
        }
        Ok(Response::Forward(ForwardReply::NoRoom)) => batch.finish(&PublishResult::NoRoom),
        Ok(Response::Forward(ForwardReply::NotLeader))
        | Err(LinkError::Refused { .. } | LinkError::Full(_)) => batch.finish(&PublishResult::NotLeader),
        Err(LinkError::NotConnected(_)) => batch.finish(&PublishResult::Unreachable(link.address())),
        // The batch was sent, but this node cannot know whether the leader appended it.
        Ok(_) | Err(LinkError::Broken(_) | LinkError::Timeout { .. } | LinkError::Mismatch(_)) => {
            batch.finish(&PublishResult::Unknown);
        }
    }
}
