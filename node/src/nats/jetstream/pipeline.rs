//! Submits the records of one connection in order, and answers them and its requests in order. So a request sees the
//! effect of the client's earlier messages and acknowledgements. The client's later messages wait for a request
//! that changes a stream, so a purge does not delete them.
//!
//! The task outlives the connection: the steps in its queues are still submitted after the client has left.

mod intake;

use std::{ops::Range, sync::Arc};

use serde_json::json;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::Instant,
};
use wiber_broker::{
    Pending, Route, Write,
    budget::input::MemoryBudget,
    observe::counters::{count, count_many},
    platform::runtime,
    write::PublishResult,
};
use wiber_protocol::{record::Record, rpc::PublishOutcome, work_op::WorkOutcome};

use self::intake::Intake;
use super::{
    JetStream, LEADER_TIMEOUT,
    api::{Call, Stage},
    error::ApiError,
    headers,
    publish::Target,
};
use crate::nats::op::Message;

/// Maximum number of steps in each of the two queues. While they are full, the node does not read from the client.
const QUEUED_STEPS: usize = 64;

/// What the reply to a record says.
pub(super) enum Answer {
    Stored(Arc<Target>),
    /// The record before this one is the acknowledgement of a finish.
    Finished(Arc<Target>),
    /// The record is the last one of an atomic batch, which has this id and this size.
    Committed(Arc<Target>, Box<str>, usize),
    /// The subject of the acknowledgement, if it wants an answer.
    Acknowledged(Box<str>),
}

/// Records that are submitted together.
#[derive(Default)]
pub(super) struct Batch {
    pub records: Vec<Record>,
    /// The approximate memory use.
    pub bytes: usize,
    /// The position of each answered record, and the place of its reply subject in `replies`.
    answers: Vec<(usize, Range<usize>, Answer)>,
    replies: String,
    memory: Option<OwnedSemaphorePermit>,
}

impl Batch {
    /// Answers the last record to the subject `reply` when its outcome is known.
    pub(super) fn answer_last(&mut self, reply: &str, answer: Answer) {
        let place = self.replies.len()..self.replies.len() + reply.len();
        self.replies.push_str(reply);
        self.answers.push((self.records.len() - 1, place, answer));
        self.bytes += reply.len() + size_of::<(usize, Range<usize>, Answer)>();
    }
}

pub(super) enum Step {
    Batch(Batch),
    Call(Call),
}

impl Step {
    /// Waits until the memory budget of all clients has space for the step.
    pub(super) async fn reserve(&mut self, budget: &MemoryBudget) {
        match self {
            Self::Batch(batch) => batch.memory = budget.for_publishes(batch.bytes).await,
            Self::Call(call) => call.memory = budget.for_publishes(call.size_bytes()).await,
        }
    }
}

/// A step that waits for its answer.
enum Started {
    /// The sender is dropped when the batch has its result.
    Batch(Batch, Pending, oneshot::Sender<()>),
    /// The sender is dropped when the call is answered. Later steps wait for that.
    Call(Call, Option<oneshot::Sender<()>>),
}

/// Starts the task. It ends when the returned sender is dropped and all steps are answered.
pub(super) fn start(jetstream: Arc<JetStream>) -> mpsc::Sender<Step> {
    let (sender, steps) = mpsc::channel(QUEUED_STEPS);
    runtime::spawn(async move {
        let (started, waiting) = mpsc::channel(QUEUED_STEPS);
        tokio::join!(
            submit(&jetstream, Intake::new(steps), started),
            Box::pin(answer(&jetstream, waiting))
        );
    });
    sender
}

async fn submit(jetstream: &Arc<JetStream>, mut steps: Intake, started: mpsc::Sender<Started>) {
    // The steps of a queue share one wait for a leader. Otherwise their waits would add up.
    let mut missed_deadline = None;
    while let Some(step) = steps.next().await {
        let (step, answered) = match step {
            Step::Batch(mut batch) => {
                let records = std::mem::take(&mut batch.records);
                let until = missed_deadline.unwrap_or_else(|| Instant::now() + LEADER_TIMEOUT);
                let write = Write {
                    records,
                    memory: batch.memory.take(),
                    is_followed: false,
                    is_patient: true,
                };
                let pending = jetstream.broker.submit(write, Route::Working(until)).await;
                missed_deadline = Some(until).filter(|until| *until <= Instant::now());
                (Some(Started::Batch(batch, pending, steps.note_submitted())), None)
            }
            // The request for more messages can then share a commit with the acknowledgements before it.
            Step::Call(call) if call.pull(jetstream, Stage::Arrived) => (None, None),
            Step::Call(call) => {
                let (done, answered) = call.changes_stream().then(oneshot::channel).unzip();
                (Some(Started::Call(call, done)), answered)
            }
        };
        if let Some(step) = step
            && started.send(step).await.is_err()
        {
            return;
        }
        if let Some(answered) = answered {
            // Waits until `answer` has handled the call and dropped the sender.
            drop(answered.await);
        }
        missed_deadline = missed_deadline.filter(|_| !steps.is_empty());
    }
}

