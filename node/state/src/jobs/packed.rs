//! The portable form of a job's stored state (`Card`), for restoring a queue from a backup.
//!
//! The normal form uses numbers to refer to the job's queue, to interned names, and to the records with its results and
//! errors. Those numbers differ in the target cluster, so the portable form avoids them.

use wiber_protocol::{
    codec::Compact,
    job::{MAX_EARLY_SIGNALS, MAX_STEPS},
    record::MAX_ID_BYTES,
    wire,
};

use super::{Cancellation, Card, Jobs, Slot, StepStage, StoredResult, labels::Label};
use crate::shift::TimeShift;

#[derive(Debug)]
pub(crate) struct PortableCard {
    pub slot: Slot,
    /// The job's stored state, without the texts of its result, errors and steps.
    ///
    /// The job's unique name and its key are normally hashed together with the queue's number. Here, 0 replaces that
    /// number.
    pub card: Card,
    /// The text of each label.
    texts: Vec<Option<String>>,
}

/// Identifies a job's result, one of its errors, or one of its step values. Each is stored as a separate record.
/// `Error` contains an index into the job's `runs`, and `Step` contains an index into its `steps`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NotePlace {
    Result,
    Error(u32),
    Step(u32),
}

wire! { Compact:
    struct PortableCard { slot, card, texts }
    enum NotePlace { 0 => Result, 1 => Error(at), 2 => Step(at) }
}

impl Card {
    /// Applies `shift` to the deadlines of the job's waits. If the job has a unique name, also shifts the times stored
    /// with that name.
    pub(crate) fn shift_deadlines(&mut self, shift: TimeShift) {
        if let Some(claim) = &mut self.claim {
            claim.series_ms = shift.shift_time(claim.series_ms);
            claim.deadline_ms = claim.deadline_ms.map(|ms| shift.shift_time(ms));
            claim.held = claim.held.map(|due| due.shifted(shift));
        }
        for step in &mut self.steps {
            if let StepStage::Waiting {
                deadline_ms: Some(ms),
            } = &mut step.stage
            {
                *ms = shift.shift_time(*ms);
            }
        }
    }

    /// Links the job's result, error or step value (`place` says which) to the record at `offset` that holds it.
    /// Returns `None` if the job has no such field, or the field is already linked.
    pub(crate) fn attach_note(&mut self, place: NotePlace, (offset, bytes): (u64, u64)) -> Option<()> {
        match place {
            NotePlace::Result => {
                self.end
                    .as_mut()
                    .filter(|end| end.result_note_offset().is_none())?
                    .result = StoredResult::Note(offset);
            }
            NotePlace::Error(at) => {
                self.runs
                    .get_mut(at as usize)
                    .filter(|run| run.error.is_none())?
                    .error = Some(offset);
            }
            NotePlace::Step(at) => {
                self.steps
                    .get_mut(at as usize)
                    .filter(|step| step.note.is_none())?
                    .note = Some((offset, bytes));
            }
        }
        Some(())
    }

    fn take_notes(&mut self) -> Vec<(NotePlace, u64)> {
        let errors = (0..)
            .zip(&mut self.runs)
            .filter_map(|(at, run)| Some((NotePlace::Error(at), run.error.take()?)));
        let values = (0..)
            .zip(&mut self.steps)
            .filter_map(|(at, step)| Some((NotePlace::Step(at), step.note.take()?.0)));
        let mut notes: Vec<_> = errors.chain(values).collect();
        if let Some(end) = &mut self.end
            && let Some(offset) = end.result_note_offset()
        {
            notes.push((NotePlace::Result, offset));
            end.result = StoredResult::None;
        }
        notes
    }

    fn labels_mut(&mut self) -> impl Iterator<Item = &mut Label> {
        let workers = self
            .runs
            .iter_mut()
            .flat_map(|run| [&mut run.worker, &mut run.version, &mut run.host]);
        workers
            .chain([&mut self.name, &mut self.user])
            .chain(self.steps.iter_mut().map(|step| &mut step.name))
            .chain(self.progress.as_mut().map(|progress| &mut progress.text))
    }

