//! Job queues: set up a group, take its records, and answer each by its receipt (`docs/work.md`).
//!
//! All of this needs log format 3. An older cluster switches at the first request, once every node is upgraded.

mod error;
mod setup;
mod slow;
mod worker;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    line::{Command, Reply, WorkCommand, WorkRefusal, WorkReply, WorkRequest},
    work::GroupConfig,
    work_op::{Expiry, Verdict},
};

pub use self::{
    error::WorkError,
    setup::GroupSetup,
    worker::{DEFAULT_MAX_RUN, JobError, JobResults, Worker, WorkerEvent},
};
use crate::{
    Client, DEFAULT_ACK_DEADLINE, Publish, Published,
    attempts::{Outcome, Repeat},
    batch::with_messages,
    link::Answer,
};

/// A consumer group of a topic; made by [`Client::group`]. Clones are cheap.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::WorkError> {
/// use std::time::Duration;
/// use wiber_client::{GroupSetup, Order, Publish};
///
/// let group = client.group("orders", "billing");
/// group.set(&GroupSetup::new().order(Order::Key)).await?;
/// for job in group.pull(10, Duration::from_secs(20)).await? {
///     let receipt = job.receipt.as_deref().unwrap_or_default();
///     group.finish(receipt, &[Publish::new("invoices", job.text.clone())]).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    client: Client,
    topic: Arc<str>,
    name: Arc<str>,
    deadline: Duration,
}

impl Client {
    /// Returns a handle for a consumer group. The group need not exist yet.
    pub fn group(&self, topic: &str, group: &str) -> Group {
        Group {
            client: self.clone(),
            topic: topic.into(),
            name: group.into(),
            deadline: DEFAULT_ACK_DEADLINE,
        }
    }
}

fn millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

impl Group {
    /// Sets how long each request is retried. The default is [`DEFAULT_ACK_DEADLINE`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Creates the group, or changes the settings that `setup` names.
    pub async fn set(&self, setup: &GroupSetup) -> Result<GroupConfig, WorkError> {
        let request = WorkRequest::Set {
            start: setup.start.unwrap_or_default(),
            changes: setup.changes.clone(),
        };
        self.ask(request, Repeat::Idempotent, |line, _| {
            match WorkReply::parse(line)? {
                WorkReply::GroupSet(config) => Some(config),
                _ => None,
            }
        })
        .await
    }

    /// Moves the group to the first record at or after a cluster time, in microseconds since the Unix epoch, and returns its
    /// offset. Like [`Client::seek_group`], it is not repeated if a node may already have done it.
    pub async fn seek_since(&self, corrected_us: i64) -> Result<u64, WorkError> {
        self.ask(
            WorkRequest::SeekSince(corrected_us),
            Repeat::NotIdempotent,
            |line, _| match Reply::parse(line)? {
                Reply::GroupMoved { next_offset, .. } => Some(next_offset),
                _ => None,
            },
        )
        .await
    }

    /// Says that the job is done.
    pub async fn ack(&self, receipt: &str) -> Result<(), WorkError> {
        self.end_delivery(receipt, Verdict::Ack, Expiry::Done).await
    }

    /// Asks for another attempt after `delay`, or else after the group's backoff. If this was the last attempt, the record
    /// becomes a dead letter with the `error`.
    pub async fn nack(
        &self,
        receipt: &str,
        delay: Option<Duration>,
        error: Option<&str>,
    ) -> Result<(), WorkError> {
        let verdict = Verdict::Nack {
            delay_ms: delay.map(millis),
            error: error.map(str::to_owned),
        };
        self.end_delivery(receipt, verdict, Expiry::Redelivered).await
    }

    /// Makes the record a dead letter now.
    pub async fn reject(&self, receipt: &str, error: Option<&str>) -> Result<(), WorkError> {
        self.end_delivery(
            receipt,
            Verdict::Reject {
                error: error.map(str::to_owned),
            },
            Expiry::Done,
        )
        .await
    }

    /// Starts the deadline again, and returns the time until it ends.
    pub async fn extend(&self, receipt: &str) -> Result<Duration, WorkError> {
        let request = WorkRequest::Answer {
            receipt: receipt.to_owned(),
            verdict: Verdict::Extend,
        };
        self.ask(request, Repeat::Idempotent, |line, _| {
            match WorkReply::parse(line)? {
                WorkReply::Extended(ms) => Some(Duration::from_millis(ms)),
                _ => None,
            }
        })
        .await
    }

