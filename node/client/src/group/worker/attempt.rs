//! One attempt of a job in the worker loop: runs the handler, and answers with its outcome.

use std::time::Duration;

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    job_op::serial_at,
    work::{DEFAULT_BACKOFF_MS, Order, backoff_after},
};

use super::{
    Worker, WorkerEvent,
    finish::Finish,
    finish_failure::FinishFailure,
    handler::{JobError, JobResults, NextAction},
};
use crate::{JobFailure, Lease, Publish, QUEUE_GROUP, RecordDetails, WorkError, group::pause_meter::Moment};

/// The pause before the worker resends an answer that the cluster has not stored.
const ANSWER_PAUSE: Duration = Duration::from_millis(500);
/// If the cluster has no space for a job's messages, the worker waits for a while. If there is still no space, the job
/// runs again after this delay.
const NO_ROOM_DELAY: Duration = Duration::from_mins(1);
/// The delay before a job runs again, if one of its messages exceeds the cluster's size limit. It is long because only
/// an operator can raise that limit.
const ABOVE_LIMIT_DELAY: Duration = Duration::from_hours(1);
/// How long the loop waits for an aborted handler to end. Only a handler that blocks its thread takes longer.
const HANDLER_ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How the work on a job has ended.
enum AttemptEnd {
    /// The worker has already sent its answer with this receipt, or the receipt is no longer valid. Nothing more needs
    /// to be sent for this delivery.
    Over(String, Result<(), WorkError>),
    Failed(JobError),
    Cancelled,
}