    /// Converts a job's hashes between their portable form and their form in the queue `number`. The two differ by an
    /// XOR with `number` (see [`super::hash_in_register`]), so the same operation converts in both directions.
    fn convert_digests(&mut self, number: u64) {
        let name = self.claim.as_mut().map(|claim| &mut claim.name.0);
        for digest in name
            .into_iter()
            .chain(self.end.as_mut().and_then(|end| end.key.as_mut()))
        {
            *digest ^= number;
        }
    }
}

impl Jobs {
    /// Converts a job's stored state to a portable form, which another cluster can restore. Also returns where the
    /// job's result, errors and step values are stored, each as `(field, offset of its record)`.
    pub(crate) fn pack(
        &self,
        (number, slot): (u64, Slot),
        mut card: Card,
        shift: TimeShift,
    ) -> (PortableCard, Vec<(NotePlace, u64)>) {
        let texts = card
            .labels_mut()
            .map(|label| self.labels.text(std::mem::take(label)).map(str::to_owned))
            .collect();
        card.convert_digests(number);
        card.shift_deadlines(shift);
        if let Some(progress) = &mut card.progress {
            progress.clock_ms = shift.shift_time(progress.clock_ms);
        }
        if let Some(end) = &mut card.end {
            end.clock_ms = shift.shift_time(end.clock_ms);
            // Drop the request to kill the handler. A restored job has no running handler to kill. Also, the receiving
            // cluster might still use log format 5, which cannot store the request.
            if matches!(end.cancellation, Cancellation::Kill | Cancellation::Running(_)) {
                end.cancellation = Cancellation::Plain;
            }
            if let Some(crash) = &mut end.crash {
                crash.due_ms = shift.shift_time(crash.due_ms);
            }
        }
        let notes = card.take_notes();
        (PortableCard { slot, card, texts }, notes)
    }

    /// Restores a job's stored state from its portable form into the queue `number`. Returns false, and changes
    /// nothing, if the state is invalid or the queue already has a job at that position.
    pub(crate) fn unpack(
        &mut self,
        number: u64,
        PortableCard {
            slot,
            mut card,
            texts,
        }: PortableCard,
        clock_ms: u64,
    ) -> bool {
        let is_valid = self.cards.get(number, slot).is_none()
            && card.notes().next().is_none()
            && card.labels().count() == texts.len()
            && card.id.len() <= MAX_ID_BYTES
            && card.runs.len() <= Card::MAX_KEPT_ATTEMPTS + 1
            && card.steps.len() <= MAX_STEPS + MAX_EARLY_SIGNALS
            && card.end.as_ref().is_none_or(|end| {
                end.clock_ms <= clock_ms
                    && end
                        .cancellation
                        .replacing_job_id()
                        .is_none_or(|id| id.len() <= MAX_ID_BYTES)
            });
        if is_valid {
            for (label, text) in card.labels_mut().zip(&texts) {
                *label = self.labels.acquire(text.as_deref());
            }
            card.convert_digests(number);
            self.cards.insert(number, slot, &card);
        }
        is_valid
    }

    /// Makes the jobs of a restored queue visible. Also schedules a scan of these jobs, which decides when to remove
    /// each job's stored state.
    pub(crate) fn activate_restored_cards(&mut self, number: u64) {
        self.edit(number, |register| {
            (register.is_arriving, register.unreviewed) =
                (false, Some((Slot::Offset(0), Slot::Delayed(u64::MAX))));
        });
        self.index_register(number, &self.register(number).clone());
        self.news.concerns_all = true;
    }

    pub(crate) fn registers_being_restored(&self) -> impl Iterator<Item = u64> {
        self.registers
            .iter()
            .filter(|(_, register)| register.is_arriving)
            .map(|(number, _)| *number)
    }
}
