//! Finish: an acknowledgement and the job's results as one atomic batch, fenced by the receipt.
//!
//! The dedup window remembers each message of a finish under the receipt, so that a repeat gets the first answer.

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    work_op::{Receipt, Verdict, WorkOutcome},
};

use crate::{Command, Key, State, ids::content};

/// The scope of the marks in the dedup window.
const FINISHES: u64 = u64::MAX - 1;

/// An atomic batch that begins with an acknowledgement.
pub(super) struct Finish<'a> {
    key: Key,
    receipt: Receipt,
    pub messages: &'a [Record],
}

impl<'a> Finish<'a> {
    pub(super) fn of(atomic: &'a [Record]) -> Option<Self> {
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
    pub(super) fn finish_refusal(&mut self, finish: &Finish<'_>) -> Option<Vec<PublishOutcome>> {
        let count = finish.messages.len();
        let refused = || vec![PublishOutcome::BatchRefused; count];
        let (first, rest) = match self.consumers.check_receipt(&finish.key, finish.receipt) {
            _ if !self.format.at_least(3) => (PublishOutcome::NeedsFormat(3), refused()),
            Ok(()) => (PublishOutcome::BatchRefused, self.batch_refusal(finish.messages)?),
            Err(expiry) => {
                let env = self.now().with(&self.topics);
                self.consumers
                    .note_refused(&finish.key, finish.receipt, (expiry, &Verdict::Ack), env);
                let known = (0..count).map(|at| self.ids.window.known_outcome(&finish.mark(at), FINISHES));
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

    /// Remembers the `outcomes` of the messages of a finish.
    pub(super) fn end_finish(&mut self, finish: &Finish<'_>, outcomes: &[PublishOutcome]) {
        for (at, outcome) in outcomes.iter().enumerate() {
            if *outcome == PublishOutcome::Delayed {
                self.ids.remember(&finish.mark(at), FINISHES, 0, self.clock_ms);
            } else if let PublishOutcome::Published { offset, .. } = outcome {
                self.ids
                    .remember(&finish.mark(at), FINISHES, *offset, self.clock_ms);
                let env = self.now().with(&self.topics);
                let (job, topic) = (finish.receipt.offset, &finish.messages[at].topic);
                self.consumers
                    .remember_result(&finish.key, job, topic, *offset, env);
            }
        }
    }
}