async fn answer(jetstream: &Arc<JetStream>, mut waiting: mpsc::Receiver<Started>) {
    // The requests that arrived before this time need no new read index.
    let mut current_at = None;
    while let Some(step) = waiting.recv().await {
        match step {
            Started::Batch(batch, pending, _done) => {
                answer_batch(jetstream, &batch, pending.result().await.0);
                current_at = None;
            }
            Started::Call(call, _) if call.pull(jetstream, Stage::InTurn) => {}
            Started::Call(call, _done) => {
                let known = jetstream
                    .broker
                    .replica()
                    .filter(|_| current_at > Some(call.received));
                let replica = if let Some(replica) = known {
                    Ok(replica)
                } else {
                    let began = Instant::now();
                    let replica = jetstream.current_replica(call.received + LEADER_TIMEOUT).await;
                    current_at = replica.is_ok().then_some(began);
                    replica
                };
                call.answer(jetstream, replica).await;
            }
        }
    }
}

/// Returns the sequence of the message of a finish. A repeat gets the first answer.
fn finish_result(
    jetstream: &JetStream,
    target: &Target,
    of_ack: PublishOutcome,
    of_message: PublishOutcome,
) -> Result<u64, ApiError> {
    match (of_ack, of_message) {
        (_, PublishOutcome::Published { offset, .. }) => {
            count(&jetstream.broker.counters().publishes);
            Ok(offset)
        }
        (PublishOutcome::Work(WorkOutcome::Repeated), PublishOutcome::Duplicate { offset }) => Ok(offset),
        (_, PublishOutcome::Duplicate { .. }) => Err(ApiError::ALREADY_STORED),
        (PublishOutcome::BatchRefused, refusal) | (refusal, _) => {
            Err(jetstream.broker.refusal(&target.name, refusal))
        }
    }
}

/// Returns the sequence of the last message of an atomic batch.
fn batch_result(
    jetstream: &JetStream,
    target: &Target,
    outcomes: &[PublishOutcome],
) -> Result<u64, ApiError> {
    if let Some(PublishOutcome::Published { offset, .. }) = outcomes.last() {
        count_many(&jetstream.broker.counters().publishes, outcomes.len());
        return Ok(*offset);
    }
    Err(
        match outcomes
            .iter()
            .find(|outcome| **outcome != PublishOutcome::BatchRefused)
        {
            Some(PublishOutcome::Duplicate { .. } | PublishOutcome::Conflict) => {
                ApiError::new(400, 10201, "atomic publish batch contains duplicate message id")
            }
            cause => jetstream.broker.refusal(
                &target.name,
                cause.copied().unwrap_or(PublishOutcome::BatchRefused),
            ),
        },
    )
}

fn answer_batch(jetstream: &JetStream, batch: &Batch, result: PublishResult) {
    // Silence makes the client time out and retry under its id. An error would say that nothing was stored.
    if result == PublishResult::Unknown {
        return;
    }
    let (outcomes, counters) = (ApiError::unless_committed(result), jetstream.broker.counters());
    let mut body = Vec::new();
    for (at, reply, answer) in &batch.answers {
        let outcome = outcomes.as_ref().map(|outcomes| outcomes[*at]);
        body.clear();
        let mut header_bytes = 0;
        match (answer, outcome) {
            (Answer::Committed(target, id, size), _) => {
                let committed = outcomes
                    .as_ref()
                    .map_err(Clone::clone)
                    .and_then(|outcomes| batch_result(jetstream, target, &outcomes[at + 1 - size..=*at]));
                match committed {
                    Ok(offset) => {
                        body = json!({ "stream": *target.name, "seq": offset, "batch": id, "count": size })
                            .to_string()
                            .into();
                    }
                    Err(error) => jetstream.write_answer(target, Err(&error), &mut body),
                }
            }
            (Answer::Finished(target), _) => {
                let finished = outcomes
                    .as_ref()
                    .map_err(Clone::clone)
                    .and_then(|outcomes| finish_result(jetstream, target, outcomes[at - 1], outcomes[*at]));
                jetstream.write_answer(
                    target,
                    finished.as_ref().map(|offset| (*offset, false)),
                    &mut body,
                );
            }
            (Answer::Stored(target), Ok(PublishOutcome::Published { offset, .. })) => {
                count(&counters.publishes);
                jetstream.write_answer(target, Ok((offset, false)), &mut body);
            }
            (Answer::Stored(target), Ok(PublishOutcome::Duplicate { offset })) => {
                count(&counters.duplicates);
                jetstream.write_answer(target, Ok((offset, true)), &mut body);
            }
            (Answer::Stored(target), Ok(refusal)) => {
                jetstream.write_answer(
                    target,
                    Err(&jetstream.broker.refusal(&target.name, refusal)),
                    &mut body,
                );
            }
            (Answer::Stored(target), Err(error)) => jetstream.write_answer(target, Err(error), &mut body),
            (Answer::Acknowledged(_), Ok(PublishOutcome::TopicChanged { .. })) => {}
            // Some clients take any other answer as a confirmation.
            (Answer::Acknowledged(_), Err(_)) => continue,
            (Answer::Acknowledged(subject), Ok(_)) => {
                body = headers::status("503", &[("Nats-Subject", subject)]);
                header_bytes = body.len();
            }
        }
        jetstream.hub.router.lock().send(&Message {
            subject: &batch.replies[reply.clone()],
            reply: "",
            header_bytes,
            body: &body,
        });
    }
}
