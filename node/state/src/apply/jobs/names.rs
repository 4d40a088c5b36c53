//! Passes a unique name from job to job.
//!
//! At most two jobs share a unique name: one can run, and its successor waits. (`is_name_taken` describes the one
//! exception.)
//!
//! The successor is *held*: it is stored as a delayed message without a due time, so the delivery code needs no special
//! case. It gets a due time once the first job has ended and no worker runs it any more. With order by key, a successor of
//! the same key is stored at once instead, and waits for the key.

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    job::FLOWS_FORMAT,
    jobs::{JobState, QUEUE_GROUP},
    rpc::PublishOutcome,
    work::{GroupChanges, Order},
    work_op::WorkOutcome,
};

use super::MENDED_FORMAT;
use crate::{
    Key, State,
    delayed::DueTime,
    jobs::{Card, Slot},
    mutant::{self, Mutant},
};

impl State {
    /// Returns the unfinished jobs that have the unique name `name`. A job's stored state can outlive its deletion, so
    /// each job is also checked against the queue's consumer group.
    pub(super) fn unique_name_holders(
        &self,
        number: u64,
        name: (u64, u64),
    ) -> impl Iterator<Item = (Slot, Card)> {
        let is_open = move |slot: &Slot| {
            slot.offset()
                .is_none_or(|offset| self.open_job(number, offset, self.clock_ms).is_some())
        };
        let slots = self.jobs.cards.slots_with_unique_name(name).filter(is_open);
        slots.filter_map(move |slot| Some((slot, self.jobs.cards.get(number, slot)?)))
    }

    /// Returns whether a redrive skips the dead job at `offset`, because another job now holds its unique name.
    pub fn skips_redrive(&self, queue: &str, offset: u64) -> bool {
        self.jobs
            .register_number(queue)
            .is_some_and(|number| self.is_name_taken(number, Slot::Offset(offset)))
    }

    /// Returns whether the job in `slot` is dead and another job has since taken its unique name.
    ///
    /// There are two exceptions while the dead job still blocks its key:
    ///
    /// - A job that waits for the same key does not take the name. Otherwise each job would wait for the other: one for
    ///   the key, the other for the name. The shared key keeps them from running together.
    /// - A single delayed job does not take the name, because its key is not known yet. It will wait for the retried
    ///   job to end. Two delayed jobs do take the name.
    pub(super) fn is_name_taken(&self, number: u64, slot: Slot) -> bool {
        let Some(name) = self.dead_job_unique_name(number, slot) else {
            return false;
        };
        let shares = self.format.at_least(FLOWS_FORMAT) && !mutant::is_broken(Mutant::ParkedJobLosesName);
        let group = self
            .consumers
            .get(&self.queue_group_key(number))
            .filter(|_| shares);
        let parked = group.and_then(|group| group.key_locked_by(slot.number()));
        let mut delayed = 0;
        self.unique_name_holders(number, name).any(|(other, card)| {
            delayed += usize::from(other.offset().is_none());
            let key = || self.key_of_job(self.jobs.register(number), other.offset()?, || card.letter);
            parked.is_none() || delayed > 1 || (other.offset().is_some() && key() != parked)
        })
    }

    pub(super) fn dead_job_unique_name(&self, number: u64, slot: Slot) -> Option<(u64, u64)> {
        let card = self.jobs.cards.get(number, slot)?;
        card.claim
            .filter(|_| card.state() == Some(JobState::Dead))
            .map(|claim| claim.name)
    }

    /// Lets the job that waits for the unique name `name` become due, if no other job has that name any more.
    pub(super) fn release_successor(&mut self, number: u64, name: (u64, u64)) {
        let claimants: Vec<_> = self.unique_name_holders(number, name).collect();
        if let [(slot, card)] = &claimants[..]
            && card.is_held()
            && !mutant::is_broken(Mutant::SuccessorNeverDue)
        {
            self.release_held_job(number, *slot);
        }
    }

    pub(super) fn release_held_job(&mut self, number: u64, slot: Slot) {
        let mut due = None;
        let card = self.jobs.cards.edit(number, slot, |card| {
            due = card.claim.as_mut().and_then(|claim| claim.held.take());
        });
        let queue = &self.jobs.register(number).queue;
        if let Some((card, due)) = card.zip(due)
            && self
                .delayed
                .get(queue, &card.id)
                .is_some_and(|waiting| waiting.due == DueTime::NEVER)
        {
            self.delayed.set_due(queue, &card.id, due);
        }
    }

    /// Holds back the delayed job with the unique name `name`, because a retried job has taken that name back and must
    /// end first.
    pub(super) fn hold_successor(&mut self, number: u64, name: (u64, u64)) {
        let queue = self.jobs.register(number).queue.clone();
        let successor = self
            .unique_name_holders(number, name)
            .find(|(slot, card)| slot.offset().is_none() && !card.is_held());
        let Some((slot, card)) = successor else { return };
        let held = self.delayed.get(&queue, &card.id).map(|waiting| waiting.due);
        self.delayed.set_due(&queue, &card.id, DueTime::NEVER);
        self.jobs.cards.edit(number, slot, |card| {
            if let Some(claim) = &mut card.claim {
                claim.held = held;
            }
        });
    }

    /// Refuses to turn the order by key off while only that order keeps two jobs of one unique name apart.
    pub(in crate::apply) fn unordering_refusal(
        &self,
        key: &Key,
        changes: &GroupChanges,
    ) -> Option<PublishOutcome> {
        let loses_order = changes.order.is_some_and(|order| order != Order::Key)
            && self.consumers.get(key)?.definition.by_key();
        let number = (self.jobs.register_number(&key.topic))
            .filter(|_| loses_order && key.is_queue() && self.format.at_least(MENDED_FORMAT))?;
        let is_own = |(name, slot)| {
            self.jobs
                .cards
                .get(number, slot)
                .and_then(|card| card.claimed_name())
                == Some(name)
        };
        (self.jobs.cards.shared_unique_names().any(is_own))
            .then_some(PublishOutcome::Work(WorkOutcome::UniqueJobsRun))
    }

    /// Returns whether `op` is a seek on a queue while a running job holds a unique name. A seek discards all
    /// deliveries, so it would free the name while the job is still running.
    pub(in crate::apply) fn frees_running_name(&self, topic: &str, op: &GroupOp) -> bool {
        let moves_queue = matches!(op.action, GroupAction::Seek { .. }) && op.group == QUEUE_GROUP;
        let has_names = |number| {
            let group = self.consumers.get(&self.queue_group_key(number));
            let claim = |offset| self.jobs.cards.get(number, Slot::Offset(offset))?.claim;
            group.is_some_and(|group| group.offsets_at_workers().any(|offset| claim(offset).is_some()))
        };
        moves_queue
            && self.format.at_least(FLOWS_FORMAT)
            && self.jobs.register_number(topic).is_some_and(has_names)
    }
}
