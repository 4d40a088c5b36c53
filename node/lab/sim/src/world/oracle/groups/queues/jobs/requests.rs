//! Applies the workers' answers and the operators' requests to the model, and checks their outcomes.

use wiber_protocol::{
    jobs::{
        DeferScope,
        JobState::{Cancelled, Dead, Done, Retrying, Waiting},
    },
    lanes::lane_of,
    settings::{GroupChanges, Order},
    work_op::{Expiry, Letter, Parting, Receipt, Verdict, WorkAction, WorkOutcome},
};

use super::{super::Records, CheckedEntry, GONE_STATES, Jobs};
use crate::{count::Count, world::World};

impl Jobs {
    /// Applies a request to the model. `outcome` is the result that the request had in the reference copy of the nodes'
    /// state.
    pub(in super::super) fn apply(
        &mut self,
        step: CheckedEntry<'_>,
        action: &WorkAction,
        outcome: WorkOutcome,
        records: &Records,
    ) {
        let (least, most) = match (action, outcome) {
            (WorkAction::Run { offsets, resumes }, _) => self.run(step.world, offsets, *resumes, records),
            (WorkAction::Cancel { offsets }, _) => self.cancel(step.world, offsets, records),
            (
                WorkAction::Settle {
                    redrives, letters, ..
                },
                _,
            ) => self.resolve_dead_letters(*redrives, letters),
            _ => return self.apply_uncounted_request(step, action, outcome, records),
        };
        if !matches!(outcome, WorkOutcome::Done(count) if (least..=most).contains(&count)) {
            let key = &self.key;
            step.world.fail(format!(
                "{action:?} concerns {least} to {most} jobs of {key:?}, but has the result {outcome:?}"
            ));
        }
    }

    /// Applies a request whose outcome is not a count of jobs.
    fn apply_uncounted_request(
        &mut self,
        step: CheckedEntry<'_>,
        action: &WorkAction,
        outcome: WorkOutcome,
        records: &Records,
    ) {
        match (action, outcome) {
            (WorkAction::Define { changes, .. }, _) => {
                self.configure(step.world, changes);
                if self.settings.paused {
                    step.world.count(Count::GroupPaused);
                }
            }
            (WorkAction::Declare(changes), _) => self.configure(step.world, &changes.group),
            (WorkAction::SetLane { lane, changes }, _) => {
                step.world.count(Count::LaneSet);
                self.lanes.set_lane(lane, changes);
            }
            (WorkAction::Pull { token, .. }, WorkOutcome::Done(1..)) => {
                if let Some(group) = step.state.consumers.get(&self.key) {
                    self.deliver(step, group, group.holder(*token).into_iter(), records);
                }
            }
            (WorkAction::Leave { token, parting }, _) => {
                for job in self
                    .all
                    .values_mut()
                    .filter(|job| job.hold.is_some_and(|hold| hold.token == *token))
                {
                    match *parting {
                        Parting::Left { sent } | Parting::Dismissed { sent } => {
                            job.release(job.receipt > sent);
                        }
                        Parting::Detached { sent } if job.receipt <= sent => {}
                        Parting::Detached { .. } | Parting::Excused => job.release(true),
                    }
                }
            }
            (WorkAction::Answer { receipt, verdict }, WorkOutcome::Done(_)) => {
                self.answer(step, *receipt, verdict);
            }
            (WorkAction::Answer { receipt, verdict }, WorkOutcome::Expired(Expiry::Cancelled)) => {
                match self.all.get_mut(&receipt.offset) {
                    Some(job) if job.states.contains(&Cancelled) => {
                        step.world.count(Count::WorkerToldCancelled);
                        job.hold = job
                            .hold
                            .filter(|_| *verdict == Verdict::Extend || job.receipt != receipt.delivery);
                    }
                    _ => self.fail(step.world, receipt.offset, "is reported as cancelled"),
                }
            }
            _ => {}
        }
    }

    fn configure(&mut self, world: &World, changes: &GroupChanges) {
        let new = self.settings.clone().with(&changes.values());
        if new.lanes != self.settings.lanes && self.all.values().any(|job| job.states == [Waiting]) {
            world.count(Count::LanesChanged);
        }
        self.has_had_order |= new.order == Order::Key;
        if new.order == Order::None {
            self.all
                .values_mut()
                .filter_map(|job| job.hold.as_mut())
                .for_each(|hold| hold.is_in_order = false);
        }
        self.lanes.follow_settings(&self.settings, &new);
        self.settings = new;
    }

