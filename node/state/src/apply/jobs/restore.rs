//! Gives the cards of a restored queue their notes and their joins.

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
    /// The note is left out if its job has become due and expired since its card arrived.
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

    /// Lets the successor of a unique name become due, if its predecessor has ended during the restore.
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

    /// `numbers` translates the numbers of the registers. A child in any other queue has no card here.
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
        // Its last open children may have been in a queue that is not restored.
        if join.is_listed && !join.is_complete {
            self.jobs.joins.edit(id, Join::conclude);
        }
    }
}
