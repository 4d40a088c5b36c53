//! A *sweep* is a deletion that is too large for one log entry. Sweeps need log format 3.
//!
//! A request deletes as much as the work budget of its entry allows. The remaining work is queued here as a sweep. Each
//! later batch does a part of that work, so other clients are served in between. The leader appends empty batches until
//! all sweeps are finished. The port that received the request answers it once its node has applied the end of the
//! sweep.

mod form;

use std::{
    collections::{BTreeSet, VecDeque},
    mem::discriminant,
    sync::Arc,
};

use wiber_protocol::pattern::Pattern;

use crate::{
    Invariant, Key,
    invariant::CheckResult,
    mutant,
    topic::{Purge, WorkBudget},
};

/// Returns a work budget worth about 4 ms. Each log entry has this budget twice: once for the queued sweeps, and once
/// for the entry's own requests.
pub(super) fn work_per_entry() -> WorkBudget {
    WorkBudget(purgeable_per_entry() * WorkBudget::REMOVAL_COST)
}

/// Returns how many records a purge can delete within one entry.
pub(super) fn purgeable_per_entry() -> u64 {
    if mutant::has_tiny_steps() { 8 } else { 4_096 }
}

/// Returns the budget that every request is guaranteed, even if its entry's budget is used up. This budget is enough to
/// purge all versions of one key in a NATS key-value bucket.
pub(super) fn min_request_budget() -> WorkBudget {
    WorkBudget(work_per_entry().0 / 32)
}

/// Maximum number of unfinished sweeps. At this limit, requests that could add a sweep are refused.
const MAX_SWEEPS: usize = 4_096;

/// The unfinished sweeps (deletions that span several log entries). They are served round-robin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sweeps {
    queue: VecDeque<Sweep>,
    /// The topics of the sweeps with [`SweepTask::Deletion`].
    deleting: BTreeSet<Arc<str>>,
    /// `(log index, topic, uncounted records)` for the most recently finished sweeps (see [`Sweep::uncounted`]). The
    /// list is used only to build replies, and never affects `apply`.
    ended: VecDeque<(u64, Arc<str>, u64)>,
    /// The remaining work budget for the requests of the current entry.
    pub(super) work: WorkBudget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sweep {
    pub topic: Arc<str>,
    /// The log entry of the request that started the sweep, or `u64::MAX` if no request did.
    pub log_index: u64,
    /// The number of records that the sweep has deleted and that the request's outcome did not count. `None` if the
    /// outcome already counted all records.
    pub uncounted: Option<u64>,
    pub task: SweepTask,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SweepTask {
    /// Deletes the records that a purge selects. If the `bool` is true, the sweep then continues as [`Self::Pending`].
    Records(Purge, bool),
    /// Removes deleted messages from the pending messages of the stream's consumers. The fields are
    /// `(next consumer, next offset, purged subjects)`. The subjects are set only after a purge.
    Pending(Arc<str>, u64, Option<Pattern>),
    /// Updates the topic's groups after their pending records were deleted. The fields are
    /// `(next group, next offset, end offset)`. The end is exclusive.
    Jobs(Arc<str>, u64, u64),
    /// Cancels the redriven jobs that match a purge. Otherwise these jobs would still be delivered from their dead
    /// letters. The `Key` is the next consumer to visit, and [`Purge::next`] is the next offset.
    Redriven(Key, Purge),
    /// Finds the records whose jobs had already ended when `retention: done` was set on the topic. The fields are
    /// `(next offset to check, owner)`. For a dead-letter topic, `owner` is the consumer that wrote the letters.
    Ended(u64, Option<Key>),
    /// Deletes the messages that no consumer needs. The fields are `(next offset, again)`. If `again` is set, a second
    /// pass follows.
    Unwanted(u64, bool),
    /// Removes the leader tasks for scheduled messages that were deleted from the start of the stream.
    Schedules,
    /// Deletes the delayed records and the consumers of the topic, and then the topic.
    Deletion,
}

impl Sweeps {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= MAX_SWEEPS
    }

    /// Returns whether `topic` has an unfinished sweep that was requested at or before the entry `log_index`.
    pub(super) fn has_unfinished(&self, topic: &str, log_index: u64) -> bool {
        let is_meant = |sweep: &Sweep| sweep.log_index <= log_index && *sweep.topic == *topic;
        self.queue.iter().any(is_meant)
    }

    /// Returns whether `topic` is being deleted. The topic refuses new records meanwhile, because the sweep would delete
    /// them.
    pub(super) fn is_deleting(&self, topic: &str) -> bool {
        self.deleting.contains(topic)
    }

    /// Returns how many records the sweeps of the request at `log_index` have deleted, in addition to the count in the
    /// request's outcome. Returns `None` until the sweeps have finished.
    pub(super) fn uncounted_deletions(&self, topic: &str, log_index: u64) -> Option<u64> {
        let own = self
            .ended
            .iter()
            .filter(|(index, name, _)| *index == log_index && **name == *topic);
        (!self.has_unfinished(topic, log_index)).then(|| own.map(|(.., uncounted)| uncounted).sum())
    }

    /// Returns a copy for a checkpoint, with only the unfinished sweeps.
    pub(super) fn copy_for_checkpoint(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            deleting: self.deleting.clone(),
            ..Self::default()
        }
    }

    /// Returns whether `topic` already has a sweep with the same kind of task as `task`. If so, an `Unwanted` task is
    /// given a second pass, and an `Ended` task restarts from offset 0.
    pub(super) fn rerun_if_queued(&mut self, topic: &str, task: &SweepTask) -> bool {
        let is_same =
            |sweep: &&mut Sweep| *sweep.topic == *topic && discriminant(&sweep.task) == discriminant(task);
        let found = self.queue.iter_mut().find(is_same).map(|sweep| &mut sweep.task);
        if let Some(SweepTask::Unwanted(_, again)) = found {
            *again = true;
        } else if let Some(SweepTask::Ended(next, _)) = found {
            *next = 0;
        }
        found.is_some()
    }

    /// Removes and returns the next sweep to run. The caller must pass it to [`Self::push`] or [`Self::end`].
    pub(super) fn pop(&mut self) -> Option<Sweep> {
        self.queue.pop_front()
    }

    pub(super) fn end(&mut self, sweep: Sweep) {
        if let Some(uncounted) = sweep.uncounted {
            self.ended.truncate(MAX_SWEEPS - 1);
            self.ended.push_front((sweep.log_index, sweep.topic, uncounted));
        }
    }

    pub(super) fn push(&mut self, sweep: Sweep) {
        if sweep.task == SweepTask::Deletion && !mutant::is_invariant_broken(Invariant::Sweeps) {
            self.deleting.insert(sweep.topic.clone());
        }
        self.queue.push_back(sweep);
    }

    pub(super) fn forget_topic(&mut self, topic: &str) {
        self.deleting.remove(topic);
        self.queue.retain(|sweep| *sweep.topic != *topic);
    }

    pub(super) fn check(&self) -> CheckResult {
        let deletions = self
            .queue
            .iter()
            .filter(|sweep| sweep.task == SweepTask::Deletion);
        let topics: BTreeSet<_> = deletions.map(|sweep| sweep.topic.clone()).collect();
        Invariant::Sweeps.require(topics == self.deleting, &[])
    }
}

/// `Some(count)` if a request continues as a sweep. `count` is the number of records still to delete, or 0 if unknown.
pub(super) type RemainingDeletions = Option<u64>;
