//! Declares queues, and deletes finished records from topics with `retention: done`.
//!
//! A record is deleted when three conditions hold: a group has finished it, no other consumer needs it, and `keep_done`
//! has passed. If all three hold when a worker's answer is applied, the record is deleted at once. Otherwise it is
//! marked as *ended*, and a background scan (the topic's *cursor*) checks it again once it is old enough. See
//! `topic/ends.rs`.

use std::sync::Arc;

use wiber_protocol::{
    jobs::{Declarer, QueueChanges},
    record::Origin,
    rpc::PublishOutcome,
    settings::{Retention, TopicSettings},
    topic_op::TopicAction,
    work_op::WorkOutcome,
};

use crate::{
    Consumer, Key, Kind, State, Topic,
    consumers::{UnneededRecords, is_pinned},
    mutant::{self, Mutant},
    sweeps::{SweepTask, work_per_entry},
    topic::WorkBudget,
};

/// A topic with this description is a queue's dead-letter topic. There, a record counts as finished only after it was
/// sent back to the queue (redriven) or dropped.
const DEAD_LETTER_DESCRIPTION: &str = "keeps dead letters until they are redriven or dropped";
/// Maximum number of records that one change of a topic deletes.
const MAX_DELETIONS_PER_CHANGE: usize = 64;

fn is_dead_letter_topic(topic: &Topic) -> bool {
    topic.effective_settings().description == DEAD_LETTER_DESCRIPTION
}

impl State {
    pub(super) fn declare_queue(
        &mut self,
        origin: Origin,
        key: &Key,
        changes: &QueueChanges,
    ) -> PublishOutcome {
        let name = &key.topic;
        let refusal = self.consumers.declaration_refusal(key, &changes.group);
        if let Some(refusal) = refusal.or_else(|| self.order_refusal(key, &changes.group)) {
            return refusal;
        }
        let mut settings = TopicSettings::DEFAULT;
        settings.retention = Retention::Done;
        settings.keep_done_ms = changes.keep_done_ms.unwrap_or(settings.keep_done_ms);
        let action = match self.topics.existing(name) {
            _ if self.sweeps.is_deleting(name) => return PublishOutcome::TopicBusy,
            None => Some(TopicAction::Create {
                settings,
                from_one: false,
            }),
            Some(topic) if topic.deletes_done() && changes.keep_done_ms.is_some() => {
                let mut kept = settings.all();
                kept.0.retain(|(field, _)| field.name == "keep_done_ms");
                Some(TopicAction::Set(kept))
            }
            Some(_) => None,
        };
        if let Some(Err(refusal)) = action.map(|action| self.try_change(origin.log_index, name, &action)) {
            return refusal;
        }
        let env = self.now().into_env(&self.topics);
        self.consumers.declare(origin, key.clone(), &changes.group, env)
    }

    /// Declares a queue for a program, without undoing an operator's changes.
    ///
    /// The values that the program has declared are stored with the queue. When the program restarts and declares the
    /// queue again, they show which values it has really changed.
    pub(super) fn declare_queue_for_program(
        &mut self,
        origin: Origin,
        key: &Key,
        by: Declarer,
        changes: &QueueChanges,
    ) -> PublishOutcome {
        let code = self
            .jobs
            .settings_from_code(&key.topic)
            .filter(|_| !mutant::is_broken(Mutant::StartUndoesOperator));
        let applied = code.map_or_else(|| changes.clone(), |code| by.applies(changes, code));
        let outcome = self.declare_queue(origin, key, &applied);
        self.sync_job_cards();
        if let PublishOutcome::Work(WorkOutcome::Done(_) | WorkOutcome::Created) = outcome
            && let Some(number) = self.jobs.register_number(&key.topic)
        {
            self.jobs.edit(number, |register| {
                register.code = register.code.and(&applied).into();
            });
        }
        outcome
    }

    /// Starts or stops tracking which records consumers have finished, after a topic's settings have changed.
    /// `deleted_done` says whether the topic had `retention: done` before the change.
    pub(super) fn update_done_tracking(&mut self, name: &Arc<str>, deleted_done: bool) {
        if !self.topics.get(name).is_some_and(Topic::deletes_done) {
            if deleted_done {
                self.topics.edit(name, 0, Topic::forget_ended);
            }
            return;
        }
        let with_letters = self
            .consumers
            .on_topic(name)
            .filter(|(_, of)| of.progress.exhausted > 0);
        let with_letters: Vec<_> = with_letters.map(|(key, _)| key.clone()).collect();
        for key in with_letters {
            let dead: Arc<str> = key.dead_topic().into();
            if self.topics.existing(&dead).is_some() && self.configure_dead_letter_topic(name, &dead) {
                self.start_upkeep(&dead, SweepTask::Ended(0, Some(key)));
            }
        }
        if !deleted_done {
            self.start_upkeep(name, SweepTask::Ended(0, None));
        }
    }

