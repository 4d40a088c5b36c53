//! Carries out for a queue's group what the rules of steps and children (`apply/jobs/`) have decided.

use std::sync::Arc;

use wiber_protocol::{
    jobs::DeferScope,
    work_op::{Receipt, Verdict},
};

use super::Consumers;
use crate::consumers::{context::Env, key::Key, transition::Transition};

impl Consumers {
    /// Returns how many jobs count for the limit of sleepers.
    pub(crate) fn sleepers(&self) -> u64 {
        self.summary.loads.sleeping()
    }

    /// Extends a current delivery after a request of its handler, or puts the job to sleep until `sleeps_until_ms`.
    pub(crate) fn note_step(
        &mut self,
        key: &Key,
        receipt: Receipt,
        (has_steps, sleeps_until_ms): (bool, Option<u64>),
        env: Env<'_>,
    ) {
        let (offset, consumers) = (receipt.offset, self.len());
        self.edit_and_dispatch(key, env, |group, context| {
            // A member that joined before log format 5 could not say that it knows steps, and has shown it now.
            if let Some(holder) = group
                .holder_of(offset)
                .filter(|holder| has_steps && !holder.knows_steps())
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
                group.holders.name_worker(token, Some(&Arc::new(worker)));
            }
            if has_steps && !group.has_steps(offset) {
                group.pass(offset, Transition::Stepped, context);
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
                    .note_verdict(receipt.delivery, &deferred, pending, consumers);
                group.pass(offset, Transition::Slept { due_ms }, context);
            } else {
                group.apply_verdict(offset, &Verdict::Extend, context);
            }
        });
    }

    /// Ends the sleep of a job, if it sleeps.
    pub(crate) fn wake(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.edit_and_dispatch(key, env, |group, context| group.wake(offset, context));
    }

    /// Tells the group that a job has steps from before a redrive or a move. If the current entry has just given the job to a
    /// worker that does not know steps, takes it back before any node can send it.
    pub(crate) fn recall_steps(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        if self.get(key).is_some_and(|group| !group.has_steps(offset)) {
            self.edit_and_dispatch(key, env, |group, context| {
                group.pass(offset, Transition::Stepped, context);
                if group
                    .holder_of(offset)
                    .is_some_and(|holder| !holder.knows_steps())
                {
                    group.pass(offset, Transition::Unsent, context);
                }
            });
        }
    }

    /// Takes back a job that the current entry has just delivered, and cancels it.
    pub(crate) fn withhold(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.edit_and_dispatch(key, env, |group, context| {
            group.pass(offset, Transition::Unsent, context);
            group.cancel(&[offset], context);
        });
    }
}
