//! Adds a job to a queue for each message of a conversation or a room. Gateways ask for that, so the jobs stop when no
//! gateway names the queue any more. Each job moves [the queue's position](wiber_state::AppQueues), and `apply` refuses it if
//! another node was faster.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::timeout;
use wiber_protocol::{
    chat::{
        calls::Declined,
        message::{Envelope, EventKind},
        op::{ANNOUNCEMENT_JOB, Advance, ChatChange, ChatOp, ChatOutcome, HEADER_QUIET},
    },
    job::JobOptions,
    job_op::HEADER_CONTENT_TYPE,
    line::{PublishCommand, PublishOptions},
    rpc::PublishOutcome,
};
use wiber_state::{Committed, Query, Start};

use super::{CallError, Calls, hidden::outcomes_of, rooms::refusal, summaries::cost_of};
use crate::{
    delivery::released_results::JSON_CONTENT_TYPE,
    read::{fetch::FetchError, visit::Direction},
    replica::Replica,
    rights::SubjectUse,
    session::AccessError,
};

/// How long a call waits for a message, and then for another gateway's call. Together they stay well below the time after
/// which a gateway gives up the connection that its users share.
const MAX_WAIT: Duration = Duration::from_secs(1);
const MAX_WAIT_FOR_TURN: Duration = Duration::from_millis(200);
/// One call reads records of at most this cost, so that large messages do not make it time out.
const MAX_COST: u64 = 4_096;
const MAX_JOBS: u64 = 512;

struct Announcement {
    lamport: u64,
    advance: Advance,
    body: Bytes,
    is_quiet: bool,
}

/// The jobs that are due, and the moves over offsets that get none.
#[derive(Default)]
struct Due {
    jobs: Vec<Announcement>,
    passes: Vec<Advance>,
    cost: u64,
}

