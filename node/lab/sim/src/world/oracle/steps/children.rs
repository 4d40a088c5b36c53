//! Checks three rules about child jobs:
//!
//! - Storing children never makes `keep_per_key` delete their parent.
//! - A parent's wait for its children ends when the last child ends.
//! - On a full disk, the results of children are deleted only after other results.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::{
    job_op::{JobOutcome, StepAction, StepOp, StepRefusal, serial_at},
    jobs::HEADER_RESULT_ERROR,
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::State;

use super::{Job, JobLifecycle, StepOracle, require};
use crate::{
    count::Count,
    world::{World, oracle::Oracle},
};

/// On a full disk, a child's result may wait this long for other results to be deleted. The manual promises this limit.
const MAX_RESULT_WAIT: Duration = Duration::from_secs(20);

impl Oracle {
    pub(crate) fn note_filling_disks(&self) {
        self.0.lock().steps.filled_at = Some(Instant::now());
    }
}

impl StepOracle {
    /// Checks that child jobs are refused if and only if storing them would delete their parent. That happens if more
    /// than `keep_per_key` jobs would share the parent's key. If the children come in several requests, only the first
    /// can be refused for this reason.
    pub(super) fn check_displacement(
        &self,
        world: &World,
        parent: &Job,
        op: &StepOp,
        (records, outcomes): (&[Record], &[PublishOutcome]),
    ) -> Result<(), String> {
        let is_first = matches!(op.action, StepAction::Join(_)) && !parent.joins.contains_key(&op.name);
        let rivals = records[1..]
            .iter()
            .filter(|child| child.extras().key == parent.key)
            .count() as u64;
        let keep = self.keep_per_key.get(parent.queue).copied().flatten();
        let displaces = is_first && keep.is_some_and(|keep| rivals >= keep);
        match outcomes[0] {
            PublishOutcome::Job(JobOutcome::StepRefused(StepRefusal::ChildReplacesParent)) => {
                world.count(Count::DisplacementRefused);
                require(
                    displaces,
                    "children that fit beside their parent are refused",
                    parent,
                )
            }
            PublishOutcome::Job(JobOutcome::Stepped(_)) => {
                require(!displaces, "children displace their parent", parent)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a parent's waiting is recorded as ending no later than its last child ended. Applies only when all
    /// children are done and the parent has just resumed for the first time.
    pub(super) fn check_join_time(&self, parent: &Job, name: &str, state: &State) -> Result<(), String> {
        let is_late = || {
            let join = &self.joins[*parent.joins.get(name)?];
            let is_plain = join.former.is_empty() && !join.is_inherited;
            join.ends.as_ref().filter(|ends| is_plain && !ends.is_empty())?;
            let steps = state.steps(parent.queue, serial_at(parent.offset?));
            let (step, _) = steps.iter().find(|(step, _)| step.name == name)?;
            let last_ms = join.children.iter().try_fold(step.started_ms, |last_ms, child| {
                let child = Some(&self.jobs[*child])
                    .filter(|child| child.life == JobLifecycle::Done && !child.is_purged)?;
                let view = state.job_at(child.queue, serial_at(child.offset?), state.clock_ms)?;
                Some(last_ms.max(view.details.ended_ms?))
            })?;
            Some(step.ended_ms? > last_ms)
        };
        require(
            is_late() != Some(true),
            "a join ends after its last child",
            parent,
        )
    }

    pub(super) fn check_dropped_result(&self, world: &World, at: usize, note: &Record) {
        let child = &self.jobs[at];
        if note.headers.iter().any(|(name, _)| name == HEADER_RESULT_ERROR)
            && self.parent_of(child).is_some()
            && !self.may_have_left_group(child)
            && self.filled_at.is_some_and(|at| at.elapsed() < MAX_RESULT_WAIT)
        {
            world.fail(format!(
                "a full disk drops the result of a child before other results have made way: {} in {}",
                child.id, child.queue
            ));
        }
    }
}
