//! Sweeps: deletions that are too large for one log entry. They need log format 3.
//!
//! A request does as much as its entry allows. The rest waits here, and each later batch does a part of it, so other
//! clients go on in between. The leader appends empty batches while a sweep is left. The port answers the request when
//! its node has applied the end of the sweep.

mod form;

use std::{
    collections::{BTreeSet, VecDeque},
    mem::discriminant,
    sync::Arc,
};

use wiber_protocol::{
    pattern::Pattern, record::Record, rpc::PublishOutcome, stream_op::StreamOp, topic_op::TopicOp,
};

use super::{
    Command, State, Topic,
    topic::{Keys, Purge, Work},
};

/// The work of one entry for the sweeps that wait, and again for its own requests: about 4 ms each.
pub(super) fn work_per_entry() -> Work {
    Work(small_records() * Work::REMOVAL)
}

/// A purge of this many records fits into one entry.
pub(super) fn small_records() -> u64 {
    if crate::mutant::has_tiny_steps() { 8 } else { 4_096 }
}

/// The work for a request in an entry that has none left. It covers the whole history of a key in a bucket.
fn least_work() -> Work {
    Work(work_per_entry().0 / 32)
}

/// While this many sweeps wait, requests that could add one are refused.
const MAX_SWEEPS: usize = 4_096;

/// The unfinished sweeps. They take turns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sweeps {
    queue: VecDeque<Sweep>,
    /// The topics of the sweeps with [`Task::Deletion`].
    deleting: BTreeSet<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Sweep {
    topic: Arc<str>,
    /// The log entry of the request, or the highest number if there is none.
    log_index: u64,
    /// The deleted records that the request's outcome does not count. `None` if it counts all in advance.
    uncounted: Option<u64>,
    task: Task,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// If the flag is set, [`Self::Pending`] follows.
    Records(Purge, bool),
    /// Makes the stream's consumers stop waiting for deleted messages, from this consumer and offset on. The pattern has
    /// the subjects of the purge, if one was the cause.
    Pending(Arc<str>, u64, Option<Pattern>),
    /// Deletes the messages that no consumer needs, from this offset on. If the flag is set, it then begins again.
    Unwanted(u64, bool),
    /// Ends the schedules below the stream's first message.
    Schedules,
    /// Deletes the delayed records and the consumers of the topic, and then the topic.
    Deletion,
}

/// The log entry, the topic and [`Sweep::uncounted`] of the sweeps that ended last. They decide nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Ended(VecDeque<(u64, Arc<str>, u64)>);

impl Sweeps {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= MAX_SWEEPS
    }

    /// Returns whether a request for `topic` in the entry `log_index` or before it is unfinished.
    pub(super) fn has(&self, topic: &str, log_index: u64) -> bool {
        let is_meant = |sweep: &Sweep| sweep.log_index <= log_index && *sweep.topic == *topic;
        self.queue.iter().any(is_meant)
    }

    /// Returns whether `topic` is about to be deleted. It takes nothing meanwhile, because that would be deleted with it.
    pub(super) fn is_deleting(&self, topic: &str) -> bool {
        self.deleting.contains(topic)
    }

    fn push(&mut self, sweep: Sweep) {
        if sweep.task == Task::Deletion {
            self.deleting.insert(sweep.topic.clone());
        }
        self.queue.push_back(sweep);
    }

    pub(super) fn forget_topic(&mut self, topic: &str) {
        self.deleting.remove(topic);
        self.queue.retain(|sweep| *sweep.topic != *topic);
    }
}

/// A request that its entry has not finished, with the records that it will still delete as far as they are known.
pub(super) type Unfinished = Option<u64>;

impl State {
    /// Returns `None` until the sweeps of the request for `topic` in the entry `log_index` have ended. Then returns the
    /// number of deleted records that the request's outcome did not count.
    pub fn swept(&self, topic: &str, log_index: u64) -> Option<u64> {
        let has_ended = log_index < self.next_index() && !self.sweeps.has(topic, log_index);
        let ended = self.ended_sweeps.0.iter();
        let own = ended.filter(|(index, name, _)| *index == log_index && **name == *topic);
        has_ended.then(|| own.map(|(.., uncounted)| uncounted).sum())
    }

    /// Returns whether `record` asks for a deletion that is too large for one entry.
    pub fn needs_sweep(&self, record: &Record) -> bool {
        let name = &*record.topic;
        let purge = match Command::of(record) {
            Command::Topic(TopicOp::Delete) | Command::Stream(StreamOp::Delete) => {
                return self.delayed.count_in(name) > small_records();
            }
            Command::Topic(TopicOp::Purge { before, key }) => Purge::new(
                key.clone().map_or(Keys::All, Keys::One),
                before.unwrap_or(u64::MAX),
                0,
            ),
            Command::Stream(StreamOp::Purge { filter, before, keep }) => {
                Purge::new(filter.clone().map_or(Keys::All, Keys::Matching), *before, *keep)
            }
            _ => return false,
        };
        self.topics
            .get(name)
            .is_some_and(|topic| topic.purges_more_than(&purge, small_records()))
    }

    /// Returns the outcome of a request that has deleted `removed` records so far.
    pub(super) fn change_outcome(&self, removed: u64, unfinished: Unfinished) -> PublishOutcome {
        match unfinished {
            None => PublishOutcome::TopicChanged { removed },
            Some(rest) => PublishOutcome::Sweeping {
                removed: removed + rest,
                log_index: self.next_index() - 1,
            },
        }
    }

