//! Reads, retries and cancels the jobs of a queue, either one job or all jobs that match a filter.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use wiber_protocol::{
    job::{JobFilter, JobPage, JobStatus, Steered, Steering},
    line::{JobReply, JobRequest},
};

use crate::{
    Client, DEFAULT_ACK_DEADLINE, QUEUE_GROUP, WorkError,
    attempts::{Idempotency, Outcome},
    link::Answer,
};

impl Client {
    /// Returns up to `limit` jobs that the filter selects, newest first. `limit` is 1 to 1,000.
    ///
    /// One call looks at a bounded number of jobs. Repeat it with [`JobPage::next`] until that is `None`.
    pub async fn search_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        limit: u64,
    ) -> Result<JobPage, WorkError> {
        let request = JobRequest::Search {
            queue: queue.to_owned(),
            filter: filter.clone(),
            limit,
        };
        let result = |reply| match reply {
            JobReply::Page(page) => Some(page),
            _ => None,
        };
        self.read_jobs(&request, result).await
    }

    /// [Retries](super::JobHandle::retry) the jobs that the filter selects. If the call fails partway through, it
    /// returns [`WorkError::Unknown`], and the error's text says how many jobs were retried so far.
    pub async fn retry_matching(&self, queue: &str, filter: &JobFilter) -> Result<Steered, WorkError> {
        self.steer_all(queue, filter.clone(), Steering::Retry).await
    }

    /// Like [`Self::retry_matching`], but cancels the jobs.
    pub async fn cancel_matching(&self, queue: &str, filter: &JobFilter) -> Result<Steered, WorkError> {
        self.steer_all(queue, filter.clone(), Steering::Cancel).await
    }

    /// Sends a single request of [`Self::retry_matching`] or [`Self::cancel_matching`]. If [`Steered::next`] is set,
    /// call again from that position to handle the remaining jobs.
    pub async fn steer_step(
        &self,
        queue: &str,
        filter: &JobFilter,
        steering: Steering,
    ) -> Result<Steered, WorkError> {
        let request = JobRequest::SteerAll {
            queue: queue.to_owned(),
            filter: filter.clone(),
            steering,
        };
        self.change_jobs(queue, &request, DEFAULT_ACK_DEADLINE).await
    }

    async fn steer_all(
        &self,
        queue: &str,
        mut filter: JobFilter,
        steering: Steering,
    ) -> Result<Steered, WorkError> {
        let mut total = Steered::default();
        loop {
            let step =
                self.steer_step(queue, &filter, steering)
                    .await
                    .map_err(|error| match total.count {
                        0 => error,
                        count => WorkError::Unknown(format!(
                            "the request has failed after at least {count} jobs: {error}"
                        )),
                    })?;
            total.count += step.count;
            total.skipped += step.skipped;
            filter.next = step.next;
            if filter.next.is_none() {
                return Ok(total);
            }
        }
    }

    /// Sends a strong read, and repeats it for as long as an election normally takes.
    pub(super) async fn read_jobs<T>(
        &self,
        request: &JobRequest,
        result: impl Fn(JobReply) -> Option<T>,
    ) -> Result<T, WorkError> {
        let (command, mut backoff) = (encode_request(request)?, self.inner.backoff());
        let until = Instant::now() + self.inner.options.attempt_timeout;
        let _room = match &self.meter {
            Some(meter) => {
                let room = self.inner.reserve_memory_for_jobs(&**meter).await;
                Some(room.map_err(|reason| WorkError::Unavailable(reason.to_owned()))?)
            }
            None => None,
        };
        loop {
            match self
                .read_line(&command, |line| JobReply::parse(line).and_then(&result))
                .await
            {
                Err(WorkError::Unavailable(_)) if Instant::now() < until => sleep(backoff.next()).await,
                answered => return answered,
            }
        }
    }

    /// Sends a request that changes jobs.
    ///
    /// If the answer is lost, the request is resent only if it cancels or kills a single job. If the job then turns out
    /// to be cancelled already, this call reports that it has cancelled the job.
    pub(super) async fn change_jobs(
        &self,
        queue: &str,
        request: &JobRequest,
        deadline: Duration,
    ) -> Result<Steered, WorkError> {
        let repeat = match request {
            JobRequest::Steer {
                steering: Steering::Cancel,
                ..
            }
            | JobRequest::Kill { .. } => Idempotency::Idempotent,
            _ => Idempotency::NotIdempotent,
        };
        let judge = |answer: &Answer, may_be_done| match JobReply::parse(&answer.reply) {
            Some(JobReply::Steered(mut steered)) => {
                if may_be_done && steered.state == Some(JobStatus::Cancelled) {
                    steered.count = 1;
                }
                Outcome::Done(Ok(steered))
            }
            _ => self
                .group(queue, QUEUE_GROUP)
                .judge_refusal(&answer.reply, may_be_done),
        };

        self.inner
            .retry_until(
                &encode_request(request)?,
                repeat,
                Instant::now() + deadline,
                judge,
            )
            .await?
    }
}

pub(super) fn encode_request(request: &JobRequest) -> Result<Bytes, WorkError> {
    let mut line = Vec::new();
    request.write(&mut line)?;
    Ok(line.into())
}