    fn answer(
        &mut self,
        step: CheckedEntry<'_>,
        Receipt { offset, delivery, .. }: Receipt,
        verdict: &Verdict,
    ) {
        let Some(job) = self
            .all
            .get_mut(&offset)
            .filter(|job| job.is_open() && job.receipt == delivery)
        else {
            return self.fail(step.world, offset, "takes an expired receipt");
        };
        let now_ms = step.state.clock_ms;
        match verdict {
            Verdict::Extend => return,
            Verdict::Unsent => return job.release(true),
            Verdict::Ack => {
                job.end(&[Done]);
                job.done_ms = self.key.is_queue().then_some(now_ms);
            }
            Verdict::Nack { delay_ms, .. } => job.due_ms = now_ms + delay_ms.unwrap_or(0),
            Verdict::Reject { .. } => {
                (job.attempts, job.may_be_unsent) = (job.max_attempts(&self.settings), false);
            }
            Verdict::Defer { delay_ms, scope } => {
                (job.attempts, job.due_ms, job.receipt) = (job.attempts - 1, now_ms + delay_ms, 0);
                if *scope == DeferScope::Lane && self.settings.lanes > 0 {
                    self.lanes
                        .defer(lane_of(job.key.as_deref(), self.settings.lanes), job.due_ms);
                    step.world.count(Count::LaneDeferred);
                } else if *scope != DeferScope::Job {
                    self.deferred_until_ms = self.deferred_until_ms.max(job.due_ms);
                    step.world.count(Count::GroupDeferred);
                } else {
                    step.world.count(Count::JobDeferred);
                }
            }
        }
        job.hold = None;
        if job.is_open() {
            job.states = &[Retrying];
        }
    }

    /// Applies a request to run jobs now. Returns how many jobs it affects, as `(minimum, maximum)`.
    fn run(&mut self, world: &World, offsets: &[u64], resumes: bool, records: &Records) -> (u64, u64) {
        if resumes {
            self.deferred_until_ms = 0;
            self.lanes.end_deferrals();
        }
        let (mut least, mut most) = (0, 0);
        for (offset, job) in self
            .all
            .iter_mut()
            .filter(|(offset, job)| offsets.contains(offset) && job.is_open())
        {
            job.due_ms = 0;
            if job.states == [Retrying] && !records.may_be_deleted(*offset) {
                world.count(Count::JobRun);
                least += 1;
            }
            most += u64::from(job.states != [Waiting]);
        }
        (least, most)
    }

    fn cancel(&mut self, world: &World, offsets: &[u64], records: &Records) -> (u64, u64) {
        let (mut least, mut most) = (0, 0);
        for (offset, job) in self
            .all
            .iter_mut()
            .filter(|(offset, job)| offsets.contains(offset) && job.is_open())
        {
            world.count(Count::JobCancelled);
            let is_sure = if job.letter.is_some() {
                job.fate.is_none()
            } else {
                !records.may_be_deleted(*offset)
            };
            (least, most) = (least + u64::from(is_sure), most + 1);
            job.end(if is_sure { &[Cancelled] } else { GONE_STATES });
        }
        (least, most)
    }

    fn resolve_dead_letters(&mut self, redrives: bool, letters: &[Letter]) -> (u64, u64) {
        let mut count = 0;
        for Letter { dead_offset, offset } in letters {
            if let Some(job) = self
                .all
                .get_mut(offset)
                .filter(|job| job.states == [Dead] && job.letter == Some(*dead_offset))
            {
                (job.attempts, job.may_be_unsent, job.due_ms, job.receipt) = (0, false, 0, 0);
                job.states = if redrives { &[Waiting] } else { &[Cancelled] };
                count += 1;
            }
        }
        (count, count)
    }

    /// Expects a purge to cancel the unfinished jobs that were requeued from the dead letters. The purge covers the
    /// offsets below `before`. If `key` is set, it covers only jobs with that key.
    pub(in super::super) fn purge_redriven(&mut self, before: u64, key: Option<&str>) {
        for (_, job) in self.all.range_mut(..before) {
            if job.is_open() && job.letter.is_some() && (key.is_none() || job.key.as_deref() == key) {
                job.fate = Some((&[Cancelled], false));
            }
        }
    }

    /// Records that the job at `offset` got a dead letter at the offset `letter`.
    pub(in super::super) fn record_dead_letter(&mut self, world: &World, offset: u64, letter: u64) {
        match self.all.get_mut(&offset) {
            Some(job) if job.is_open() && job.attempts >= job.max_attempts(&self.settings) => {
                (job.letter, job.hold) = (Some(letter), None);
                job.end(&[Dead]);
            }
            _ => self.fail(world, offset, "gets a dead letter before its last attempt"),
        }
    }
}
