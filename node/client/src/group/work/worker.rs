//! The worker loop: runs a handler for each job, extends its deadline meanwhile, and answers with its result.

use std::{fmt, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use wiber_protocol::{
    jobs::{DeferScope, QueueChanges},
    line::WorkRefusal,
    work::{DEFAULT_BACKOFF_MS, MAX_DELAY_MS, backoff_after},
};

use super::{Group, GroupSetup, WorkError, obstacle::Obstacle};
use crate::{
    Detailed, GroupChanges, GroupOptions, Lease, MemberEvent, Publish, RecordDetails, SubscribeStart,
};

/// How long a job may run by default: one hour.
pub const DEFAULT_MAX_RUN: Duration = Duration::from_hours(1);
/// The pause between two attempts to store a result in a full topic.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// When a job runs again whose result has waited for room in vain.
const NO_ROOM_DELAY: Duration = Duration::from_mins(1);
/// The same for a result that is larger than the cluster's limit, which only a person can raise.
const ABOVE_LIMIT_DELAY: Duration = Duration::from_hours(1);
/// The loop waits this long for a handler that it has stopped. Only one that blocks its thread takes longer.
const STOP_TIME: Duration = Duration::from_secs(1);

/// Why a handler has not done its job. Any error converts to a retry, so a handler can use `?`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobError {
    text: String,
    then: Then,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Retry(Option<Duration>),
    Defer(Duration, DeferScope),
    Reject,
}

impl JobError {
    /// Asks for another attempt after the group's backoff. In a group without one, the delays are 1 s, 5 s, 30 s, 2 min, 10 min,
    /// 30 min, and then an hour. After the last attempt, the dead letter has this text.
    pub fn retry(text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            then: Then::Retry(None),
        }
    }

    /// Like [`Self::retry`], after this delay.
    pub fn retry_after(delay: Duration, text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            then: Then::Retry(Some(delay)),
        }
    }

    /// Runs the job again after `delay`, at most 30 days, without costing an attempt. This is the answer to a `Retry-After`.
    pub fn defer(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Job)
    }

    /// Like [`Self::defer`], and no other job of the group starts until then.
    pub fn defer_group(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Group)
    }

    /// Like [`Self::defer`], and no other job of its lane starts until then.
    pub fn defer_lane(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Lane)
    }

    fn deferred(delay: Duration, scope: DeferScope) -> Self {
        Self {
            text: "deferred".to_owned(),
            then: Then::Defer(delay.min(Duration::from_millis(MAX_DELAY_MS)), scope),
        }
    }

    /// Makes the job a dead letter now.
    pub fn reject(text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            then: Then::Reject,
        }
    }
}

impl<E: std::error::Error> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::retry(error)
    }
}

/// What is stored together with a job's acknowledgement. A handler returns `()`, one message, a list of messages, or a value as
/// `String` or [`Bytes`]. The value is stored only if the job [asks for its result](Publish::ask_result); the default is empty.
#[derive(Clone, Debug, Default)]
pub struct JobResults {
    messages: Vec<Publish>,
    value: Bytes,
}

impl JobResults {
    /// Sets the value, beside the messages.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Returns the messages of the finish. `result` is the job's result without its value, if the job asks for one.
    fn with_result(mut self, result: Option<Publish>) -> Vec<Publish> {
        self.messages.extend(result.map(|result| result.body(self.value)));
        self.messages
    }
}

impl From<String> for JobResults {
    fn from(value: String) -> Self {
        Self::default().value(value)
    }
}

impl From<Bytes> for JobResults {
    fn from(value: Bytes) -> Self {
        Self::default().value(value)
    }
}

