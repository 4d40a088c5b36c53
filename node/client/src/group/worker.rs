//! The worker loop: runs a handler for each job, extends its deadline meanwhile, and answers with its result.

mod attempt;
mod finish;
mod finish_failure;
mod handler;

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use wiber_protocol::{
    jobs::{Declarer, QueueChanges},
    work::MAX_DELAY_MS,
};

pub use self::handler::{JobError, JobResults};
use super::{
    holding::HoldState,
    member::WorkerState,
    pause_meter::{Moment, PauseMeter},
    work::{Group, GroupSetup, WorkError, duration_to_ms},
};
use crate::{
    Detailed, GroupChanges, GroupOptions, MemberEvent, QueueHandle, RecordDetails, SubscribeStart, WorkerInfo,
};

/// How long a job may run by default: one hour.
pub const DEFAULT_MAX_RUN: Duration = Duration::from_hours(1);

/// What a [`Worker`] reports while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkerEvent {
    /// The worker gets its jobs from the node with this id.
    Joined(String),
    /// The connection was lost for this reason. The worker joins again by itself.
    Disconnected(String),
    /// Something went wrong: a job failed, a job's outcome could not be stored, or records were deleted before
    /// delivery.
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
    /// If the group belongs to a queue, the settings with which the worker declares that queue.
    queue: Option<(QueueChanges, Option<Declarer>)>,
    name: Option<String>,
    version: Option<String>,
    holds: bool,
    parallel: u32,
    max_run: Duration,
    /// Whether the worker chooses retry delays itself, because the group had no backoff when the worker started.
    ///
    /// If the group gets a backoff later, each delivered job says so, and the group's backoff applies to that job.
    /// Nodes of earlier releases do not send this information.
    has_own_backoff: bool,
    /// This token is cancelled when the worker stops accepting jobs.
    drain: CancellationToken,
    /// Counts the jobs whose handlers cannot be stopped: each of them subscribes to this channel. A stopping worker
    /// abandons these jobs once all others have ended.
    stuck: watch::Sender<()>,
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
            name: None,
            version: None,
            holds: true,
            parallel: 1,
            max_run: DEFAULT_MAX_RUN,
            has_own_backoff: false,
            drain: CancellationToken::new(),
            stuck: watch::Sender::new(()),
            report: Arc::new(log),
        }
    }
}

impl Worker {
    fn for_queue(self, changes: QueueChanges, by: Option<Declarer>) -> Self {
        Self {
            queue: Some((changes, by)),
            ..self
        }
    }

    /// Creates or changes the group with these settings. A queue always starts at its oldest job.
    pub fn setup(self, setup: GroupSetup) -> Self {
        Self { setup, ..self }
    }

    /// Sets how many jobs run at once: 1 to 1,024. The worker does not prefetch further jobs.
    pub fn parallel(self, parallel: u32) -> Self {
        Self { parallel, ..self }
    }

    /// Sets the maximum run time of a job. After this time, the job is stopped and counts as failed. The default is
    /// [`DEFAULT_MAX_RUN`].
    pub fn max_run(self, max_run: Duration) -> Self {
        Self { max_run, ..self }
    }

