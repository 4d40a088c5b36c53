//! Cancels the running and delayed jobs of a purged queue, from log format 7 on.
//!
//! That can take several log entries. Meanwhile such a job is cancelled as soon as it tries to add a message or to become
//! due. So nothing that comes from a job before the purge outlives it.

use std::sync::Arc;

use wiber_protocol::{
    jobs::QUEUE_GROUP,
    record::{Origin, Record},
};

use super::MENDED_FORMAT;
use crate::{
    Command, Consumer, State,
    jobs::Slot,
    mutant::{self, Mutant},
    sweeps::{EarlierJobs, SweepTask},
    topic::WorkBudget,
};

/// On a purge of a whole topic, this header also cancels the running and delayed jobs of its queue.
pub const HEADER_PURGE_JOBS: &str = "jobs";
/// The work of cancelling one job.
const CANCEL_COST: u64 = 4 * WorkBudget::REMOVAL_COST;

/// A cancellation does not depend on where in the log it is requested.
const ANYWHERE: Origin = Origin {
    log_index: 0,
    ordinal: 0,
};

impl State {
    /// Returns the jobs that the purge in `record` must cancel, if it asks for that.
    pub(in crate::apply) fn jobs_to_purge(&self, record: &Record) -> Option<EarlierJobs> {
        let is_asked = record.headers.iter().any(|(name, _)| name == HEADER_PURGE_JOBS);
        let number = (self.jobs.register_number(&record.topic))
            .filter(|_| is_asked && self.format.at_least(MENDED_FORMAT))?;
        Some(EarlierJobs {
            next_offset: 0,
            end_offset: self.topics.next_offset(&record.topic),
            next_delayed: 0,
            end_delayed: self.jobs.register(number).next_delayed,
        })
    }

    /// Cancels `jobs` until the budget `work` runs out. Returns whether none is left.
    pub(in crate::apply) fn cancel_earlier_jobs(
        &mut self,
        queue: &Arc<str>,
        jobs: &mut EarlierJobs,
        work: &mut WorkBudget,
    ) -> bool {
        let Some(number) = self.jobs.register_number(queue) else {
            return true;
        };
        // Until their records are deleted and they have ended, further jobs can start or answer late.
        if (self.sweeps.tasks_of(queue)).any(|task| {
            matches!(
                task,
                SweepTask::Records(..) | SweepTask::Redriven(..) | SweepTask::Jobs(..)
            )
        }) {
            return false;
        }
        let running = (self.consumers.get(&self.queue_group_key(number)).into_iter())
            .flat_map(Consumer::offsets_at_workers)
            .filter(|offset| (jobs.next_offset..jobs.end_offset).contains(offset));
        let mut offsets = Vec::new();
        let mut is_complete = true;
        for offset in running {
            is_complete = offsets.is_empty() || work.try_spend(CANCEL_COST);
            if !is_complete {
                break;
            }
            offsets.push(offset);
        }
        if let Some(last) = offsets
            .last()
            .filter(|_| !mutant::is_broken(Mutant::PurgeSparesRunning))
        {
            jobs.next_offset = last + 1;
            self.cancel_offsets(ANYWHERE, number, &offsets);
        }
        is_complete && self.cancel_earlier_delayed(number, jobs, work)
    }

    fn cancel_earlier_delayed(&mut self, number: u64, jobs: &mut EarlierJobs, work: &mut WorkBudget) -> bool {
        let queue = self.jobs.register(number).queue.clone();
        loop {
            let rest = Slot::Delayed(jobs.next_delayed)..Slot::Delayed(jobs.end_delayed);
            let Some((slot, card)) = self.jobs.cards.cards_in_range(number, rest).next() else {
                return true;
            };
            jobs.next_delayed = slot.number() + 1;
            if card.end.is_none() {
                self.cancel_delayed(&queue, &card.id);
            }
            if !work.try_spend(CANCEL_COST) {
                return false;
            }
        }
    }

    /// Cancels the job that `record` answers for or releases, if an unfinished purge covers it.
    pub(in crate::apply) fn cancel_if_purged(&mut self, record: &Record) {
        if self.sweeps.is_empty() {
            return;
        }
        let (queue, offset) = match Command::classify(record) {
            Command::Step(op) => (&op.queue, Some(op.receipt.offset)),
            Command::Work(op)
                if let Some((receipt, _)) = op.answer().filter(|_| *op.group == *QUEUE_GROUP) =>
            {
                (&record.topic, Some(receipt.offset))
            }
            Command::Release => (&record.topic, None),
            _ => return,
        };
        let purges = self.sweeps.tasks_of(queue).filter_map(|task| match task {
            SweepTask::Cancellation(jobs) => Some((jobs.end_offset, jobs.end_delayed)),
            _ => None,
        });
        let Some(((end_offset, end_delayed), number)) = purges.max().zip(self.jobs.register_number(queue))
        else {
            return;
        };
        match offset {
            Some(offset) if offset < end_offset => _ = self.cancel_offsets(ANYWHERE, number, &[offset]),
            None if (self.delayed_slot(number, &record.id))
                .is_some_and(|slot| slot.number() < end_delayed) =>
            {
                self.cancel_delayed(queue, &record.id);
            }
            _ => {}
        }
    }
}