    /// Gives the dead-letter topic `dead` the setting `retention: done`, and the same `keep_done` as `queue`. Does
    /// nothing if a user has configured `dead`. Returns whether `dead` got these settings for the first time.
    pub(super) fn configure_dead_letter_topic(&mut self, queue: &str, dead: &Arc<str>) -> bool {
        let Some(queue) = self.topics.get(queue).filter(|queue| queue.deletes_done()) else {
            return false;
        };
        let (keep_done_ms, topic) = (queue.effective_settings().keep_done_ms, self.topics.get(dead));
        let own = topic.and_then(Topic::settings).filter(|own| !is_pinned(own));
        if own
            .is_some_and(|own| own.description != DEAD_LETTER_DESCRIPTION || own.keep_done_ms == keep_done_ms)
        {
            return false;
        }
        let (is_new, mut settings) = (own.is_none(), own.cloned().unwrap_or_default());
        settings.keep_done_ms = keep_done_ms;
        if is_new {
            (settings.retention, settings.description) =
                (Retention::Done, DEAD_LETTER_DESCRIPTION.to_owned());
        }
        self.topics
            .edit_or_create(dead, self.now(), |topic| topic.configure(settings));
        is_new
    }

    /// Handles the records that consumers finished while the current log entry was applied. Each is either deleted now
    /// or marked for later deletion.
    pub(crate) fn delete_or_mark_ended(&mut self) {
        self.sync_job_cards();
        let mut work = WorkBudget(4 * work_per_entry().0);
        for (key, ended, offsets) in self.consumers.take_ended() {
            let name = &key.topic;
            let is_job = self
                .topics
                .get(name)
                .is_some_and(|topic| !is_dead_letter_topic(topic));
            match ended {
                UnneededRecords::Letters => {
                    self.delete_if_done(&key.dead_topic().into(), &offsets, (true, None), &mut work);
                }
                UnneededRecords::Sent => self.delete_if_done(name, &offsets, (false, Some(&key)), &mut work),
                UnneededRecords::Jobs | UnneededRecords::Cancelled => {
                    self.delete_if_done(name, &offsets, (is_job, Some(&key)), &mut work);
                }
                UnneededRecords::Interest => self.recheck_done_records(name),
            }
            if ended == UnneededRecords::Cancelled && key.kind == Kind::Nats {
                self.delete_consumed(&key, &offsets);
            }
        }
    }

    /// Makes the topic check again which of its records are done and can be deleted. Call it after a consumer was
    /// deleted or changed its selection, because that consumer could have been the last one to need some records.
    fn recheck_done_records(&mut self, name: &Arc<str>) {
        if self.topics.get(name).is_some_and(Topic::deletes_done) {
            self.topics
                .edit(name, 0, |topic| topic.rewind_done_cursor(0, u64::MAX));
        }
    }

    fn is_record_needed(
        &self,
        name: &Arc<str>,
        offset: u64,
        after: Option<&Key>,
        work: &mut WorkBudget,
    ) -> bool {
        self.streams.tasks.has_schedule(name, offset)
            || (self.consumers.any_needs(&self.topics, name, offset, after, work)
                && !mutant::is_broken(Mutant::DoneIgnoresOtherGroups))
    }

    /// Returns whether a finished record has been kept for the topic's `keep_done` period. If the record is a job whose
    /// end time is known, the period starts at that time.
    fn is_past_keep_done(&self, name: &Arc<str>, topic: &Topic, offset: u64, lead_ms: u64) -> bool {
        topic.is_past_keep_done(offset, self.clock_ms, lead_ms, || self.ended_ms(name, offset))
    }

    fn ended_ms(&self, name: &Arc<str>, offset: u64) -> u64 {
        self.ended_job_at_offset(name, offset)
            .map_or(0, |(_, ended_ms)| ended_ms)
    }

    /// Deletes a record regardless of its age, if the record has ended and no consumer needs it.
    pub(super) fn remove_ended(&mut self, name: &Arc<str>, offset: Option<u64>) {
        if let Some(offset) = offset
            && self
                .topics
                .get(name)
                .is_some_and(|topic| topic.is_ended(offset) && topic.record_size(offset).is_some())
            && !self.is_record_needed(name, offset, None, &mut work_per_entry())
        {
            self.topics
                .edit_as_consumption(name, |topic| topic.remove_done(offset));
        }
    }

    /// Call this before deleting the record at `offset`. If its job ended less than `keep_done` ago, notes that the job
    /// was removed early, so that `wiber queues` can report it.
    fn record_if_deleted_early(&mut self, name: &Arc<str>, offset: Option<u64>) {
        let keep_ms = self
            .topics
            .get(name)
            .map_or(0, |topic| topic.effective_settings().keep_done_ms);
        let end = offset
            .filter(|_| keep_ms > 0)
            .and_then(|offset| self.ended_job_at_offset(name, offset));
        if let Some((number, ended_ms)) = end.filter(|(_, ended_ms)| ended_ms + keep_ms > self.clock_ms) {
            self.record_early_removal(number, ended_ms);
        }
    }

