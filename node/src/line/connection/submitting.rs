//! Collects the messages that a client publishes, and submits them to the leader in batches.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    event::EventKind,
    group_op::{GroupAction, GroupOp},
    record::Record,
};

use super::{
    super::{
        named::Named,
        responder::{PublishStep, Step},
    },
    Reader,
};
use crate::{
    clock::Moment,
    leadership::Leader,
    publish::{Forward, PublishResult, Stamper, Submission},
    timings::COMMIT_TIMEOUT,
};

/// A batch is submitted when it reaches this number of records or bytes.
const SUBMISSION_RECORDS: usize = 512;
const SUBMISSION_BYTES: usize = 256 << 10;

impl Reader {
    /// Creates a record with the current time and adds it to the next batch.
    pub(super) fn publish(&mut self, topic: &str, make: impl FnOnce(&Stamper, &Moment, Arc<str>) -> Record) {
        if *self.topic != *topic {
            self.topic = topic.into();
        }
        let stamper = &self.clients.stamper;
        let moment = self.moment.get_or_insert_with(|| stamper.moment());
        let record = make(stamper, moment, Arc::clone(&self.topic));
        if self.clients.trace.allow_local(EventKind::Publish) {
            self.clients.trace.local(EventKind::Publish, 0, |event| {
                event.records = Some(1);
                event.topic = Some(topic.to_owned());
                event.detail = Some(format!("{} {}", record.topic, record.id));
            });
        }
        self.waiting_bytes += record.size_bytes();
        self.waiting.push(record);
    }

    pub(super) async fn submit_if_full(&mut self) -> Option<()> {
        if self.waiting.len() >= SUBMISSION_RECORDS || self.waiting_bytes >= SUBMISSION_BYTES {
            self.submit().await
        } else {
            Some(())
        }
    }

    /// Submits the collected messages, then gives the next command's `step` to the responder.
    pub(super) async fn step(&mut self, step: Step) -> Option<()> {
        self.submit().await?;
        self.steps.send(step).await.ok()
    }

    /// Submits the collected messages. The responder answers the client when the results are known.
    pub(super) async fn submit(&mut self) -> Option<()> {
        if self.waiting.is_empty() {
            return Some(());
        }
        let bytes = std::mem::take(&mut self.waiting_bytes);
        self.moment = None;
        let permit = self.clients.memory_budget.for_publishes(bytes).await?;
        let records = std::mem::take(&mut self.waiting);
        let named = Named::of(&records);
        let replica = self.clients.serving().ok();
        let leader = replica
            .as_ref()
            .map_or(Leader::Unknown, |replica| replica.leader());
        let term = match leader {
            Leader::Own { term } | Leader::Other { term, .. } => term,
            Leader::Unknown => 0,
        };
        let (mut submission, result) = Submission::new(term, records);
        submission.memory = Some(permit);
        submission.is_followed = self.clients.trace.follow_submission();
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        // If the client does not read its answers, the responder's queue fills up, and the node stops reading from the
        // client.
        let step = Step::Publish(PublishStep {
            named,
            result,
            deadline,
            is_followed: submission.is_followed,
        });
        self.steps.send(step).await.ok()?;
        let Some(replica) = replica else {
            drop(submission.reply.send(PublishResult::NotLeader));
            return Some(());
        };
        // If the leader's queue stays full until the deadline, the records are dropped, and the client gets the answer
        // `timeout_waiting_commit`.
        let queued = async {
            match leader {
                Leader::Own { .. } => {
                    let acks = acks_by_group(&submission.records);
                    replica.publisher.lead(submission).await;
                    for ((topic, group), offsets) in acks {
                        self.clients
                            .coordinators
                            .expect_acks(term, (&topic, &group), offsets);
                    }
                }
                Leader::Other { id, member, .. } => {
                    let forward = Forward {
                        leader: id,
                        member,
                        submission,
                    };
                    replica.publisher.forward(forward).await;
                }
                Leader::Unknown => drop(submission.reply.send(PublishResult::NotLeader)),
            }
        };
        drop(timeout_at(deadline, queued).await);
        Some(())
    }
}

/// Returns the offsets that `records` acknowledge, by topic and group.
fn acks_by_group(records: &[Record]) -> BTreeMap<(Arc<str>, String), Vec<RangeInclusive<u64>>> {
    let mut acks: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in records {
        if let Some(GroupOp {
            group,
            action: GroupAction::Ack { offsets },
        }) = &record.group_op
        {
            let key = (record.topic.clone(), group.clone());
            acks.entry(key).or_default().extend(offsets.iter().cloned());
        }
    }
    acks
}
