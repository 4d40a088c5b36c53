//! Handles the records and API requests of one connection in order. A request sees the effect of the client's earlier
//! messages and acknowledgements, and later ones wait for the request (`order.rs`).
//!
//! Each queued item, a batch of records or an API request, is called a *step*. Queued steps are still submitted after
//! the client has disconnected.

mod intake;
mod order;

use std::sync::Arc;

use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use wiber_broker::{
    Session,
    platform::{pauses::yield_if_slice_used, runtime},
    streams::{Batch, LEADER_TIMEOUT, Streams, Submitted},
};

use self::{
    intake::RequestQueue,
    order::{Scope, UnansweredRequests},
};
use super::{
    JetStream,
    api::{ApiCall, CallStage},
};

/// Maximum number of batches and API requests in each of the pipeline's two queues. While the queues are full, the node
/// does not read from the client.
const QUEUED_STEPS: usize = 64;

pub(super) enum QueuedRequest {
    Batch(Batch),
    Call(ApiCall),
}

/// A submitted batch or an API request that waits for its answer.
enum StartedRequest {
    /// A submitted batch. Its `oneshot::Sender` is dropped to signal that the batch has its result.
    Batch(Submitted, oneshot::Sender<()>),
    /// An API request. Its `oneshot::Sender` is dropped once the request is answered, so that the items queued behind
    /// it can proceed.
    Call(ApiCall, Option<oneshot::Sender<()>>),
}

/// Starts the task. It ends when the returned sender is dropped and all steps are answered.
pub(super) fn start(jetstream: Arc<JetStream>, session: Session) -> mpsc::Sender<QueuedRequest> {
    let (sender, steps) = mpsc::channel(QUEUED_STEPS);
    runtime::spawn(async move {
        let (started, waiting) = mpsc::channel(QUEUED_STEPS);
        tokio::join!(
            submit(&jetstream, &session, RequestQueue::new(steps), started),
            Box::pin(answer(&jetstream, &session, waiting))
        );
    });
    sender
}

async fn submit(
    jetstream: &JetStream,
    session: &Session,
    mut steps: RequestQueue,
    started: mpsc::Sender<StartedRequest>,
) {
    // If a batch times out waiting for a leader, the batches queued behind it reuse its expired deadline. Otherwise
    // each batch would wait for the full `LEADER_TIMEOUT` again.
    let mut missed_deadline = None;
    let mut unanswered = UnansweredRequests::default();
    while let Some(step) = steps.next().await {
        let step = match step {
            QueuedRequest::Batch(batch) => {
                let until = missed_deadline.unwrap_or_else(|| Instant::now() + LEADER_TIMEOUT);
                unanswered.await_requests_before(&batch).await;
                let submitted = batch.submit(session, until).await;
                missed_deadline = Some(until).filter(|until| *until <= Instant::now());
                Some(StartedRequest::Batch(submitted, steps.note_submitted()))
            }
            // Handle a pull at once if possible, so that it can share a commit with the acknowledgements before it.
            QueuedRequest::Call(call)
                if !unanswered.has_change()
                    && call.try_handle_pull(jetstream, session, CallStage::Arrived) =>
            {
                None
            }
            QueuedRequest::Call(call) => {
                let done =
                    Scope::from_api_subject(&call.name).map(|scope| unanswered.register_request(scope));
                Some(StartedRequest::Call(call, done))
            }
        };
        if let Some(step) = step
            && started.send(step).await.is_err()
        {
            return;
        }
        missed_deadline = missed_deadline.filter(|_| !steps.is_empty());
    }
}

async fn answer(jetstream: &JetStream, session: &Session, mut waiting: mpsc::Receiver<StartedRequest>) {
    // Cache `Streams`, because fetching it needs a confirmation from the leader. The cached value is fresh enough for
    // every request that was queued before the fetch.
    let mut known: Option<Streams> = None;
    while let Some(step) = waiting.recv().await {
        yield_if_slice_used().await;
        match step {
            StartedRequest::Batch(submitted, _done) => {
                let mut body = Vec::new();
                submitted
                    .answer(session, |reply, answer| {
                        jetstream.answer_publisher(reply, answer, &mut body);
                    })
                    .await;
                known = None;
            }
            StartedRequest::Call(call, _) if call.try_handle_pull(jetstream, session, CallStage::InTurn) => {}
            StartedRequest::Call(call, _done) => {
                let streams = match known.filter(|known| known.is_current_at(call.received)) {
                    Some(streams) => Ok(streams),
                    None => session.streams(call.received + LEADER_TIMEOUT).await,
                };
                call.answer(jetstream, session, streams.as_ref()).await;
                known = streams.ok();
            }
        }
    }
}
