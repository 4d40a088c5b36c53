//! Reads the steps and the children of a job, by its id or by a receipt, and sends signals.

use tokio::time::Instant;
use wiber_protocol::{
    job::{ChildPage, ChildQuery, JobSignal, StepPage, StepsOf},
    line::{JobReply, JobRequest, StepRequest},
};

use super::{JobHandle, requests::encode_request};
use crate::{Client, Group, QUEUE_GROUP, WorkError, attempts::Outcome, link::Answer};

fn steps_request(queue: &str, request: StepRequest) -> JobRequest {
    JobRequest::Steps {
        queue: queue.to_owned(),
        request,
    }
}

impl Client {
    async fn read_steps(
        &self,
        queue: &str,
        of: StepsOf,
        name: Option<&str>,
        from: u64,
    ) -> Result<Option<StepPage>, WorkError> {
        let name = name.map(str::to_owned);
        let result = |reply| match reply {
            JobReply::Steps(page) => Some(page),
            _ => None,
        };
        self.read_jobs(
            &steps_request(queue, StepRequest::Steps { of, name, from }),
            result,
        )
        .await
    }

    async fn read_children(
        &self,
        queue: &str,
        of: StepsOf,
        query: ChildQuery,
    ) -> Result<Option<ChildPage>, WorkError> {
        let result = |reply| match reply {
            JobReply::Children(page) => Some(page),
            _ => None,
        };
        self.read_jobs(&steps_request(queue, StepRequest::Children { of, query }), result)
            .await
    }
}

impl Group {
    /// Like [`JobHandle::steps`], for the job that was delivered with `receipt`. The receipt must still be valid.
    ///
    /// A job has steps from earlier runs only if [`crate::RecordDetails::steps`] was set in its delivery.
    pub async fn steps(&self, receipt: &str, name: Option<&str>, from: u64) -> Result<StepPage, WorkError> {
        let of = StepsOf::Receipt(receipt.to_owned());
        let page = self
            .client
            .read_steps(self.queue_with_steps()?, of, name, from)
            .await?;
        page.ok_or_else(|| WorkError::ReceiptExpired("the cluster does not know its job".to_owned()))
    }

    /// Like [`JobHandle::children`], for the job that was delivered with `receipt`, which must still be valid.
    pub async fn children(&self, receipt: &str, query: &ChildQuery) -> Result<Option<ChildPage>, WorkError> {
        let of = StepsOf::Receipt(receipt.to_owned());
        self.client
            .read_children(self.queue_with_steps()?, of, query.clone())
            .await
    }
}

impl JobHandle {
    /// Returns a page of the job's steps with their values, or `None` for an unknown job. If `name` is set, the page
    /// contains only the steps with that name. `from` is 0 for the first page, or [`StepPage::next`] of the previous
    /// page.
    pub async fn steps(&self, name: Option<&str>, from: u64) -> Result<Option<StepPage>, WorkError> {
        self.client
            .read_steps(&self.queue, StepsOf::Job(self.job.clone()), name, from)
            .await
    }

    /// Returns a page of the child jobs of a join (a step that waits for child jobs). Returns `None` for an unknown job
    /// or join.
    pub async fn children(&self, query: &ChildQuery) -> Result<Option<ChildPage>, WorkError> {
        self.client
            .read_children(&self.queue, StepsOf::Job(self.job.clone()), query.clone())
            .await
    }

    /// Sends a signal that the job is waiting for, or will wait for later. Returns `false` for an unknown job.
    ///
    /// Repeating a signal with the same data changes nothing. The call fails with [`crate::WorkRefusal::SignalRefused`]
    /// if a repeat has other data, if the job's wait has timed out, or if the job has ended.
    pub async fn signal(&self, signal: &JobSignal) -> Result<bool, WorkError> {
        let request = StepRequest::Signal {
            job: self.job.clone(),
            signal: signal.clone(),
        };
        let (command, until) = (
            encode_request(&steps_request(&self.queue, request))?,
            Instant::now() + self.deadline,
        );
        let judge = |answer: &Answer, may_be_done: bool| match JobReply::parse(&answer.reply) {
            Some(JobReply::Signalled(false)) if may_be_done => Outcome::Done(Err(WorkError::Unknown(
                "an attempt got no reply, and the next one did not find the job".to_owned(),
            ))),
            Some(JobReply::Signalled(is_known)) => Outcome::Done(Ok(is_known)),
            _ => self
                .client
                .group(&self.queue, QUEUE_GROUP)
                .judge_refusal(&answer.reply, may_be_done),
        };
        self.client.inner.retry_idempotent(&command, until, judge).await?
    }
}
