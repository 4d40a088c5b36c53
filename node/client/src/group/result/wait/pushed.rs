//! Waits for the result of a job in a queue. A node notifies the client when the job ends, so no
//! polling is needed.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_protocol::{job::JobRecord, job_op::serial_at, jobs::QUEUE_GROUP};

use super::{AwaitedResult, ResultError};
use crate::{JobHandle, JobStatus, RecordDetails, WorkError};

/// How long to wait for a result after the job is done. A custom worker may publish its result only after its
/// acknowledgement.
const LATE_RESULT_TIMEOUT: Duration = Duration::from_millis(250);

impl AwaitedResult {
    fn job(&self) -> JobHandle {
        self.client
            .job(&self.topic, &self.id)
            .with_serial(self.offset.map(serial_at))
    }

    /// Waits for a node's notification that the job has ended.
    ///
    /// Returns `None` if no notification will come, which happens in four cases:
    /// - The group is not the queue's `workers` group.
    /// - The log format is below 5.
    /// - The job is unknown.
    /// - The user's rights cover only the results, not the job.
    pub(super) async fn await_pushed_end(&self) -> Option<JobRecord> {
        if self.group.get().is_some_and(|group| group != QUEUE_GROUP) {
            return None;
        }
        self.is_pushed.store(self.offset.is_some(), Relaxed);
        let ended = self.job().ended().await;
        self.is_pushed.store(false, Relaxed);
        ended
            .inspect_err(|error| tracing::debug!("the end of the job {} is not pushed: {error}", self.id))
            .ok()?
    }

    /// For a job whose offset is unknown, waits until the job ends and then reads its result. This also finds a result
    /// that is stored with the job itself, which a subscription would miss.
    ///
    /// Returns `None` if there is no result. The caller then keeps waiting, because another job can reuse the id.
    pub(super) async fn result_in_record(&self) -> Option<Result<RecordDetails, ResultError>> {
        if self.offset.is_some() {
            return None;
        }
        self.await_pushed_end().await?;
        self.read().await.map(|(stored, _)| stored).transpose()
    }

    /// Returns the result of a job that has ended. One read of `results.<queue>` is enough, because that read also
    /// finds a result that is stored with the job instead of in that topic.
    pub(super) async fn result_of_ended_job(&self, ended: JobRecord) -> Result<RecordDetails, ResultError> {
        let (stored, next_offset) = self.read().await?;
        match (stored, ended.state) {
            (Some(result), _) => Ok(result),
            (None, JobStatus::Dead) => Err(ResultError::Dead(self.last_error(ended.serial).await)),
            (None, JobStatus::Cancelled) => Err(ResultError::Cancelled),
            (None, JobStatus::Lost) => Err(ResultError::Lost),
            (None, _) => timeout(LATE_RESULT_TIMEOUT, self.subscribe_for_result(next_offset))
                .await
                .unwrap_or(Err(ResultError::Missing)),
        }
    }

    /// Returns the job's last error. Returns `None` if there is none, if the job no longer exists, or if the user may
    /// not read the job.
    async fn last_error(&self, serial: Option<u64>) -> Option<String> {
        let (job, mut backoff) = (self.job().with_serial(serial), self.client.inner.backoff());
        loop {
            match job.get().await {
                Err(error @ WorkError::Unavailable(_)) => self.set_job_description(error.to_string()),
                answered => return answered.ok()??.error,
            }
            sleep(backoff.next()).await;
        }
    }

    /// Reads the job's state once more, and returns the error for a wait that has timed out without a notification.
    pub(super) async fn timeout_error(&self) -> ResultError {
        let asked = self.job().read_after_timeout().await;
        asked
            .err()
            .unwrap_or_else(|| ResultError::TimedOut("the job has just ended".to_owned()))
    }
}
