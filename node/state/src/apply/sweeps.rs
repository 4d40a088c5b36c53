//! Carries out large deletions from topics, consumers and streams (`crate::sweeps`).
//!
//! A large deletion in one log entry would delay all other writes. So each entry does a limited amount of work
//! (`WorkBudget`), and later entries do the rest.

use std::sync::Arc;

use wiber_protocol::{
    pattern::Pattern, record::Record, rpc::PublishOutcome, stream_op::StreamOp, topic_op::TopicAction,
};

use crate::{
    AdvisoryKind, Command, Key, State, Topic,
    mutant::{self, Mutant},
    sweeps::{RemainingDeletions, Sweep, SweepTask, min_request_budget, purgeable_per_entry, work_per_entry},
    topic::{Keys, Purge, WorkBudget},
};

/// If too many records were deleted to update the topic's consumers at once, they are updated in the background after
/// this delay.
const CONSUMER_UPDATE_DELAY_MS: u64 = 1_000;

impl State {
    /// Returns the result of the deletion in `topic` that the log entry `log_index` requested, or `None` while it still
    /// runs. The result is the number of deleted records that the requester has not been told about yet.
    pub fn finished_sweep_count(&self, topic: &str, log_index: u64) -> Option<u64> {
        self.sweeps
            .uncounted_deletions(topic, log_index)
            .filter(|_| log_index < self.next_index())
    }

    /// Returns whether `topic` is being deleted in several steps.
    pub fn is_deleting(&self, topic: &str) -> bool {
        self.sweeps.is_deleting(topic)
    }

