//! Writes the requests of a running job's handler to the log. A handler can store a step, wait for a signal, start
//! child jobs, or report progress.

use bytes::Bytes;
use wiber_protocol::{
    job::{HEADER_RESULT_TTL, keep_result_ms},
    job_op::{HEADER_CONTENT_TYPE, JobOp, NOTES_TOPIC, StepAction, StepOp, serial_at},
    jobs::QUEUE_GROUP,
    line::StepCommand,
    record::{Extras, Record},
};
use wiber_state::{
    fingerprint,
    mutant::{self, Mutant},
};

use super::{Message, WriteError, Writer};
use crate::{
    delivery::results_topic::{EMPTY_RESULT_BODY, JSON_CONTENT_TYPE},
    refusal::AccessError,
};

/// The default `keep_result` time of a child job.
///
/// A worker sends a result only if `keep_result` is set, and a parent needs its children's results. So every child gets
/// such a time. Even after that time, the result is kept until the parent ends.
const CHILD_KEEP_RESULT_MS: u64 = 60_000;

/// A step request that has passed the rights check. The check runs before the step's value and messages arrive.
pub struct StepWrite {
    op: StepOp,
    content_type: Option<String>,
    /// How many of the child jobs in this request were already stored by an earlier request.
    listed: u64,
    pub value: Bytes,
}

/// Builds the record of a step or a signal. If the value is the JSON `null`, the record stores no value, to save space.
pub(in crate::session) fn step_record(
    stamped: Record,
    op: JobOp,
    value: (Bytes, Option<String>),
    with_next: bool,
) -> Record {
    let (body, content_type) =
        if value.0 == EMPTY_RESULT_BODY && value.1.as_deref() == Some(JSON_CONTENT_TYPE) {
            Default::default()
        } else {
            value
        };
    Record {
        headers: Vec::from_iter(
            content_type.map(|content_type| (HEADER_CONTENT_TYPE.to_owned(), content_type)),
        ),
        extras: Extras {
            job_op: Some(op.into()),
            with_next,
            ..Extras::default()
        }
        .boxed(),
        body,
        ..stamped
    }
}

impl Writer {
    /// Validates a step command, and prepares the write for [`Self::add_step`]. Returns `None` for a progress report
    /// that follows the previous report too soon.
    pub async fn prepare_step(
        &mut self,
        command: StepCommand,
        stays: bool,
    ) -> Result<Option<StepWrite>, WriteError> {
        command.check().map_err(WriteError::Invalid)?;
        let (key, receipt) = self
            .authorize_and_parse_receipt((&command.queue, QUEUE_GROUP), &command.receipt)
            .await?;
        self.check_size(command.value_bytes.try_into().unwrap_or(usize::MAX))?;
        let (replica, serial) = (
            self.session.broker.serving_replica().map_err(AccessError::from)?,
            serial_at(receipt.offset),
        );
        let listed = match command.action {
            StepAction::Progress { is_last: false } => {
                let state = replica.state.read();
                // Skip a progress report that follows the previous report too soon, but only if the receipt is valid. A
                // report with an expired receipt must be refused instead, so that the worker learns that its attempt is
                // over.
                if state
                    .consumers
                    .get(&key)
                    .is_some_and(|group| group.check_receipt(receipt).is_ok())
                    && state.has_fresh_progress(
                        &key.topic,
                        serial,
                        replica.deliveries.clock_ms(state.clock_ms),
                    )
                {
                    return Ok(None);
                }
                0
            }
            StepAction::Join(piece) => {
                // Count the child jobs that are already stored, so that they are not written again.
                //
                // If this node does not recognise the worker's receipt, count 0. The node could be behind, and unaware
                // of a retry that needs all children written again. Counting too few is safe: it only makes the log
                // entry larger.
                let state = replica.state.read();
                let group = state
                    .consumers
                    .get(&key)
                    .filter(|group| group.check_receipt(receipt).is_ok());
                group.map_or(0, |_| {
                    state
                        .stored_child_count(&key.topic, serial, &command.name)
                        .saturating_sub(piece.from)
                })
            }
            _ => 0,
        };
        let op = StepOp {
            queue: key.topic,
            receipt,
            name: command.name,
            action: command.action,
            progress: command.progress.map(Into::into),
            known: Vec::new(),
            stays,
        };
        Ok(Some(StepWrite {
            op,
            content_type: command.content_type,
            listed,
            value: Bytes::new(),
        }))
    }

    /// Adds a step request and its messages to the batch.
    ///
    /// A parent job that wakes up and runs again sends its child jobs again. To avoid writing them to the log twice,
    /// each child that is already stored is replaced by a fingerprint.
    pub fn add_step(&mut self, step: StepWrite, mut messages: Vec<Message>) {
        let StepWrite {
            mut op,
            content_type,
            listed,
            value,
        } = step;
        let known = messages.drain(..messages.len().min(listed.try_into().unwrap_or(usize::MAX)));
        op.known = known
            .map(|of| fingerprint(&of.topic, of.options.key.as_deref(), &of.headers, &of.body))
            .collect();
        let (count, has_children) = (messages.len(), matches!(op.action, StepAction::Join(_)));
        let needs_results = matches!(op.action, StepAction::Join(piece) if !piece.is_detached)
            && !mutant::is_broken(Mutant::ChildKeepsNoResult);
        self.add(NOTES_TOPIC, |stamper, moment, topic| {
            step_record(
                stamper.stamped(moment, topic),
                JobOp::Step(op.into()),
                (value, content_type),
                count > 0,
            )
        });
        for (number, mut message) in (1..).zip(messages) {
            if let Some(JobOp::Enqueue(terms)) = message.job_op.as_deref_mut() {
                terms.is_sole |= has_children;
            }
            if needs_results && keep_result_ms(&message.headers).is_none() {
                message
                    .headers
                    .push((HEADER_RESULT_TTL.to_owned(), CHILD_KEEP_RESULT_MS.to_string()));
            }
            self.add_message(message, number < count, None);
        }
    }
}
