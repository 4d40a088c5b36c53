//! The delivery rules for jobs with steps. A job with steps can sleep, and needs a worker whose library supports steps.
//!
//! A sleeping job stays pending, so it keeps its key locked. It costs no work until it wakes.
//!
//! A job with steps is chosen like any other job, so lanes and priorities apply. If no worker that supports steps has
//! free capacity at that moment, the job is *set aside*. It is *recalled* as soon as one of those workers has capacity.
//! This lets older workers continue with the other jobs during a deploy.

use crate::consumers::{
    consumer::Consumer,
    context::Context,
    job::{Failure, PendingPlace, StepUse},
    parts::{holders::Holder, pending::WaitReason},
    transition::Transition,
};

/// How many sleeping jobs one round of deliveries can wake. The rest follow with the next log entry.
const MAX_WOKEN_PER_DISPATCH: usize = 4_096;
/// How many jobs one round of deliveries can bring back from waiting for a worker that supports steps. The rest follow
/// with the next log entry.
const MAX_RECALLED_PER_DISPATCH: usize = 64;
/// How many sleeping jobs can release the locks on their keys in one round of deliveries. The rest follow when the next
/// log entry is applied.
const MAX_UNLOCKED_PER_DISPATCH: u64 = if cfg!(test) { 2 } else { 1_024 };

impl Consumer {
    pub(crate) fn wake(&mut self, offset: u64, context: &Context<'_>) {
        if self
            .pending()
            .get(&offset)
            .is_some_and(|job| job.failure == Some(Failure::Sleeping))
        {
            self.apply_transition(
                offset,
                Transition::Woken {
                    due_ms: context.now_ms,
                },
                context,
            );
        }
    }

    /// Wakes the sleeping jobs whose waits have timed out. Returns how many were woken.
    pub(super) fn wake_due(&mut self, context: &Context<'_>) -> u64 {
        let due: Vec<_> = self
            .pending()
            .due_offsets(WaitReason::Sleep, context.now_ms)
            .take(MAX_WOKEN_PER_DISPATCH)
            .collect();
        for offset in &due {
            self.wake(*offset, context);
        }
        due.len() as u64
    }

    /// Returns a sleeping job that still holds or awaits the lock on its key, although `order: key` has been turned
    /// off.
    ///
    /// The caller must unlock that job, or it could deadlock with a child job that has the same key. The child would
    /// wait for the lock, and the parent for the child. (Children can have keys once `order: key` is off.)
    pub(crate) fn sleeper_to_unlock(&self) -> Option<u64> {
        let first = self.pending().first_locked_sleeper();
        first.filter(|_| self.format_rules.unlocks_sleepers() && !self.definition.by_key())
    }

    /// Unlocks the keys of sleeping jobs after `order: key` was turned off. Returns the number of these jobs.
    pub(super) fn unlock_sleepers(&mut self, context: &Context<'_>) -> u64 {
        let mut count = 0;
        while let Some(offset) = self
            .sleeper_to_unlock()
            .filter(|_| count < MAX_UNLOCKED_PER_DISPATCH)
        {
            self.unlock_sleeper(offset, context);
            count += 1;
        }
        count
    }

    /// Returns the offsets of the jobs that workers might still be processing. Scans all pending jobs.
    pub(crate) fn offsets_at_workers(&self) -> impl Iterator<Item = u64> {
        self.pending()
            .iter()
            .filter_map(|(offset, job)| job.is_at_worker().then_some(*offset))
    }

    pub(super) fn set_aside(&mut self, offset: u64, context: &Context<'_>) {
        self.end_overdue(offset, context);
        self.apply_transition(offset, Transition::SetAside, context);
    }

    pub(super) fn recall_set_aside_jobs(&mut self, context: &Context<'_>) {
        let first = self
            .pending()
            .due_offsets(WaitReason::KnowingWorker, u64::MAX)
            .take(MAX_RECALLED_PER_DISPATCH);
        for offset in first.collect::<Vec<_>>() {
            self.apply_transition(offset, Transition::Recalled, context);
        }
    }

    /// Returns the number of jobs that sleep. They also count as retrying.
    pub fn sleeping_count(&self) -> u64 {
        self.pending().tally().sleeping
    }

    /// Returns whether the job at `offset` is pending and has steps.
    pub fn has_steps(&self, offset: u64) -> bool {
        self.pending()
            .get(&offset)
            .is_some_and(|job| job.steps != StepUse::None)
    }

    /// Returns whether any job is waiting for a worker that supports steps. Always false while the consumer is paused
    /// or deferred.
    pub fn has_set_aside(&self, now_ms: u64) -> bool {
        !self.pending().schedule_for(WaitReason::KnowingWorker).is_empty() && !self.is_halted(now_ms)
    }

    /// Returns whether a job needs a worker that supports steps, while the group has no such worker.
    pub fn lacks_worker_for_steps(&self, now_ms: u64) -> bool {
        self.has_set_aside(now_ms) && !self.holders.iter().any(|(_, holder)| holder.supports_steps())
    }

    /// Returns the key of the job at `offset`, if the job currently holds that key's lock.
    pub(crate) fn key_locked_by(&self, offset: u64) -> Option<&str> {
        let job = self.pending().get(&offset)?;
        job.key
            .as_deref()
            .filter(|_| job.place != PendingPlace::Queued && !self.backlog.is_out_of_turn(offset))
    }

    pub(crate) fn holder_of(&self, offset: u64) -> Option<&Holder> {
        self.holders.get(
            self.pending()
                .get(&offset)
                .filter(|job| job.place == PendingPlace::Held)?
                .holder,
        )
    }
}
