//! Adds a job to a queue for each message of a conversation or a room. Gateways ask for that, so the jobs stop when no
//! gateway names the queue any more. Each job moves [the queue's position](wiber_state::AppQueues), and `apply` refuses it if
//! another node was faster.

mod due;

use std::time::Duration;

use tokio::time::timeout;
use wiber_protocol::{
    chat::{
        calls::Declined,
        op::{ChatChange, ChatOp, ChatOutcome, HEADER_QUIET},
        update::ChatUpdate,
    },
    job::JobOptions,
    job_op::HEADER_CONTENT_TYPE,
    line::{PublishCommand, PublishOptions},
    rpc::PublishOutcome,
};
use wiber_state::State;

use self::due::{Announcement, collect};
use super::{CallError, Calls, hidden::outcomes_of, rooms::refusal};
use crate::{delivery::results_topic::JSON_CONTENT_TYPE, rights::SubjectUse, session::AccessError};

/// How long a call waits for a message, and then for another gateway's call. Together they stay well below the time after
/// which a gateway gives up the connection that its users share.
const MAX_WAIT: Duration = Duration::from_secs(1);
const MAX_WAIT_FOR_TURN: Duration = Duration::from_millis(200);
const MAX_JOBS: u64 = 512;

impl Calls {
    pub(super) async fn announce_events(&self, queue: &str, limit: u64) -> Result<bool, CallError> {
        self.session.rights.check_follow(">")?;
        self.session.authorize(SubjectUse::publish(queue, None)).await?;
        let replica = self.replica()?;
        let has_events = |state: &State| state.app_queues.has_events(queue);
        if !has_events(&replica.state.read()) {
            self.update(queue, ChatUpdate::AnnounceEvents, has_events).await?;
        }
        self.announce(queue, limit).await
    }

    /// Returns whether there was anything to do.
    pub(super) async fn announce(&self, queue: &str, limit: u64) -> Result<bool, CallError> {
        self.session.rights.check_follow(">")?;
        self.session.authorize(SubjectUse::publish(queue, None)).await?;
        let replica = self.session.confirmed_replica().await?;
        let mut changes = replica.watermarks.conversations.changed.subscribe();
        let is_ready = |state: &State| state.app_queues.contains(queue) && state.is_queue(queue);
        if !is_ready(&replica.state.read()) || limit == 0 {
            if !self.session.strong_replica().await?.state.read().is_queue(queue) {
                return Err(Declined::NoQueue.into());
            }
            return self.change(queue, ChatChange::BeginAnnouncing, is_ready).await;
        }
        let is_due = || {
            let state = replica.state.read();
            let mut waiting = state.app_queues.waiting(queue, "");
            let has_work = waiting.any(|(name, _)| !state.restores.is_restoring(name))
                || state.app_queues.emptied(queue, "").next().is_some();
            has_work && !state.restores.is_restoring(queue)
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
            options.name = Some(job.name.to_owned());
            let mut message = writer.build_job_message(command, options).await?;
            message.set_body(job.body);
            message.chat_op = job.advance.map(ChatOp::Announce).map(Box::new);
            message.chat_role = job.role.map(Box::new);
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
