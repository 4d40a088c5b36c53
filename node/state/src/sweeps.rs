//! A *sweep* is a deletion that is too large for one log entry. Sweeps need log format 3.
//!
//! A request deletes as much as the work budget of its entry allows. The remaining work is queued here as a sweep. Each
//! later batch does a part of that work, so other clients are served in between. The leader appends empty batches until
//! all sweeps are finished.
//!
//! The client gets its answer once the sweep has finished on the node that received the request.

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

/// Returns a work budget of about 4 ms. Each log entry gets two: one for continuing earlier deletions, and one for its
/// own requests.
pub(super) fn work_per_entry() -> WorkBudget {
    WorkBudget(purgeable_per_entry() * WorkBudget::REMOVAL_COST)
}

/// Returns how many records a purge can delete while one log entry is applied.
pub(super) fn purgeable_per_entry() -> u64 {
    if mutant::has_tiny_steps() { 8 } else { 4_096 }
}

/// Returns how much deletion work any request may do, even if its log entry has used up its work budget. This is enough
/// to purge all versions of one key in a NATS key-value bucket.
pub(super) fn min_request_budget() -> WorkBudget {
    WorkBudget(work_per_entry().0 / 32)
}

/// Maximum number of unfinished sweeps (deletions that span several log entries). At this limit, requests that could
/// start another are refused.
const MAX_SWEEPS: usize = 4_096;

/// The unfinished sweeps (deletions that span several log entries). They are served round-robin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sweeps {
    queue: VecDeque<Sweep>,
    /// The topics that are being deleted: each has a queued [`SweepTask::Deletion`].
    deleting: BTreeSet<Arc<str>>,
    /// The most recently finished deletions, as `(log index of the request, topic, count)`. The count is of the deleted
    /// records that the request's outcome did not report ([`Sweep::uncounted`]). Used only for replies, never by
    /// `apply`.
    ended: VecDeque<(u64, Arc<str>, u64)>,
    /// How much more deletion work the requests in the current log entry may do.
    pub(super) work: WorkBudget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sweep {
    pub topic: Arc<str>,
    /// The index of the log entry that requested this deletion, or `u64::MAX` if it was not requested.
    pub log_index: u64,
    /// The number of records that this sweep has deleted beyond the count in the request's answer. `None` if that count
    /// was complete.
    pub uncounted: Option<u64>,
    pub task: SweepTask,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SweepTask {
    /// Deletes the records that a purge selects. If the `bool` is true, [`Self::Pending`] follows, to update the
    /// consumers.
    Records(Purge, bool),
    /// Makes the stream's consumers stop waiting for acknowledgements of deleted messages. The fields are `(next
    /// consumer, next offset, purged subjects)`. The subjects are set only after a purge.
    Pending(Arc<str>, u64, Option<Pattern>),
    /// Tells the topic's consumer groups that records of their pending jobs were deleted. The fields are `(next group,
    /// next offset, exclusive end offset)`.
    Jobs(Arc<str>, u64, u64),
    /// Cancels the jobs that match a purge and are being retried from their dead letters. They would otherwise still be
    /// delivered. The `Key` is the next consumer to visit, and [`Purge::next`] is the next offset.
    Redriven(Key, Purge),
    /// Catches up after `retention: done` is set on a topic: finds the records whose jobs have already ended. The first
    /// field is the next offset to check. For a dead-letter topic, the second is the consumer that wrote the letters.
    Ended(u64, Option<Key>),
    /// Deletes the messages that no consumer needs. The first field is the next offset to check. The second is true if
    /// another pass follows this one.
    Unwanted(u64, bool),
    /// Cancels the schedules of messages that were deleted from the start of the stream, by removing the tasks that the
    /// leader would run for them.
    Schedules,
    /// Deletes the delayed records and the consumers of the topic, and then the topic.
    Deletion,
    /// Cancels the running and delayed jobs of a purged queue.
    Cancellation(EarlierJobs),
    /// After the switch to log format 8, reduces the rooms that were deleted before to their closed names. The field is
    /// the last room that was visited.
    DeletedRooms(Arc<str>),
}

/// The jobs from before a purge that may still be open: a range of offsets, and a range of the delayed jobs' numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EarlierJobs {
    pub next_offset: u64,
    pub end_offset: u64,
    pub next_delayed: u64,
    pub end_delayed: u64,
}

impl Sweeps {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= MAX_SWEEPS
    }

    /// Returns whether `topic` has an unfinished deletion that was requested at or before the entry `log_index`.
    pub(super) fn has_unfinished(&self, topic: &str, log_index: u64) -> bool {
        let is_meant = |sweep: &Sweep| sweep.log_index <= log_index && *sweep.topic == *topic;
        self.queue.iter().any(is_meant)
    }

    pub(super) fn tasks_of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a SweepTask> {
        (self.queue.iter()).filter_map(move |sweep| (*sweep.topic == *topic).then_some(&sweep.task))
    }

    /// Returns whether `topic` is being deleted. The topic refuses new records meanwhile, because they would be deleted
    /// with it.
    pub(super) fn is_deleting(&self, topic: &str) -> bool {
        self.deleting.contains(topic)
    }

    /// Returns how many deleted records the outcome of the request at `log_index` did not report. Returns `None` while
    /// that deletion is still running, which can take several log entries.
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

    /// Returns whether a task of the same kind as `task` is already queued for `topic`. If so, makes that task cover
    /// the new work too: an `Unwanted` task gets a second pass, and an `Ended` task restarts from offset 0.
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

/// `Some(count)` if a deletion is too large for one log entry, and continues in later ones. `count` is the number of
/// records still to delete, or 0 if unknown.
pub(super) type RemainingDeletions = Option<u64>;