    /// Acknowledges the job and stores its results in one commit, or does neither. The messages have the limits of
    /// [`Client::send_batch`].
    ///
    /// After [`WorkError::Unknown`], repeat the call. Within the duplicate window, it returns the first offsets if these
    /// messages were stored, and [`WorkError::ReceiptExpired`] if another worker has the job.
    pub async fn finish(&self, receipt: &str, messages: &[Publish]) -> Result<Vec<Published>, WorkError> {
        if messages.is_empty() {
            return self.ack(receipt).await.map(|()| Vec::new());
        }
        let line = self.line(WorkRequest::Finish {
            receipt: receipt.to_owned(),
            count: messages.len(),
        })?;
        let command = with_messages(
            line,
            messages.iter().map(|message| (message, message.id.as_deref())),
        )?;
        let ids: Vec<_> = (1..)
            .zip(messages)
            .map(|(number, message)| {
                message
                    .id
                    .clone()
                    .unwrap_or_else(|| format!("{receipt}.{number}"))
            })
            .collect();
        let inner = &self.client.inner;
        let judge = |answer: &Answer, may_be_stored| match (
            WorkRefusal::parse(&answer.reply),
            inner.judge_batch(&ids, answer),
        ) {
            (Some((WorkRefusal::ReceiptExpired | WorkRefusal::NeedsUpgrade, _)), _) => {
                self.judge_refusal(&answer.reply)
            }
            _ if answer.parts.is_empty() => self.judge_refusal(&answer.reply),
            // An earlier attempt may still arrive when the cause of the refusal is gone.
            (_, Outcome::Done(Err(error))) if may_be_stored => {
                Outcome::Done(Err(WorkError::Unknown(error.to_string())))
            }
            (_, Outcome::Done(result)) => Outcome::Done(result.map_err(WorkError::Message)),
            (_, Outcome::NotDone { reason, hint }) => Outcome::NotDone { reason, hint },
            (_, Outcome::Unknown { reason }) => Outcome::Unknown { reason },
        };
        inner
            .retry_until(
                &command,
                Repeat::Idempotent,
                Instant::now() + self.deadline,
                judge,
            )
            .await?
    }

    /// Sends an answer that makes its receipt expire. If an attempt got no reply, the `expected` expiry is its effect.
    async fn end_delivery(&self, receipt: &str, verdict: Verdict, expected: Expiry) -> Result<(), WorkError> {
        let request = WorkRequest::Answer {
            receipt: receipt.to_owned(),
            verdict,
        };
        self.ask(request, Repeat::Idempotent, |line, may_be_done| {
            let is_own = may_be_done
                && WorkRefusal::parse(line).is_some_and(|(_, cause)| cause == expected.to_string());
            (line.starts_with("OK ") || is_own).then_some(())
        })
        .await
    }

    /// Sends a quick request. `result` returns `None` for a line that is no success.
    async fn ask<T>(
        &self,
        request: WorkRequest,
        repeat: Repeat,
        result: impl Fn(&str, bool) -> Option<T>,
    ) -> Result<T, WorkError> {
        let command = Bytes::from(self.line(request)?);
        let judge = |answer: &Answer, may_be_done| match result(&answer.reply, may_be_done) {
            Some(result) => Outcome::Done(Ok(result)),
            None => self.judge_refusal(&answer.reply),
        };
        self.client
            .inner
            .retry_until(&command, repeat, Instant::now() + self.deadline, judge)
            .await?
    }

    fn line(&self, request: WorkRequest) -> Result<Vec<u8>, WorkError> {
        let mut line = Vec::new();
        Command::Work(WorkCommand {
            topic: &self.topic,
            group: &self.name,
            request,
        })
        .write(&mut line)?;
        Ok(line)
    }

    fn judge_refusal<T>(&self, line: &str) -> Outcome<Result<T, WorkError>> {
        match WorkError::of(line) {
            Some(error) => Outcome::Done(Err(error)),
            None => self.client.inner.judge_failure(line),
        }
    }
}
