//! Restores the data that a queue's jobs refer to from a backup: their results, errors and step values, and their waits
//! for child jobs.

use wiber_protocol::{
    job::ChildCounts,
    job_op::{JobOutcome, NOTES_TOPIC},
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    State,
    jobs::{Join, JoinTask, NotePlace, Slot},
};

impl State {
    /// Restores a record with a job's result, error or step value, and links it to that job. Drops the record if it
    /// cannot be linked, for example because the job expired during the restore.
    pub(in crate::apply) fn restore_note(
        &mut self,
        number: u64,
        serial: u64,
        place: NotePlace,
        record: &Record,
    ) -> PublishOutcome {
        let (slot, mut is_used) = (self.jobs.slot_of(number, serial), false);
        let note = (self.topics.next_offset(NOTES_TOPIC), record.body.len() as u64);
        self.jobs.cards.edit(number, slot, |card| {
            is_used = card.attach_note(place, note).is_some();
        });
        if is_used {
            self.mark_empty_result(number, slot, record);
            self.add_note(record)
        } else {
            PublishOutcome::Job(JobOutcome::NoteDropped)
        }
    }

    /// Lets the job in `slot` run, if it was waiting for an earlier job with the same unique name and that job ended
    /// during the restore.
    pub(in crate::apply) fn release_if_unblocked(&mut self, number: u64, slot: Slot) {
        if let Some(name) = self
            .jobs
            .cards
            .get(number, slot)
            .and_then(|card| card.claimed_name())
        {
            self.release_successor(number, name);
        }
    }

    /// Restores a join, which is a parent job's wait for its child jobs. Does not restore the children.
    ///
    /// Returns false, and restores nothing, in two cases: `id` is taken, or the parent job does not refer to this join.
    /// In the second case, nothing would ever remove the join.
    pub(in crate::apply) fn restore_join(&mut self, number: u64, id: u64, mut join: Join) -> bool {
        let parent = self.jobs.cards.get(number, Slot::Offset(join.parent.1));
        let fits = self.jobs.joins.get(id).is_none()
            && parent.is_some_and(|card| card.steps.iter().any(|step| step.join() == Some(id)));
        if fits {
            (join.parent.0, join.counts) = (number, ChildCounts::default());
            join.task = join.task.map(|task| JoinTask {
                due_ms: JoinTask::HELD_DUE_MS,
                ..task
            });
            self.jobs.joins.insert(id, join);
        }
        fits
    }
}
