//! Single jobs of a queue: enqueue them, read their details, wait for them, retry and cancel them
//! (`docs/reference/jobs.md`).

mod enqueue;
mod overview;
mod requests;
mod steps;
mod waits;

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use tokio::time::timeout;
use wiber_protocol::{
    job::{JobRecord, JobRef, JobStatus, Steered, Steering, WorkerInfo},
    job_op::serial_at,
    line::{JobReply, JobRequest, LineError},
};

pub use self::enqueue::EnqueueError;
pub(crate) use self::waits::Waits;
use self::waits::WantedDetails;
use crate::{Client, DEFAULT_ACK_DEADLINE, Published, ResultError, WorkError};

/// The timeout for the final read of the job's state, after a wait has timed out.
const FINAL_READ_TIMEOUT: Duration = Duration::from_millis(250);

/// A handle for one job of a queue, returned by [`Client::enqueue`] or [`Client::job`].
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(client: &wiber_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let job = client.enqueue("words", wiber_client::NewJob::new("hello").name("shout")).await?;
/// println!("{:?}", job.result(Duration::from_secs(30)).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct JobHandle {
    client: Client,
    queue: String,
    job: JobRef,
    duplicate: bool,
    is_ahead: bool,
    deadline: Duration,
}

impl Client {
    /// Returns a handle for the newest job with this id.
    pub fn job(&self, queue: &str, id: &str) -> JobHandle {
        JobHandle {
            client: self.clone(),
            queue: queue.to_owned(),
            job: JobRef {
                id: id.to_owned(),
                serial: None,
            },
            duplicate: false,
            is_ahead: false,
            deadline: DEFAULT_ACK_DEADLINE,
        }
    }

    /// Returns a handle for a job that was stored by a batch, or by a call to [`crate::Group::finish`].
    pub fn job_of(&self, queue: &str, stored: &Published) -> JobHandle {
        let handle = JobHandle {
            duplicate: stored.duplicate,
            ..self.job(queue, &stored.id)
        };
        handle.with_serial(stored.serial().or(stored.offset.map(serial_at)))
    }

    /// Returns a clone of this client that identifies itself as `worker`. Each job that is delivered to the clone shows
    /// the worker's name and version in its details.
    ///
    /// Jobs that have [steps](crate::Step) are delivered to the clone's group members and pulls only if
    /// [`WorkerInfo::knows_steps`] is set. They are never delivered to a [`crate::Worker`].
    pub fn as_worker(&self, worker: WorkerInfo) -> Result<Self, LineError> {
        JobRequest::Worker(worker.clone()).check()?;
        Ok(Self {
            worker: Some(Arc::new(worker)),
            ..self.clone()
        })
    }
}

impl JobHandle {
    /// Returns the job's id. For a duplicate, this is the id of the job that was kept.
    pub fn id(&self) -> &str {
        &self.job.id
    }

    /// Returns the name of the job's queue.
    pub fn queue(&self) -> &str {
        &self.queue
    }

    /// Returns true if the enqueue stored nothing, because another job already had the same id or unique name.
    pub fn duplicate(&self) -> bool {
        self.duplicate
    }

    /// Returns the job's serial number. With it, the handle still refers to the same job if another job reuses the id.
    pub fn serial(&self) -> Option<u64> {
        self.job.serial
    }

    /// Sets the [serial](Self::serial).
    #[must_use]
    pub fn with_serial(mut self, serial: Option<u64>) -> Self {
        self.job.serial = serial;
        self
    }

    /// Allows waiting for a job before the job or its queue exists. Without this option, such a wait fails with
    /// [`ResultError::NoSuchJob`].
    #[must_use]
    pub fn ahead(self) -> Self {
        Self {
            is_ahead: true,
            ..self
        }
    }

    /// Sets how long [`Self::retry`], [`Self::cancel`] and [`Self::signal`] keep trying to reach a node. The default is
    /// [`DEFAULT_ACK_DEADLINE`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Returns the job's details with a strong read, or `None` if the cluster does not know the job.
    pub async fn get(&self) -> Result<Option<JobRecord>, WorkError> {
        let (queue, job) = (self.queue.clone(), self.job.clone());
        self.read(&JobRequest::Get { queue, job }).await
    }

    async fn read(&self, request: &JobRequest) -> Result<Option<JobRecord>, WorkError> {
        let result = |reply| match reply {
            JobReply::Job(record) => Some(record.map(|record| *record)),
            _ => None,
        };
        self.client.read_jobs(request, result).await
    }

    /// Like [`Self::get`], but cheap enough for polling: the details omit the job's key, options, data, result and
    /// errors. The fields `held_up` and `parked_by` explain why a waiting job does not start.
    ///
    /// A handle that has the job's serial number needs no job id for this call.
    pub async fn outline(&self) -> Result<Option<JobRecord>, WorkError> {
        let (queue, job) = (self.queue.clone(), self.job.clone());
        self.read(&JobRequest::Outline { queue, job }).await
    }

