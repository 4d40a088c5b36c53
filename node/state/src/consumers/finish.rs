//! Finish: an acknowledgement and the job's results as one atomic batch, fenced by the receipt.
//!
//! The dedup window remembers each message of a finish under the receipt, so that a repeat gets the first answer.

use wiber_protocol::{
    life::LifeStepKind as Step,
    record::Record,
    rpc::PublishOutcome,
    work_op::{Expiry, Receipt, Verdict, WorkOutcome},
};

use super::Key;
use crate::{Command, State, dedup::content};

/// The scope of the marks in the dedup window.
const FINISHES: u64 = u64::MAX - 1;

/// An atomic batch that begins with an acknowledgement.
pub(crate) struct Finish<'a> {
    key: Key,
    receipt: Receipt,
    pub messages: &'a [Record],
}

impl<'a> Finish<'a> {
    pub(crate) fn of(atomic: &'a [Record]) -> Option<Self> {
        let (first, messages) = atomic
            .split_first()
            .filter(|(_, messages)| !messages.is_empty())?;
        let Command::Work(op) = Command::of(first) else {
            return None;
        };
        let (receipt, _) = op.answer().filter(|(_, verdict)| **verdict == Verdict::Ack)?;
        Some(Self {
            key: Key::listed(first.topic.clone(), &op.group),
            receipt,
            messages,
        })
    }

    /// Returns the record by which the dedup window remembers the message at this position.
    fn mark(&self, at: usize) -> Record {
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
                content(message)
            )
            .into(),
            ..Record::default()
        }
    }
}

impl State {
    /// Returns the outcomes of a finish that must have no effect, or `None` to carry it out.
    pub(crate) fn finish_refusal(&mut self, finish: &Finish<'_>) -> Option<Vec<PublishOutcome>> {
        let count = finish.messages.len();
        let refused = || vec![PublishOutcome::BatchRefused; count];
        let (first, rest) = match self.check_receipt(&finish.key, finish.receipt) {
            _ if !self.is_format_3 => (PublishOutcome::NeedsFormat3, refused()),
            Ok(()) => (PublishOutcome::BatchRefused, self.batch_refusal(finish.messages)?),
            Err(expiry) => {
                if expiry == Expiry::Redelivered {
                    self.note_late_answer(&finish.key, finish.receipt);
                }
                let known = (0..count).map(|at| self.dedup.known_outcome(&finish.mark(at), FINISHES));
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

    /// Acknowledges the job of a finish. Its messages follow.
    pub(crate) fn begin_finish(&mut self, finish: &Finish<'_>) -> PublishOutcome {
        PublishOutcome::Work(self.answer(&finish.key, finish.receipt, &Verdict::Ack))
    }

    /// Remembers the `outcomes` of the messages of a finish.
    pub(crate) fn end_finish(&mut self, finish: &Finish<'_>, outcomes: &[PublishOutcome]) {
        for (at, outcome) in outcomes.iter().enumerate() {
            if let PublishOutcome::Published { offset, .. } = outcome {
                self.remember(&finish.mark(at), FINISHES, *offset);
                self.edit_consumer(&finish.key, |consumer, context| {
                    if let Some(step) = consumer.remember(Step::Produced, finish.receipt.offset, context) {
                        (step.number, step.text) = (*offset, Some(finish.messages[at].topic.clone()));
                    }
                });
            }
        }
    }
}