    /// Does as much of a task as the current entry allows, and leaves the rest to later ones. The topic must be known.
    fn begin_sweep(&mut self, topic: &Arc<str>, mut task: Task) -> Unfinished {
        if let Task::Records(purge, _) = &mut task {
            purge.before = purge.before.min(self.topics.next_offset(topic));
        }
        let mut work = Work(self.work.0.max(least_work().0));
        let is_complete = self.sweep_some(topic, &mut task, &mut work);
        self.work = Work(work.0.min(self.work.0));
        if is_complete {
            return None;
        }
        let promised = self.left_to_sweep(topic, &task);
        self.sweeps.push(Sweep {
            topic: topic.clone(),
            log_index: self.next_index() - 1,
            uncounted: promised.is_none().then_some(0),
            task,
        });
        Some(promised.unwrap_or(0))
    }

    /// Does one entry's work on the sweeps that wait.
    pub(super) fn sweep(&mut self, trimmed: &mut Vec<Arc<str>>) {
        let mut work = work_per_entry();
        while work.take(Work::REMOVAL)
            && let Some(mut sweep) = self.sweeps.queue.pop_front()
        {
            let before = self.records_of(&sweep.topic);
            let is_complete = self.sweep_some(&sweep.topic, &mut sweep.task, &mut work);
            let removed = before - self.records_of(&sweep.topic);
            sweep.uncounted = sweep.uncounted.map(|earlier| earlier + removed);
            trimmed.push(sweep.topic.clone());
            if !is_complete {
                return self.sweeps.push(sweep);
            }
            if let Some(uncounted) = sweep.uncounted {
                self.ended_sweeps.0.truncate(MAX_SWEEPS - 1);
                self.ended_sweeps
                    .0
                    .push_front((sweep.log_index, sweep.topic, uncounted));
            }
        }
    }

    /// Returns the number of a topic's records, including the delayed ones.
    pub(super) fn records_of(&self, name: &str) -> u64 {
        self.topics.get(name).map_or(0, Topic::records) + self.delayed.count_in(name)
    }

    fn left_to_sweep(&self, name: &str, task: &Task) -> Option<u64> {
        match task {
            Task::Records(purge, _) => self.topics.get(name)?.count_purged(purge),
            Task::Pending(..) | Task::Unwanted(..) | Task::Schedules => Some(0),
            Task::Deletion => Some(self.records_of(name)),
        }
    }

    /// Returns whether the task is complete.
    fn sweep_some(&mut self, name: &Arc<str>, task: &mut Task, work: &mut Work) -> bool {
        match task {
            Task::Records(purge, has_consumers) => {
                let garbage = &mut self.garbage;
                let is_complete = self
                    .topics
                    .edit(name, 0, |topic| topic.purge_some(purge, work, garbage));
                if !is_complete || !*has_consumers {
                    return is_complete;
                }
                let subjects = if let Keys::Matching(subjects) = &purge.keys {
                    Some(subjects.clone())
                } else {
                    Pattern::new(">").ok()
                };
                *task = Task::Pending("".into(), 0, subjects.filter(|_| self.is_format_3));
                self.sweep_some(name, task, work)
            }
            Task::Pending(consumer, offset, purged) => {
                self.forget_deleted_pending(name, consumer, offset, purged.as_ref(), work)
            }
            Task::Unwanted(next, again) => {
                let is_complete = self.delete_unwanted(name, next, work);
                if is_complete && std::mem::take(again) {
                    *next = 0;
                    return false;
                }
                is_complete
            }
            Task::Schedules => {
                self.leader_tasks
                    .remove_some(name, Some(self.topics.log_start_offset(name)), work)
            }
            Task::Deletion => {
                let is_complete = self.delayed.remove_some(name, work)
                    && self.consumers.remove_some(name, work)
                    && self.leader_tasks.remove_some(name, None, work);
                if is_complete {
                    self.delete_topic(self.next_index() - 1, name);
                }
                is_complete
            }
        }
    }

    /// Deletes the selected records: in log format 3 as a sweep, and before that at once.
    pub(super) fn purge(&mut self, name: &Arc<str>, purge: Purge, has_consumers: bool) -> Unfinished {
        self.start_task(name, Task::Records(purge, has_consumers))
    }

    /// Starts a task that no request waits for. Returns false if the stream has one of this kind already.
    pub(super) fn start_upkeep(&mut self, name: &Arc<str>, task: Task) -> bool {
        let is_same =
            |sweep: &&mut Sweep| sweep.topic == *name && discriminant(&sweep.task) == discriminant(&task);
        match self
            .sweeps
            .queue
            .iter_mut()
            .find(is_same)
            .map(|sweep| &mut sweep.task)
        {
            Some(Task::Unwanted(_, again)) => *again = true,
            Some(_) => {}
            None => {
                if self.begin_sweep(name, task).is_some()
                    && let Some(sweep) = self.sweeps.queue.back_mut()
                {
                    sweep.log_index = u64::MAX;
                }
                return true;
            }
        }
        false
    }

    pub(super) fn start_task(&mut self, name: &Arc<str>, mut task: Task) -> Unfinished {
        if self.is_format_3 {
            return self.begin_sweep(name, task);
        }
        self.sweep_some(name, &mut task, &mut Work(u64::MAX));
        None
    }
}