impl Worker {
    /// Runs one job. `arrived` is when the worker read the job. `pause` is how long the job might have been waiting to
    /// be read.
    pub(super) async fn run_job<R, F>(
        &self,
        handler: &impl Fn(RecordDetails) -> F,
        places: &Semaphore,
        lease: Lease,
        job: RecordDetails,
        (arrived, pause): (Moment, Duration),
    ) where
        R: Into<JobResults> + Send + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let (offset, asked) = (job.offset, Publish::result_of(&job));
        let own_delay = backoff_after(job.delivery.unwrap_or(1).into(), &DEFAULT_BACKOFF_MS)
            .filter(|_| self.has_own_backoff && job.backoff_ms.is_none())
            .map(Duration::from_millis);
        let (mut task, id, has_key) = (None, job.id.clone(), job.key.is_some());
        let name = &self.job_name(offset, &id);
        let running = async {
            let _place = places.acquire().await;
            if let Some(ending) = self.check_receipt(&lease, pause + arrived.elapsed()).await {
                return ending;
            }
            let task = task.insert(AbortOnDropHandle::new(tokio::spawn(handler(restore_text(job)))));
            AttemptEnd::Failed(match timeout(self.max_run, task).await {
                Ok(Ok(Ok(results))) => {
                    return self
                        .finish_job(&lease, name, Finish::new(results.into(), asked))
                        .await;
                }
                Ok(Ok(Err(error))) => error,
                Ok(Err(panic)) => JobError::retry(panic).kind("Panic"),
                Err(_) => JobError::retry(format_args!("the job ran for more than {:?}", self.max_run))
                    .kind("TimedOut"),
            })
        };
        let ending = lease.unless_cancelled(Box::pin(running)).await;
        if let Some(task) = task.filter(|task| !task.is_finished()) {
            Box::pin(lease.during(self.stop_handler(task, offset, &id, has_key))).await;
        }
        let receipt = &lease.end();
        let release = || self.retry_answer(|| self.group.nack(receipt, None, None));
        let answered = match ending.unwrap_or(AttemptEnd::Cancelled) {
            AttemptEnd::Over(answered, result) if answered == *receipt => result,
            // The job was redelivered to this worker at the last moment, so the answer used an outdated receipt. Nack
            // the new delivery, so that the group does not wait for its deadline.
            AttemptEnd::Over(..) => release().await,
            AttemptEnd::Failed(error) => {
                if !matches!(error.then, NextAction::Defer(..)) {
                    self.report_problem(format!("{name} failed: {}", error.text));
                }
                self.retry_answer(|| self.answer_failed_job(receipt, name, &error, own_delay))
                    .await
            }
            AttemptEnd::Cancelled => match release().await {
                // An expired receipt is fine here: the job's deadline has passed, which has already freed its key.
                Ok(()) | Err(WorkError::ReceiptExpired(_)) => Err(WorkError::Cancelled),
                refused => refused,
            },
        };
        match answered {
            Ok(()) => {}
            Err(WorkError::Cancelled) => (self.report)(WorkerEvent::Cancelled(offset)),
            Err(error) => self.report_problem(format!("the answer for {name} may not be stored: {error}")),
        }
    }

    /// Returns the name to use for the job in messages: its id in a queue, and its offset in any other group. A user
    /// can look up the job by this name.
    fn job_name(&self, offset: u64, id: &str) -> String {
        match &*self.group.name {
            QUEUE_GROUP => format!("job {id}"),
            _ => format!("offset {offset}"),
        }
    }

    /// Checks that the job still belongs to this worker. Returns `None` if the handler can start. Otherwise returns the
    /// outcome of the attempt.
    async fn check_receipt(&self, lease: &Lease, age: Duration) -> Option<AttemptEnd> {
        tokio::select! {
            biased;
            confirmed = lease.confirm(age) => Some(match confirmed.err()? {
                WorkError::Cancelled => AttemptEnd::Cancelled,
                WorkError::ReceiptExpired(_) | WorkError::NoSuchGroup => AttemptEnd::Over(lease.receipt(), Ok(())),
                refusal => {
                    self.report_problem(format!("a job cannot be confirmed, and goes back: {refusal}"));
                    AttemptEnd::Failed(JobError::defer(ANSWER_PAUSE))
                }
            }),
            () = self.drain.cancelled() => Some(AttemptEnd::Failed(JobError::defer(Duration::ZERO))),
        }
    }

    /// Aborts a handler. A handler that blocks its thread cannot be aborted. In that case, if the job has a key or a
    /// unique name, this function waits for the handler to end. Answering earlier would let a conflicting job start
    /// while the handler still runs.
    async fn stop_handler<T>(&self, mut task: AbortOnDropHandle<T>, offset: u64, id: &str, has_key: bool) {
        task.abort();
        if timeout(HANDLER_ABORT_TIMEOUT, &mut task).await.is_ok() {
            return;
        }
        let name = self.job_name(offset, id);
        match self.blocks_other_jobs(offset, id, has_key).await {
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => tracing::debug!("cannot find out whether jobs wait for {name}: {error}"),
        }
        self.report_problem(format!(
            "{name} cannot be stopped, and keeps its key or unique name while its handler blocks a thread"
        ));
        let mut given_up = self.stuck.subscribe();
        tokio::select! {
            biased;
            _ = task => {}
            _ = given_up.changed() => {}
        }
    }

    /// Returns whether other jobs might have to wait for this one. That is so if it has a unique name, or if it has a
    /// key in a queue that is ordered by key. Outside a queue, every key is assumed to block.
    async fn blocks_other_jobs(&self, offset: u64, id: &str, has_key: bool) -> Result<bool, WorkError> {
        let (client, name) = (&self.group.client, &*self.group.topic);
        let queue = match &*self.group.name {
            QUEUE_GROUP => client.find_queue(name).await?,
            _ => None,
        };
        let Some(queue) = queue else { return Ok(has_key) };
        if has_key && queue.settings.order == Order::Key {
            return Ok(true);
        }
        let record = client
            .job(name, id)
            .with_serial(Some(serial_at(offset)))
            .get()
            .await?;
        Ok(record.is_none_or(|record| record.unique.is_some() || record.text.or(record.base64).is_none()))
    }

    /// Sends a job's answer, with retries. If the node extends deadlines on this worker's behalf (`hold`), the retries
    /// continue throughout an outage. Giving up would leave the job stuck, because the node would keep extending its
    /// deadline until `max_run` has passed.
    async fn retry_answer<F>(&self, answer: impl Fn() -> F) -> Result<(), WorkError>
    where
        F: Future<Output = Result<(), WorkError>>,
    {
        let since = Instant::now();
        loop {
            match Box::pin(answer()).await {
                Err(WorkError::Unavailable(_) | WorkError::Unknown(_))
                    if self.holds && self.may_wait(since) =>
                {
                    sleep(ANSWER_PAUSE).await;
                }
                answered => return answered,
            }
        }
    }

    fn may_wait(&self, since: Instant) -> bool {
        !self.drain.is_cancelled() && since.elapsed() < self.max_run
    }

    /// Sends the answer for a job whose handler did not succeed.
    async fn answer_failed_job(
        &self,
        receipt: &str,
        name: &str,
        error: &JobError,
        own_delay: Option<Duration>,
    ) -> Result<(), WorkError> {
        let failure = JobFailure::new(&*error.text).kind(error.kind.as_deref());
        let failure = match error.then {
            NextAction::Retry(delay) => failure.delay(delay.or(own_delay)),
            NextAction::Reject => failure.reject(),
            NextAction::Defer(delay, scope) => match self.group.defer(receipt, delay, scope).await {
                Err(error @ WorkError::Refused(..)) => {
                    self.report_problem(format!(
                        "{name} cannot be deferred, so it loses an attempt: {error}"
                    ));
                    failure.delay(Some(delay))
                }
                deferred => return deferred,
            },
        };
        self.group.fail(receipt, &failure).await
    }

    /// Finishes a job. If the cluster has no space for the job's messages, waits and retries, so that the job need not
    /// run again.
    async fn finish_job(&self, lease: &Lease, name: &str, mut finish: Finish) -> AttemptEnd {
        let mut waits_since = None;
        loop {
            let receipt = lease.receipt();
            let Err(error) = finish.send(&self.group, &receipt).await else {
                return AttemptEnd::Over(receipt, Ok(()));
            };
            if let Some(part) = finish.remove_refused_part(&error) {
                self.report_problem(format!("{name} ends without {part}: {error}"));
                continue;
            }
            let refused = format!("the result was refused: {error}");
            let delay = match FinishFailure::from_error(&error) {
                Some(FinishFailure::OfJob) => {
                    return AttemptEnd::Failed(JobError::retry(refused).kind("OutputRefused"));
                }
                Some(FinishFailure::Hopeless) => {
                    return AttemptEnd::Failed(JobError::reject(refused).kind("OutputRefused"));
                }
                // Do not wait for an operator to raise the limit. The waiting job would keep this worker from running
                // other jobs.
                Some(FinishFailure::AboveLimit) => ABOVE_LIMIT_DELAY,
                Some(FinishFailure::NoRoom | FinishFailure::Outage)
                    if self.may_wait(waits_since.unwrap_or_else(Instant::now)) =>
                {
                    if waits_since.is_none() {
                        self.report_problem(format!("the result of {name} waits for room: {error}"));
                        waits_since = Some(Instant::now());
                    }
                    sleep(ANSWER_PAUSE).await;
                    continue;
                }
                Some(FinishFailure::NoRoom) => NO_ROOM_DELAY,
                // The job was redelivered to this worker meanwhile. Retry with the new receipt instead of running the
                // job again.
                _ if lease.receipt() != receipt => continue,
                _ => return AttemptEnd::Over(receipt, Err(error)),
            };
            self.report_problem(format!("{name} runs again in {delay:?}, because {refused}"));
            return AttemptEnd::Failed(JobError::defer(delay));
        }
    }
}

/// Fills in an empty `text` from the job's UTF-8 body. A node sends a large text with many control characters only as
/// `data`, and a handler must not mistake that for an empty job.
fn restore_text(mut job: RecordDetails) -> RecordDetails {
    if job.text.is_empty()
        && let Ok(body) = job.body()
        && let Ok(text) = String::from_utf8(body)
    {
        job.text = text;
    }
    job
}