    /// Returns whether `record` asks for a deletion that is too large for one entry.
    pub fn needs_sweep(&self, record: &Record) -> bool {
        let name = &*record.topic;
        let purge = match Command::classify(record) {
            Command::Topic(TopicAction::Delete) | Command::Stream(StreamOp::Delete) => {
                return self.delayed.count_in(name) > purgeable_per_entry();
            }
            Command::Topic(TopicAction::Purge { before, key }) => Purge::new(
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
            .is_some_and(|topic| topic.purges_more_than(&purge, purgeable_per_entry()))
    }

    /// Returns the outcome of a request that has deleted `removed` records so far.
    pub(super) fn change_outcome(&self, removed: u64, unfinished: RemainingDeletions) -> PublishOutcome {
        match unfinished {
            None => PublishOutcome::TopicChanged { removed },
            Some(rest) => PublishOutcome::Sweeping {
                removed: removed + rest,
                log_index: self.next_index() - 1,
            },
        }
    }

    /// Starts the deletion `task`. Does as much as the current log entry's work budget allows, and queues the rest for
    /// later entries. `topic` must exist.
    fn begin_sweep(&mut self, topic: &Arc<str>, mut task: SweepTask, log_index: u64) -> RemainingDeletions {
        if let SweepTask::Records(purge, _) = &mut task {
            purge.before = purge.before.min(self.topics.next_offset(topic));
        }
        let mut work = WorkBudget(self.sweeps.work.0.max(min_request_budget().0));
        let is_complete = self.run_sweep_task(topic, &mut task, &mut work);
        self.sweeps.work = WorkBudget(work.0.min(self.sweeps.work.0));
        if is_complete {
            return None;
        }
        let promised = self.left_to_sweep(topic, &task);
        self.sweeps.push(Sweep {
            topic: topic.clone(),
            log_index,
            uncounted: promised.is_none().then_some(0),
            task,
        });
        Some(promised.unwrap_or(0))
    }

    /// Continues the large deletions that earlier log entries left unfinished, as far as one entry's work budget
    /// allows.
    pub(super) fn continue_sweeps(&mut self, trimmed: &mut Vec<Arc<str>>) {
        let mut work = work_per_entry();
        while work.try_spend(WorkBudget::REMOVAL_COST)
            && let Some(mut sweep) = self.sweeps.pop()
        {
            let before = self.record_count(&sweep.topic);
            let is_complete = self.run_sweep_task(&sweep.topic, &mut sweep.task, &mut work);
            let removed = before - self.record_count(&sweep.topic);
            sweep.uncounted = sweep.uncounted.map(|earlier| earlier + removed);
            trimmed.push(sweep.topic.clone());
            if !is_complete {
                return self.sweeps.push(sweep);
            }
            self.sweeps.end(sweep);
        }
    }

    /// Returns the number of a topic's records, including the delayed ones.
    pub(super) fn record_count(&self, name: &str) -> u64 {
        self.topics.get(name).map_or(0, Topic::records) + self.delayed.count_in(name)
    }

    fn left_to_sweep(&self, name: &str, task: &SweepTask) -> Option<u64> {
        match task {
            SweepTask::Records(purge, _) => self.topics.get(name)?.count_purged(purge),
            SweepTask::Pending(..)
            | SweepTask::Jobs(..)
            | SweepTask::Redriven(..)
            | SweepTask::Ended(..)
            | SweepTask::Unwanted(..)
            | SweepTask::Cancellation(_)
            | SweepTask::DeletedRooms(_)
            | SweepTask::Schedules => Some(0),
            SweepTask::Deletion => Some(self.record_count(name)),
        }
    }

    /// Runs `task` until the budget `work` runs out. Returns whether the task is complete.
    fn run_sweep_task(&mut self, name: &Arc<str>, task: &mut SweepTask, work: &mut WorkBudget) -> bool {
        match task {
            SweepTask::Records(purge, has_consumers) => {
                let filter_work = if self.format.at_least(4) {
                    purge.filter_work()
                } else {
                    0
                };
                self.consumers.update_deletion_counts(name, &self.topics);
                let is_complete = self.topics.purge_some(name, purge, (work, filter_work));
                self.consumers.update_deletion_counts(name, &self.topics);
                let is_complete = is_complete && self.purge_done_jobs(name, purge, work);
                if is_complete && self.format.at_least(4) && !mutant::is_broken(Mutant::PurgeSparesRedriven) {
                    let purge = Purge::new(purge.keys.clone(), purge.before, 0);
                    self.start_task(name, SweepTask::Redriven(Key::group(name.clone(), ""), purge));
                }
                if is_complete && !*has_consumers && purge.keys == Keys::All && self.format.at_least(4) {
                    *task = SweepTask::Jobs("".into(), 0, self.topics.log_start_offset(name));
                    return self.run_sweep_task(name, task, work);
                }
                if !is_complete || !*has_consumers {
                    return is_complete;
                }
                let subjects = if let Keys::Matching(subjects) = &purge.keys {
                    Some(subjects.clone())
                } else {
                    Pattern::new(">").ok()
                };
                *task = SweepTask::Pending("".into(), 0, subjects.filter(|_| self.format.at_least(3)));
                self.run_sweep_task(name, task, work)
            }
            SweepTask::Pending(consumer, offset, purged) => {
                let env = self.now().into_env(&self.topics);
                self.consumers
                    .forget_deleted_pending(name, consumer, offset, purged.as_ref(), work, env)
            }
            SweepTask::Jobs(group, offset, end) => {
                let env = self.now().into_env(&self.topics);
                self.consumers
                    .mark_deleted_jobs_lost(name, (group, offset), *end, work, env)
            }
            SweepTask::Redriven(next, purge) => {
                let env = self.now().into_env(&self.topics);
                self.consumers.purge_redriven(next, purge, work, env)
            }
            SweepTask::Ended(next, owner) => self.find_ended(name, next, owner.as_ref(), work),
            SweepTask::Unwanted(next, again) => {
                let is_complete =
                    self.streams
                        .delete_unwanted(name, next, &mut self.topics, &self.consumers, work);
                if is_complete && std::mem::take(again) {
                    *next = 0;
                    return false;
                }
                is_complete
            }
            SweepTask::Schedules => {
                self.streams
                    .tasks
                    .remove_some(name, Some(self.topics.log_start_offset(name)), work)
            }
            SweepTask::Cancellation(jobs) => self.cancel_earlier_jobs(name, jobs, work),
            SweepTask::DeletedRooms(after) => self.close_deleted_rooms(after, work),
            SweepTask::Deletion => {
                let is_complete = self.delayed.remove_some(name, work)
                    && self.schedules.remove_some(name, work)
                    && self.consumers.remove_some(name, work)
                    && self.streams.tasks.remove_some(name, None, work)
                    && (self.keeps_announcing(name) || self.app_queues.forget_topic(name, work))
                    && self.empty_room(name, work);
                if is_complete {
                    self.topics.delete(name, self.clock_ms);
                    self.delete_markers(name);
                    self.sweeps.forget_topic(name);
                    self.groups.delete_topic(name);
                    self.streams.remove(self.next_index() - 1, name);
                }
                is_complete
            }
        }
    }

    /// Deletes the records that `purge` selects. From log format 3 on, a large deletion is spread over several log
    /// entries. Older formats delete all records at once.
    pub(super) fn purge(&mut self, name: &Arc<str>, purge: Purge, has_consumers: bool) -> RemainingDeletions {
        self.start_task(name, SweepTask::Records(purge, has_consumers))
    }

    /// Starts a background task that no request waits for. Returns false if the topic already has a task of the same
    /// kind.
    pub(super) fn start_upkeep(&mut self, name: &Arc<str>, task: SweepTask) -> bool {
        let is_new = !self.sweeps.rerun_if_queued(name, &task);
        if is_new {
            self.begin_sweep(name, task, u64::MAX);
        }
        is_new
    }

    /// Deletes the messages that no consumer needs any more, if the stream has the NATS retention policy `interest`.
    pub(super) fn apply_interest_retention(&mut self, name: &Arc<str>) {
        if self.streams.keeps_by_interest(name) {
            self.start_upkeep(name, SweepTask::Unwanted(0, false));
        }
    }

    /// Removes what still refers to the records that the current log entry has deleted. Updates the jobs' stored state,
    /// the NATS schedules and the consumers.
    pub(super) fn sync_after_deletions(&mut self) {
        let (mut work, review_ms) = (work_per_entry(), self.clock_ms + CONSUMER_UPDATE_DELAY_MS);
        for (name, offsets) in self.topics.take_losses() {
            self.purge_deleted_jobs(&name, &offsets);
            self.sync_cards_after_deletion(&name, &offsets);
            if self.format.at_least(3) && self.streams.get(&name).is_some() {
                self.streams.tasks.end_schedules(&name, &offsets);
                if !self.run_sweep_task(&name, &mut SweepTask::Schedules, &mut work) {
                    self.start_upkeep(&name, SweepTask::Schedules);
                }
            } else if !self.format.at_least(4) {
                continue;
            }
            if self.streams.reviews.contains_key(&name) {
                continue;
            }
            let env = self.now().into_env(&self.topics);
            let Some(lost) = self
                .consumers
                .forget_deleted_records(&name, &offsets, &mut work, env)
            else {
                self.streams.reviews.insert(name, review_ms);
                continue;
            };
            for (key, grant) in lost {
                let reason = "Unacknowledged message was deleted";
                self.streams
                    .add_advisory(AdvisoryKind::Terminated, &key, grant, reason);
            }
        }
        let due = self
            .streams
            .reviews
            .extract_if(.., |_, due_ms| *due_ms <= self.clock_ms);
        for (name, _) in due.collect::<Vec<_>>() {
            let has_begun = [
                self.streams.get(&name).is_none()
                    || self.start_upkeep(&name, SweepTask::Pending("".into(), 0, None)),
                !self.format.at_least(4) || self.start_upkeep(&name, SweepTask::Jobs("".into(), 0, u64::MAX)),
            ];
            if has_begun.contains(&false) {
                self.streams.reviews.insert(name.clone(), review_ms);
            }
            self.consumers.mark_topic_changed(&name);
        }
    }

    pub(super) fn start_task(&mut self, name: &Arc<str>, mut task: SweepTask) -> RemainingDeletions {
        if self.format.at_least(3) {
            return self.begin_sweep(name, task, self.next_index() - 1);
        }
        self.run_sweep_task(name, &mut task, &mut WorkBudget(u64::MAX));
        None
    }
}
