//! Waits for the result of a queue's job from log format 5 on, where a node pushes the job's end.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_protocol::{
    job::JobRecord,
    job_op::serial_at,
    jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, QUEUE_GROUP},
};

use super::{AwaitedResult, ResultError, results_topic};
use crate::{JobHandle, JobStatus, RecordDetails, RecordLine, WorkError, group::job::value_of};

/// A handwritten worker may publish its result this long after its acknowledgement.
const LATE_RESULT_TIME: Duration = Duration::from_millis(250);

impl AwaitedResult {
    pub(super) fn job(&self) -> JobHandle {
        self.client
            .job(&self.topic, &self.id)
            .with_serial(self.offset.map(serial_at))
    }

    /// Returns `None` if no node pushes the end: for another group, an older format, an unknown job, or a user who may only read
    /// the results.
    pub(super) async fn pushed_end(&self) -> Option<JobRecord> {
        if self.group.get().is_some_and(|group| group != QUEUE_GROUP) {
            return None;
        }
        self.is_pushed.store(true, Relaxed);
        let ended = self.job().ended().await;
        self.is_pushed.store(false, Relaxed);
        ended
            .inspect_err(|error| tracing::debug!("the end of the job {} is not pushed: {error}", self.id))
            .ok()?
    }

    /// Returns the result of a job that has ended. The stored message comes first, because only it has all of the worker's headers.
    pub(super) async fn result_after(&self, ended: JobRecord) -> Result<RecordDetails, ResultError> {
        let (stored, next_offset) = self.read().await?;
        if let Some(result) = stored {
            return Ok(result);
        }
        let (handle, mut backoff) = (self.job().with_serial(ended.serial), self.client.inner.backoff());
        let job = loop {
            match handle.get().await {
                // A dead job may have been retried meanwhile.
                Ok(Some(job)) if job.state.has_ended() => break job,
                Err(error @ WorkError::Unavailable(_)) => self.note(error.to_string()),
                _ if ended.state == JobStatus::Done => return Err(ResultError::Missing),
                _ => break ended,
            }
            sleep(backoff.next()).await;
        };
        match self.as_message(job) {
            Err(ResultError::Missing) => timeout(LATE_RESULT_TIME, self.follow(next_offset))
                .await
                .unwrap_or(Err(ResultError::Missing)),
            result => result,
        }
    }

    pub(super) fn as_message(&self, job: JobRecord) -> Result<RecordDetails, ResultError> {
        let headers = [
            (HEADER_JOB_GROUP, Some(QUEUE_GROUP.to_owned())),
            (HEADER_JOB_OFFSET, job.offset.map(|offset| offset.to_string())),
            ("content-type", job.result_type.clone()),
        ];
        let data = job.result_base64.clone();
        let value = value_of(job).map_err(|error| match error {
            ResultError::NotKept(_) => ResultError::Missing,
            other => other,
        })?;
        let mut result = RecordDetails::from(RecordLine {
            topic: results_topic(&self.topic),
            text: String::from_utf8_lossy(&value).into_owned(),
            data,
            headers: headers
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
            ..RecordLine::default()
        });
        result.key = Some(self.id.clone());
        Ok(result)
    }
}