    /// Deletes each record in `offsets` that is finished, is old enough, and is no longer needed by any consumer.
    ///
    /// Pass `ends` as true if all of these records have just been finished. `by` is the consumer that has just stopped
    /// needing them.
    fn delete_if_done(
        &mut self,
        name: &Arc<str>,
        offsets: &[u64],
        (ends, by): (bool, Option<&Key>),
        work: &mut WorkBudget,
    ) {
        let Some(topic) = self.topics.get(name).filter(|topic| topic.deletes_done()) else {
            return;
        };
        let lead_ms = topic.clock_lead_ms(self.streams.time.downtime_ms);
        let is_ended =
            |offset: &u64| topic.next_stored(*offset) == Some(*offset) && (ends || topic.is_ended(*offset));
        // Decide for each ended record whether it can be deleted now. The decision is `None` if the record is too young
        // or the budget `work` is used up. The topic's background scan then checks the record later.
        let verdicts = offsets.iter().copied().filter(is_ended).map(|offset| {
            let decides = work.0 > 0 && self.is_past_keep_done(name, topic, offset, lead_ms);
            (
                offset,
                decides.then(|| !self.is_record_needed(name, offset, by, work)),
            )
        });
        let verdicts: Vec<_> = verdicts.collect();
        if verdicts.is_empty() {
            return;
        }
        let going = verdicts.iter().find(|(_, can_go)| *can_go == Some(true));
        self.record_if_deleted_early(name, going.map(|(offset, _)| *offset));
        self.topics.edit_as_consumption(name, |topic| {
            for (offset, can_go) in verdicts {
                if can_go == Some(true) {
                    topic.remove_done(offset);
                } else {
                    topic.mark_ended(offset);
                }
                if can_go.is_none() {
                    topic.rewind_done_cursor(offset, lead_ms);
                }
            }
        });
    }

    /// Returns whether `incoming` more records would bring the cluster to 90% of its limit on individually indexed
    /// records. From then on, finished records are deleted early, to make room for new records with keys.
    pub(crate) fn is_near_tracking_limit(&self, incoming: usize) -> bool {
        let limit = self.cluster_limits().tracked_records;
        self.topics.totals().limited_records + incoming as u64 >= limit - limit / 10
    }

    /// Deletes the records that consumers have finished, once their `keep_done` time has passed. Each topic continues
    /// where its last scan stopped. `incoming` is the number of records in the current log entry.
    pub(super) fn remove_old_done(&mut self, incoming: usize) {
        let mut work = work_per_entry();
        while let Some((due_ms, name)) = self.topics.next_done().filter(|_| work.0 > 0) {
            let is_short = self.is_near_tracking_limit(incoming);
            let Some(topic) = self
                .topics
                .get(name)
                .filter(|_| is_short || due_ms <= self.clock_ms)
            else {
                return;
            };
            let (name, lead_ms) = (name.clone(), topic.clock_lead_ms(self.streams.time.downtime_ms));
            let (mut next, mut unneeded) = (0, Vec::new());
            work.spend(WorkBudget::REMOVAL_COST);
            while let Some((offset, is_stored)) = topic
                .next_ended(next)
                .filter(|_| unneeded.len() < MAX_DELETIONS_PER_CHANGE)
            {
                if is_stored && !is_short && !self.is_past_keep_done(&name, topic, offset, lead_ms) {
                    break;
                }
                if !is_stored || !self.is_record_needed(&name, offset, None, &mut work) {
                    unneeded.push(offset);
                }
                next = offset + 1;
                work.spend(WorkBudget::REMOVAL_COST);
                if work.0 == 0 {
                    break;
                }
            }
            let ended_ms = topic
                .next_ended(next)
                .map_or(0, |(offset, _)| self.ended_ms(&name, offset));
            self.record_if_deleted_early(&name, unneeded.last().copied());
            self.topics.edit_as_consumption(&name, |topic| {
                for offset in unneeded {
                    topic.remove_done(offset);
                }
                topic.move_cursor(next, lead_ms, ended_ms);
            });
        }
    }

    /// Finds the records that were already finished when their topic was set to `retention: done`. The scan resumes at
    /// the offset `next`. Returns false if the budget `work` runs out.
    ///
    /// For a dead-letter topic, `owner` is the consumer that produced the dead letters. A dead letter counts as
    /// finished if it was redriven or dropped.
    pub(super) fn find_ended(
        &mut self,
        name: &Arc<str>,
        next: &mut u64,
        owner: Option<&Key>,
        work: &mut WorkBudget,
    ) -> bool {
        let (mut ended, mut is_complete) = (Vec::new(), true);
        let group = owner.and_then(|key| self.consumers.get(key));
        let in_use = group.map_or_default(Consumer::letters_in_use);
        while let Some(topic) = self.topics.get(name).filter(|topic| topic.deletes_done())
            && let Some(offset) = topic.next_stored(*next)
        {
            is_complete = work.try_spend(2 * WorkBudget::REMOVAL_COST);
            if !is_complete {
                break;
            }
            let is_ended = match owner {
                Some(_) => !in_use.contains(&offset) && group.is_some_and(|of| of.has_settled(topic, offset)),
                None => self.consumers.any_has_ended(&self.topics, name, offset, work),
            };
            ended.extend(is_ended.then_some(offset));
            *next = offset + 1;
        }
        self.delete_if_done(name, &ended, (true, None), &mut work_per_entry());
        is_complete
    }
}
