//! Lets clients wait until a job ends. A waiting request (a *wait*) exists only in this node's memory, and sleeps until
//! an applied log entry wakes it.
//!
//! Before it answers, the node *confirms* that it has caught up with the leader. Otherwise it could miss that the job
//! was enqueued or retried, or that its id was reused.
//!
//! This check is skipped if the client asked by the job's unique serial number and the job is done, because that result
//! is final.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use wiber_protocol::job::{JobRef, JobStatus};
use wiber_state::{JobView, Key, State, WakeupHash};

use super::job_details::{DetailLevel, LoadedJob};
use crate::{
    applied::job_signals::Listener,
    platform::pauses::yield_if_slice_used,
    read::{ReadIndexError, fetch::FetchError},
    replica::Replica,
};

/// While clients wait for jobs, this node checks that it can still reach the leader whenever it has applied no log
/// entry for this long.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long this node tries to confirm that it has caught up with the leader, before the waits fail. This is long
/// enough for an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The waiting requests are checked in steps. A step checks at most this many, and stops early once their results reach
/// `STEP_BYTES`.
const WAITS_PER_STEP: usize = 512;
const STEP_BYTES: u64 = 64 << 10;

/// Why this node can no longer serve clients that wait for a job. They can try another node.
#[derive(Debug, thiserror::Error)]
pub enum WaitError {
    #[error("this node cannot confirm that it is current: {0}")]
    Unconfirmed(#[from] ReadIndexError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

#[derive(Default)]
pub(crate) struct JobWait {
    queue: String,
    job: JobRef,
    /// Whether to keep waiting if the job has not been enqueued yet.
    is_ahead: bool,
    /// If set, only this user's jobs are visible. A job of another user is reported as unknown.
    owner: Option<String>,
    /// Whether this node has confirmed, after the wait began, that it has caught up with the leader.
    is_confirmed: bool,
    /// The id of the queue's group when the job was found unfinished. A different id later means that the queue was
    /// deleted in between.
    group: Option<u64>,
    /// The id that the queue's consumer group had when `confirm_waits` searched for the job. If the id has changed
    /// since, the search must be repeated.
    searched_group: Option<u64>,
    signal: Option<WakeupHash>,
}

/// The result of checking, in this node's state, whether the job that a client waits for has ended.
enum WaitCheck {
    /// The wait is over. Holds the ended job, or `None` if the job is unknown.
    End(Option<Box<JobView>>),
    Sleep(WakeupHash),
    Unconfirmed,
}

fn queue_group_id(state: &State, queue: &str) -> Option<u64> {
    state.consumers.get(&Key::queue(queue)).map(|group| group.id)
}

impl JobWait {
    pub(crate) fn new(queue: String, job: JobRef, is_ahead: bool, owner: Option<String>) -> Self {
        Self {
            queue,
            job,
            is_ahead,
            owner,
            ..Self::default()
        }
    }

    fn check_job(&mut self, state: &State) -> WaitCheck {
        if self.job.serial.is_none() && !self.is_confirmed {
            return WaitCheck::Unconfirmed;
        }
        let group = queue_group_id(state, &self.queue);
        if self.group.is_some() && self.group != group {
            let mut deleted = JobView::default();
            (deleted.details.id, deleted.details.serial) = (self.job.id.clone(), self.job.serial);
            (deleted.details.state, deleted.details.error) =
                (JobStatus::Cancelled, Some("the queue was deleted".to_owned()));
            return WaitCheck::End(Some(deleted.into()));
        }
        match state.job(&self.queue, &self.job, state.clock_ms) {
            Some(view) if self.owner.is_some() && self.owner != view.details.user => WaitCheck::End(None),
            Some(JobView { details, .. }) if !details.state.has_ended() => {
                (self.job, self.group) = (
                    JobRef {
                        id: details.id,
                        serial: details.serial,
                    },
                    group,
                );
                WaitCheck::Sleep(WakeupHash::for_job_end(&self.queue, details.serial.unwrap_or(0)))
            }
            Some(view) if self.is_confirmed || view.details.state == JobStatus::Done => {
                WaitCheck::End(Some(view.into()))
            }
            _ if !self.is_confirmed || self.searched_group != group => WaitCheck::Unconfirmed,
            _ if self.is_ahead && self.job.serial.is_none() => {
                WaitCheck::Sleep(WakeupHash::for_enqueue(&self.queue, &self.job.id))
            }
            _ => WaitCheck::End(None),
        }
    }
}

/// All waits for the end of a job that one connection has started, keyed by each wait's tag.
pub(crate) struct WaitSet {
    replica: Arc<Replica>,
    listener: Listener,
    all: Mutex<BTreeMap<u64, JobWait>>,
    /// The tags of the waits that cannot be answered until this node confirms that it has caught up with the leader.
    unconfirmed: Mutex<BTreeSet<u64>>,
    has_unconfirmed: Notify,
}

impl WaitSet {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            listener: replica.watermarks.jobs.listener(),
            replica,
            all: Mutex::default(),
            unconfirmed: Mutex::default(),
            has_unconfirmed: Notify::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.all.lock().len()
    }

    /// Adds a wait, replacing any wait with the same tag.
    pub(crate) fn add(&self, tag: u64, wait: JobWait) {
        self.remove(tag);
        self.all.lock().insert(tag, wait);
        self.listener.wake(tag);
    }

    pub(crate) fn remove(&self, tag: u64) {
        if let Some(wait) = self.all.lock().remove(&tag) {
            self.listener.cancel_wait(tag, wait.signal);
            self.unconfirmed.lock().remove(&tag);
        }
    }

    /// Waits until it is worth calling [`Self::take_ended`] again. That call can still find that no wait has ended.
    pub(crate) async fn changed(&self) {
        self.listener.woken().await;
    }

    /// Confirms that this node has caught up with the leader, whenever a waiting request needs that. Must run
    /// concurrently with [`Self::take_ended`]. Returns only on failure.
    pub(crate) async fn keep_confirming(&self) -> Result<Infallible, WaitError> {
        loop {
            let applied = self.replica.applied_index();
            if timeout(IDLE_CHECK_INTERVAL, self.has_unconfirmed.notified())
                .await
                .is_ok()
            {
                Box::pin(self.confirm_waits()).await?;
                continue;
            }
            // Do not ask the leader if another check on this node, from any connection, succeeded within `IDLE_CHECK_INTERVAL`.
            let is_recent = self
                .replica
                .waits_confirmed_at
                .lock()
                .is_some_and(|at| at.elapsed() < IDLE_CHECK_INTERVAL);
            if applied == self.replica.applied_index() && !is_recent && self.len() > 0 {
                Box::pin(self.confirm_caught_up()).await?;
            }
        }
    }

    async fn confirm_caught_up(&self) -> Result<(), ReadIndexError> {
        let began = Instant::now();
        while let Err(error) = self.replica.await_read_index().await {
            if began.elapsed() >= CONFIRM_TIMEOUT {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
        *self.replica.waits_confirmed_at.lock() = Some(began);
        Ok(())
    }

    async fn confirm_waits(&self) -> Result<(), WaitError> {
        let tags = std::mem::take(&mut *self.unconfirmed.lock());
        if !tags.is_empty() {
            self.confirm_caught_up().await?;
        }
        for tag in tags {
            yield_if_slice_used().await;
            let Some((queue, job)) = self
                .all
                .lock()
                .get(&tag)
                .map(|wait| (wait.queue.clone(), wait.job.clone()))
            else {
                continue;
            };
            let group = queue_group_id(&self.replica.state.read(), &queue);
            let found = self.replica.find_job(&queue, &job).await?;
            if let Some(wait) = self
                .all
                .lock()
                .get_mut(&tag)
                .filter(|wait| wait.job == job && wait.queue == queue)
            {
                (wait.is_confirmed, wait.searched_group) = (true, group);
                wait.job = found.map_or(job, |JobView { details, .. }| JobRef {
                    id: details.id,
                    serial: details.serial,
                });
                self.listener.wake(tag);
            }
        }

        Ok(())
    }

    /// Checks up to `WAITS_PER_STEP` waiting requests that were woken. Returns `(tag, job)` for each request that can
    /// now be answered. `job` is `None` if the job is unknown.
    pub(crate) async fn take_ended(&self) -> Result<Vec<(u64, Option<LoadedJob>)>, FetchError> {
        yield_if_slice_used().await;
        let (mut ended, mut by_queue, mut bytes) = (Vec::new(), BTreeMap::<_, (Vec<_>, Vec<_>)>::new(), 0);
        {
            let (state, mut all) = (self.replica.await_complete_state().await?, self.all.lock());
            for tag in std::iter::from_fn(|| self.listener.take_woken_tag()).take(WAITS_PER_STEP) {
                let Some(mut wait) = all.remove(&tag) else {
                    continue;
                };
                match wait.check_job(&state) {
                    WaitCheck::End(None) => ended.push((tag, None)),
                    WaitCheck::End(Some(view)) => {
                        bytes += view.note_bytes + view.letter.map_or(0, |_| view.data_bytes);
                        by_queue.entry(wait.queue).or_default().extend([(tag, *view)]);
                    }
                    WaitCheck::Sleep(signal) => {
                        self.listener.register_wait(tag, *wait.signal.insert(signal));
                        all.insert(tag, wait);
                    }
                    WaitCheck::Unconfirmed => {
                        self.unconfirmed.lock().insert(tag);
                        self.has_unconfirmed.notify_one();
                        all.insert(tag, wait);
                    }
                }
                if bytes >= STEP_BYTES {
                    break;
                }
            }
        }
        for (queue, (tags, views)) in by_queue {
            let loaded = self.replica.load_jobs(&queue, views, DetailLevel::End).await?;
            ended.extend(tags.into_iter().zip(loaded.into_iter().map(Some)));
        }
        Ok(ended)
    }
}

impl Drop for WaitSet {
    fn drop(&mut self) {
        for (tag, wait) in self.all.get_mut() {
            self.listener.cancel_wait(*tag, wait.signal);
        }
    }
}
