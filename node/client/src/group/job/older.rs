//! Awaits and cancels a job in a cluster below log format 5, which knows only offsets and delayed messages.

use std::time::Duration;

use wiber_protocol::job::{JobRecord, JobStatus, Steered};

use super::JobHandle;
use crate::{JobQuery, JobsToCancel, QUEUE_GROUP, ResultError, TopicError, WorkError};

impl JobHandle {
    pub(super) async fn wait_in_older(&self, time: Duration) -> Result<JobRecord, ResultError> {
        let awaited = self
            .client
            .result_of(&self.queue, self.id())
            .offset(self.offset)
            .group(QUEUE_GROUP);
        let mut record = JobRecord::default();
        (record.id, record.offset, record.state) = (self.id().to_owned(), self.offset, JobStatus::Done);
        match awaited.wait(time).await {
            Ok(mut result) => {
                record.result_type = result.line.headers.remove("content-type");
                record.result =
                    Some(result.line.text).filter(|text| !text.is_empty() && result.line.data.is_none());
                record.result_base64 = result.line.data;
            }
            Err(ResultError::Missing) => {
                record.result_missing = Some("no result was stored, or it has expired".to_owned());
            }
            Err(ResultError::Dead(error)) => (record.state, record.error) = (JobStatus::Dead, error),
            Err(ResultError::Cancelled) => record.state = JobStatus::Cancelled,
            Err(ResultError::Lost) => record.state = JobStatus::Lost,
            Err(error) => return Err(error),
        }
        Ok(record)
    }

    /// Returns `None` if the handle cannot name the job.
    pub(super) async fn cancel_in_older(&self) -> Result<Option<Steered>, WorkError> {
        let mut steered = Steered::default();
        if let Some(offset) = self.offset {
            let group = self
                .client
                .group(&self.queue, QUEUE_GROUP)
                .deadline(self.deadline);
            let mut query = JobQuery::default();
            query.offset = Some(offset);
            // After a restore, the offset can belong to another job.
            let listed = group.jobs(query).await?.jobs.pop();
            if let Some(job) = listed.filter(|job| job.id.as_ref().is_none_or(|id| id == self.id())) {
                steered.state = Some(job.state.into());
                steered.count = group.cancel(JobsToCancel::Offsets(vec![offset])).await?;
            }
        } else {
            match self.client.cancel(&self.queue, self.id()).await {
                Ok(()) => steered.count = 1,
                Err(TopicError::NotDelayed | TopicError::NoSuchTopic) => return Ok(None),
                Err(TopicError::Unknown(reason)) => return Err(WorkError::Unknown(reason)),
                Err(TopicError::Unavailable(reason)) => return Err(WorkError::Unavailable(reason)),
                Err(refusal) => return Err(WorkError::Rejected(refusal.to_string())),
            }
        }
        if steered.count > 0 {
            steered.state = Some(JobStatus::Cancelled);
        }
        Ok(Some(steered))
    }
}
