//! The requests that a running handler sends with its job's receipt (`docs/jobs/steps.md`). They store a step, report
//! progress, or wait for a signal or for child jobs.
//!
//! A request whose answer was lost can simply be sent again, because the cluster identifies a step by its name and a
//! child by its position.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    job::{JobProgress, Stepped},
    job_op::{Piece, StepAction, split_message_number},
    jobs::QUEUE_GROUP,
    line::{JobReply, JobWrite, MAX_BATCH_RECORDS, Reply, StepCommand, WorkRefusal},
    record::LARGEST_BODY_BYTES,
    work::LastAnswer,
};

use super::{Group, WorkError, duration_to_ms, parts::BatchParts, unknown_after_lost_attempt};
use crate::{BatchError, Publish, PublishError, attempts::Outcome, batch::append_messages, link::Answer};

/// A request for [`Group::step`].
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use wiber_client::{QUEUE_GROUP, Step, Stepped, WorkerInfo};
///
/// let mut worker = WorkerInfo::default();
/// (worker.name, worker.knows_steps) = ("shop-1".to_owned(), true);
/// let orders = client.as_worker(worker)?.group("orders", QUEUE_GROUP);
/// for job in orders.pull(1, Duration::from_secs(20)).await? {
///     let receipt = job.receipt.as_deref().unwrap_or_default();
///     if orders.steps(receipt, Some("charge"), 0).await?.steps.is_empty() {
///         orders.step(receipt, &Step::value("charge", "ch_17")).await?;
///     }
///     if orders.step(receipt, &Step::wait("signed", None)).await? != Stepped::Sleeping {
///         orders.ack(receipt).await?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Step {
    name: String,
    action: StepAction,
    value: Bytes,
    content_type: Option<String>,
    progress: Option<JobProgress>,
    messages: Vec<Publish>,
    stays: bool,
}

impl Step {
    fn new(name: impl Into<String>, action: StepAction) -> Self {
        Self {
            name: name.into(),
            action,
            value: Bytes::new(),
            content_type: None,
            progress: None,
            messages: Vec::new(),
            stays: false,
        }
    }

    /// Creates a step that stores `value` under `name`. If the job already has a step with this name, nothing is
    /// stored.
    pub fn value(name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self {
            value: value.into(),
            ..Self::new(name, StepAction::Value { ran_ms: 0 })
        }
    }

    /// Creates a step that waits for the signal `name`. If the signal has already arrived, the job continues. Otherwise
    /// the job sleeps until the signal arrives. If the job runs several times, only the `timeout` of the first run
    /// counts. Read the outcome with [`Group::steps`].
    pub fn wait(name: impl Into<String>, timeout: Option<Duration>) -> Self {
        Self::new(
            name,
            StepAction::Wait {
                timeout_ms: timeout.map(duration_to_ms),
            },
        )
    }

    /// Creates a step that starts child jobs and waits for them. Make each child with [`crate::NewJob::to`].
    ///
    /// One step carries up to 1,000 children, so send a longer list in several pieces. After the last piece, the job
    /// sleeps until all children have ended. If the job runs again before it has finished waiting, it must send the
    /// same children again, starting at position 0.
    pub fn join(name: impl Into<String>, piece: Piece, children: impl IntoIterator<Item = Publish>) -> Self {
        Self::new(name, StepAction::Join(piece)).messages(children)
    }

    /// Creates a step that only reports progress. A report within a second of the previous one is dropped, unless `is_last`
    /// marks it as the last report of this run.
    pub fn progress(progress: JobProgress, is_last: bool) -> Self {
        Self::new("", StepAction::Progress { is_last }).with_progress(progress)
    }

    /// Also reports progress, in the same commit.
    pub fn with_progress(mut self, progress: JobProgress) -> Self {
        self.progress = Some(progress);
        self
    }

    /// Sets the content type of a [value](Self::value), such as `application/json`.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Records how long the handler took to compute the step's [value](Self::value).
    pub fn ran(mut self, time: Duration) -> Self {
        if let StepAction::Value { ran_ms } = &mut self.action {
            *ran_ms = duration_to_ms(time);
        }
        self
    }

    /// Adds messages and jobs to a [value](Self::value) step. They are stored together with the value, exactly once.
    /// The limits of a batch apply.
    pub fn messages(mut self, messages: impl IntoIterator<Item = Publish>) -> Self {
        self.messages.extend(messages);
        self
    }

    /// Gives the handler a chance to clean up before its job goes to sleep. Affects only jobs that hold a unique name
    /// or a key.
    ///
    /// Instead of putting such a job to sleep, the step returns [`Stepped::Leaving`]. The handler should then clean up,
    /// and send the step again without this option.
    pub fn stay(mut self) -> Self {
        self.stays = true;
        self
    }

    fn may_sleep(&self) -> bool {
        matches!(
            self.action,
            StepAction::Wait { .. }
                | StepAction::Join(Piece {
                    has_more: false,
                    is_detached: false,
                    ..
                })
        )
    }

