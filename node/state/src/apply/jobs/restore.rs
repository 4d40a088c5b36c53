//! Restores the notes and joins of a queue from a backup, and connects them to the queue's cards.

use std::collections::BTreeMap;

use wiber_protocol::{
    job_op::{JobOutcome, NOTES_TOPIC},
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    State,
    jobs::{Child, Chore, Join, NotePlace, Slot},
};

impl State {
    /// Stores a restored note and attaches it to its job's card. Drops the note if the job has become due and expired
    /// since the card was restored.
    pub(in crate::apply) fn restore_note(
        &mut self,
        number: u64,
        serial: u64,
        place: NotePlace,
        record: &Record,
    ) -> PublishOutcome {
        let (slot, mut is_used) = (self.jobs.slot_of(number, serial), false);
        let note = (self.topics.next_offset(NOTES_TOPIC), record.body.len() as u64);
        self.jobs
            .cards
            .edit(number, slot, |card| is_used = card.attach(place, note).is_some());
        if is_used {
            self.add_note(record)
        } else {
            PublishOutcome::Job(JobOutcome::NoteDropped)
        }
    }

    /// Releases a job that waits for an earlier job with the same unique name, if that earlier job has ended during the
    /// restore.
    pub(in crate::apply) fn review_hold(&mut self, number: u64, slot: Slot) {
        if let Some(name) = self
            .jobs
            .cards
            .get(number, slot)
            .and_then(|card| card.claimed_name())
        {
            self.pass_name_on(number, name);
        }
    }

    /// Restores a join. `numbers` maps the backup's register numbers, which identify queues, to the new numbers. A
    /// child in a queue that is not restored gets `u64::MAX`, which matches no card.
    pub(in crate::apply) fn restore_join(
        &mut self,
        id: u64,
        mut join: Join,
        mut children: Vec<Child>,
        numbers: &BTreeMap<u64, u64>,
    ) {
        let translate = |number| numbers.get(&number).copied().unwrap_or(u64::MAX);
        join.parent.0 = translate(join.parent.0);
        join.chore = join.chore.map(|chore| Chore { due_ms: 0, ..chore });
        for child in &mut children {
            child.number = translate(child.number);
        }
        self.jobs.joins.insert_whole(id, join, &children);
        // Schedule a check whether the parent can wake. The join's last open children may have been in a queue that is
        // not restored.
        if join.is_listed && !join.is_complete {
            self.jobs.joins.edit(id, Join::conclude);
        }
    }
}
