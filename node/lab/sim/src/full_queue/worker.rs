//! The workers of a queue on full disks. A job's offset decides what happens at its first attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_client::{
    Client, DeferScope, GroupOptions, JobError, JobFailure, JobValue, Publish, QUEUE_GROUP, RecordDetails,
};

use super::{PAUSE, QUEUE};
use crate::{clients::Clients, cluster::Cluster, dice::Dice};

/// A delay so long that the job runs only when the operator releases it.
const ENDLESS_DELAY: Duration = Duration::from_hours(24);
/// The handler of a slow job needs longer than the queue's deadline.
const SLOW_JOB_DURATION: Duration = Duration::from_millis(2_500);

/// The minimum time that an ended job is kept. The nodes keep it for ten seconds even on a full disk. This value is one
/// second less, because the replicated clock advances in steps.
const MIN_ENDED_JOB_RETENTION: Duration = Duration::from_secs(9);

/// The size of the jobs' results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResultSize {
    None,
    Small,
    /// As large as the job.
    Echo,
    /// Each result is much larger than its job, so the results cannot all be stored.
    Large,
}

impl ResultSize {
    pub(super) fn bytes(self, job_bytes: usize) -> usize {
        match self {
            Self::None => 0,
            Self::Small => 4,
            Self::Echo => job_bytes,
            Self::Large => 2 * job_bytes + 1_000,
        }
    }
}

#[derive(Clone, Copy)]
enum PlannedOutcome {
    Done,
    Fails,
    Rejected,
    Deferred,
    /// The job runs past its deadline. A worker that uses the worker loop extends the deadline. A worker that pulls
    /// jobs lets the job time out.
    Slow,
}

pub(super) struct WorkerRun {
    client: Client,
    dice: Dice,
    results: ResultSize,
    /// The offsets of the jobs that have had an attempt.
    seen: Mutex<BTreeSet<u64>>,
    /// The offsets of the deferred jobs, which wait for the operator.
    deferred: Mutex<BTreeSet<u64>>,
    /// When each job's last attempt started, by job id. Only attempts that were planned to succeed are recorded.
    succeeded: Mutex<BTreeMap<String, Instant>>,
}

impl WorkerRun {
    pub(super) fn new(cluster: &Cluster, results: ResultSize) -> Self {
        Self {
            client: Clients::without_tasks(cluster, 0).library_client("fullq", 1),
            dice: Dice::new(cluster.world.seed(), "full queue worker", 0),
            results,
            seen: Mutex::default(),
            deferred: Mutex::default(),
            succeeded: Mutex::default(),
        }
    }

    pub(super) fn deferred(&self) -> BTreeSet<u64> {
        self.deferred.lock().clone()
    }

    /// Returns the ids of the jobs that were done so recently that even a full disk must still keep them.
    pub(super) fn recently_done_ids(&self) -> Vec<String> {
        let all = self.succeeded.lock();
        all.iter()
            .filter(|(_, at)| at.elapsed() < MIN_ENDED_JOB_RETENTION)
            .map(|(id, _)| id.clone())
            .collect()
    }

    fn planned_outcome(&self, job: &RecordDetails) -> PlannedOutcome {
        self.deferred.lock().remove(&job.offset);
        let fate = match job.offset % 40 {
            _ if !self.seen.lock().insert(job.offset) => PlannedOutcome::Done,
            1 | 3 | 17 => PlannedOutcome::Fails,
            4 | 30 => PlannedOutcome::Rejected,
            5 => PlannedOutcome::Slow,
            6 => {
                self.deferred.lock().insert(job.offset);
                PlannedOutcome::Deferred
            }
            _ => PlannedOutcome::Done,
        };
        if matches!(fate, PlannedOutcome::Done) {
            self.succeeded.lock().insert(job.id.clone(), Instant::now());
        }
        fate
    }

    fn result_value(&self, job: &RecordDetails) -> String {
        "r".repeat(self.results.bytes(job.text.len()))
    }

    /// Works on the queue. Returns only on failure, with the reason.
    pub(super) async fn work(self: Arc<Self>) -> String {
        if self.dice.permille(400) {
            loop {
                self.pull().await;
            }
        }
        let handler = |job: RecordDetails| {
            let (fate, value) = (self.planned_outcome(&job), self.result_value(&job));
            async move {
                match fate {
                    PlannedOutcome::Done => {}
                    PlannedOutcome::Slow => sleep(SLOW_JOB_DURATION).await,
                    PlannedOutcome::Fails => return Err(JobError::retry("not now")),
                    PlannedOutcome::Rejected => return Err(JobError::reject("never")),
                    PlannedOutcome::Deferred => return Err(JobError::defer(ENDLESS_DELAY)),
                }
                Ok(value)
            }
        };
        let worker = self.client.queue(QUEUE).worker().parallel(3).on_event(drop);
        format!("the worker has ended: {:?}", Box::pin(worker.run(handler)).await)
    }

    /// Pulls some jobs and reports an outcome for each. If a report fails, the cluster redelivers the job.
    async fn pull(&self) {
        let group = self.client.group(QUEUE, QUEUE_GROUP);
        let Ok(jobs) = group.pull(3, Duration::from_secs(1)).await else {
            return sleep(PAUSE).await;
        };
        for job in jobs {
            let receipt = job.receipt.as_deref().unwrap_or_default();
            let result = Publish::result_of(&job).map(|result| result.body(self.result_value(&job)));
            drop(match self.planned_outcome(&job) {
                PlannedOutcome::Done if result.is_some() && job.offset.is_multiple_of(2) => {
                    let value = JobValue::new(self.result_value(&job));
                    Box::pin(group.done(receipt, &value, &[], result.as_ref()))
                        .await
                        .map(drop)
                }
                PlannedOutcome::Done => group.finish(receipt, result.as_slice()).await.map(drop),
                PlannedOutcome::Fails => {
                    group
                        .fail(
                            receipt,
                            &JobFailure::new("not now\n".repeat(self.dice.pick(&[1, 400]))),
                        )
                        .await
                }
                PlannedOutcome::Rejected => group.reject(receipt, Some("never")).await,
                PlannedOutcome::Deferred => group.defer(receipt, ENDLESS_DELAY, DeferScope::Job).await,
                PlannedOutcome::Slow => Ok(()),
            });
        }
    }

    /// Keeps the log growing without finishing any job, and never returns. It picks one of two ways: fail every attempt
    /// with a long error text, or reconnect a member again and again.
    pub(super) async fn write_without_progress(&self) {
        const WRITE_INTERVAL: Duration = Duration::from_millis(20);
        if self.dice.permille(500) {
            let fail = async |_| {
                sleep(WRITE_INTERVAL).await;
                Err::<(), _>(JobError::retry_after(Duration::ZERO, "e".repeat(500)))
            };
            let worker = self.client.queue(QUEUE).worker().on_event(drop);
            drop(Box::pin(worker.run(fail)).await);
        }
        loop {
            let joined = self.client.join(QUEUE, QUEUE_GROUP, GroupOptions::new());
            let mut member = joined.expect("the names are valid");
            drop(timeout(WRITE_INTERVAL, async { while member.next().await.is_some() {} }).await);
        }
    }
}
