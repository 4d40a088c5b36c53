//! Answers publishes when their results are known.

use std::ops::RangeInclusive;

use tokio::sync::mpsc;
use wiber_broker::{RecordNames, Request, Submitted, Unavailable, write::PublishResult};
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    job::Stepped,
    job_op::JobOutcome,
    jobs::QUEUE_GROUP,
    line::{JobReply, LineError, Reply, WorkRefusal, WorkReply},
    revocation::REVOKED_REASON,
    rpc::PublishOutcome,
    stream_op::StreamRefusal,
    work_op::{Receipt, Verdict, WorkOp, WorkOutcome},
};

use super::{BatchStart, Disconnected, Responder};
use crate::line::{pages::QueuedPage, refusals};

const TOPIC_BUSY: &str = "the topic is being deleted or restored, or has just had its last message, or too many purges are running: try again";

/// A record after its commit: `((request, (topic, id)), outcome)`.
type CommittedRecord<'a> = ((Option<&'a Request>, (&'a str, &'a str)), PublishOutcome);

impl Responder<'_> {
    /// Waits for the result of commands that were submitted together, and then answers them. In the meantime, the
    /// client still receives the records of its subscriptions.
    pub(super) async fn publish(
        &mut self,
        submitted: Submitted,
        heads: &[BatchStart],
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        let (named, result) = self
            .wait_delivering(self.session.result(submitted), deliveries)
            .await?;
        self.answer_publishes(&named, heads, result);
        Ok(())
    }

    pub(super) fn answer_publishes(
        &mut self,
        named: &RecordNames,
        mut heads: &[BatchStart],
        result: PublishResult,
    ) {
        self.listed.facts.lock().sent += named.len() as u64;
        let (outcomes, forwarded) = match result {
            PublishResult::Committed(outcomes) => (outcomes, false),
            PublishResult::Forwarded(outcomes) => (outcomes, true),
            PublishResult::NoRoom => {
                let reason = "the leader's disk is full, or those of its followers: nothing was published";
                return self.reply_to_each_record(named, heads, |_| Reply::Unavailable { reason });
            }
            PublishResult::NotLeader => {
                let serving = self.session.check_serving();
                return self.reply_to_each_record(named, heads, |_| match &serving {
                    Err(Unavailable::OutOfService(reason)) => Reply::Unavailable { reason },
                    _ => Reply::NotLeader,
                });
            }
            PublishResult::Unreachable(member) => {
                return self.reply_to_each_record(named, heads, |_| Reply::Redirect {
                    host: &member.host,
                    port: member.port,
                });
            }
            PublishResult::Unknown => {
                return self.reply_to_each_record(named, heads, |_| Reply::TimeoutWaitingCommit);
            }
        };
        let mut records = named.requests().zip(named.iter()).zip(outcomes).enumerate();
        while let Some((at, ((request, (topic, id)), outcome))) = records.next() {
            self.answer_batch_line(&mut heads, at);
            match request {
                Some(Request::Note) => {}
                Some(Request::Step(queue, count)) => {
                    let messages: Vec<_> = records
                        .by_ref()
                        .take(*count)
                        .map(|(_, message)| message)
                        .collect();
                    self.answer_step(queue, outcome, &messages, forwarded);
                }
                Some(Request::Work(op)) => self.answer_work(topic, op, outcome),
                Some(Request::Finish(group, count)) => {
                    for (_, ((request, (to, id)), of_message)) in records.by_ref().take(*count) {
                        match (outcome, of_message) {
                            (PublishOutcome::BatchRefused, PublishOutcome::Duplicate { .. }) => {
                                WorkRefusal::AlreadyStored.write(id, &mut self.out);
                            }
                            (
                                PublishOutcome::BatchRefused
                                | PublishOutcome::Work(WorkOutcome::Done(_) | WorkOutcome::Repeated),
                                _,
                            ) => {
                                self.answer_publish(request, to, id, of_message, forwarded);
                            }
                            _ => refusals::write_group_change_refusal(
                                outcome,
                                (topic, group),
                                self.session,
                                &mut self.out,
                            ),
                        }
                    }
                }
                _ => self.answer_publish(request, topic, id, outcome, forwarded),
            }
        }
    }

    /// Sends one answer line for a job's step and all the messages that came with it.
    ///
    /// If a message is refused because of its id, the line names that id. If the id is ambiguous, the line ends with
    /// the message's position.
    fn answer_step(
        &mut self,
        queue: &str,
        outcome: PublishOutcome,
        messages: &[CommittedRecord<'_>],
        forwarded: bool,
    ) {
        // Find the first message that was refused for its own fault, and not just because its batch was. If the outcome
        // is `BatchRefused`, this message is the cause.
        let cause = messages
            .iter()
            .position(|(_, of_message)| is_refusal_cause(*of_message));
        let position = match (outcome, cause) {
            (PublishOutcome::Published { .. }, _) => {
                return JobReply::Step(Stepped::Stored).write(&mut self.out);
            }
            (PublishOutcome::Job(JobOutcome::Stepped(answer)), _) => {
                return JobReply::Step(answer).write(&mut self.out);
            }
            (PublishOutcome::BatchRefused, Some(at)) => {
                let ((request, (topic, id)), refusal) = messages[at];
                self.answer_publish(request, topic, id, refusal, forwarded);
                let with_id = messages
                    .iter()
                    .filter(|((_, (_, other)), _)| *other == id)
                    .count();
                cause.filter(|_| {
                    with_id > 1 && matches!(refusal, PublishOutcome::Conflict | PublishOutcome::Expired)
                })
            }
            _ => {
                refusals::write_group_change_refusal(
                    outcome,
                    (queue, QUEUE_GROUP),
                    self.session,
                    &mut self.out,
                );
                cause.filter(|_| matches!(outcome, PublishOutcome::Job(JobOutcome::StepRefused(_))))
            }
        };
        if let Some(at) = position {
            self.out.pop();
            self.out
                .extend_from_slice(format!(" (message {at})\n").as_bytes());
        }
    }

    fn answer_work(&mut self, topic: &str, op: &WorkOp, outcome: PublishOutcome) {
        let (group, out) = (&op.group, &mut self.out);
        let (PublishOutcome::Work(WorkOutcome::Done(timeout_ms)), Some((Receipt { offset, .. }, verdict))) =
            (outcome, op.answer())
        else {
            return refusals::write_group_change_refusal(outcome, (topic, group), self.session, out);
        };
        match verdict {
            Verdict::Ack => Reply::Acked { topic, group, offset }.write(out),
            Verdict::Nack { .. } | Verdict::Unsent => Reply::Nacked { topic, group, offset }.write(out),
            Verdict::Defer { .. } => WorkReply::Deferred(offset).write(out),
            Verdict::Extend => WorkReply::Extended(timeout_ms).write(out),
            Verdict::Reject { .. } => WorkReply::Rejected(offset).write(out),
        }
    }

    /// Writes the answer to an enqueue. Returns false, and writes nothing, for a refusal that is not specific to jobs.
    fn answer_enqueue(&mut self, queue: &str, id: &str, outcome: PublishOutcome) -> bool {
        match (self.session.enqueue_answer(queue, id, outcome), outcome) {
            (Some(job), _) => JobReply::Enqueued(job).write(&mut self.out),
            (None, PublishOutcome::NoSuchGroup | PublishOutcome::Work(_) | PublishOutcome::Job(_)) => {
                refusals::write_group_change_refusal(
                    outcome,
                    (queue, QUEUE_GROUP),
                    self.session,
                    &mut self.out,
                );
            }
            _ => return false,
        }
        true
    }

    fn answer_publish(
        &mut self,
        request: Option<&Request>,
        topic: &str,
        id: &str,
        outcome: PublishOutcome,
        forwarded: bool,
    ) {
        // An `ENQUEUE` with `--sole` arrives here as `Request::Publish`. Recognise it by a refusal that only jobs can
        // get, and answer it as an `ENQUEUE`.
        let is_sole_refused = request == Some(&Request::Publish)
            && matches!(outcome, PublishOutcome::NoSuchGroup | PublishOutcome::Job(_));
        if (request == Some(&Request::Enqueue) || is_sole_refused) && self.answer_enqueue(topic, id, outcome)
        {
            return;
        }
        let (is_new_verb, limits) = (request.is_some(), || self.session.limits());
        let reason;
        let reply = match outcome {
            PublishOutcome::Published { .. } if forwarded && !is_new_verb => Reply::Redirected { id },
            PublishOutcome::Published { offset, lamport } => Reply::Published {
                id,
                offset: Some(offset),
                logical_time: Some(lamport),
            },
            PublishOutcome::Delayed | PublishOutcome::Duplicate { offset: 0 } => Reply::Delayed { id },
            PublishOutcome::Duplicate { offset } => {
                let offset = is_new_verb.then_some(offset);
                Reply::Duplicate { id, offset }
            }
            PublishOutcome::Conflict => Reply::IdConflict { id },
            PublishOutcome::Expired => Reply::IdExpired { id },
            PublishOutcome::OffsetMismatch { end } => Reply::OffsetMismatch { end },
            PublishOutcome::KeyMismatch { offset } => Reply::KeyMismatch { offset },
            PublishOutcome::TopicFull => Reply::TopicFull { topic },
            PublishOutcome::BatchRefused => Reply::BatchRefused { id },
            PublishOutcome::TooManyTopics => Reply::TooManyTopics { max: limits().topics },
            PublishOutcome::TooManyTracked => Reply::TooManyTracked {
                max: limits().tracked_records,
            },
            PublishOutcome::TooManyDelayed => Reply::TooManyDelayed {
                max: limits().delayed_records,
            },
            PublishOutcome::NoMemory => {
                return refusals::write_memory_refusal(&self.session.memory_refusal(), &mut self.out);
            }
            PublishOutcome::NeedsFormat(format) => {
                reason = self.session.format_refusal(format);
                Reply::Unavailable { reason: &reason }
            }
            PublishOutcome::TopicChanged { removed } => topic_reply(topic, request, removed),
            PublishOutcome::NoSuchTopic => Reply::NoSuchTopic { topic },
            PublishOutcome::TopicExists => Reply::TopicExists { topic },
            PublishOutcome::DeleteDenied => Reply::DeleteDenied { topic },
            PublishOutcome::SenderRevoked => Reply::Unavailable {
                reason: REVOKED_REASON,
            },
            PublishOutcome::TopicBusy => Reply::Unavailable { reason: TOPIC_BUSY },
            PublishOutcome::NotDelayed => match request {
                Some(Request::Cancel(id)) => Reply::NotDelayed { id },
                _ => Reply::NotDelayed { id },
            },
            PublishOutcome::GroupChanged | PublishOutcome::NoSuchGroup | PublishOutcome::OutOfGroupRange => {
                match request {
                    Some(Request::Group(op)) => group_reply(topic, op, outcome),
                    // Unexpected: these outcomes occur only for changes of a group. Report the result as unknown.
                    _ => Reply::TimeoutWaitingCommit,
                }
            }
            PublishOutcome::Stream(StreamRefusal::WorkQueueNeedsKeys) => {
                return LineError::NEEDS_KEY.write(&mut self.out);
            }
            PublishOutcome::Work(_) | PublishOutcome::Chat(_) if let Some(Request::Group(op)) = request => {
                return refusals::write_group_change_refusal(
                    outcome,
                    (topic, &op.group),
                    self.session,
                    &mut self.out,
                );
            }
            // Report the result as unknown. Here, `Sweeping` means that a long deletion is stuck. The remaining
            // outcomes should not occur for this kind of record.
            PublishOutcome::Stream(_)
            | PublishOutcome::Sweeping { .. }
            | PublishOutcome::Schedule(_)
            | PublishOutcome::Revoked
            | PublishOutcome::Chat(_)
            | PublishOutcome::Job(_)
            | PublishOutcome::TooManyGroups
            | PublishOutcome::Work(_) => Reply::TimeoutWaitingCommit,
        };
        reply.write(&mut self.out);
    }

    fn reply_to_each_record<'a>(
        &mut self,
        named: &'a RecordNames,
        mut heads: &[BatchStart],
        reply: impl Fn(&'a str) -> Reply<'a>,
    ) {
        let mut records = named.requests().zip(named.iter()).enumerate();
        while let Some((at, (request, (_, id)))) = records.next() {
            if let Some(Request::Step(_, count)) = request {
                records.by_ref().take(*count).for_each(drop);
            }
            self.answer_batch_line(&mut heads, at);
            if !matches!(request, Some(Request::Finish(..) | Request::Note)) {
                reply(id).write(&mut self.out);
            }
        }
    }

    /// If a batch starts at record number `at`, writes the answer to its `BATCH` line. `heads` lists the batches that
    /// are not answered yet.
    fn answer_batch_line(&mut self, heads: &mut &[BatchStart], at: usize) {
        if let [(first, count), later @ ..] = *heads
            && *first == at
        {
            Reply::Batch { count: *count }.write(&mut self.out);
            *heads = later;
        }
    }
}