    fn encode(&self, queue: &str, receipt: &str) -> Result<Bytes, WorkError> {
        if self.value.len() > LARGEST_BODY_BYTES {
            let max_bytes = LARGEST_BODY_BYTES as u64;
            return Err(WorkError::Message(PublishError::TooLarge { max_bytes }.into()));
        }
        if self.messages.len() > MAX_BATCH_RECORDS {
            return Err(WorkError::Rejected(format!(
                "a step has at most {MAX_BATCH_RECORDS} jobs and messages: list more as the children of a join, in pieces of that size"
            )));
        }
        let command = StepCommand {
            queue: queue.to_owned(),
            receipt: receipt.to_owned(),
            name: self.name.clone(),
            action: self.action,
            value_bytes: self.value.len() as u64,
            content_type: self.content_type.clone(),
            progress: self.progress.clone(),
            with: self.messages.len(),
        };
        let mut head = Vec::with_capacity(self.value.len() + 256);
        let verb = if self.stays {
            JobWrite::StayingStep
        } else {
            JobWrite::Step
        };
        verb(command).write(&mut head)?;
        head.extend_from_slice(&self.value);
        head.push(b'\n');
        Ok(append_messages(
            head,
            self.messages
                .iter()
                .map(|message| (message, message.id.as_deref())),
        )?)
    }
}

impl Group {
    /// Stores a step of a running job, and extends the job's deadline. `receipt` identifies the job. If the step adds
    /// jobs to a missing queue, that queue is declared. Needs a client that [supports
    /// steps](crate::Client::as_worker).
    ///
    /// Before a step that waits, for child jobs or for anything else, end any [`crate::Lease`] on the job. Otherwise
    /// the lease could swallow the job's next delivery. After [`Stepped::Sleeping`], send no further answer for this
    /// delivery. [`Stepped::Known`] can also mean that this call stored the step in an earlier attempt whose reply was
    /// lost.
    ///
    /// After [`WorkError::Unknown`], repeat the call. [`WorkError::ReceiptExpired`], [`WorkError::Cancelled`] and
    /// [`WorkRefusal::OtherChildren`] end this run of the job. After any other error, the receipt stays valid, so keep
    /// the step's value and send the step again. Depending on the error, first wait until the cluster has space, or
    /// remove the message that the error names.
    pub async fn step(&self, receipt: &str, step: &Step) -> Result<Stepped, WorkError> {
        let command = step.encode(self.queue_with_steps()?, receipt)?;
        let (inner, until) = (&self.client.inner, Instant::now() + self.deadline);
        let judge = |answer: &Answer, may_be_done| {
            self.judge_step(step, &answer.reply)
                .map(|result| (result, may_be_done))
        };
        loop {
            return match inner.retry_idempotent(&command, until, judge).await? {
                (Err(WorkError::Message(refused)), _) if refused.error.lacks_queue() => {
                    let parts = BatchParts::new(&self.client, &step.messages, self.deadline);
                    Box::pin(parts.fix_refusal_cause(refused))
                        .await
                        .map_err(WorkError::from_failed_remedy)?;
                    continue;
                }
                (result @ (Ok(_) | Err(WorkError::Refused(WorkRefusal::OtherChildren, _))), _)
                | (result, false) => result,
                (Err(error), true) => {
                    let has_slept = step.may_sleep()
                        && error.ends_receipt()
                        && Box::pin(self.last_answer(receipt, until)).await == LastAnswer::Deferred;
                    has_slept
                        .then_some(Stepped::Sleeping)
                        .ok_or_else(|| unknown_after_lost_attempt(&error))
                }
            };
        }
    }

    /// Returns the queue's name if this is a queue's consumer group. Fails otherwise, because only a queue's jobs have
    /// steps.
    pub(crate) fn queue_with_steps(&self) -> Result<&str, WorkError> {
        (&*self.name == QUEUE_GROUP)
            .then_some(&*self.topic)
            .ok_or_else(|| {
                WorkError::Rejected(format!(
                    "only the jobs of a queue have steps, in its group `{QUEUE_GROUP}`"
                ))
            })
    }

    /// Turns the node's reply into an outcome. The reply is a single line for the step and all its messages.
    fn judge_step(&self, step: &Step, line: &str) -> Outcome<Result<Stepped, WorkError>> {
        if let Some(JobReply::Step(stepped)) = JobReply::parse(line) {
            return Outcome::Done(Ok(stepped));
        }
        let (whole, (line, number)) = (line, split_message_number(line));
        if WorkRefusal::parse(line).is_some()
            || self.reports_missing_group(line)
            || line.starts_with("ERR cannot_read")
        {
            return self.judge_refusal(whole, false);
        }
        let mut messages = step.messages.iter();
        let (id, index) = match Reply::parse(line) {
            Some(Reply::IdConflict { id } | Reply::IdExpired { id }) => (
                id,
                number.or_else(|| messages.position(|part| part.id.as_deref() == Some(id))),
            ),
            Some(Reply::NoSuchGroup { topic, .. }) => (
                "",
                messages.position(|part| part.job.is_some() && part.topic == topic),
            ),
            _ => ("", None),
        };
        match self.client.inner.judge_publish(id, line) {
            Outcome::Done(Err(error)) => Outcome::Done(Err(BatchError { index, error }.into())),
            _ => self.client.inner.judge_failure(line),
        }
    }
}
