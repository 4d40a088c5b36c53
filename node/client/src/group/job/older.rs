//! Awaits and cancels a job in a cluster whose log format is older than 5. Such a cluster keeps no separate state for a
//! job: the job is just a record at an offset, or a delayed message.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    job::{JobRecord, JobStatus, Steered},
    jobs::Whereabouts,
    line::{JobsCommand, WorkReply},
};

use super::JobHandle;
use crate::{JobQuery, JobsToCancel, QUEUE_GROUP, ResultError, TopicError, WorkError};

/// The upper limit of a wait. A longer duration could overflow an `Instant`.
const LONGEST_WAIT: Duration = Duration::from_hours(24 * 365 * 30);

impl JobHandle {
    /// Finds the job's position in a cluster below log format 5. Returns `None` if the cluster does not say where the
    /// job is. The job's result can then still be awaited.
    async fn find_in_older_format(&self) -> Option<Whereabouts> {
        if let Some(offset) = self.offset {
            return Some(Whereabouts::Stored { offset });
        }
        let mut before = None;
        loop {
            let find = JobsCommand::Find {
                topic: self.queue.clone(),
                id: self.id().to_owned(),
                before,
            };
            let result = |reply| match reply {
                WorkReply::Found(place) => Some(place),
                _ => None,
            };
            let found = self.client.list(&find, result).await;
            match found
                .inspect_err(|error| tracing::debug!("cannot find the job {}: {error}", self.id()))
                .ok()?
            {
                Whereabouts::Earlier { offset } => before = Some(offset),
                place => return Some(place),
            }
        }
    }

    pub(super) async fn wait_in_older_format(&self, time: Duration) -> Result<JobRecord, ResultError> {
        let until = Instant::now() + time.min(LONGEST_WAIT);
        let place = timeout_at(until, self.find_in_older_format())
            .await
            .ok()
            .flatten();
        let offset = match place {
            Some(Whereabouts::Stored { offset }) => Some(offset),
            _ => None,
        };
        let awaited = self
            .client
            .result_of(&self.queue, self.id())
            .offset(offset)
            .group(QUEUE_GROUP);
        let mut record = JobRecord::default();
        (record.id, record.offset, record.state) = (self.id().to_owned(), offset, JobStatus::Done);
        let end = match place {
            Some(Whereabouts::Cancelled) => Err(ResultError::Cancelled),
            // Look for a result before reporting `NoSuchJob`, because a result can outlast its job.
            Some(Whereabouts::Unknown)
                if !self.is_ahead && matches!(timeout_at(until, awaited.read()).await, Ok(Ok((None, _)))) =>
            {
                Err(ResultError::NoSuchJob)
            }
            _ => awaited.wait(until - Instant::now()).await,
        };
        match end {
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

    /// Cancels the job in a cluster whose log format is older than 5. Returns `None` if this handle lacks the
    /// information that such a cluster needs to identify the job.
    pub(super) async fn cancel_in_older_format(&self) -> Result<Option<Steered>, WorkError> {
        let mut steered = Steered::default();
        if let Some(offset) = self.offset {
            let group = self
                .client
                .group(&self.queue, QUEUE_GROUP)
                .deadline(self.deadline);
            let mut query = JobQuery::default();
            query.offset = Some(offset);
            // Compare the job's id before cancelling, because after a restore the offset can belong to another job.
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