/// Returns whether a message with this outcome caused its batch to be refused. That is false for a duplicate job, and
/// for a message that was refused only as part of the batch.
fn is_refusal_cause(outcome: PublishOutcome) -> bool {
    !matches!(
        outcome,
        PublishOutcome::BatchRefused
            | PublishOutcome::Job(JobOutcome::Repeated { .. } | JobOutcome::Kept { .. })
    )
}

/// Returns the answer to a successful change of a topic.
fn topic_reply<'a>(topic: &'a str, request: Option<&'a Request>, removed: u64) -> Reply<'a> {
    match request {
        Some(Request::CreateTopic) => Reply::TopicCreated { topic },
        Some(Request::SetTopic) => Reply::TopicSet { topic, removed },
        Some(Request::PurgeTopic) => Reply::TopicPurged { topic, removed },
        Some(Request::DeleteTopic) => Reply::TopicDeleted { topic, removed },
        Some(Request::Cancel(id)) => Reply::Cancelled { id },
        // Unexpected: the other requests never have the outcome of a changed topic.
        None
        | Some(
            Request::Publish
            | Request::Enqueue
            | Request::Note
            | Request::Group(_)
            | Request::Work(_)
            | Request::Step(..)
            | Request::Finish(..),
        ) => Reply::TimeoutWaitingCommit,
    }
}

/// Returns the answer to a change of a group.
fn group_reply<'a>(topic: &'a str, op: &'a GroupOp, outcome: PublishOutcome) -> Reply<'a> {
    let group = &op.group;
    let last = |offsets: &[RangeInclusive<u64>]| offsets.last().map_or(0, |range| *range.end());
    match (outcome, &op.action) {
        (PublishOutcome::NoSuchGroup, _) => Reply::NoSuchGroup { topic, group },
        (PublishOutcome::OutOfGroupRange, GroupAction::Ack { offsets }) => Reply::NotDelivered {
            offset: last(offsets),
        },
        (_, GroupAction::Ack { offsets }) => Reply::Acked {
            topic,
            group,
            offset: last(offsets),
        },
        (_, GroupAction::Seek { next_offset }) => Reply::GroupMoved {
            topic,
            group,
            next_offset: *next_offset,
        },
        _ => Reply::GroupDeleted { topic, group },
    }
}
