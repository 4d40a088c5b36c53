//! Updates a queue's group when a job stores a step, sleeps or wakes. `apply/jobs/` makes these decisions.

use std::sync::Arc;

use wiber_protocol::{
    jobs::DeferScope,
    work_op::{Receipt, Verdict},
};

use super::Consumers;
use crate::consumers::{context::Env, job::Failure, key::Key, transition::Transition};

impl Consumers {
    /// Returns the number of jobs that sleep or have just woken. The cluster limits this number.
    pub(crate) fn sleeping_job_count(&self) -> u64 {
        self.summary.loads.sleeping()
    }

    /// Updates a running job after a step request. Puts the job to sleep if `sleeps_until_ms` is set, and otherwise
    /// extends its deadline. The caller has checked `receipt`.
    pub(crate) fn extend_or_sleep(
        &mut self,
        key: &Key,
        receipt: Receipt,
        (has_steps, sleeps_until_ms): (bool, Option<u64>),
        env: Env<'_>,
    ) {
        let (offset, consumers) = (receipt.offset, self.len());
        self.edit_and_dispatch(key, env, |group, context| {
            // This worker has stored a step, so mark it as supporting steps. It lacks that mark if it joined the group
            // before log format 5.
            if let Some(holder) = group
                .holder_of(offset)
                .filter(|holder| has_steps && !holder.supports_steps())
            {
                let (token, mut worker) = (
                    holder.token,
                    holder.worker.as_deref().cloned().unwrap_or_default(),
                );
                if let (None, Some(address)) =
                    (&holder.worker, holder.address.as_ref().or(holder.node.as_ref()))
                {
                    worker.name = address.to_string();
                }
                worker.knows_steps = true;
                group.holders.set_worker_info(token, Some(&Arc::new(worker)));
            }
            if has_steps && !group.has_steps(offset) {
                group.apply_transition(offset, Transition::Stepped, context);
            }
            if let Some(due_ms) = sleeps_until_ms {
                let (deferred, pending) = (
                    Verdict::Defer {
                        delay_ms: 0,
                        scope: DeferScope::Job,
                    },
                    group.pending().len(),
                );
                group
                    .observers
                    .answered
                    .record_verdict(receipt.delivery, &deferred, pending, consumers);
                group.apply_transition(offset, Transition::Slept { due_ms }, context);
            } else {
                group.apply_verdict(offset, &Verdict::Extend, context);
            }
        });
    }

    /// Turns the failure that a worker has just reported into a deferral without a delay, so that the attempt does not
    /// count. Returns false if the job has ended.
    pub(crate) fn convert_failure_to_deferral(&mut self, key: &Key, offset: u64, env: Env<'_>) -> bool {
        let job = self.get(key).and_then(|group| group.pending().get(&offset));
        let has_failed =
            job.is_some_and(|job| matches!(job.failure, Some(Failure::Nacked | Failure::Rejected)));
        if has_failed {
            self.edit_and_dispatch(key, env, |group, context| {
                let due_ms = context.now_ms;
                group.apply_transition(offset, Transition::Deferred { due_ms }, context);
            });
        }
        has_failed
    }

    /// Ends the sleep of a job, if it sleeps.
    pub(crate) fn wake(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.edit_and_dispatch(key, env, |group, context| group.wake(offset, context));
    }

    /// Marks the job at `offset` as having stored steps again. Requeuing a dead job or seeking the group clears that
    /// mark.
    ///
    /// If the current log entry has just delivered the job to a worker that does not support steps, takes the job back.
    pub(crate) fn restore_steps_flag(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        if self.get(key).is_some_and(|group| !group.has_steps(offset)) {
            self.edit_and_dispatch(key, env, |group, context| {
                group.apply_transition(offset, Transition::Stepped, context);
                if group
                    .holder_of(offset)
                    .is_some_and(|holder| !holder.supports_steps())
                {
                    group.apply_transition(offset, Transition::Unsent, context);
                }
            });
        }
    }

    /// Takes back a job that the current entry has just delivered, and cancels it.
    pub(crate) fn withdraw_and_cancel(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.edit_and_dispatch(key, env, |group, context| {
            group.apply_transition(offset, Transition::Unsent, context);
            group.cancel(&[offset], context);
        });
    }
}
