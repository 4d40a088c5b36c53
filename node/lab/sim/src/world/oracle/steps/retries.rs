//! Checks that a single retry of a parent job repairs its failed children: the parent must wait again for the right
//! children, and the right children must be stored as new jobs.

use wiber_protocol::{
    job::{JobStatus, StepState},
    job_op::{HEADER_FAILED_JOIN, serial_at},
    jobs::HEADER_RESULT_ERROR,
    record::Record,
};
use wiber_state::State;

use super::{JobLifecycle, StepOracle, require};
use crate::{count::Count, world::World};

/// In which state a job was retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    OfDead,
    /// The job was waiting for its next attempt. The oracle does not know whether the last attempt failed or timed out,
    /// so it does not insist that the retry restarts any child jobs.
    InBackoff,
    /// The job failed because of its child jobs, and an earlier retry has already restarted them. If `is_sure` is
    /// false, that restart is only possible, not certain.
    Continued {
        is_sure: bool,
    },
}

impl StepOracle {
    /// Applies a stored result or error of the job `at` to the model.
    pub(super) fn follow_note(&mut self, at: usize, note: &Record) {
        let job = &mut self.jobs[at];
        for (header, value) in &note.headers {
            job.lacks_result |= header == HEADER_RESULT_ERROR;
            if header == HEADER_FAILED_JOIN {
                job.blamed = job.joins.get(value).copied();
                if let Some(join) = job.blamed.map(|place| &mut self.joins[place])
                    && let Some(retry) = join.due_retry.take_if(|_| join.ends.is_some())
                {
                    job.retry = Some(Retry::Continued {
                        is_sure: retry == Retry::OfDead,
                    });
                }
            }
        }
    }

    /// Checks that a retried job waits again for the right children. A retry can reopen only two of the job's waits for
    /// children: the one named in the job's error, and the latest one if it has dead children.
    pub(super) fn reopen_joins(
        &mut self,
        world: &World,
        at: usize,
        retry: Retry,
        state: &State,
    ) -> Result<(), String> {
        let job = &self.jobs[at];
        for (step, _) in state.steps(job.queue, serial_at(job.offset.unwrap_or(0))) {
            let Some(&place) = job.joins.get(&step.name) else {
                continue;
            };
            let join = &mut self.joins[place];
            let is_blamed = job.blamed == Some(place) && join.ends.is_some();
            let (mut may, mut must) = (is_blamed, false);
            for (end, child) in join.ends.iter().flatten().zip(&join.children) {
                let (child, is_last) = (&self.jobs[*child], job.last_join == Some(place));
                // A retry is allowed to reopen the job's latest wait for child jobs. Also allow a wait that was
                // reopened before: it has ended a second time, so the reference state might now count it as the latest.
                may |= (is_last || !join.former.is_empty()) && child.may_show(*end, JobStatus::Dead);
                must |= is_last && *end == JobLifecycle::Dead && !child.is_purged;
            }
            if let Retry::Continued { is_sure } = retry {
                let is_due = is_sure && is_blamed && job.life == JobLifecycle::Open;
                require(
                    !is_due || step.state == StepState::Open,
                    "a parent needs a second retry",
                    job,
                )?;
                world.counters().add_many(Count::RetryContinued, is_due.into());
            } else if join.ends.is_some() && !is_blamed {
                join.due_retry.get_or_insert(retry);
            }
            if let Some(ends) = join.ends.take_if(|_| step.state == StepState::Open) {
                require(may, "a retry opens a join that must stay complete", job)?;
                world.count(Count::JoinReopened);
                join.former
                    .entry(job.delivery)
                    .or_insert((ends, join.children.clone()));
                (join.renews, join.reopened_at) = (is_blamed, self.batches);
            } else if retry == Retry::OfDead {
                require(!is_blamed, "a retry leaves the join of the error complete", job)?;
                require(!must, "a retry leaves a join with dead children complete", job)?;
            }
        }
        Ok(())
    }

    /// Checks a child job `at` that its parent has listed a second time. `is_renewed` says whether the child was
    /// enqueued again as a new job.
    ///
    /// That must happen if the child was cancelled, is gone or lacks its result, provided that the parent's wait
    /// (`join`) has `renews` set. It must not happen to any other child.
    pub(super) fn check_renewal(&self, join: usize, at: usize, is_renewed: bool) -> Result<(), String> {
        let (renews, child) = (self.joins[join].renews, &self.jobs[at]);
        let must = child.lacks_result || matches!(child.life, JobLifecycle::Cancelled | JobLifecycle::Gone);
        if is_renewed {
            let may = must || self.may_have_left_group(child) || self.joins[join].is_inherited;
            require(renews && may, "a child is stored twice", child)
        } else {
            require(
                !(renews && must),
                "a child without a result does not run again",
                child,
            )
        }
    }

    /// Replaces the child job `old` with `new`. The new job inherits the old job's steps, unless they have been
    /// deleted.
    pub(super) fn renew(&mut self, world: &World, [old, new]: [usize; 2], state: &State) {
        world.count(Count::ChildRenewed);
        let [former, job] = self
            .jobs
            .get_disjoint_mut([old, new])
            .expect("these are two jobs");
        former.child_of = None;
        if former.lacks_result && !former.is_purged {
            world.count(Count::DroppedResultRenewed);
        }
        if state
            .steps(job.queue, serial_at(job.offset.unwrap_or(0)))
            .is_empty()
        {
            return;
        }
        (job.values, job.waits) = (former.values.clone(), former.waits.clone());
        (job.signals, job.joins) = (former.signals.clone(), former.joins.clone());
        (job.notes, job.last_join) = (std::mem::take(&mut former.notes), former.last_join);
        for place in job.joins.values() {
            let join = &mut self.joins[*place];
            (join.parent, join.reopened_at, join.is_inherited) = (new, self.batches, true);
            join.renews = join.is_listed && join.ends.is_none();
            if join.ends.is_some() {
                join.due_retry = Some(Retry::OfDead);
            }
        }
    }
}
