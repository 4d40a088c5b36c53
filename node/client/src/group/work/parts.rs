//! Sends jobs, alone or together with messages. Declares a missing queue, and falls back to plain messages below log
//! format 5.

use std::{borrow::Cow, collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use super::QueueHandle;
use crate::{
    BatchError, Client, Publish, PublishError, Published, QUEUE_GROUP, Refusal, link::FormatRequirement,
    refusal::explain_answer,
};

/// The messages and jobs of one commit. After a refusal they may be converted, for example to plain messages, before
/// they are sent again.
pub(super) struct BatchParts<'a> {
    client: &'a Client,
    /// If a queue is missing, it is declared with the settings of this handle.
    queue: Option<&'a QueueHandle>,
    pub(super) messages: Cow<'a, [Publish]>,
    until: Instant,
}

impl<'a> BatchParts<'a> {
    pub(super) fn new(client: &'a Client, messages: &'a [Publish], deadline: Duration) -> Self {
        Self {
            client,
            queue: None,
            messages: messages.into(),
            until: Instant::now() + deadline,
        }
    }

    pub(super) fn format_requirement(&self) -> FormatRequirement {
        self.messages
            .iter()
            .map(Publish::format_requirement)
            .max()
            .unwrap_or(FormatRequirement::Unused)
    }

    /// Tries to fix the cause of a refusal, so that the batch can be resent: declares a missing queue, or converts the
    /// jobs to plain messages for an older log format. Returns any other refusal as the error.
    pub(super) async fn fix_refusal_cause(&mut self, refused: BatchError) -> Result<(), BatchError> {
        match refused.error.refusal() {
            Some(Refusal::NoQueue)
                if let Some(job) = self
                    .messages
                    .get(refused.index.unwrap_or(0))
                    .filter(|part| part.job.is_some()) =>
            {
                self.create_queue(&job.topic)
                    .await
                    .map_err(|error| BatchError { error, ..refused })
            }
            Some(Refusal::OlderFormat) if self.format_requirement() == FormatRequirement::Preferred => {
                Ok(self.make_plain().await?)
            }
            _ => Err(refused),
        }
    }

    /// Turns the jobs into plain messages. Looks up the queue each time, because a plain message to a missing queue would
    /// create an ordinary topic.
    pub(super) async fn make_plain(&mut self) -> Result<(), PublishError> {
        let jobs = self.messages.iter().filter(|part| part.job.is_some());
        let names: BTreeSet<_> = jobs.map(|job| &job.topic).collect();
        for name in names {
            match self.client.find_queue(name).await {
                Ok(Some(_)) => {}
                Err(error) if !self.client.creates_queues => {
                    return Err(PublishError::Unavailable(error.to_string()));
                }
                // Declare the queue even if the lookup failed. If a failover caused the failure, the declaration
                // retries until it is over. If the error is permanent, the declaration reports it.
                Ok(None) | Err(_) => {
                    self.handle_for_missing_queue(name)?
                        .declare_again(self.until)
                        .await?;
                }
            }
        }
        self.messages.to_mut().iter_mut().for_each(Publish::make_plain);
        Ok(())
    }

    async fn create_queue(&self, name: &str) -> Result<(), PublishError> {
        self.handle_for_missing_queue(name)?
            .declare_for_jobs(self.until)
            .await
            .map(drop)
    }

    /// Returns a handle for declaring the missing queue `name`. Fails if this client's `creates_queues` is false.
    fn handle_for_missing_queue(&self, name: &str) -> Result<QueueHandle, PublishError> {
        if !self.client.creates_queues {
            return Err(PublishError::Rejected(explain_answer(&format!(
                "ERR no_group {name} {QUEUE_GROUP}"
            ))));
        }
        Ok(self.queue.cloned().unwrap_or_else(|| self.client.queue(name)))
    }

    async fn send(&self, ids: &[String]) -> Result<Vec<Published>, BatchError> {
        let inner = &self.client.inner;
        let ([job], [id]) = (&*self.messages, ids) else {
            return inner
                .send_all(&self.messages, ids, self.format_requirement(), self.until)
                .await;
        };
        match inner.send_one(job, id, self.until).await {
            Ok(published) => Ok(vec![published]),
            Err(error @ (PublishError::Unknown(_) | PublishError::Unavailable(_))) => Err(error.into()),
            Err(error) => Err(BatchError::at_index(0, error)),
        }
    }

    /// Returns whether a cluster below log format 5 has refused the batch because some of its parts are duplicates.
    fn has_duplicates(&self, ids: &[String], refused: &BatchError) -> bool {
        let is_repeat = |at: usize| ids.get(at).is_some_and(|id| ids[..at].contains(id));
        ids.len() > 1
            && self.format_requirement() == FormatRequirement::Unused
            && (refused.error.refusal() == Some(Refusal::AlreadyStored)
                || refused.index.is_some_and(is_repeat))
    }

    /// Sends a batch that was refused because it mixes duplicates and new parts. Splits it in half, and sends the
    /// halves in order. A half that is refused for the same reason is split again.
    async fn send_halves(&self, ids: &[String]) -> Result<Vec<Published>, BatchError> {
        let (mut stored, mut ends) = (Vec::new(), vec![ids.len(), ids.len() / 2]);
        while let Some(end) = ends.pop() {
            let start = stored.len();
            let half = BatchParts {
                messages: self.messages[start..end].into(),
                ..*self
            };
            match half.send(&ids[start..end]).await {
                Ok(more) => stored.extend(more),
                Err(refused) if half.has_duplicates(&ids[start..end], &refused) => {
                    ends.extend([end, start.midpoint(end)]);
                }
                Err(refused) if start == 0 => return Err(refused),
                Err(BatchError { error, .. }) => {
                    return Err(
                        PublishError::Unknown(format!("the first {start} jobs are stored: {error}")).into(),
                    );
                }
            }
        }
        Ok(stored)
    }
}

impl Client {
    /// Like [`Self::send_batch`], for a batch that contains jobs.
    pub(crate) async fn send_jobs(
        &self,
        messages: &[Publish],
        queue: Option<&QueueHandle>,
        deadline: Duration,
    ) -> Result<Vec<Published>, BatchError> {
        let mut parts = BatchParts {
            queue,
            ..BatchParts::new(self, messages, deadline)
        };
        let ids: Vec<_> = messages.iter().map(|message| message.id_or_new(self)).collect();
        let are_independent = || {
            messages
                .iter()
                .all(|part| part.job.is_some() && !part.has_expectation())
        };
        let mut stored = loop {
            match parts.send(&ids).await {
                Ok(stored) => break stored,
                Err(refused) if parts.has_duplicates(&ids, &refused) && are_independent() => {
                    break Box::pin(parts.send_halves(&ids)).await?;
                }
                Err(refused) => Box::pin(parts.fix_refusal_cause(refused)).await?,
            }
        };
        for ((published, part), id) in stored.iter_mut().zip(messages).zip(&ids) {
            // If this call generated the id, a duplicate can only come from an earlier attempt of the same call. So
            // report the job as new.
            if part.job.is_some() && part.id.is_none() && published.id == *id {
                published.duplicate = false;
            }
        }
        Ok(stored)
    }
}
