//! An operator's requests for the jobs of a group: list, pause, run and cancel them, and configure their lanes.

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    group_op::nats_consumer,
    jobs::{JobList, JobQuery, JobsToCancel, JobsToRun},
    lanes::LaneList,
    line::{Consistency, GroupName, JobsCommand, WorkRefusal, WorkReply},
    progress::Harm,
    settings::{LaneChanges, LaneConfig},
};

use super::{Group, WorkError};
use crate::{
    Client, ReadError,
    attempts::{Idempotency, Outcome},
    dialer::ConnectionPurpose,
    link::{Answer, Link},
    reasons::Reason,
};

impl Group {
    /// Counts the jobs by state, and lists one page of them, with a strong read.
    ///
    /// If no group has this handle's name, the request applies to the NATS consumer with that name. To select a NATS
    /// consumer explicitly, name the handle `<consumer> (NATS)`. [`Self::run`] and [`Self::cancel`] resolve the name in
    /// the same way.
    pub async fn jobs(&self, query: JobQuery) -> Result<JobList, WorkError> {
        let result = |reply| match reply {
            WorkReply::Jobs(list) => Some(list),
            _ => None,
        };
        self.client
            .list(&JobsCommand::Jobs(self.full_name(), query), result)
            .await
    }

    /// Stops all deliveries until [`Self::resume`]. Running jobs end as usual. The group must exist.
    pub async fn pause(&self) -> Result<(), WorkError> {
        self.set_paused(true).await
    }

    /// Ends a [`Self::pause`].
    pub async fn resume(&self) -> Result<(), WorkError> {
        self.set_paused(false).await
    }

    async fn set_paused(&self, paused: bool) -> Result<(), WorkError> {
        let group = self.full_name();
        let command = encode_command(&JobsCommand::Pause { group, paused })?;
        let result = |line: &str| matches!(WorkReply::parse(line)?, WorkReply::Paused(_)).then_some(());
        self.send_encoded_request(&command, Idempotency::Idempotent, result)
            .await
    }

    /// Makes retrying jobs due now, and returns their number.
    ///
    /// The client does not resend the request if a node may already have executed it. A job could have run and failed
    /// again meanwhile, and a second request would then use up yet another of its attempts.
    pub async fn run(&self, jobs: JobsToRun) -> Result<u64, WorkError> {
        let is_all = jobs == JobsToRun::All;
        let command = &encode_command(&JobsCommand::Run(self.full_name(), jobs))?;
        let result = |line: &str| match WorkReply::parse(line)? {
            WorkReply::JobsDue(count) => Some(count),
            _ => None,
        };
        if !is_all {
            return self
                .send_encoded_request(command, Idempotency::NotIdempotent, result)
                .await;
        }
        // Use a separate connection. A request for many jobs takes many commits, and would delay the client's publishes and
        // answers.
        let (inner, until) = (&self.client.inner, Instant::now() + self.deadline);
        let attempt = |at, _| async move {
            let link = Link::open_with_stall_timeout(
                &inner.nodes.get(at).spec,
                &inner.dialer,
                ConnectionPurpose::Changes,
                self.deadline,
            );
            match timeout_at(until, link.ask(command.clone(), None)).await {
                Ok(Ok(Answer { reply, .. })) => match result(&reply) {
                    Some(count) => Outcome::Done(Ok(count)),
                    None => self.judge_refusal(&reply, false),
                },
                Ok(Err(failure)) => failure.into(),
                Err(_) => Outcome::Unknown {
                    reason: Reason::no_answer_in_time(),
                },
            }
        };
        inner
            .retry_with(Idempotency::NotIdempotent, until, attempt)
            .await?
    }

    /// Cancels jobs for this group, and returns how many were cancelled. The worker of a running job gets
    /// [`WorkError::Cancelled`] when it next answers or extends the deadline.
    ///
    /// Cancelling a dead job drops its dead letter. Cancelling by key affects a dead job only if it blocks that key.
    ///
    /// If a reply is lost and the request has to be resent, the count is unknown. The call then returns
    /// [`WorkError::Unknown`], although all the jobs are cancelled. The error's text says so.
    pub async fn cancel(&self, jobs: JobsToCancel) -> Result<u64, WorkError> {
        let named = match &jobs {
            JobsToCancel::Offsets(offsets) => Some(offsets.len() as u64),
            _ => None,
        };
        let command = encode_command(&JobsCommand::Cancel(self.full_name(), jobs))?;
        let judge = |answer: &Answer, may_be_done: bool| match WorkReply::parse(&answer.reply) {
            Some(WorkReply::JobsCancelled(count)) if may_be_done && named != Some(count) => {
                Outcome::Done(Err(WorkError::Unknown(format!(
                    "the request is complete, but an attempt got no reply, so it may have cancelled more than {count} jobs"
                ))))
            }
            Some(WorkReply::JobsCancelled(count)) => Outcome::Done(Ok(count)),
            _ => self.judge_refusal(&answer.reply, may_be_done),
        };
        let (inner, until) = (&self.client.inner, Instant::now() + self.deadline);
        inner
            .retry_until(&command, Idempotency::Idempotent, until, judge)
            .await?
    }

