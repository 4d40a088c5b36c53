//! Ends a job's attempt with a result or with the full error. A queue stores both with the job.

use std::time::Duration;

use bytes::Bytes;
use wiber_protocol::{
    job::MAX_NAME_BYTES,
    jobs::{HEADER_RESULT_ERROR, QUEUE_GROUP},
    line::{DoneCommand, FailCommand, JobWrite},
    record::LARGEST_BODY_BYTES,
    work::{LastAnswer, stored_error},
};

use super::{Group, WorkError, duration_to_ms, parts::BatchParts};
use crate::{Publish, Published};

/// The result of a job, for [`Group::done`]. The default value stands for a handler that returned nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct JobValue {
    body: Bytes,
    content_type: Option<String>,
    missing: Option<String>,
}

impl JobValue {
    /// Creates a result from arbitrary bytes. If the result is too large for the cluster, the job still counts as done,
    /// but the result is not stored.
    pub fn new(body: impl Into<Bytes>) -> Self {
        let body: Bytes = body.into();
        if body.len() > LARGEST_BODY_BYTES {
            return Self::missing(format!("the result is too large: it has {} bytes", body.len()));
        }
        Self {
            body,
            ..Self::default()
        }
    }

    /// Creates a placeholder for a result that the worker cannot send. `cause` says why.
    pub fn missing(cause: impl Into<String>) -> Self {
        Self {
            missing: Some(cause.into()),
            ..Self::default()
        }
    }

    /// Sets the content type, such as `application/json`.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = self.missing.is_none().then(|| content_type.into());
        self
    }

    /// Puts this value into `result`, a message made by [`Publish::result_of`].
    fn fill_result_message(&self, result: Publish) -> Publish {
        let result = result.body(self.body.clone());
        match (&self.missing, &self.content_type) {
            (Some(cause), _) => result.header(HEADER_RESULT_ERROR, stored_error(cause)),
            (None, Some(content_type)) => result.header("content-type", content_type),
            (None, None) => result,
        }
    }
}

/// The error of an attempt, for [`Group::fail`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct JobFailure {
    command: FailCommand,
    join: Option<String>,
}

impl JobFailure {
    /// Creates a failure that asks for another attempt after the group's backoff. If the error is longer than 16 KiB,
    /// its middle is cut out.
    pub fn new(error: impl Into<String>) -> Self {
        Self {
            join: None,
            command: FailCommand {
                error: error.into(),
                ..FailCommand::default()
            },
        }
    }

    /// Sets the kind of the error, such as its type. The kind is truncated to 256 bytes, so that an overlong kind cannot
    /// make the answer fail.
    pub fn kind(mut self, kind: Option<&str>) -> Self {
        let cut =
            |kind: &str| kind[..kind.floor_char_boundary(MAX_NAME_BYTES)].replace(char::is_control, " ");
        self.command.kind = kind.filter(|kind| !kind.is_empty()).map(cut);
        self
    }

    /// Marks the error as caused by child jobs. `name` identifies the step that waited for them. A retry of the job
    /// then also reruns the children that have no result.
    pub fn join(mut self, name: impl Into<String>) -> Self {
        self.join = Some(name.into());
        self
    }

    /// Sets the delay before the next attempt, in place of the group's backoff.
    pub fn delay(mut self, delay: Option<Duration>) -> Self {
        self.command.delay_ms = delay.map(duration_to_ms);
        self
    }

    /// Makes the job dead without further attempts.
    pub fn reject(mut self) -> Self {
        (self.command.rejects, self.command.delay_ms) = (true, None);
        self
    }
}

impl Group {
    /// Like [`Self::finish`], but also stores the job's result.
    ///
    /// Only a queue can store the result with the job. In another group, the fallback message
    /// `older` is published instead; build it with [`Publish::result_of`]. If the fallback is needed but is `None`, the
    /// call is refused and the receipt stays valid.
    pub async fn done(
        &self,
        receipt: &str,
        value: &JobValue,
        messages: &[Publish],
        older: Option<&Publish>,
    ) -> Result<Vec<Published>, WorkError> {
        if &*self.name == QUEUE_GROUP {
            return self.send_done(receipt, value, messages).await;
        }
        let refusal = WorkError::Rejected(format!(
            "only the group `{QUEUE_GROUP}` of a queue keeps the results of its jobs"
        ));
        let all = [
            messages,
            &[value.fill_result_message(older.ok_or(refusal)?.clone())],
        ]
        .concat();
        let mut stored = Box::pin(self.finish(receipt, &all)).await?;
        stored.pop();
        Ok(stored)
    }

    async fn send_done(
        &self,
        receipt: &str,
        value: &JobValue,
        messages: &[Publish],
    ) -> Result<Vec<Published>, WorkError> {
        let mut head = Vec::with_capacity(value.body.len() + 256);
        let done = DoneCommand {
            queue: self.topic.to_string(),
            receipt: receipt.to_owned(),
            result_bytes: value.body.len() as u64,
            content_type: value.content_type.clone(),
            missing: value.missing.clone(),
            with: Some(messages.len()).filter(|count| *count > 0),
        };
        JobWrite::Done(done).write(&mut head)?;
        head.extend_from_slice(&value.body);
        head.push(b'\n');
        if messages.is_empty() {
            let acked = self.send_verdict(&head.into(), receipt, LastAnswer::Acked).await;
            return acked.map(|()| Vec::new());
        }
        let parts = BatchParts::new(&self.client, messages, self.deadline);
        loop {
            match self.send_finish(head.clone(), receipt, messages).await {
                Err(WorkError::Message(refused)) => Box::pin(parts.fix_refusal_cause(refused))
                    .await
                    .map_err(WorkError::from_failed_remedy)?,
                answered => return answered,
            }
        }
    }

    /// Like [`Self::nack`] or [`Self::reject`], but takes a longer error text and the error's kind. Only the text's
    /// last 1,024 bytes are kept if the group is not a queue's.
    pub async fn fail(&self, receipt: &str, failure: &JobFailure) -> Result<(), WorkError> {
        let mut fail = FailCommand {
            queue: self.topic.to_string(),
            receipt: receipt.to_owned(),
            ..failure.command.clone()
        };
        let join = failure.join.clone();
        if fail.error.is_empty() {
            fail.error = fail
                .kind
                .clone()
                .or_else(|| {
                    join.as_ref()
                        .map(|join| format!("a child of the join {join} has failed"))
                })
                .unwrap_or_default();
        }
        let needs_record = fail.kind.is_some() || stored_error(&fail.error) != fail.error;
        if &*self.name == QUEUE_GROUP && (needs_record || join.is_some()) {
            let own = if fail.rejects {
                LastAnswer::Rejected
            } else {
                LastAnswer::Nacked
            };
            let mut line = Vec::new();
            JobWrite::failure(fail, join).write(&mut line)?;
            return self.send_verdict(&line.into(), receipt, own).await;
        }
        let error = Some(&*fail.error).filter(|error| !error.is_empty());
        if fail.rejects {
            self.reject(receipt, error).await
        } else {
            self.nack(receipt, fail.delay_ms.map(Duration::from_millis), error)
                .await
        }
    }
}