    /// Sets the worker's name, which appears in the details of its jobs: 1 to 256 bytes. The default is `<host>:<pid>`.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self {
            name: Some(name.into()),
            ..self
        }
    }

    /// Sets the worker's version, such as a commit. It appears in the details of the worker's jobs.
    pub fn version(self, version: impl Into<String>) -> Self {
        Self {
            version: Some(version.into()),
            ..self
        }
    }

    /// Sets whether the node keeps extending the deadlines of running jobs, for up to [`Self::max_run`]. The default is
    /// true, which makes it safe for a handler to block its thread.
    ///
    /// With false, a blocked or frozen process loses its jobs at their deadlines.
    pub fn hold(self, holds: bool) -> Self {
        Self { holds, ..self }
    }

    /// Passes the events to a function instead of `tracing`.
    pub fn on_event(self, report: impl Fn(WorkerEvent) + Send + Sync + 'static) -> Self {
        Self {
            report: Arc::new(report),
            ..self
        }
    }

    /// Runs `handler` for each job, each time in a new task. If the handler returns `Ok`, the worker finishes the job
    /// with the returned results. After an error or a panic, the worker nacks the job. If a job is cancelled, the
    /// worker drops its handler within a few seconds.
    ///
    /// Returns only if the group is deleted or cannot be joined. Dropping the future aborts the running handlers, which
    /// counts as a crash.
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
        let mut info = WorkerInfo::default();
        info.name = self
            .name
            .take()
            .unwrap_or_else(|| self.group.client.inner.outside.worker_name());
        info.version = self.version.take();
        info.host = self.group.client.inner.outside.host_name();
        let client = self.group.client.as_worker(info)?;
        self.setup.start.get_or_insert(SubscribeStart::Beginning);
        let backoff_ms = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            set_up = self.set_up() => set_up?,
        };
        self.has_own_backoff = backoff_ms.is_empty();
        let (Group { topic, name, .. }, options) =
            (&self.group, GroupOptions::new().max_in_flight(self.parallel));
        let holding = self
            .holds
            .then(|| HoldState::new(topic, name, duration_to_ms(self.max_run).min(MAX_DELAY_MS)));
        let terms = WorkerState {
            drain: drain.clone(),
            holding: holding.clone(),
        };
        let mut member = client.join_as(topic, name, options, Some(terms))?;
        // Limit the running jobs with a semaphore. The node's limit is not enough: after a lost connection, the new
        // node does not count the jobs that are still running here.
        let (handle, places) = (member.handle(), Semaphore::new(options.in_flight()));
        let (mut jobs, mut pulse) = (FuturesUnordered::new(), PauseMeter::new());
        loop {
            let event = tokio::select! {
                biased;
                () = &mut stop, if !drain.is_cancelled() => {
                    drain.cancel();
                    continue;
                }
                Some(()) = jobs.next() => continue,
                event = member.next_detailed() => event,
                () = pulse.await_next_beat() => {
                    pulse.beat();
                    if drain.is_cancelled() && jobs.len() == self.stuck.receiver_count() {
                        self.stuck.send_replace(());
                    }
                    continue;
                }
                () = std::future::ready(()), if drain.is_cancelled() && jobs.is_empty() => return Ok(()),
            };
            match event.ok_or(WorkError::NoSuchGroup)? {
                Detailed::Record(job) => {
                    let pause = holding
                        .iter()
                        .map(HoldState::possible_job_delay)
                        .fold(pulse.beat(), Duration::max);
                    let arrival = (Moment::now(), pause);
                    let lease = handle.lease(&job);
                    jobs.extend(lease.map(|lease| self.run_job(&handler, &places, lease, *job, arrival)));
                }
                Detailed::Other(event) => self.report_member_event(event)?,
                Detailed::Live => {}
            }
        }
    }

    /// Reports an event of this worker's group membership. Fails if the event says that the membership has ended.
    fn report_member_event(&self, event: MemberEvent) -> Result<(), WorkError> {
        match event {
            MemberEvent::Joined { node } => (self.report)(WorkerEvent::Joined(node)),
            MemberEvent::Disconnected { reason } => (self.report)(WorkerEvent::Disconnected(reason)),
            MemberEvent::Skipped { first, last } => {
                self.report_problem(format!(
                    "offsets {first} to {last} were deleted before their delivery"
                ));
            }
            MemberEvent::Ended { reason } => return Err(WorkError::Rejected(reason)),
            MemberEvent::Record(_) => unreachable!("`Detailed::Other` contains no record"),
        }
        Ok(())
    }

    /// Sets up the group, and returns its backoff. Waits for the cluster to become available, because a worker may start
    /// before the cluster.
    async fn set_up(&self) -> Result<Vec<u64>, WorkError> {
        loop {
            let backoff_ms = match self.queue.clone() {
                Some((changes, by)) => self.declare(changes, by).await,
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

    async fn declare(&self, mut changes: QueueChanges, by: Option<Declarer>) -> Result<Vec<u64>, WorkError> {
        let mut values = changes.group.values();
        values.0.extend(self.setup.changes.values().0);
        changes.group = GroupChanges::from(&values);
        let queue = self.group.declare(changes, by).await?;
        if let Some(notice) = queue.notice {
            self.report_problem(notice);
        }
        Ok(queue.settings.backoff_ms)
    }

    fn report_problem(&self, text: String) {
        (self.report)(WorkerEvent::Problem(text));
    }
}

impl QueueHandle {
    /// Returns a worker that declares the queue and runs one job at a time.
    pub fn worker(&self) -> Worker {
        self.group
            .worker()
            .for_queue(QueueChanges::clone(&self.changes), self.by)
    }
}
