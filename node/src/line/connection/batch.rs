//! Collects the messages (parts) of a `BATCH`, and submits them once the last one has arrived. They always go into one
//! log entry. Batches that arrive together are submitted together.
//!
//! A large batch must get a memory permit, just like a large message, and has the same timeout. This cannot deadlock: a
//! connection takes one permit for the whole batch, and then waits only for its client.

use wiber_broker::{Finish, JobResult, Message, StepWrite};
use wiber_protocol::line::{InputLimits, Reply};

use super::{super::responder::PendingReply, Reader, commands::answer_line};

/// A message, or the answer line that refuses it.
pub(super) type BatchPart = Result<Message, Vec<u8>>;

/// A batch whose last part has not arrived yet.
#[derive(Default)]
pub(super) struct OpenBatch {
    count: usize,
    /// Whether the answer to the `BATCH` line has already been queued for sending.
    is_announced: bool,
    /// The acknowledgement of a job, which is committed together with this batch. `Err` holds the error line if the
    /// acknowledgement was refused.
    finish: Option<Result<Finish, Vec<u8>>>,
    /// The `STEP` command that this batch's messages belong to, if any. Only that command is answered, not each
    /// message. `Err` holds its answer if that is known before the batch ends.
    step: Option<Result<Box<StepWrite>, Vec<u8>>>,
    parts: Vec<BatchPart>,
    /// The total size of the parts so far, at most [`InputLimits::batch_bytes`]. A part that does not fit is refused.
    content_bytes: usize,
    pub(super) memory_bytes: usize,
}

impl OpenBatch {
    fn add(&mut self, part: BatchPart, limits: InputLimits) {
        let part = part.and_then(|message| self.admit(message, limits));
        self.memory_bytes +=
            size_of::<BatchPart>() + part.as_ref().map_or_else(Vec::len, Message::heap_bytes);
        self.parts.push(part);
    }

    fn admit(&mut self, message: Message, limits: InputLimits) -> BatchPart {
        let content_bytes = self.content_bytes + message.content_bytes();
        if content_bytes > limits.batch_bytes() {
            return Err(answer_line(limits.large_batch()));
        }
        self.content_bytes = content_bytes;
        Ok(message)
    }

    fn is_complete(&self) -> bool {
        self.parts.len() == self.count
    }
}

impl Reader<'_> {
    pub(super) fn open_batch(&mut self, count: usize, finish: Option<Result<Finish, Vec<u8>>>) {
        let result = finish.iter().flatten().find_map(|finish| finish.result.as_ref());
        self.batch = Some(OpenBatch {
            count,
            memory_bytes: result.map_or(0, JobResult::bytes),
            finish,
            ..OpenBatch::default()
        });
    }

    /// Starts collecting the `count` messages that follow a `STEP` command. `step` holds the parsed command and its
    /// value. If the answer is known in advance, `step` is an `Err` with that answer line.
    pub(super) async fn open_step(
        &mut self,
        step: Result<Box<StepWrite>, Vec<u8>>,
        count: usize,
    ) -> Option<()> {
        let bytes = step.as_ref().map_or(0, |step| step.value.len());
        self.batch = Some(OpenBatch {
            count,
            is_announced: true,
            step: Some(step),
            content_bytes: bytes,
            memory_bytes: bytes,
            ..OpenBatch::default()
        });
        if count == 0 {
            self.close_batch().await
        } else {
            Some(())
        }
    }

    async fn close_step(&mut self, step: Result<Box<StepWrite>, Vec<u8>>) -> Option<()> {
        let batch = self.batch.take()?;
        let is_complete = batch.is_complete();
        match (step, batch.parts.into_iter().collect()) {
            (Err(answer), _) | (_, Err(answer)) => self.reply(PendingReply::Line(answer)).await,
            (Ok(step), Ok(messages)) if is_complete => {
                self.writer.add_step(*step, messages);
                self.submit_if_full().await
            }
            _ => {
                self.reply(PendingReply::line(Reply::BatchRefused { id: "-" }))
                    .await
            }
        }
    }

    /// Answers the `BATCH` command before the batch is complete, because the client may be waiting for that answer.
    pub(super) async fn announce_batch(&mut self) -> Option<()> {
        let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_announced) else {
            return Some(());
        };
        batch.is_announced = true;
        let count = batch.count as u64;
        self.reply(PendingReply::line(Reply::Batch { count })).await
    }

    /// Adds a `PUBLISH` to the open batch. Outside a batch, publishes or refuses it at once.
    pub(super) async fn handle_publish(&mut self, part: BatchPart) -> Option<()> {
        match (&mut self.batch, part) {
            (Some(batch), part) => {
                batch.add(part, InputLimits::of(self.session.max_message_bytes()));
                if batch.is_complete() {
                    self.close_batch().await
                } else {
                    Some(())
                }
            }
            (None, Ok(message)) => {
                self.writer.publish(message);
                self.submit_if_full().await
            }
            (None, Err(answer)) => self.reply(PendingReply::Line(answer)).await,
        }
    }

    /// Publishes the open batch, if there is one. If a part is missing or refused, refuses all parts.
    pub(super) async fn close_batch(&mut self) -> Option<()> {
        let Some(batch) = &mut self.batch else {
            return Some(());
        };
        // Release the memory permit before answering. Answering can block, and a client that does not read its answers
        // must not keep the permit.
        self.large_input = None;
        if let Some(step) = batch.step.take() {
            return Box::pin(self.close_step(step)).await;
        }
        let is_valid = batch.is_complete() && batch.parts.iter().all(Result::is_ok);
        if !is_valid || matches!(batch.finish, Some(Err(_))) {
            self.announce_batch().await?;
        }
        let batch = self.batch.take()?;
        let mut finish = match batch.finish.transpose() {
            Ok(finish) => finish,
            Err(refusal) if is_valid => {
                return self
                    .reply(PendingReply::Line(refusal.repeat(batch.parts.len())))
                    .await;
            }
            Err(_) => None,
        };
        if is_valid {
            let head = (self.writer.len(), batch.count as u64);
            let messages = batch.parts.into_iter().flatten().collect();
            if let Some(result) = finish.as_mut().and_then(|finish| finish.result.as_mut())
                && batch.content_bytes + result.bytes() > self.limits().batch_bytes()
            {
                result.discard_with_cause(
                    "it is too large to be stored together with the job's messages".to_owned(),
                );
            }
            self.writer.publish_all(finish, messages);
            if batch.is_announced {
                return self.submit().await;
            }
            self.heads.push(head);
            return self.submit_if_full().await;
        }
        for part in batch.parts {
            let answer = part.map_or_else(PendingReply::Line, |message| {
                let id = message.id().unwrap_or("-");
                PendingReply::line(Reply::BatchRefused { id })
            });
            self.reply(answer).await?;
        }
        Some(())
    }
}
