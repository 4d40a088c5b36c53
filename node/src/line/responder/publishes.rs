//! Answers publishes when their results are known.

use std::ops::RangeInclusive;

use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use wiber_broker::{
    observe::{
        counters::{count, count_many},
        trace::record_lamports,
    },
    write::PublishResult,
};
use wiber_protocol::{
    event::EventKind,
    group_op::{GroupAction, GroupOp},
    line::{LineError, Reply, WorkRefusal, WorkReply},
    rpc::PublishOutcome,
    stream_op::StreamRefusal,
    work_op::{Receipt, Verdict, WorkOp, WorkOutcome},
};

use super::{
    super::named::{Named, Request},
    Disconnected, PublishStep, Queued, Responder,
};

const TOPIC_BUSY: &str =
    "the topic is being deleted or has just had its last message, or too many purges are running: try again";

impl Responder {
    /// Waits for the result of commands that were submitted together, and then answers them. In the meantime, the
    /// client still receives the records of its subscriptions.
    pub(super) async fn publish(
        &mut self,
        step: PublishStep,
        deliveries: &mut mpsc::Receiver<Queued>,
    ) -> Result<(), Disconnected> {
        let PublishStep {
            named,
            pending,
            is_followed,
        } = step;
        self.listed.facts.lock().sent += named.len() as u64;
        let mut waiting = std::pin::pin!(pending.result());
        let (result, elapsed) = loop {
            if let Some(result) = waiting.as_mut().now_or_never() {
                break result;
            }
            // Send the answers to earlier commands now, because this commit may take long.
            self.flush().await?;
            tokio::select! {
                biased;
                result = &mut waiting => break result,
                Some(delivery) = deliveries.recv() => self.deliver(delivery)?,
            }
        };
        // Refusals are left out: they are fast, and would make an outage look like low latency.
        if matches!(
            result,
            PublishResult::Committed(_) | PublishResult::Forwarded(_) | PublishResult::Unknown
        ) {
            let times = &self.clients.broker.counters().publish_times;
            times.record_many(elapsed, named.len() as u64);
        }
        self.answer_publishes(&named, result, is_followed);
        Ok(())
    }