impl From<()> for JobResults {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<Publish> for JobResults {
    fn from(message: Publish) -> Self {
        vec![message].into()
    }
}

impl From<Vec<Publish>> for JobResults {
    fn from(messages: Vec<Publish>) -> Self {
        Self {
            messages,
            value: Bytes::new(),
        }
    }
}

/// What a [`Worker`] reports while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkerEvent {
    /// The worker gets its jobs from the node with this id.
    Joined(String),
    /// The connection was lost for this reason. The worker joins again by itself.
    Disconnected(String),
    /// A job failed, its answer was not stored, or records were deleted before their delivery.
    Problem(String),
    /// The job at this offset was cancelled. Its handler has ended or was stopped.
    Cancelled(u64),
}

/// Runs the jobs of a group; made by [`Group::worker`].
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::WorkError> {
/// use wiber_client::{Publish, RecordDetails};
///
/// let shout = async |job: RecordDetails| Ok(Publish::new("shouted", job.text.to_uppercase()));
/// client.group("words", "shouters").worker().parallel(8).run(shout).await
/// # }
/// ```
#[must_use]
pub struct Worker {
    group: Group,
    setup: GroupSetup,
    /// The declaration, if the group is that of a queue.
    queue: Option<QueueChanges>,
    parallel: u32,
    max_run: Duration,
    /// Whether the group had no backoff at the start. Its jobs say if it has one by now, unless their node is of a release.
    has_own_backoff: bool,
    /// It is cancelled when the worker takes no further jobs.
    drain: CancellationToken,
    report: Arc<dyn Fn(WorkerEvent) + Send + Sync>,
}

impl Group {
    /// Returns a worker that runs one job at a time. If the group does not exist, the worker creates it at the oldest record.
    pub fn worker(&self) -> Worker {
        let log = |event| match event {
            WorkerEvent::Problem(text) => tracing::warn!("{text}"),
            other => tracing::debug!("{other:?}"),
        };
        Worker {
            group: self.clone(),
            setup: GroupSetup::new(),
            queue: None,
            parallel: 1,
            max_run: DEFAULT_MAX_RUN,
            has_own_backoff: false,
            drain: CancellationToken::new(),
            report: Arc::new(log),
        }
    }
}

impl Worker {
    pub(super) fn of_queue(self, changes: QueueChanges) -> Self {
        Self {
            queue: Some(changes),
            ..self
        }
    }

    /// Creates or changes the group with these settings. A queue always starts at its oldest job.
    pub fn setup(self, setup: GroupSetup) -> Self {
        Self { setup, ..self }
    }

    /// Sets how many jobs run at once: 1 to 1,024. The worker holds no further ones.
    pub fn parallel(self, parallel: u32) -> Self {
        Self { parallel, ..self }
    }

    /// Sets after which time a job is stopped and has failed. The default is [`DEFAULT_MAX_RUN`].
    pub fn max_run(self, max_run: Duration) -> Self {
        Self { max_run, ..self }
    }

    /// Passes the events to a function instead of `tracing`.
    pub fn on_event(self, report: impl Fn(WorkerEvent) + Send + Sync + 'static) -> Self {
        Self {
            report: Arc::new(report),
            ..self
        }
    }

    /// Runs `handler` for each job, in a task of its own. `Ok` finishes the job with its results. An error or a panic nacks it.
    /// Within a few seconds after a job is cancelled, its handler is dropped.
    ///
    /// Returns only if the group is deleted or cannot be joined. Dropping the future cancels the running jobs, which counts as
    /// a crash.
    pub async fn run<R, F>(self, handler: impl Fn(RecordDetails) -> F) -> Result<(), WorkError>
    where
        R: Into<JobResults> + Send + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        self.run_until(std::future::pending(), handler).await
    }

    /// Like [`Self::run`]. When `stop` completes, takes no further jobs, lets the running ones end, and returns.
    pub async fn run_until<R, F>(
        mut self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(RecordDetails) -> F,
    ) -> Result<(), WorkError>
    where
        R: Into<JobResults> + Send + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let (drain, mut stop) = (self.drain.clone(), pin!(stop));
        self.setup.start.get_or_insert(SubscribeStart::Beginning);
        let backoff_ms = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            set_up = self.set_up() => set_up?,
        };
        self.has_own_backoff = backoff_ms.is_empty();
        let (
            Group {
                client, topic, name, ..
            },
            options,
        ) = (&self.group, GroupOptions::new().max_in_flight(self.parallel));
        let mut member = client.join_as(topic, name, options, Some(drain.clone()))?;
        // After a lost connection, the new node does not count the jobs that still run.
        let (handle, places, mut jobs) = (
            member.handle(),
            Semaphore::new(options.in_flight()),
            FuturesUnordered::new(),
        );
        loop {
            let event = tokio::select! {
                biased;
                () = &mut stop, if !drain.is_cancelled() => {
                    drain.cancel();
                    continue;
                }
                Some(()) = jobs.next() => continue,
                event = member.next_detailed() => event,
                () = std::future::ready(()), if drain.is_cancelled() && jobs.is_empty() => return Ok(()),
            };
            match event {
                Some(Detailed::Record(job)) => jobs.extend(
                    handle
                        .lease(&job)
                        .map(|lease| self.run_job(&handler, &places, lease, *job)),
                ),
                Some(Detailed::Other(MemberEvent::Joined { node })) => {
                    (self.report)(WorkerEvent::Joined(node));
                }
                Some(Detailed::Other(MemberEvent::Disconnected { reason })) => {
                    (self.report)(WorkerEvent::Disconnected(reason));
                }
                Some(Detailed::Other(MemberEvent::Skipped { first, last })) => {
                    self.problem(format!(
                        "offsets {first} to {last} were deleted before their delivery"
                    ));
                }
                Some(Detailed::Other(MemberEvent::Ended { reason })) => {
                    return Err(WorkError::Rejected(reason));
                }
                Some(_) => {}
                None => return Err(WorkError::NoSuchGroup),
            }
        }
    }

    /// Sets up the group, and returns its backoff. A worker may start before its cluster, so this waits for it.
    async fn set_up(&self) -> Result<Vec<u64>, WorkError> {
        loop {
            let backoff_ms = match self.queue.clone() {
                Some(changes) => self.declare(changes).await,
                None => self.group.set(&self.setup).await.map(|config| config.backoff_ms),
            };
            match backoff_ms {
                Err(WorkError::Unavailable(reason) | WorkError::Unknown(reason)) => {
                    (self.report)(WorkerEvent::Disconnected(reason));
                }
                result => return result,
            }
        }
    }

    async fn declare(&self, mut changes: QueueChanges) -> Result<Vec<u64>, WorkError> {
        let mut values = changes.group.values();
        values.0.extend(self.setup.changes.values().0);
        changes.group = GroupChanges::from(&values);
        let queue = self.group.declare(changes).await?;
        if let Some(notice) = queue.notice {
            self.problem(notice);
        }
        Ok(queue.settings.backoff_ms)
    }

    async fn run_job<R, F>(
        &self,
        handler: &impl Fn(RecordDetails) -> F,
        places: &Semaphore,
        lease: Lease,
        job: RecordDetails,
    ) where
        R: Into<JobResults> + Send + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let (offset, asked) = (job.offset, Publish::result_of(&job));
        let own_delay = backoff_after(job.delivery.unwrap_or(1).into(), &DEFAULT_BACKOFF_MS)
            .filter(|_| self.has_own_backoff && job.backoff_ms.is_none())
            .map(Duration::from_millis);
        let mut task = None;
        let running = async {
            let _place = places.acquire().await;
            let task = task.insert(AbortOnDropHandle::new(tokio::spawn(handler(job))));
            match timeout(self.max_run, task).await {
                Ok(Ok(Ok(results))) => {
                    self.store(&lease, offset, results.into().with_result(asked))
                        .await
                }
                Ok(Ok(Err(error))) => Err(error),
                Ok(Err(panic)) => Err(JobError::retry(panic)),
                Err(_) => Err(JobError::retry(format_args!(
                    "the job ran for more than {:?}",
                    self.max_run
                ))),
            }
        };
        let result = lease.unless_cancelled(running).await;
        // The answer lets the next job of the key start, so the handler must end first.
        if let Some(task) = task.filter(|task| !task.is_finished()) {
            task.abort();
            drop(timeout(STOP_TIME, task).await);
        }
        let receipt = lease.end();
        let answered = match result {
            Some(Ok(finished)) => finished,
            Some(Err(error)) => self.give_back(&receipt, offset, error, own_delay).await,
            None => match self.group.nack(&receipt, None, None).await {
                // The deadline has freed the key already.
                Ok(()) | Err(WorkError::ReceiptExpired(_)) => Err(WorkError::Cancelled),
                refused => refused,
            },
        };
        match answered {
            Ok(()) => {}
            Err(WorkError::Cancelled) => (self.report)(WorkerEvent::Cancelled(offset)),
            Err(error) => self.problem(format!(
                "the answer for offset {offset} may not be stored: {error}"
            )),
        }
    }

    /// Answers for a job that its handler has not done.
    async fn give_back(
        &self,
        receipt: &str,
        offset: u64,
        JobError { text, then }: JobError,
        own_delay: Option<Duration>,
    ) -> Result<(), WorkError> {
        if !matches!(then, Then::Defer(..)) {
            self.problem(format!("offset {offset} failed: {text}"));
        }
        match then {
            Then::Retry(delay) => self.group.nack(receipt, delay.or(own_delay), Some(&text)).await,
            Then::Reject => self.group.reject(receipt, Some(&text)).await,
            Then::Defer(delay, scope) => match self.group.defer(receipt, delay, scope).await {
                Err(error @ WorkError::Refused(WorkRefusal::NeedsUpgrade, _)) => {
                    self.problem(format!(
                        "offset {offset} cannot be deferred, so it loses an attempt: {error}"
                    ));
                    self.group.nack(receipt, Some(delay), Some(&text)).await
                }
                deferred => deferred,
            },
        }
    }

    /// Finishes a job. While the cluster cannot store the results, they wait, so that the job need not run again.
    async fn store(
        &self,
        lease: &Lease,
        offset: u64,
        messages: Vec<Publish>,
    ) -> Result<Result<(), WorkError>, JobError> {
        let mut waits_since = None;
        loop {
            let receipt = lease.receipt();
            let Err(error) = self.group.finish(&receipt, &messages).await else {
                return Ok(Ok(()));
            };
            let refused = format!("the result was refused: {error}");
            let may_wait = !self.drain.is_cancelled()
                && waits_since.is_none_or(|since: Instant| since.elapsed() < self.max_run);
            let delay = match Obstacle::of(&error) {
                Some(Obstacle::OfJob) => return Err(JobError::retry(refused)),
                Some(Obstacle::Hopeless) => return Err(JobError::reject(refused)),
                // Waiting would keep the other jobs from this worker.
                Some(Obstacle::AboveLimit) => ABOVE_LIMIT_DELAY,
                Some(Obstacle::NoRoom | Obstacle::Outage) if may_wait => {
                    if waits_since.is_none() {
                        self.problem(format!("the result of offset {offset} waits for room: {error}"));
                        waits_since = Some(Instant::now());
                    }
                    sleep(FULL_PAUSE).await;
                    continue;
                }
                Some(Obstacle::NoRoom) => NO_ROOM_DELAY,
                // The job has come back to this worker meanwhile, and need not run again.
                _ if lease.receipt() != receipt => continue,
                _ => return Ok(Err(error)),
            };
            self.problem(format!(
                "offset {offset} runs again in {delay:?}, because {refused}"
            ));
            return Err(JobError::defer(delay));
        }
    }

    fn problem(&self, text: String) {
        (self.report)(WorkerEvent::Problem(text));
    }
}
