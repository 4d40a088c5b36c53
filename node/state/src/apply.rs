//! Applies a batch of records. Refused records, delayed records and changes to topics and consumer groups get no offset,
//! and readers skip them. Dead letters are the exception: they are stored like messages.
//!
//! This module coordinates the parts of the state. A rule that concerns only one part is a method of that part.

mod admission;
mod chat;
mod done;
mod finish;
mod gap;
mod import;
mod jobs;
mod restore;
mod schedules;
mod stream_changes;
mod stream_messages;
mod sweeps;
mod topic_changes;

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::{
    chat::op::{ChatOutcome, ChatRefusal},
    import::Imported,
    job_op::NOTES_TOPIC,
    record::{Batch, Origin, Record},
    revocation::Sender,
    rpc::PublishOutcome,
    upkeep::HISTORY_FORMAT,
    work_op::{WorkAction, WorkOp, WorkOutcome},
};

use self::{
    admission::{NeededCapacity, SendingJob, enqueue_options, is_duplicate},
    finish::Finish,
    jobs::AppliedAnswer,
};
pub use self::{
    jobs::{HEADER_PURGE_JOBS, fingerprint},
    stream_messages::MAX_WILDCARD_KEYS,
};
use crate::{
    AdvisoryKind, Applied, Command, DelayedEntry, Delivery, DueTime, Key, State, Topic,
    ids::content_hash,
    index::RecentRun,
    mutant::{self, Mutant},
    next_lamport,
    sweeps::work_per_entry,
    topic::{Arrival, Keys, Purge, WorkBudget},
    weight::{proportional_bytes, weight},
};

impl State {
    pub(super) fn apply_batch(&mut self, log_index: u64, entry_bytes: u64, batch: &Batch) -> Applied {
        let mut applied = Applied {
            outcomes: Vec::with_capacity(batch.records.len()),
            ..Applied::default()
        };
        self.advance_clock(batch.clock_ms);
        let now = self.now();
        if now.format.at_least(3) {
            self.streams.observe_time(&batch.records, &mut self.topics, now);
        }
        self.ids
            .expire_long_window_ids(self.streams.longest_window_ms, now);
        self.remove_old_done(batch.records.len());
        self.expire_records(&mut applied.trimmed);
        self.sync_consumers_with_deletions();
        self.forget_deleted_topics(&mut applied.trimmed);
        self.continue_sweeps(&mut applied.trimmed);
        self.sweeps.work = work_per_entry();
        let replacing = self.topics_with_replacements(batch);
        for name in &replacing {
            self.consumers.update_lost_counts(name, &self.topics);
        }
        self.apply_records(log_index, batch, &mut applied);
        for name in replacing {
            if self.topics.get(name).is_some_and(Topic::may_lose_records) {
                self.consumers.update_deletion_counts(name, &self.topics);
            }
        }
        self.sync_consumers_with_deletions();
        // Expire records a second time, because this batch may have made more records expire, for example by setting
        // `max_age`.
        self.expire_records(&mut applied.trimmed);
        self.expire_consumers(log_index);
        self.sync_after_deletions();
        self.sync_job_cards();
        self.run_join_tasks(batch.records.len());
        let runs = batch.records.chunk_by(|a, b| a.topic == b.topic);
        let changed = runs.map(|run| &run[0].topic).chain(&applied.trimmed);
        self.consumers
            .sort_into_lanes(changed.clone(), &mut self.topics, now);
        for (key, grant) in self
            .consumers
            .dispatch(changed, self.now().into_env(&self.topics))
        {
            self.streams
                .add_advisory(AdvisoryKind::MaxDeliveries, &key, grant, "");
        }
        self.delete_or_mark_ended();
        self.run_job_upkeep(batch.records.len());
        self.consumers
            .pin_dead_letters(&mut self.topics, self.upkeep.ages.expired_index());
        applied.woken = self.consumers.end_entry(&mut applied.trimmed);
        applied.trimmed.dedup();
        applied.news = std::mem::take(&mut self.streams.news);
        applied.markers = std::mem::take(&mut self.moved_markers);
        applied.rooms = std::mem::take(&mut self.room_events);
        applied.labels = std::mem::take(&mut self.label_events);
        applied.queues = std::mem::take(&mut self.consumers.new_queues);
        self.add_batch_size(entry_bytes, batch);
        applied
    }

