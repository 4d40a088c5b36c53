//! Submits a publisher's records, and turns their outcomes into answers.

use std::{ops::Range, sync::Arc};

use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use wiber_protocol::{record::Record, rpc::PublishOutcome, work_op::WorkOutcome};
use wiber_telemetry::audit::Entry;

use crate::{
    broker::{PendingWrite, Route, Write},
    jetstream::{error::ApiError, stream_target::StreamTarget},
    observe::counters::{increment, increment_by},
    session::{Session, audit},
    write::PublishResult,
};

/// The answer to a message or an acknowledgement.
pub enum Answer<'a> {
    /// Means one of two things: an acknowledgement has taken effect, or a message is buffered until its atomic batch is
    /// committed.
    Accepted,
    /// `(stream name as a JSON string, result)`. The result is `(sequence, is duplicate)`, or the reason why the
    /// message was not stored.
    Stored(&'a str, Result<(u64, bool), ApiError>),
    /// An atomic batch is stored. `last` is the sequence of its last message.
    Committed {
        stream: &'a str,
        id: &'a str,
        size: usize,
        last: u64,
    },
    /// The client sent an acknowledgement to this subject, but the subject matches no consumer.
    NoConsumer(&'a str),
    UnknownAcknowledgement,
}

/// The client request that produced a record.
pub(super) enum Request {
    Store(Arc<StreamTarget>),
    /// Store a message, and acknowledge a job in the same commit. The acknowledgement is the preceding record of the
    /// batch.
    Finish(Arc<StreamTarget>),
    /// Commit an atomic batch, which ends with this record. The fields are `(stream, batch id, number of messages)`.
    Commit(Arc<StreamTarget>, Box<str>, usize),
    /// Acknowledge a delivery. Holds the acknowledgement's subject, or an empty string if the client wants no answer.
    Acknowledge(Box<str>),
}

/// Checked records that are submitted together.
#[derive(Default)]
pub struct Batch {
    pub(super) records: Vec<Record>,
    /// The approximate memory use.
    pub(super) bytes: usize,
    pub(super) memory: Option<OwnedSemaphorePermit>,
    /// The requests to answer, as `(index of its record, byte range of its reply subject, request)`. The ranges refer to
    /// `replies`.
    requests: Vec<(usize, Range<usize>, Request)>,
    replies: String,
    /// `(index of the record, audit line)` for each record that purges messages.
    pub(super) audited: Vec<(usize, Entry)>,
}

/// A submitted batch whose result is pending. Dropping this value cancels the records that have not been passed to the
/// log yet.
pub struct Submitted {
    batch: Batch,
    pending: PendingWrite,
}

impl Batch {
    /// Attaches `request` to the most recently added record. Once that record's outcome is known, the client is
    /// answered on the subject `reply`.
    pub(super) fn register_last_request(&mut self, reply: &str, request: Request) {
        let place = self.replies.len()..self.replies.len() + reply.len();
        self.replies.push_str(reply);
        self.requests.push((self.records.len() - 1, place, request));
        self.bytes += reply.len() + size_of::<(usize, Range<usize>, Request)>();
    }

    /// Returns whether the batch has only acknowledgements that want no answer.
    pub fn has_only_unanswered_acks(&self) -> bool {
        let mut requests = self.requests.iter();
        self.replies.is_empty() && requests.all(|(.., request)| matches!(request, Request::Acknowledge(_)))
    }

    /// Returns whether committing the batch could change a message of `stream`. If `subject` is set, considers only the
    /// messages with that subject.
    pub fn may_change(&self, stream: &str, subject: Option<&str>) -> bool {
        let mut records = self.records.iter().filter(|record| *record.topic == *stream);
        records.any(|record| {
            let extras = record.extras();
            let is_plain = extras
                .stream_message
                .as_ref()
                .is_some_and(|message| message.rollup.is_none());
            subject.is_none() || !is_plain || extras.key.as_deref() == subject
        })
    }

    /// Queues the records for the leader. If there is no leader, waits for one up to the deadline `until`. Consecutive
    /// calls keep their order.
    pub async fn submit(mut self, session: &Session, until: Instant) -> Submitted {
        let write = Write {
            records: std::mem::take(&mut self.records),
            memory: self.memory.take(),
            is_followed: false,
            is_patient: true,
        };
        let pending = session.broker.submit(write, Route::Working(until)).await;
        Submitted { batch: self, pending }
    }
}

impl Submitted {
    /// Waits for the result, and calls `answer` with the reply subject of each request.
    pub async fn answer(self, session: &Session, mut answer: impl FnMut(&str, Answer<'_>)) {
        let Self { mut batch, pending } = self;
        let (result, _) = pending.result().await;
        for (at, entry) in batch.audited.drain(..) {
            entry.end(audit::record_audit_outcome(&result, at));
        }
        // If it is unknown whether the batch was committed, send no answer. The client then times out and retries with
        // the same id. An error would be wrong here: the client would conclude that nothing was stored.
        if result == PublishResult::Unknown {
            return;
        }
        let committed = ApiError::require_committed(result);
        for (at, reply, request) in &batch.requests {
            let outcomes = committed.as_ref().map(|all| &all[..=*at]).map_err(Clone::clone);
            let result = match (request, outcomes) {
                (Request::Acknowledge(_), Ok([.., PublishOutcome::TopicChanged { .. }])) => Answer::Accepted,
                (Request::Acknowledge(subject), Ok(_)) => Answer::NoConsumer(subject),
                // Send no error, because some clients treat any reply to an acknowledgement as a confirmation.
                (Request::Acknowledge(_), Err(_)) => continue,
                (Request::Store(target), outcomes) => {
                    let stored = outcomes.and_then(|all| store_result(session, target, all[*at]));
                    Answer::Stored(&target.quoted_name, stored)
                }
                (Request::Finish(target), outcomes) => {
                    let stored =
                        outcomes.and_then(|all| finish_result(session, target, all[at - 1], all[*at]));
                    Answer::Stored(&target.quoted_name, stored.map(|offset| (offset, false)))
                }
                (Request::Commit(target, id, size), outcomes) => {
                    match outcomes.and_then(|all| batch_result(session, target, &all[at + 1 - size..])) {
                        Ok(last) => Answer::Committed {
                            stream: &target.name,
                            id,
                            size: *size,
                            last,
                        },
                        Err(error) => Answer::Stored(&target.quoted_name, Err(error)),
                    }
                }
            };
            answer(&batch.replies[reply.clone()], result);
        }
    }
}

/// Returns the sequence of a message, and whether it is a duplicate.
fn store_result(
    session: &Session,
    target: &StreamTarget,
    outcome: PublishOutcome,
) -> Result<(u64, bool), ApiError> {
    match outcome {
        PublishOutcome::Published { offset, .. } => {
            increment(&session.counters().publishes);
            Ok((offset, false))
        }
        PublishOutcome::Duplicate { offset } => {
            increment(&session.counters().duplicates);
            Ok((offset, true))
        }
        refusal => Err(session.refusal(&target.name, refusal)),
    }
}

/// Returns the sequence number of a message that was stored in one commit with an acknowledgement. If the client has
/// repeated that request, returns the sequence number from the first attempt.
fn finish_result(
    session: &Session,
    target: &StreamTarget,
    of_ack: PublishOutcome,
    of_message: PublishOutcome,
) -> Result<u64, ApiError> {
    match (of_ack, of_message) {
        (PublishOutcome::Work(WorkOutcome::Repeated), PublishOutcome::Duplicate { offset }) => Ok(offset),
        (_, PublishOutcome::Duplicate { .. }) => Err(ApiError::ALREADY_STORED),
        (_, outcome @ PublishOutcome::Published { .. }) | (PublishOutcome::BatchRefused, outcome) => {
            Ok(store_result(session, target, outcome)?.0)
        }
        (refusal, _) => Err(session.refusal(&target.name, refusal)),
    }
}

/// Returns the sequence of the last message of an atomic batch.
fn batch_result(
    session: &Session,
    target: &StreamTarget,
    outcomes: &[PublishOutcome],
) -> Result<u64, ApiError> {
    if let Some(PublishOutcome::Published { offset, .. }) = outcomes.last() {
        increment_by(&session.counters().publishes, outcomes.len());
        return Ok(*offset);
    }
    let cause = outcomes
        .iter()
        .find(|outcome| **outcome != PublishOutcome::BatchRefused);
    Err(match cause.copied().unwrap_or(PublishOutcome::BatchRefused) {
        PublishOutcome::Duplicate { .. } | PublishOutcome::Conflict => {
            ApiError::new(400, 10201, "atomic publish batch contains duplicate message id")
        }
        refusal => session.refusal(&target.name, refusal),
    })
}