impl Due {
    fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.passes.is_empty()
    }

    fn is_full(&self, limit: u64) -> bool {
        (self.jobs.len() + self.passes.len()) as u64 >= limit || self.cost >= MAX_COST
    }

    /// Adds the messages from `next.from` to just before `next.to`, as far as there is room.
    async fn add(&mut self, replica: &Replica, mut next: Advance, limit: u64) -> Result<(), FetchError> {
        let channel = next.channel.clone();
        let query = Query {
            end: next.to,
            created_index: Some(next.created),
            ..Query::new(&channel, Start::AtLeast(next.from))
        };
        let mut visit = |message: Committed| {
            self.cost += cost_of(&message);
            let envelope = Envelope::from(&message.record);
            if envelope
                .event
                .is_none_or(|event| event.kind != EventKind::Deleted)
            {
                let data = serde_json::json!({"channel": &*channel, "offset": message.offset, "user": envelope.person()});
                self.jobs.push(Announcement {
                    lamport: message.lamport,
                    advance: Advance {
                        to: message.offset + 1,
                        ..next.clone()
                    },
                    body: data.to_string().into(),
                    is_quiet: envelope.is_quiet,
                });
                next.from = message.offset + 1;
            }
            if !self.is_full(limit) {
                return ControlFlow::Continue(());
            }
            next.to = message.offset + 1;
            ControlFlow::Break(())
        };
        match replica.visit(query, Direction::Forwards, &mut visit).await {
            Ok(()) => self.passes.extend((next.from < next.to).then_some(next)),
            // The topic has been replaced, and has lost its position.
            Err(FetchError::OutOfRange { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Calls {
    /// Returns whether there was anything to do.
    pub(super) async fn announce(&self, queue: &str, limit: u64) -> Result<bool, CallError> {
        self.session.rights.check_follow(">")?;
        self.session.authorize(SubjectUse::publish(queue, None)).await?;
        self.replica_with_rooms().await?;
        let replica = self.session.confirmed_replica().await?;
        let mut changes = replica.watermarks.conversations.changed.subscribe();
        let is_ready = |state: &wiber_state::State| state.app_queues.contains(queue) && state.is_queue(queue);
        if !is_ready(&replica.state.read()) || limit == 0 {
            if !self.session.strong_replica().await?.state.read().is_queue(queue) {
                return Err(Declined::NoQueue.into());
            }
            return self.change(queue, ChatChange::BeginAnnouncing, is_ready).await;
        }
        let is_due = || {
            replica
                .state
                .read()
                .app_queues
                .waiting(queue, "")
                .next()
                .is_some()
        };
        if !is_due() && (timeout(MAX_WAIT, changes.changed()).await.is_err() || !is_due()) {
            return Ok(false);
        }
        // The calls of several gateways take turns, so that they do not propose the same jobs.
        let Ok(mut last_topic) = timeout(
            MAX_WAIT_FOR_TURN,
            replica.watermarks.conversations.announced.lock(),
        )
        .await
        else {
            return Ok(false);
        };
        let due = collect(&replica, queue, &mut last_topic, limit.min(MAX_JOBS)).await?;
        let has_work = !due.is_empty();
        self.commit_jobs(queue, due.jobs).await?;
        if !due.passes.is_empty() {
            let passes = due
                .passes
                .into_iter()
                .map(|pass| self.change_record(queue, ChatChange::Pass(pass)));
            self.session.commit_change(&replica, passes.collect()).await?;
        }
        if has_work && self.other_leader().is_some() {
            self.session.strong_replica().await?;
        }
        Ok(has_work)
    }

    async fn commit_jobs(&self, queue: &str, mut jobs: Vec<Announcement>) -> Result<(), CallError> {
        jobs.sort_by_key(|job| job.lamport);
        let mut writer = self.session.writer();
        for job in jobs {
            let mut headers = vec![(HEADER_CONTENT_TYPE.to_owned(), JSON_CONTENT_TYPE.to_owned())];
            headers.extend(job.is_quiet.then(|| (HEADER_QUIET.to_owned(), "true".to_owned())));
            let command = PublishCommand {
                topic: queue,
                body_bytes: job.body.len() as u64,
                id: None,
                headers,
                expect: None,
                options: PublishOptions::default(),
            };
            let mut options = JobOptions::default();
            options.name = Some(ANNOUNCEMENT_JOB.to_owned());
            let mut message = writer.build_job_message(command, options).await?;
            message.set_body(job.body);
            message.chat_op = Some(Box::new(ChatOp::Announce(job.advance)));
            writer.publish(message);
        }
        if writer.is_empty() {
            return Ok(());
        }
        let (_, result) = self
            .session
            .result(writer.submit().await.ok_or(AccessError::NotLeader)?)
            .await;
        outcomes_of(result)?
            .into_iter()
            .try_for_each(|outcome| match outcome {
                PublishOutcome::Published { .. } | PublishOutcome::Chat(ChatOutcome::Outdated) => Ok(()),
                outcome => Err(refusal(outcome)),
            })
    }
}

/// Goes round the topics with waiting messages, beginning after `last_topic`, so that a busy one starves no other.
async fn collect(
    replica: &Replica,
    queue: &str,
    last_topic: &mut Arc<str>,
    limit: u64,
) -> Result<Due, FetchError> {
    let waiting: Vec<_> = {
        let state = replica.state.read();
        let earlier = (state.app_queues.waiting(queue, "")).take_while(|(name, _)| **name <= *last_topic);
        let round = state.app_queues.waiting(queue, last_topic).chain(earlier);
        let advances = round.filter_map(|(name, from)| {
            let topic = state.topics.existing(name)?;
            Some(Advance {
                channel: name.clone(),
                created: topic.created_index,
                from,
                to: topic.high_watermark + 1,
            })
        });
        advances.take(usize::try_from(limit).unwrap_or(1)).collect()
    };
    let (mut due, mut failure) = (Due::default(), None);
    for next in waiting {
        if due.is_full(limit) {
            break;
        }
        *last_topic = next.channel.clone();
        // A topic that cannot be read must not hold up the others.
        failure = failure.or(due.add(replica, next, limit).await.err());
    }
    failure.filter(|_| due.is_empty()).map_or(Ok(due), Err)
}
