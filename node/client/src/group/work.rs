//! Job queues: set up a group, take its records, and answer each by its receipt (`docs/jobs/work.md`).

mod error;
mod jobs;
mod outcome;
mod parts;
mod queue;
mod setup;
mod slow;
mod step;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    jobs::DeferScope,
    line::{ReceiptCommand, Reply, WorkCommand, WorkRefusal, WorkReply, WorkRequest},
    work::{GroupConfig, LastAnswer},
    work_op::Verdict,
};

use self::parts::BatchParts;
pub use self::{
    error::WorkError,
    outcome::{JobFailure, JobValue},
    queue::QueueHandle,
    setup::GroupSetup,
    step::Step,
};
use crate::{
    Client, DEFAULT_ACK_DEADLINE, Publish, Published,
    attempts::{Idempotency, Outcome},
    batch::append_messages,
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
    pub(super) client: Client,
    pub(super) topic: Arc<str>,
    pub(super) name: Arc<str>,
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

pub(super) fn duration_to_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

fn unknown_after_lost_attempt(error: &WorkError) -> WorkError {
    WorkError::Unknown(format!(
        "an attempt got no reply, and the next one failed: {error}"
    ))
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
        self.send_request(request, Idempotency::Idempotent, |line| {
            match WorkReply::parse(line)? {
                WorkReply::GroupSet(config) => Some(config),
                _ => None,
            }
        })
        .await
    }

    /// Moves the group to the first record at or after `corrected_us`, and returns that record's offset. `corrected_us`
    /// is a cluster time in microseconds since the Unix epoch. As with [`Client::seek_group`], the client does not
    /// resend the request if a node might already have executed it.
    pub async fn seek_since(&self, corrected_us: i64) -> Result<u64, WorkError> {
        self.send_request(
            WorkRequest::SeekSince(corrected_us),
            Idempotency::NotIdempotent,
            |line| match Reply::parse(line)? {
                Reply::GroupMoved { next_offset, .. } => Some(next_offset),
                _ => None,
            },
        )
        .await
    }

    /// Reports that the job is done.
    ///
    /// As with a nack or a rejection, success means that the answer with this very receipt took effect. If a request
    /// gets no reply, the client asks the cluster whether it took effect. If the cluster cannot tell, the error is
    /// [`WorkError::Unknown`].
    pub async fn ack(&self, receipt: &str) -> Result<(), WorkError> {
        self.end_delivery(receipt, Verdict::Ack, LastAnswer::Acked).await
    }

    /// Reports that the attempt has failed. The job is retried after `delay`, or after the group's backoff if `delay`
    /// is `None`. If this was the last attempt, the record becomes a dead letter with `error` as its text.
    pub async fn nack(
        &self,
        receipt: &str,
        delay: Option<Duration>,
        error: Option<&str>,
    ) -> Result<(), WorkError> {
        let verdict = Verdict::Nack {
            delay_ms: delay.map(duration_to_ms),
            error: error.map(str::to_owned),
        };
        self.end_delivery(receipt, verdict, LastAnswer::Nacked).await
    }

    /// Postpones the job by `delay`, without using up an attempt. With [`DeferScope::Group`], no other job of the group
    /// starts during the delay.
    pub async fn defer(&self, receipt: &str, delay: Duration, scope: DeferScope) -> Result<(), WorkError> {
        let delay_ms = duration_to_ms(delay);
        self.end_delivery(receipt, Verdict::Defer { delay_ms, scope }, LastAnswer::Deferred)
            .await
    }

    /// Makes the record a dead letter now.
    pub async fn reject(&self, receipt: &str, error: Option<&str>) -> Result<(), WorkError> {
        self.end_delivery(
            receipt,
            Verdict::Reject {
                error: error.map(str::to_owned),
            },
            LastAnswer::Rejected,
        )
        .await
    }

    /// Restarts the job's acknowledgement timeout, and returns the time until the new deadline.
    pub async fn extend(&self, receipt: &str) -> Result<Duration, WorkError> {
        let request = WorkRequest::Answer {
            receipt: receipt.to_owned(),
            verdict: Verdict::Extend,
        };
        self.send_request(request, Idempotency::Idempotent, |line| {
            match WorkReply::parse(line)? {
                WorkReply::Extended(ms) => Some(Duration::from_millis(ms)),
                _ => None,
            }
        })
        .await
    }

    /// Acknowledges the job and stores `messages` in one commit, or does neither. The limits of [`Client::send_batch`]
    /// apply to the messages.
    ///
    /// After [`WorkError::Unknown`], repeat the call. If the messages were already stored within the duplicate window,
    /// the repeated call returns their original offsets. If the job was redelivered to another worker, it fails with
    /// [`WorkError::ReceiptExpired`].
    pub async fn finish(&self, receipt: &str, messages: &[Publish]) -> Result<Vec<Published>, WorkError> {
        if messages.is_empty() {
            return self.ack(receipt).await.map(|()| Vec::new());
        }
        let line = self.encode_request(WorkRequest::Finish {
            receipt: receipt.to_owned(),
            count: messages.len(),
        })?;
        let parts = BatchParts::new(&self.client, messages, self.deadline);
        loop {
            match self.send_finish(line.clone(), receipt, parts.messages).await {
                Err(WorkError::Message(refused)) => Box::pin(parts.fix_refusal_cause(refused))
                    .await
                    .map_err(WorkError::from_failed_remedy)?,
                answered => return answered,
            }
        }
    }

    /// Completes a job: sends the command line `head`, which acknowledges the job, followed by the messages to store
    /// with it.
    async fn send_finish(
        &self,
        head: Vec<u8>,
        receipt: &str,
        messages: &[Publish],
    ) -> Result<Vec<Published>, WorkError> {
        let command = append_messages(
            head,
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
            (
                Some((WorkRefusal::ReceiptExpired | WorkRefusal::Cancelled | WorkRefusal::NeedsUpgrade, _)),
                _,
            ) => self.judge_refusal(&answer.reply, may_be_stored),
            _ if answer.parts.is_empty() || self.reports_missing_group(&answer.reply) => {
                self.judge_refusal(&answer.reply, may_be_stored)
            }
            // Report an unknown outcome, although this attempt was refused. An earlier attempt could still be in
            // flight, and could succeed once the cause of the refusal is gone.
            (_, Outcome::Done(Err(error))) if may_be_stored && !error.error.lacks_queue() => {
                Outcome::Done(Err(WorkError::Unknown(error.to_string())))
            }
            (_, Outcome::Done(result)) => Outcome::Done(result.map_err(WorkError::Message)),
            (_, Outcome::NotDone { reason, hint }) => Outcome::NotDone { reason, hint },
            (_, Outcome::Unknown { reason }) => Outcome::Unknown { reason },
        };
        // `if_own` is `None`, because the client cannot make up the result: only the cluster knows the offsets of the
        // stored messages. If an unanswered attempt took effect, the retry gets those offsets. Once the duplicate
        // window has passed, it gets the error `Unknown` instead.
        self.send_answer(&command, receipt, LastAnswer::Acked, None, judge)
            .await
    }

    /// Returns whether `line` reports that this group does not exist. Compares the names, because the reply could be
    /// about another queue: finishing a job can add jobs to other queues.
    fn reports_missing_group(&self, line: &str) -> bool {
        matches!(Reply::parse(line), Some(Reply::NoSuchGroup { topic, group }) if topic == &*self.topic && group == &*self.name)
    }

    /// Sends an answer that ends the job's delivery, after which the receipt is no longer valid.
    async fn end_delivery(&self, receipt: &str, verdict: Verdict, own: LastAnswer) -> Result<(), WorkError> {
        let command = Bytes::from(self.encode_request(WorkRequest::Answer {
            receipt: receipt.to_owned(),
            verdict,
        })?);
        self.send_verdict(&command, receipt, own).await
    }

    async fn send_verdict(&self, command: &Bytes, receipt: &str, own: LastAnswer) -> Result<(), WorkError> {
        let judge = |answer: &Answer, may_be_done| {
            if answer.reply.starts_with("OK ") {
                Outcome::Done(Ok(()))
            } else {
                self.judge_refusal(&answer.reply, may_be_done)
            }
        };
        self.send_answer(command, receipt, own, Some(()), judge).await
    }

    /// Sends a job's answer, with retries. `own` is the kind of this answer, such as `Acked`.
    ///
    /// If a retry finds the receipt expired, an earlier attempt may have succeeded although its reply was lost. The
    /// client then asks the cluster how the job was last answered. If that matches `own`, the result is the value in
    /// `if_own`. Without such a value, it is the error `Unknown`.
    async fn send_answer<T>(
        &self,
        command: &Bytes,
        receipt: &str,
        own: LastAnswer,
        if_own: Option<T>,
        judge: impl Fn(&Answer, bool) -> Outcome<Result<T, WorkError>>,
    ) -> Result<T, WorkError> {
        let (inner, until) = (&self.client.inner, Instant::now() + self.deadline);
        let judge =
            |answer: &Answer, may_be_done| judge(answer, may_be_done).map(|result| (result, may_be_done));
        let expired = match inner.retry_idempotent(command, until, judge).await? {
            (Err(expired), true) if expired.ends_receipt() => expired,
            (result, _) => return result,
        };
        match (Box::pin(self.last_answer(receipt, until)).await, own) {
            (last, own) if last == own => if_own.ok_or_else(|| unknown_after_lost_attempt(&expired)),
            // In two cases, the attempt whose reply was lost certainly had no effect:
            // - The job has no answer at all.
            // - The attempt was an acknowledgement or a rejection, but the job's last answer is different. These two
            //   are final, so no later answer can have replaced them, as it could a nack or a deferral.
            (LastAnswer::Unanswered, _)
            | (
                LastAnswer::Acked | LastAnswer::Rejected | LastAnswer::Nacked | LastAnswer::Deferred,
                LastAnswer::Acked | LastAnswer::Rejected,
            ) => Err(expired),
            _ => Err(unknown_after_lost_attempt(&expired)),
        }
    }

    /// Asks the cluster how the job with `receipt` was last answered. If no node replies, or the node's release is too
    /// old, returns [`LastAnswer::Unknown`].
    async fn last_answer(&self, receipt: &str, until: Instant) -> LastAnswer {
        let (inner, mut line) = (&self.client.inner, Vec::new());
        let command = ReceiptCommand {
            topic: &self.topic,
            group: &self.name,
            receipt: receipt.to_owned(),
        };
        if command.write(&mut line).is_err() {
            return LastAnswer::Unknown;
        }
        let judge = |answer: &Answer, _| match WorkReply::parse(&answer.reply) {
            Some(WorkReply::Receipt(last)) => Outcome::Done(last),
            _ if WorkError::from_refusal_line(&answer.reply).is_some() => Outcome::Done(LastAnswer::Unknown),
            _ => inner.judge_failure(&answer.reply),
        };
        let last = inner
            .retry_until(&line.into(), Idempotency::Idempotent, until, judge)
            .await;
        last.unwrap_or(LastAnswer::Unknown)
    }

    /// Sends a request that the node answers without waiting. `result` parses a successful reply, and returns `None`
    /// for any other line.
    async fn send_request<T>(
        &self,
        request: WorkRequest,
        repeat: Idempotency,
        result: impl Fn(&str) -> Option<T>,
    ) -> Result<T, WorkError> {
        self.send_encoded_request(&self.encode_request(request)?.into(), repeat, result)
            .await
    }

    async fn send_encoded_request<T>(
        &self,
        command: &Bytes,
        repeat: Idempotency,
        result: impl Fn(&str) -> Option<T>,
    ) -> Result<T, WorkError> {
        let judge = |answer: &Answer, may_be_done| match result(&answer.reply) {
            Some(result) => Outcome::Done(Ok(result)),
            None => self.judge_refusal(&answer.reply, may_be_done),
        };
        self.client
            .inner
            .retry_until(command, repeat, Instant::now() + self.deadline, judge)
            .await?
    }

    fn encode_request(&self, request: WorkRequest) -> Result<Vec<u8>, WorkError> {
        let mut line = Vec::new();
        Command::Work(WorkCommand {
            topic: &self.topic,
            group: &self.name,
            request,
        })
        .write(&mut line)?;
        Ok(line)
    }

    /// Converts a node's refusal to the request's outcome.
    ///
    /// If an earlier attempt might have succeeded (`may_be_done`), the outcome is `Unknown`. The exception is a refusal
    /// because the receipt is no longer valid. That one is returned unchanged, and the caller checks what became of the
    /// earlier attempt.
    pub(super) fn judge_refusal<T>(&self, line: &str, may_be_done: bool) -> Outcome<Result<T, WorkError>> {
        match WorkError::from_refusal_line(line) {
            Some(error) if may_be_done && !error.ends_receipt() => {
                Outcome::Done(Err(unknown_after_lost_attempt(&error)))
            }
            Some(error) => Outcome::Done(Err(error)),
            None => self.client.inner.judge_failure(line),
        }
    }
}
