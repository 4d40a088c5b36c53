//! Sends jobs, alone or together with messages. Declares a missing queue.

use std::time::Duration;

use tokio::time::Instant;

use super::QueueHandle;
use crate::{
    BatchError, Client, Publish, PublishError, Published, QUEUE_GROUP, Refusal, refusal::explain_answer,
};

/// The messages and jobs of one commit.
pub(super) struct BatchParts<'a> {
    client: &'a Client,
    /// If a queue is missing, it is declared with the settings of this handle.
    queue: Option<&'a QueueHandle>,
    pub(super) messages: &'a [Publish],
    until: Instant,
}

impl<'a> BatchParts<'a> {
    pub(super) fn new(client: &'a Client, messages: &'a [Publish], deadline: Duration) -> Self {
        Self {
            client,
            queue: None,
            messages,
            until: Instant::now() + deadline,
        }
    }

    /// Declares a missing queue, so that the batch can be resent.
    /// Returns any other refusal as the error.
    pub(super) async fn fix_refusal_cause(&self, refused: BatchError) -> Result<(), BatchError> {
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
            _ => Err(refused),
        }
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
        let ([job], [id]) = (self.messages, ids) else {
            return inner.send_all(self.messages, ids, self.until).await;
        };
        match inner.send_one(job, id, self.until).await {
            Ok(published) => Ok(vec![published]),
            Err(error @ (PublishError::Unknown(_) | PublishError::Unavailable(_))) => Err(error.into()),
            Err(error) => Err(BatchError::at_index(0, error)),
        }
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
        let parts = BatchParts {
            queue,
            ..BatchParts::new(self, messages, deadline)
        };
        let ids: Vec<_> = messages.iter().map(|message| message.id_or_new(self)).collect();
        let mut stored = loop {
            match parts.send(&ids).await {
                Ok(stored) => break stored,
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