    fn apply_records(&mut self, log_index: u64, batch: &Batch, applied: &mut Applied) {
        let mut origin = Origin {
            log_index,
            ordinal: 0,
        };
        let (mut last_sender, mut answered) = ((None, false), None);
        self.sync_job_cards();
        for atomic in batch.records.split_inclusive(|record| !record.extras().with_next) {
            let is_revoked = self.is_revoked(&atomic[0], &mut last_sender);
            self.cancel_if_purged(&atomic[0]);
            let finish = Finish::from_batch(atomic).filter(|_| !is_revoked);
            let is_single =
                finish.is_none() && (atomic.len() == 1 || mutant::is_broken(Mutant::BatchNotAtomic));
            let decided = match &finish {
                _ if is_revoked => Some(vec![PublishOutcome::SenderRevoked; atomic.len()]),
                Some(finish) => self.finish_refusal(finish),
                None if let Command::Step(op) = Command::classify(&atomic[0]) => {
                    Some(self.apply_step(origin, op, atomic))
                }
                None if is_single => None,
                None => self.batch_refusal(atomic, None, |_| false),
            };
            for (at, record) in atomic.iter().enumerate() {
                let outcome = match &decided {
                    Some(outcomes) => outcomes[at],
                    None if record.extras().note().is_some() => self.apply_note(record, answered),
                    // `finish` is set if the batch acknowledges a job and then publishes messages. Apply the
                    // acknowledgement, which comes first, as if it had been sent alone.
                    None if is_single || (finish.is_some() && at == 0) => {
                        self.apply_record(origin, record, &mut applied.deliveries)
                    }
                    None if let Some(finish) = &finish => self.accept_in_finish(origin, finish, record),
                    None => self.accept_message(origin, record),
                };
                self.sync_job_cards();
                if at == 0 {
                    answered = AppliedAnswer::from_outcome(record, outcome);
                }
                if matches!(
                    outcome,
                    PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. }
                ) {
                    applied.trimmed.push(record.topic.clone());
                }
                if !matches!(outcome, PublishOutcome::Published { .. }) {
                    self.index.growing.reject(log_index, origin.ordinal);
                }
                applied.outcomes.push(outcome);
                origin.ordinal += 1;
            }
            if let Some(finish) = finish {
                self.remember_finish_outcomes(
                    &finish,
                    &applied.outcomes[applied.outcomes.len() - finish.messages.len()..],
                );
            }
        }
    }

    /// Returns whether the record's sender is revoked. `last` caches the answer for the previous record's sender.
    ///
    /// A revocation in the same batch cannot make the cache stale: its own record has no sender, and so resets `last`.
    fn is_revoked(&self, record: &Record, last: &mut (Option<Sender>, bool)) -> bool {
        if record.sender != last.0 {
            let is_revoked = record
                .sender
                .is_some_and(|sender| self.revocations.is_revoked(sender));
            *last = (record.sender, is_revoked);
        }
        last.1
    }

    /// Returns the topics where `batch` can replace older records: those that have `keep_per_key` and receive a keyed
    /// record from `batch`. The consumers must be updated for these topics, because replacing a job's record cancels
    /// the job.
    fn topics_with_replacements<'a>(&self, batch: &'a Batch) -> BTreeSet<&'a Arc<str>> {
        let has_jobs = self.format.at_least(4) && !self.consumers.is_empty();
        let records = &batch.records[..if has_jobs { batch.records.len() } else { 0 }];
        let runs = records.chunk_by(|a, b| a.topic == b.topic);
        let keyed = runs.filter(|run| run.iter().any(|record| record.extras().key.is_some()));
        let replaces = |name: &&Arc<str>| {
            self.topics
                .get(name)
                .is_some_and(|of| of.effective_settings().keep_per_key.is_some())
        };
        keyed.map(|run| &run[0].topic).filter(replaces).collect()
    }

    /// Updates the consumers for the records deleted so far. Call it between two deletions that have different reasons,
    /// so that the consumers see each deletion separately.
    fn sync_consumers_with_deletions(&mut self) {
        if self.format.at_least(4) && self.topics.has_losses() {
            self.sync_after_deletions();
        }
    }

    pub(super) fn advance_clock(&mut self, clock_ms: u64) {
        self.clock_ms = self.clock_ms.max(clock_ms);
        self.ids.window.expire(self.clock_ms);
    }

    fn expire_records(&mut self, trimmed: &mut Vec<Arc<str>>) {
        for _ in 0..self.format.expiries_per_entry() {
            let Some((name, key)) = self.topics.expire_next(
                self.clock_ms,
                self.streams.time.downtime_ms,
                self.format.at_least(3),
            ) else {
                return;
            };
            if let Some(key) = key {
                self.streams.queue_expiry_marker(&name, key, &self.topics);
            }
            trimmed.push(name);
        }
    }

    fn forget_deleted_topics(&mut self, trimmed: &mut Vec<Arc<str>>) {
        let limit = self.format.limits.topics;
        let until_ms = self.upkeep.forget_until_ms;
        for _ in 0..self.format.expiries_per_entry() {
            let Some((name, is_early)) = self.topics.forget_oldest_deleted(self.clock_ms, limit, until_ms)
            else {
                return;
            };
            if is_early && self.format.at_least(HISTORY_FORMAT) {
                self.upkeep.forgot_early_index = Some(self.now().log_index);
            }
            self.restart_groups(&name);
            trimmed.push(name);
        }
    }

    /// Adds the batch's size to the totals of the current index segment. `weight` counts all records. `retained_bytes`
    /// counts only what the cluster's `retention` applies to.
    fn add_batch_size(&mut self, entry_bytes: u64, batch: &Batch) {
        let (mut all, mut retained) = (0, 0);
        for run in batch.records.chunk_by(|a, b| a.topic == b.topic) {
            let of_run = weight(
                run.len() as u64,
                run.iter().map(|record| record.stored_bytes() as u64).sum(),
            );
            all += of_run;
            if self.topics.get(&run[0].topic).and_then(Topic::settings).is_none() {
                retained += of_run;
            }
        }
        self.index.growing.weight += all;
        let retained = proportional_bytes(entry_bytes, retained, all);
        self.index.growing.retained_bytes += self.format.retained_bytes(entry_bytes, retained);
    }

    fn apply_record(
        &mut self,
        origin: Origin,
        record: &Record,
        deliveries: &mut Vec<Delivery>,
    ) -> PublishOutcome {
        match Command::classify(record) {
            _ if self.disturbs_restore(record) => PublishOutcome::TopicBusy,
            _ if self.misuses_room(record) => PublishOutcome::Chat(ChatOutcome::Refused(ChatRefusal::IsRoom)),
            Command::Chat(change) => self.apply_chat_change(record, change),
            Command::Update(update) => self.apply_chat_update(record, update),
            Command::Restore(restored) => self.apply_restored(origin, record, restored),
            Command::Stream(op) => self.change_stream(origin.log_index, record, op, deliveries),
            Command::Topic(op) => self.change_topic(origin.log_index, record, op),
            Command::Work(op) => {
                let outcome = self.apply_work_op(origin, record, op);
                self.resume_restored_schedules(&record.topic, op);
                outcome
            }
            Command::Schedule(op) => self.apply_schedule(origin.log_index, record, op),
            Command::Steer(steering, serials) => self.retry_or_cancel_jobs(origin, record, steering, serials),
            Command::Mark(op) => self.apply_mark(record, op),
            Command::Signal(op) => self.apply_signal(op, record),
            Command::Step(_) => unreachable!("a step is applied with its messages"),
            Command::Note { .. } => unreachable!("a note is applied with its answer"),
            Command::Revoke(revocation) => {
                crate::format_refusal(record, self.format.number).unwrap_or_else(|| {
                    self.revocations
                        .revoke(revocation, origin.log_index, self.limits.revoked_names);
                    PublishOutcome::Revoked
                })
            }
            Command::Publish if let Some(run) = &record.extras().schedule_op => {
                self.apply_schedule(origin.log_index, record, run)
            }
            Command::Group(op) if self.frees_running_name(&record.topic, op) => {
                PublishOutcome::Work(WorkOutcome::UniqueJobsRun)
            }
            Command::Group(op) if self.format.at_least(3) => {
                let env = self.now().into_env(&self.topics);
                self.consumers.change_group(origin, &record.topic, op, env)
            }
            Command::Group(op) => self
                .groups
                .change(&record.topic, op, self.topics.offsets(&record.topic)),
            Command::Publish | Command::Release | Command::DeadLetter { .. } => {
                self.check_and_accept(origin, record)
            }
        }
    }

    fn apply_work_op(&mut self, origin: Origin, record: &Record, op: &WorkOp) -> PublishOutcome {
        if let Some(refusal) = crate::format_refusal(record, self.format.number) {
            return refusal;
        }
        let (key, env) = (
            Key::from_listed_name(record.topic.clone(), &op.group),
            self.now().into_env(&self.topics),
        );
        match &op.action {
            WorkAction::Declare(changes) => return self.declare_queue(origin, &key, changes),
            WorkAction::DeclareBy(by, changes) => {
                return self.declare_queue_for_program(origin, &key, *by, changes);
            }
            WorkAction::Define { changes, .. } if let Some(refusal) = self.order_refusal(&key, changes) => {
                return refusal;
            }
            WorkAction::ClaimCrash => return self.claim_crash(&key.topic),
            WorkAction::CrashReported { letter } => return self.confirm_crash_report(&key.topic, *letter),
            _ => {}
        }
        let by_interest = self.format.at_least(4) && self.streams.keeps_by_interest(&key.topic);
        let covered = op
            .answer()
            .filter(|_| by_interest)
            .map(|(receipt, verdict)| self.consumers.implicitly_acked_offsets(&key, receipt, verdict));
        let narrowed = self.without_taken_names(&key, &op.action);
        let action = narrowed.as_ref().unwrap_or(&op.action);
        let (outcome, done) = self
            .consumers
            .apply_work_action(origin, record, &key, action, env);
        match covered.zip(done) {
            Some((earlier, offset)) => self.delete_consumed(&key, &[earlier, vec![offset]].concat()),
            None => self.delete_consumed(&key, done.as_slice()),
        }
        // Update the jobs' stored state before answering a pull, because the update can take back jobs that the pull
        // was just given (see `check_start`). If none is left, the pull reports 0 jobs.
        if let (WorkAction::Pull { token, .. }, PublishOutcome::Work(WorkOutcome::Done(1..))) =
            (action, outcome)
            && self.jobs.has_queue(&key.topic)
        {
            self.sync_job_cards();
            if self
                .consumers
                .get(&key)
                .is_some_and(|group| group.holder(*token).is_none())
            {
                return PublishOutcome::Work(WorkOutcome::Done(0));
            }
        }
        outcome
    }

    /// Tells the consumer `key` that the dead letter of its record at `offset` was just stored.
    fn on_dead_letter_stored(&mut self, key: &Key, offset: u64) {
        // Send the advisory `MaxDeliveries`, unless the message was rejected. A rejection has its own advisory, and
        // `last_delivery` returns `None` for it.
        if let Some(grant) = self
            .consumers
            .get(key)
            .and_then(|consumer| consumer.last_delivery(offset))
        {
            self.streams
                .add_advisory(AdvisoryKind::MaxDeliveries, key, grant, "");
        }
        self.consumers
            .on_dead_letter_stored(key, offset, self.now().into_env(&self.topics));
        self.delete_consumed(key, &[offset]);
    }

    fn check_and_accept(&mut self, origin: Origin, record: &Record) -> PublishOutcome {
        if let Some(imported) = record.extras().imported() {
            return self.import_record(record, imported);
        }
        if record.extras().is_of_chat_import() {
            return self.import_chat_record(record);
        }
        if !self.streams.complete_task(record, &self.topics) {
            return PublishOutcome::NotDelayed;
        }
        if let Some(outcome) = self.refusal(record, &mut NeededCapacity::default())
            && !is_duplicate(outcome)
        {
            return outcome;
        }
        self.accept_message(origin, record)
    }

    fn accept_message(&mut self, origin: Origin, record: &Record) -> PublishOutcome {
        self.accept_message_from_job(None, origin, record)
    }

    fn accept_message_from_job(
        &mut self,
        author: Option<SendingJob<'_>>,
        origin: Origin,
        record: &Record,
    ) -> PublishOutcome {
        match record.extras().delay {
            _ if let Some(terms) = enqueue_options(record) => self.enqueue(origin, record, terms, author),
            Some(delay) => self.store_delayed(origin, record, DueTime::from_delay(delay, self.clock_ms)),
            None => self.store(record),
        }
    }

    fn store(&mut self, record: &Record) -> PublishOutcome {
        self.store_message_or_result(record, false)
    }

    /// Stores `record` in its topic. `is_result` is true if the record is a job's result for `results.<queue>`. A
    /// result is always stored with the flag [`crate::Row::is_light`].
    fn store_message_or_result(&mut self, record: &Record, is_result: bool) -> PublishOutcome {
        let now = self.now();
        let log_index = now.log_index;
        if let Command::DeadLetter { topic, group, offset } = Command::classify(record) {
            self.groups
                .mark_dead_lettered(topic, group, offset, self.topics.offsets(topic));
            self.configure_dead_letter_topic(topic, &record.topic);
        }
        if record.extras().releases.is_some() {
            self.delayed
                .remove(&(record.topic.clone(), record.id.as_str().into()));
        }
        let swept_key = record.extras().key.as_ref().filter(|key| {
            record.extras().ends_key
                && self.format.at_least(3)
                && !self.sweeps.is_full()
                && self
                    .topics
                    .get(&record.topic)
                    .is_some_and(|topic| topic.is_large_key_deletion(key))
        });
        let arrival = Arrival {
            log_index,
            segment: self.index.growing.first_index,
            has_retention: self.upkeep.policy.has_retention(),
            clock_ms: self.clock_ms,
            downtime_ms: self.streams.time.downtime_before(record, now),
            is_unsure: self.streams.time.has_unreliable_dates(),
            is_out_of_work: self.format.at_least(3) && self.sweeps.work.0 == 0,
            sweeps_key: swept_key.is_some(),
            is_light: is_result || self.is_light(record),
            age_ms: match record.extras().imported() {
                Some(Imported::Message { age_ms }) => age_ms,
                _ => 0,
            },
        };
        self.streams.republish(record, &self.topics);
        self.consumers
            .wake_idle_groups(record, now.into_env(&self.topics));
        self.consumers
            .enable_priorities_for(record, now.into_env(&self.topics));
        self.before_chat_message(record);
        let tracked = self.topics.totals().tracked_records;
        let (is_row, is_first, offset, scope) = self.topics.edit_or_create(&record.topic, now, |topic| {
            (
                topic.needs_row(record, arrival.is_unsure),
                topic.add_in_format(record, arrival, now.format),
                topic.high_watermark,
                topic.id_scope(),
            )
        });
        self.after_chat_message(record, offset);
        let displaced = tracked.saturating_sub(self.topics.totals().tracked_records);
        self.sweeps.work.spend(displaced * WorkBudget::REMOVAL_COST);
        if let Some(key) = swept_key {
            self.purge(
                &record.topic,
                Purge::new(Keys::One(key.clone()), offset, 0),
                false,
            );
        }
        let is_visible = *record.topic != *NOTES_TOPIC;
        if is_first && is_visible {
            self.index.growing.recent.push(RecentRun {
                log_index,
                base_offset: offset,
                topic: record.topic.clone(),
            });
        }
        self.lamport = next_lamport(self.lamport, record.lamport);
        self.record_count += u64::from(is_visible);
        self.index.growing.rows += usize::from(is_row);
        self.ids
            .remember(&self.dedup_form(record), scope, offset, self.clock_ms);
        self.create_job_card(record, Some(offset));
        self.apply_stream_rules(record, scope, offset);
        if self.format.at_least(3)
            && let Command::DeadLetter { topic, group, offset } = Command::classify(record)
        {
            self.on_dead_letter_stored(&Key::from_listed_name(topic, group), offset);
        }
        PublishOutcome::Published {
            offset,
            lamport: self.lamport,
        }
    }

    fn store_delayed(&mut self, origin: Origin, record: &Record, due: DueTime) -> PublishOutcome {
        let scope = self
            .topics
            .edit_or_create(&record.topic, self.now(), |topic| topic.id_scope());
        let record = &*self.dedup_form(record);
        let waiting = DelayedEntry {
            due,
            origin,
            bytes: record.body.len() as u64,
            content: content_hash(record),
        };
        self.delayed
            .insert((record.topic.clone(), record.id.as_str().into()), waiting);
        self.ids.remember(record, scope, 0, self.clock_ms);
        self.create_job_card(record, None);
        PublishOutcome::Delayed
    }
}