    /// Runs a delayed or retrying job now, or runs a dead job again.
    ///
    /// The client does not resend the request if a node may already have executed it. The job could have run and failed
    /// again meanwhile, and a second request would then give it yet another attempt.
    pub async fn retry(&self) -> Result<Steered, WorkError> {
        self.steer(Steering::Retry).await
    }

    /// Cancels the job. If the job has already ended, the returned `count` is 0. If the job is unknown, the returned
    /// `state` is `None`.
    pub async fn cancel(&self) -> Result<Steered, WorkError> {
        self.steer(Steering::Cancel).await
    }

    /// Like [`Self::cancel`], and also asks the worker to kill the handler's process. This applies to Python workers
    /// that run handlers in processes. Can be called for a job that is already cancelled.
    pub async fn kill(&self) -> Result<Steered, WorkError> {
        let (queue, job) = (self.queue.clone(), self.job.clone());
        let request = JobRequest::Kill { queue, job };
        self.client
            .change_jobs(&self.queue, &request, self.deadline)
            .await
    }

    async fn steer(&self, steering: Steering) -> Result<Steered, WorkError> {
        let request = JobRequest::Steer {
            queue: self.queue.clone(),
            job: self.job.clone(),
            steering,
        };
        self.client
            .change_jobs(&self.queue, &request, self.deadline)
            .await
    }

    /// Waits until the job is done, dead, cancelled or lost. The returned details may lack the job's data, key and
    /// attempts.
    ///
    /// A node notifies the client when the job ends, and a failover only delays that notification. Up to 65,536 waits
    /// of a client share one connection.
    pub async fn wait(&self, time: Duration) -> Result<JobRecord, ResultError> {
        match timeout(time, self.client.waits.wait(self, WantedDetails::Record)).await {
            Ok(Ok(Some(record))) => Ok(*record),
            Ok(Ok(None) | Err(WorkError::NoSuchGroup)) => Err(ResultError::NoSuchJob),
            Ok(Err(refusal)) => Err(ResultError::Rejected(refusal.to_string())),
            Err(_) => Box::pin(self.read_after_timeout()).await,
        }
    }

    /// Like [`Self::wait`], but returns the result of a done job. The result is empty if the handler returned nothing.
    pub async fn result(&self, time: Duration) -> Result<Bytes, ResultError> {
        result_from_record(self.wait(time).await?)
    }

    /// Waits for the job's end without a timeout, and returns `None` for an unknown job. Unlike in [`Self::wait`], the
    /// returned details have only the id, the serial and the state, so that many concurrent waits use little memory.
    pub async fn ended(&self) -> Result<Option<JobRecord>, WorkError> {
        let record = self.client.waits.wait(self, WantedDetails::State).await?;
        Ok(record.map(|record| *record))
    }

    /// Reads the job once more after a timeout. Returns the job's details if it has ended after all. Otherwise returns
    /// a timeout error that says what is known of the job.
    pub(super) async fn read_after_timeout(&self) -> Result<JobRecord, ResultError> {
        Err(ResultError::TimedOut(
            match timeout(FINAL_READ_TIMEOUT, self.get()).await {
                Ok(Ok(Some(record))) => match (record.state, &record.error) {
                    (state, _) if state.has_ended() => return Ok(record),
                    (JobStatus::Waiting, _) => "the job is waiting for a worker".to_owned(),
                    (JobStatus::Retrying, Some(error)) => {
                        format!("the job is retrying after this error: {error}")
                    }
                    (state, _) => format!("the job is {}", state.word()),
                },
                Ok(Ok(None) | Err(WorkError::NoSuchGroup)) => "the job is not stored".to_owned(),
                Ok(Err(error)) => format!("the state of the job is unknown: {error}"),
                Err(_) => "no node has answered".to_owned(),
            },
        ))
    }
}

/// Returns the result of a job that has ended.
fn result_from_record(record: JobRecord) -> Result<Bytes, ResultError> {
    match (record.state, record.result_missing, record.result_base64) {
        (JobStatus::Dead, ..) => Err(ResultError::Dead(record.error)),
        (JobStatus::Cancelled, ..) => Err(ResultError::Cancelled),
        (JobStatus::Lost, ..) => Err(ResultError::Lost),
        (_, Some(cause), _) => Err(ResultError::NotKept(cause)),
        (_, None, None) => Ok(record.result.unwrap_or_default().into()),
        (_, None, Some(encoded)) => match BASE64.decode(encoded) {
            Ok(value) => Ok(value.into()),
            Err(error) => Err(ResultError::NotKept(format!(
                "the node has sent invalid base64: {error}"
            ))),
        },
    }
}
