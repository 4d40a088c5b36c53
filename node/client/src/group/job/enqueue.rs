//! Adds one job or any number of jobs to a queue.

use wiber_protocol::line::{MAX_BATCH_BYTES, MAX_BATCH_RECORDS};

use super::JobHandle;
use crate::{BatchError, Client, NewJob, Publish, PublishError, QueueHandle};

/// Maximum total size of the data, keys and headers in a batch. This is half of the batch limit, to leave room for ids and
/// for the headers that the node adds.
const MAX_BATCH_CONTENT_BYTES: usize = MAX_BATCH_BYTES / 2;

/// Why [`Client::enqueue_many`] has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}{error} ({} earlier jobs are stored)", .index.map_or_default(|at| format!("job {}: ", at + 1)), .stored.len())]
#[non_exhaustive]
pub struct EnqueueError {
    /// The jobs that were stored before the error, in their order. After [`PublishError::Unknown`], up to 1,000 of the
    /// following jobs might be stored as well.
    pub stored: Vec<JobHandle>,
    /// The position of the job that caused the error, from 0. `None` if no single job caused it.
    pub index: Option<usize>,
    /// The cause.
    pub error: PublishError,
}

impl Client {
    /// Returns a clone of this client with the given `creates_queues` setting. If it is true (the default), an enqueue
    /// creates a missing queue. If it is false, the enqueue fails with [`crate::Refusal::NoQueue`].
    #[must_use]
    pub fn creating_queues(&self, creates_queues: bool) -> Self {
        Self {
            creates_queues,
            ..self.clone()
        }
    }

    /// Adds a job to a queue. Retries and fails in the same way as [`Self::send`].
    ///
    /// If the queue does not exist, declares it with the default settings. To choose the settings, use
    /// [`QueueHandle::add`].
    pub async fn enqueue(&self, queue: &str, job: NewJob) -> Result<JobHandle, PublishError> {
        Ok(self.job_of(queue, &self.send(&job.to(queue)).await?))
    }

    /// Like [`Self::enqueue`], for any number of jobs. They are stored in their order, in batches of up to 1,000 jobs or 1
    /// MiB. If a job is a duplicate, the other jobs are still stored.
    pub async fn enqueue_many(
        &self,
        queue: &str,
        jobs: impl IntoIterator<Item = NewJob>,
    ) -> Result<Vec<JobHandle>, EnqueueError> {
        self.queue(queue).add_many(jobs).await
    }
}

impl QueueHandle {
    /// Like [`Client::enqueue`], and declares the queue with the settings of this handle.
    pub async fn add(&self, job: NewJob) -> Result<JobHandle, PublishError> {
        let added = self.add_batch(&[job.to(&*self.group().topic)]).await;
        Ok(added.map_err(|refused| refused.error)?.remove(0))
    }

    /// Like [`Client::enqueue_many`], and declares the queue with the settings of this handle.
    pub async fn add_many(
        &self,
        jobs: impl IntoIterator<Item = NewJob>,
    ) -> Result<Vec<JobHandle>, EnqueueError> {
        let mut jobs = jobs
            .into_iter()
            .map(|job| job.to(&*self.group().topic))
            .peekable();
        let mut stored = Vec::new();
        while let Some(first) = jobs.next() {
            let (mut bytes, mut batch) = (first.size_bytes(), vec![first]);
            while batch.len() < MAX_BATCH_RECORDS
                && let Some(job) = jobs.next_if(|job| bytes + job.size_bytes() <= MAX_BATCH_CONTENT_BYTES)
            {
                bytes += job.size_bytes();
                batch.push(job);
            }
            match self.add_batch(&batch).await {
                Ok(added) => stored.extend(added),
                Err(BatchError { index, error }) => {
                    let index = index.map(|at| stored.len() + at);
                    return Err(EnqueueError { stored, index, error });
                }
            }
        }
        Ok(stored)
    }

    /// Returns a handle for the newest job with this id.
    pub fn job(&self, id: &str) -> JobHandle {
        self.group().client.job(&self.group().topic, id)
    }

    async fn add_batch(&self, jobs: &[Publish]) -> Result<Vec<JobHandle>, BatchError> {
        if self.has_settings() {
            self.declare_once().await?;
        }
        let (client, queue) = (&self.group().client, &self.group().topic);
        let deadline = jobs.iter().map(|job| job.deadline).max().unwrap_or_default();
        let stored = client.send_jobs(jobs, Some(self), deadline).await?;
        Ok(stored.iter().map(|job| client.job_of(queue, job)).collect())
    }
}