    fn answer_publishes(&mut self, named: &Named, result: PublishResult, is_followed: bool) {
        let counters = self.clients.broker.counters().clone();
        let (outcomes, forwarded) = match result {
            PublishResult::Committed(outcomes) => (outcomes, false),
            PublishResult::Forwarded(outcomes) => {
                count_many(&counters.forwarded, named.len());
                (outcomes, true)
            }
            PublishResult::NoRoom => {
                let reason = "the leader's disk is full, or those of its followers: nothing was published";
                return self.for_each(named, |_| Reply::Unavailable { reason });
            }
            PublishResult::NotLeader => {
                let replica = self.clients.broker.replica();
                let reason = replica.and_then(|replica| replica.out_of_service());
                return self.for_each(named, |_| match &reason {
                    Some(reason) => Reply::Unavailable { reason },
                    None => Reply::NotLeader,
                });
            }
            PublishResult::Unreachable(member) => {
                return self.for_each(named, |_| Reply::Redirect {
                    host: &member.host,
                    port: member.port,
                });
            }
            PublishResult::Unknown => {
                count_many(&counters.timeouts, named.len());
                return self.for_each(named, |_| Reply::TimeoutWaitingCommit);
            }
        };
        let mut records = named.requests().zip(named.iter()).zip(outcomes.iter().copied());
        while let Some(((request, (topic, id)), outcome)) = records.next() {
            match request {
                Some(Request::Work(op)) => self.answer_work(topic, op, outcome),
                Some(Request::Finish(group, count)) => {
                    for ((request, (to, id)), of_message) in records.by_ref().take(*count) {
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
                            _ => self.refuse_change(topic, group, outcome),
                        }
                    }
                }
                _ => self.answer_publish(request, topic, id, outcome, forwarded),
            }
        }
        // Many subscribers can use up all permits. The answers to followed publishes are few, and need none.
        if is_followed || self.clients.broker.trace().allow_local(EventKind::Deliver) {
            self.clients.broker.trace().local(EventKind::Deliver, 0, |event| {
                event.records = u32::try_from(named.len()).ok();
                event.record_lamports = record_lamports(&outcomes);
                let stored = named
                    .iter()
                    .zip(&outcomes)
                    .filter_map(|((topic, _), outcome)| match outcome {
                        PublishOutcome::Published { offset, .. } => Some((topic, *offset)),
                        _ => None,
                    });
                (event.topic, event.offset) = stored
                    .last()
                    .map(|(topic, offset)| (topic.to_owned(), offset))
                    .unzip();
                event.detail = named
                    .iter()
                    .next()
                    .map(|(topic, id)| format!("answered {topic} {id}"));
            });
        }
    }

    fn answer_work(&mut self, topic: &str, op: &WorkOp, outcome: PublishOutcome) {
        let (group, out) = (&op.group, &mut self.out);
        let (PublishOutcome::Work(WorkOutcome::Done(timeout_ms)), Some((Receipt { offset, .. }, verdict))) =
            (outcome, op.answer())
        else {
            return self.refuse_change(topic, group, outcome);
        };
        match verdict {
            Verdict::Ack => Reply::Acked { topic, group, offset }.write(out),
            Verdict::Nack { .. } | Verdict::Unsent => Reply::Nacked { topic, group, offset }.write(out),
            Verdict::Extend => WorkReply::Extended(timeout_ms).write(out),
            Verdict::Reject { .. } => WorkReply::Rejected(offset).write(out),
        }
    }

    fn answer_publish(
        &mut self,
        request: Option<&Request>,
        topic: &str,
        id: &str,
        outcome: PublishOutcome,
        forwarded: bool,
    ) {
        let counters = self.clients.broker.counters();
        let is_new_verb = request.is_some();
        if forwarded {
            self.own_writes.remember(topic, outcome);
        }
        let replica = || self.clients.broker.replica();
        let limits = || {
            replica()
                .map(|replica| replica.state().cluster_limits())
                .unwrap_or_default()
        };
        let reason;
        let reply = match outcome {
            PublishOutcome::Published { offset, lamport } => {
                count(&counters.publishes);
                if forwarded && !is_new_verb {
                    Reply::Redirected { id }
                } else {
                    Reply::Published {
                        id,
                        offset: Some(offset),
                        logical_time: Some(lamport),
                    }
                }
            }
            PublishOutcome::Delayed => {
                count(&counters.publishes);
                Reply::Delayed { id }
            }
            PublishOutcome::Duplicate { offset: 0 } => {
                count(&counters.duplicates);
                Reply::Delayed { id }
            }
            PublishOutcome::Duplicate { offset } => {
                count(&counters.duplicates);
                let offset = is_new_verb.then_some(offset);
                Reply::Duplicate { id, offset }
            }
            PublishOutcome::Conflict => {
                count(&counters.conflicts);
                Reply::IdConflict { id }
            }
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
            PublishOutcome::NeedsFormat2 => {
                reason = replica()
                    .map(|replica| replica.format_refusal(2))
                    .unwrap_or_default();
                Reply::Unavailable { reason: &reason }
            }
            PublishOutcome::TopicChanged { removed } => topic_reply(topic, request, removed),
            PublishOutcome::NoSuchTopic => Reply::NoSuchTopic { topic },
            PublishOutcome::TopicExists => Reply::TopicExists { topic },
            PublishOutcome::DeleteDenied => Reply::DeleteDenied { topic },
            PublishOutcome::TopicBusy => Reply::Unavailable { reason: TOPIC_BUSY },
            PublishOutcome::NotDelayed => match request {
                Some(Request::Cancel(id)) => Reply::NotDelayed { id },
                _ => Reply::NotDelayed { id },
            },
            PublishOutcome::GroupChanged | PublishOutcome::NoSuchGroup | PublishOutcome::OutOfGroupRange => {
                match request {
                    Some(Request::Group(op)) => group_reply(topic, op, outcome),
                    // These outcomes occur only for changes of a group.
                    _ => Reply::TimeoutWaitingCommit,
                }
            }
            PublishOutcome::Stream(StreamRefusal::WorkQueueNeedsKeys) => {
                return LineError::NEEDS_KEY.write(&mut self.out);
            }
            // Only other kinds of records have these outcomes. A sweep that is still going is stuck.
            PublishOutcome::Stream(_)
            | PublishOutcome::Sweeping { .. }
            | PublishOutcome::TooManyGroups
            | PublishOutcome::NeedsFormat3
            | PublishOutcome::Work(_) => Reply::TimeoutWaitingCommit,
        };
        reply.write(&mut self.out);
    }

    fn for_each<'a>(&mut self, named: &'a Named, reply: impl Fn(&'a str) -> Reply<'a>) {
        let answered = named
            .requests()
            .zip(named.iter())
            .filter(|(request, _)| !matches!(request, Some(Request::Finish(..))));
        for (_, (_, id)) in answered {
            reply(id).write(&mut self.out);
        }
    }
}

/// Returns the answer to a change of a topic that is in effect.
fn topic_reply<'a>(topic: &'a str, request: Option<&'a Request>, removed: u64) -> Reply<'a> {
    match request {
        Some(Request::CreateTopic) => Reply::TopicCreated { topic },
        Some(Request::SetTopic) => Reply::TopicSet { topic, removed },
        Some(Request::PurgeTopic) => Reply::TopicPurged { topic, removed },
        Some(Request::DeleteTopic) => Reply::TopicDeleted { topic, removed },
        Some(Request::Cancel(id)) => Reply::Cancelled { id },
        // Other requests never have this outcome.
        None | Some(Request::Publish | Request::Group(_) | Request::Work(_) | Request::Finish(..)) => {
            Reply::TimeoutWaitingCommit
        }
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
