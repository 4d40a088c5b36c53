//! Applies a *finish*: one atomic batch with a job's acknowledgement and the messages that the job publishes. The batch
//! takes effect only if its receipt belongs to the job's latest delivery. So a job that runs twice does not publish its
//! messages twice.
//!
//! A worker that resends the batch gets the original offsets back. They are remembered under the receipt, in the window
//! for detecting duplicates.

use wiber_protocol::{
    jobs::RESULTS_PREFIX,
    record::{Origin, Record},
    rpc::PublishOutcome,
    work_op::{Receipt, Verdict, WorkOutcome},
};

use super::admission::SendingJob;
use crate::{Command, Key, State, ids::content_hash};

/// The dedup scope for messages that are published atomically with a job's acknowledgement. They have their own scope
/// so that their ids cannot collide with ordinary message ids.
const FINISH_DEDUP_SCOPE: u64 = u64::MAX - 1;

/// An atomic batch that begins with an acknowledgement.
pub(super) struct Finish<'a> {
    key: Key,
    receipt: Receipt,
    pub messages: &'a [Record],
}

impl<'a> Finish<'a> {
    pub(super) fn from_batch(atomic: &'a [Record]) -> Option<Self> {
        let (first, messages) = atomic
            .split_first()
            .filter(|(_, messages)| !messages.is_empty())?;
        let Command::Work(op) = Command::classify(first) else {
            return None;
        };
        let (receipt, _) = op.answer().filter(|(_, verdict)| **verdict == Verdict::Ack)?;
        Some(Self {
            key: Key::from_listed_name(first.topic.clone(), &op.group),
            receipt,
            messages,
        })
    }

    /// Returns a made-up record that stands for `messages[at]` in duplicate detection. Its id consists of the group,
    /// the receipt and `at`.
    fn dedup_record(&self, at: usize) -> Record {
        let (
            message,
            Receipt {
                consumer,
                offset,
                delivery,
            },
        ) = (&self.messages[at], self.receipt);
        let id = if message.client_id { &*message.id } else { "" };
        Record {
            topic: self.key.topic.clone(),
            id: format!("{} {consumer} {offset} {delivery} {at}.", self.key.listed_name()),
            client_id: true,
            body: format!(
                "{} {} {id} {}",
                self.messages.len(),
                message.topic,
                content_hash(message)
            )
            .into(),
            ..Record::default()
        }
    }
}

impl State {
    /// Checks whether a job's acknowledgement and its messages can be applied, and returns `None` if so. If the batch
    /// is refused, or was applied before, returns the outcome of each of its records.
    pub(super) fn finish_refusal(&mut self, finish: &Finish<'_>) -> Option<Vec<PublishOutcome>> {
        let count = finish.messages.len();
        let refused = || vec![PublishOutcome::BatchRefused; count];
        let (first, rest) = match self.consumers.check_receipt(&finish.key, finish.receipt) {
            _ if !self.format.at_least(3) => (PublishOutcome::NeedsFormat(3), refused()),
            Ok(()) => (
                PublishOutcome::BatchRefused,
                self.batch_refusal(
                    finish.messages,
                    finish.key.is_queue().then_some(SendingJob {
                        queue: &finish.key.topic,
                        offset: finish.receipt.offset,
                        ends: true,
                    }),
                    |message| self.is_legacy_result(finish, message),
                )?,
            ),
            Err(expiry) => {
                let env = self.now().into_env(&self.topics);
                self.consumers.handle_expired_receipt(
                    &finish.key,
                    finish.receipt,
                    (expiry, &Verdict::Ack),
                    env,
                );
                let known = (0..count).map(|at| {
                    self.ids
                        .window
                        .known_outcome(&finish.dedup_record(at), FINISH_DEDUP_SCOPE)
                });
                match known
                    .map(|known| known.filter(|known| matches!(known, PublishOutcome::Duplicate { .. })))
                    .collect()
                {
                    Some(stored) => (PublishOutcome::Work(WorkOutcome::Repeated), stored),
                    None => (PublishOutcome::Work(WorkOutcome::Expired(expiry)), refused()),
                }
            }
        };
        Some(std::iter::once(first).chain(rest).collect())
    }

    /// Returns whether `message` is a job result from an older library. Those libraries publish results to the topic
    /// `results.<queue>` (see `jobs/notes.rs`). If there is no room for such a result, the job is still acknowledged.
    fn is_legacy_result(&self, finish: &Finish<'_>, message: &Record) -> bool {
        let extras = message.extras();
        message.topic.strip_prefix(RESULTS_PREFIX) == Some(&*finish.key.topic)
            && extras.key.is_some()
            && extras.ttl_ms.is_some()
            && extras.delay.is_none()
            && extras.job_op.is_none()
            && message.expect.or(extras.expect_key).is_none()
            && finish.key.is_queue()
            && self.jobs.has_queue(&finish.key.topic)
    }

    pub(super) fn accept_in_finish(
        &mut self,
        origin: Origin,
        finish: &Finish<'_>,
        message: &Record,
    ) -> PublishOutcome {
        if !self.is_legacy_result(finish, message) {
            return self.accept_message(origin, message);
        }
        // If the result cannot be stored, still report a success: older libraries treat any refusal as a failure of the
        // whole batch, including the job's acknowledgement. Use `Delayed`, the only success without an offset that they
        // understand.
        self.store_legacy_result(&finish.key.topic, finish.receipt.offset, message)
            .unwrap_or(PublishOutcome::Delayed)
    }

    /// Remembers the `outcomes` of the messages that came with a job's acknowledgement. If the worker resends the
    /// batch, the dedup window then gives it the same outcomes.
    pub(super) fn remember_finish_outcomes(&mut self, finish: &Finish<'_>, outcomes: &[PublishOutcome]) {
        for (at, outcome) in outcomes.iter().enumerate() {
            if matches!(outcome, PublishOutcome::Delayed | PublishOutcome::Job(_)) {
                self.ids
                    .remember(&finish.dedup_record(at), FINISH_DEDUP_SCOPE, 0, self.clock_ms);
            } else if let PublishOutcome::Published { offset, .. } = outcome {
                self.ids.remember(
                    &finish.dedup_record(at),
                    FINISH_DEDUP_SCOPE,
                    *offset,
                    self.clock_ms,
                );
                let env = self.now().into_env(&self.topics);
                let (job, topic) = (finish.receipt.offset, &finish.messages[at].topic);
                self.consumers
                    .remember_result(&finish.key, job, topic, *offset, env);
            }
        }
    }
}