    /// Hides the warnings in `harms` from the list of problems that need attention. Any dismissed warning that is not
    /// in `harms` is shown again. A warning about lost or dead jobs stays hidden until another job is lost or dies.
    /// Other warnings stay hidden for 24 hours.
    pub async fn dismiss(&self, harms: &[Harm]) -> Result<(), WorkError> {
        let harms = Harm::ALL
            .into_iter()
            .map(|(_, harm)| harm)
            .filter(|harm| harms.contains(harm));
        let command = encode_command(&JobsCommand::Dismiss(self.full_name(), harms.collect()))?;
        let result = |line: &str| matches!(WorkReply::parse(line)?, WorkReply::Dismissed(_)).then_some(());
        self.send_encoded_request(&command, Idempotency::Idempotent, result)
            .await
    }

    /// Lists up to `limit` lanes whose names sort after `after`, with their counts and why they wait. `limit` is 1 to 1,000.
    pub async fn lanes(&self, after: Option<&str>, limit: u64) -> Result<LaneList, WorkError> {
        let (group, after) = (self.full_name(), after.map(str::to_owned));
        let result = |reply| match reply {
            WorkReply::Lanes(list) => Some(list),
            _ => None,
        };
        self.client
            .list(&JobsCommand::Lanes { group, after, limit }, result)
            .await
    }

    /// Overrides the weight, the limits or the paused state of one lane. The group must have lanes.
    pub async fn set_lane(&self, lane: &str, changes: LaneChanges) -> Result<LaneConfig, WorkError> {
        let (group, lane) = (self.full_name(), lane.to_owned());
        let command = encode_command(&JobsCommand::Lane { group, lane, changes })?;
        let result = |line: &str| match WorkReply::parse(line)? {
            WorkReply::Lane(config) => Some(config),
            _ => None,
        };
        self.send_encoded_request(&command, Idempotency::Idempotent, result)
            .await
    }

    fn full_name(&self) -> GroupName {
        let consumer = nats_consumer(&self.name);
        GroupName {
            topic: self.topic.to_string(),
            group: consumer.unwrap_or(&self.name).to_owned(),
            is_nats: consumer.is_some(),
        }
    }
}

impl Client {
    /// Requests a list, and asks each node at most once. `result` parses the list, and returns `None` for any other
    /// reply.
    pub(crate) async fn list<T>(
        &self,
        command: &JobsCommand,
        result: impl Fn(WorkReply) -> Option<T>,
    ) -> Result<T, WorkError> {
        self.read_line(&encode_command(command)?, |line| {
            WorkReply::parse(line).and_then(&result)
        })
        .await
    }

    /// Like [`Self::list`], for any read whose answer is one line.
    pub(crate) async fn read_line<T>(
        &self,
        command: &Bytes,
        result: impl Fn(&str) -> Option<T>,
    ) -> Result<T, WorkError> {
        // If a node is too old, remember its refusal and ask the next node. During an upgrade, another node may know
        // the command.
        let mut too_old = None;
        let judge = |Answer { reply, .. }| {
            if let Some(list) = result(&reply) {
                return Ok(Ok(Ok(list)));
            }
            match WorkError::from_refusal_line(&reply) {
                Some(error @ WorkError::Refused(WorkRefusal::NeedsUpgrade, _)) => too_old = Some(error),
                Some(error) if !reply.starts_with("ERR cannot_read") => return Ok(Ok(Err(error))),
                _ => {}
            }
            Ok(Err(Reason::from_error_line(&reply)))
        };
        let asked = self.inner.ask_in_turn(command, Consistency::Strong, judge).await;
        asked.map_err(|error| match error {
            ReadError::Unavailable(reasons) => too_old.unwrap_or(WorkError::Unavailable(reasons)),
            other => WorkError::Rejected(other.to_string()),
        })?
    }
}

pub(super) fn encode_command(command: &JobsCommand) -> Result<Bytes, WorkError> {
    let mut line = Vec::new();
    command.write(&mut line)?;
    Ok(line.into())
}
