//! Publishes several messages atomically. A retry sends the same message ids. So if an earlier attempt was stored, the
//! cluster stores nothing again and reports each message as a duplicate.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    line::{InputLimits, LineError, Reply},
};

use crate::{
    Client, Inner, Publish, PublishError, Published,
    attempts::Outcome,
    link::Answer,
    publish::{ENQUEUED_PREFIX, rejected_error},
    refusal::explain_answer,
};

const BAD_COUNT: LineError = LineError::Usage("a batch has 1 to 1000 messages");

/// Why a batch failed. After [`PublishError::Unknown`], either all messages were stored or none. After any other error,
/// the call stored none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{error}", .index.map_or_default(|at| format!("message {}: ", at + 1)))]
#[non_exhaustive]
pub struct BatchError {
    /// The position of the first message that caused the error, from 0. `None` if no single message caused it.
    pub index: Option<usize>,
    /// The cause.
    pub error: PublishError,
}

impl BatchError {
    pub(crate) fn at_index(index: usize, error: PublishError) -> Self {
        Self {
            index: Some(index),
            error,
        }
    }
}

impl From<PublishError> for BatchError {
    fn from(error: PublishError) -> Self {
        Self { index: None, error }
    }
}

impl Client {
    /// Stores all of the messages or none, and returns a result for each message. The messages can belong to different
    /// topics.
    ///
    /// A batch has 1 to 1,000 messages. Their total size is limited to 2 MiB. If `limits.max_message` is raised, the
    /// total is limited to that value plus 1 MiB. Each message's expectations are
    /// checked against the state before the batch. `deadline` replaces the deadlines of the messages.
    ///
    /// A message can be a [job](crate::NewJob::to). A duplicate job does not make the batch fail.
    ///
    /// # Errors
    /// See [`BatchError`]. To send the batch again after [`PublishError::Unknown`], give every message an id.
    pub async fn send_batch(
        &self,
        messages: &[Publish],
        deadline: Duration,
    ) -> Result<Vec<Published>, BatchError> {
        if messages.iter().any(|message| message.job.is_some()) {
            return Box::pin(self.send_jobs(messages, None, deadline)).await;
        }
        let until = Instant::now() + deadline;
        let ids: Vec<String> = messages.iter().map(|message| message.id_or_new(self)).collect();
        self.inner.send_all(messages, &ids, until).await
    }
}

impl Inner {
    pub(crate) async fn send_all(
        &self,
        messages: &[Publish],
        ids: &[String],
        until: Instant,
    ) -> Result<Vec<Published>, BatchError> {
        let command = encode(messages, ids)?;
        let judge = |answer: &Answer, may_be_stored| match self.judge_batch(ids, answer) {
            // This attempt was refused, but report an unknown outcome. An earlier attempt could still be in flight, and
            // could succeed once the cause of the refusal is gone.
            Outcome::Done(Err(error)) if may_be_stored && !error.error.lacks_queue() => {
                Outcome::Done(Err(PublishError::Unknown(error.to_string()).into()))
            }
            outcome => outcome,
        };
        let sent = self.retry_idempotent(&command, until, judge);
        sent.await.map_err(PublishError::from)?
    }
}

fn encode(messages: &[Publish], ids: &[String]) -> Result<Bytes, BatchError> {
    let mut command = Vec::new();
    Command::Batch {
        count: messages.len(),
    }
    .write(&mut command)
    .map_err(|_| rejected_error(BAD_COUNT))?;
    append_messages(
        command,
        messages.iter().zip(ids.iter().map(|id| Some(id.as_str()))),
    )
}

/// Appends the encoded `messages` to `command`, which contains the batch's first line.
pub(crate) fn append_messages<'a>(
    mut command: Vec<u8>,
    messages: impl Iterator<Item = (&'a Publish, Option<&'a str>)>,
) -> Result<Bytes, BatchError> {
    let mut bytes = 0;
    for (at, (message, id)) in messages.enumerate() {
        command.extend_from_slice(
            &message
                .encode_with_optional_id(id)
                .map_err(|error| BatchError::at_index(at, error))?,
        );
        bytes += message.size_bytes() + id.map_or(0, str::len);
        if bytes > InputLimits::LARGEST.batch_bytes() {
            return Err(PublishError::Rejected(InputLimits::LARGEST.large_batch()).into());
        }
    }
    Ok(command.into())
}

impl Inner {
    pub(crate) fn judge_batch(
        &self,
        ids: &[String],
        answer: &Answer,
    ) -> Outcome<Result<Vec<Published>, BatchError>> {
        if answer.parts.len() != ids.len() {
            return match Reply::parse(&answer.reply) {
                Some(Reply::Refused { .. }) => {
                    Outcome::Done(Err(PublishError::Rejected(explain_answer(&answer.reply)).into()))
                }
                _ => self.judge_failure(&answer.reply),
            };
        }
        let (mut stored, mut duplicate) = (Vec::new(), None);
        for (at, (id, line)) in ids.iter().zip(&answer.parts).enumerate() {
            if let Some(Reply::BatchRefused { .. }) = Reply::parse(line) {
                continue;
            }
            match self.judge_publish(id, line) {
                Outcome::Done(Ok(published)) => {
                    // Treat a delayed message as a possible duplicate, because its answer does not say whether it was
                    // stored before.
                    let may_be_old =
                        !line.starts_with(ENQUEUED_PREFIX) && (published.duplicate || published.is_delayed());
                    duplicate = duplicate.or(may_be_old.then_some(at));
                    stored.push(published);
                }
                Outcome::Done(Err(error)) => return Outcome::Done(Err(BatchError::at_index(at, error))),
                Outcome::NotDone { reason, hint } => return Outcome::NotDone { reason, hint },
                Outcome::Unknown { reason } => return Outcome::Unknown { reason },
            }
        }
        match duplicate {
            _ if stored.len() == ids.len() => Outcome::Done(Ok(stored)),
            Some(at) => {
                let text = explain_answer(&format!("ERR already_stored {}", ids[at]));
                Outcome::Done(Err(BatchError::at_index(at, PublishError::Rejected(text))))
            }
            None => self.judge_failure(&answer.reply),
        }
    }
}
