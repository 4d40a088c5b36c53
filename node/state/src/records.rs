//! Applies a batch of records. Refused records, delayed records and changes to topics and consumer groups get no offset,
//! and readers skip them. Dead letters are the exception: they are stored like messages.

use std::sync::Arc;

use wiber_protocol::{
    record::{Batch, Delay, Origin, Record},
    rpc::PublishOutcome,
    topic_op::TopicSettings,
};

use super::{
    Applied, Command, Delivery, Due, Offsets, State, Topic, Waiting,
    admission::Claims,
    consumers::Finish,
    dedup::content,
    next_lamport,
    sweeps::work_per_entry,
    topic::{Keys, Now, Purge, Work},
    weight::{share, weight},
};
use crate::mutant::{self, Mutant};

impl State {
    pub(super) fn apply_batch(&mut self, log_index: u64, entry_bytes: u64, batch: &Batch) -> Applied {
        let mut applied = Applied {
            outcomes: Vec::with_capacity(batch.records.len()),
            ..Applied::default()
        };
        self.advance_clock(batch.clock_ms);
        self.observe_time(log_index, &batch.records);
        self.expire_long_ids();
        self.expire_records(&mut applied.trimmed);
        self.forget_deleted_topics(&mut applied.trimmed);
        self.sweep(&mut applied.trimmed);
        self.work = work_per_entry();
        let mut origin = Origin {
            log_index,
            ordinal: 0,
        };
        for atomic in batch.records.split_inclusive(|record| !record.extras().with_next) {
            let is_single = atomic.len() == 1 || mutant::is_broken(Mutant::BatchNotAtomic);
            let finish = Finish::of(atomic);
            let is_single = is_single && finish.is_none();
            let refusals = match &finish {
                Some(finish) => self.finish_refusal(finish),
                None if is_single => None,
                None => self.batch_refusal(atomic),
            };
            for (at, record) in atomic.iter().enumerate() {
                let outcome = match &refusals {
                    Some(refusals) => refusals[at],
                    None if is_single => self.apply_record(origin, record, &mut applied.deliveries),
                    None if let Some(finish) = finish.as_ref().filter(|_| at == 0) => {
                        self.begin_finish(finish)
                    }
                    None => self.store(log_index, record),
                };
                if matches!(
                    outcome,
                    PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. }
                ) {
                    applied.trimmed.push(record.topic.clone());
                }
                if !matches!(outcome, PublishOutcome::Published { .. }) {
                    self.growing.reject(log_index, origin.ordinal);
                }
                applied.outcomes.push(outcome);
                origin.ordinal += 1;
            }
            if let Some(finish) = finish {
                self.end_finish(
                    &finish,
                    &applied.outcomes[applied.outcomes.len() - finish.messages.len()..],
                );
            }
        }
        // The records may have made a topic overdue, for example by setting its `max_age`.
        self.expire_records(&mut applied.trimmed);
        self.expire_consumers(log_index);
        self.review_losses();
        let runs = batch.records.chunk_by(|a, b| a.topic == b.topic);
        self.dispatch(runs.map(|run| &run[0].topic).chain(&applied.trimmed));
        applied.trimmed.append(&mut self.touched_topics);
        applied.trimmed.dedup();
        applied.woken = self.consumers.take_woken();
        applied.news = std::mem::take(&mut self.news);
        self.weigh(entry_bytes, batch);
        applied
    }

    pub(super) fn advance_clock(&mut self, clock_ms: u64) {
        self.clock_ms = self.clock_ms.max(clock_ms);
        self.dedup.expire(self.clock_ms);
    }

    fn expire_records(&mut self, trimmed: &mut Vec<Arc<str>>) {
        for _ in 0..self.expiries_per_entry() {
            let Some((name, key)) =
                self.topics
                    .expire_next(self.clock_ms, self.streams.time.downtime_ms, self.is_format_3)
            else {
                return;
            };
            if let Some(key) = key {
                self.mark_expired(&name, key);
            }
            trimmed.push(name);
        }
    }

    fn forget_deleted_topics(&mut self, trimmed: &mut Vec<Arc<str>>) {
        let limit = self.cluster_limits().topics;
        for _ in 0..self.expiries_per_entry() {
            let Some(name) = self.topics.forget_next(self.clock_ms, limit) else {
                return;
            };
            self.restart_groups(&name);
            trimmed.push(name);
        }
    }

    /// Adds the batch to the weight of the growing segment, and to the bytes that count for the cluster's `retention`.
    fn weigh(&mut self, entry_bytes: u64, batch: &Batch) {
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
        self.growing.weight += all;
        self.growing.retained_bytes += self.retained_bytes(entry_bytes, share(entry_bytes, retained, all));
    }

    fn apply_record(
        &mut self,
        origin: Origin,
        record: &Record,
        deliveries: &mut Vec<Delivery>,
    ) -> PublishOutcome {
        match Command::of(record) {
            Command::Stream(op) => self.change_stream(origin.log_index, record, op, deliveries),
            Command::Topic(op) => self.change_topic(origin.log_index, record, op),
            Command::Work(op) => self.change_work(origin, record, op),
            Command::Group(op) if self.is_format_3 => self.change_group(origin, &record.topic, op),
            Command::Group(op) => {
                let stored = Offsets::of(self.topics.get(&record.topic));
                self.groups.change(&record.topic, op, stored)
            }
            Command::Publish | Command::Release | Command::DeadLetter { .. } => self.admit(origin, record),
        }
    }

    fn admit(&mut self, origin: Origin, record: &Record) -> PublishOutcome {
        if !self.fulfil(record) {
            return PublishOutcome::NotDelayed;
        }
        if let Some(outcome) = self.refusal(record, &mut Claims::default()) {
            return outcome;
        }
        match record.extras().delay {
            Some(delay) => self.delay(origin, record, delay),
            None => self.store(origin.log_index, record),
        }
    }

    fn store(&mut self, log_index: u64, record: &Record) -> PublishOutcome {
        if let Command::DeadLetter { topic, group, offset } = Command::of(record) {
            self.groups
                .dead_lettered(topic, group, offset, Offsets::of(self.topics.get(topic)));
        }
        if record.extras().releases.is_some() {
            self.delayed
                .remove(&(record.topic.clone(), record.id.as_str().into()));
        }
        let swept_key = record.extras().key.as_ref().filter(|key| {
            record.extras().ends_key
                && self.is_format_3
                && !self.sweeps.is_full()
                && self
                    .topics
                    .get(&record.topic)
                    .is_some_and(|topic| topic.ends_many(key))
        });
        let now = Now {
            log_index,
            segment: self.growing.first_index,
            clock_ms: self.clock_ms,
            downtime_ms: self.downtime_before(record),
            is_unsure: self.streams.time.is_unsure(),
            is_hurried: self.is_format_3 && self.work.0 == 0,
            sweeps_key: swept_key.is_some(),
            is_light: self.is_light(record),
        };
        self.announce(record);
        self.wake_resting_groups(record);
        let tracked = self.topics.totals().tracked_records;
        let (is_row, is_first, offset, scope) = self.open_topic(&record.topic, log_index, |topic| {
            (
                topic.tracks(record, now.is_unsure),
                topic.add(record, now),
                topic.high_watermark,
                topic.id_scope(),
            )
        });
        let displaced = tracked.saturating_sub(self.topics.totals().tracked_records);
        self.work.spend(displaced * Work::REMOVAL);
        if let Some(key) = swept_key {
            self.purge(
                &record.topic,
                Purge::new(Keys::One(key.clone()), offset, 0),
                false,
            );
        }
        if is_first {
            self.growing.add_run(log_index, offset, record.topic.clone());
        }
        self.lamport = next_lamport(self.lamport, record.lamport);
        self.record_count += 1;
        self.growing.rows += usize::from(is_row);
        self.remember(record, scope, offset);
        self.stored_in_stream(record, scope, offset);
        if self.is_format_3
            && let Command::DeadLetter { topic, group, offset } = Command::of(record)
        {
            self.dead_letter_stored(topic, group, offset);
        }
        PublishOutcome::Published {
            offset,
            lamport: self.lamport,
        }
    }

    fn delay(&mut self, origin: Origin, record: &Record, delay: Delay) -> PublishOutcome {
        let scope = self.open_topic(&record.topic, origin.log_index, |topic| topic.id_scope());
        let waiting = Waiting {
            due: match delay {
                Delay::ForMs(ms) => Due::ClockMs(self.clock_ms.saturating_add(ms)),
                Delay::UntilUs(us) => Due::ClusterUs(us),
            },
            origin,
            bytes: record.body.len() as u64,
            content: content(record),
        };
        self.delayed
            .insert((record.topic.clone(), record.id.as_str().into()), waiting);
        self.remember(record, scope, 0);
        PublishOutcome::Delayed
    }

    /// Changes the topic of a message, and creates it first if necessary.
    fn open_topic<T>(&mut self, name: &Arc<str>, log_index: u64, change: impl FnOnce(&mut Topic) -> T) -> T {
        let (is_conversation, created_index) = (self.is_conversation(name), self.created_index(log_index));
        self.topics.edit(name, created_index, |topic| {
            topic.revive();
            if is_conversation && topic.settings().is_none() {
                topic.configure(TopicSettings::default());
            }
            change(topic)
        })
    }

    pub(super) fn remember(&mut self, record: &Record, scope: u64, offset: u64) {
        if record.client_id {
            self.dedup.remember(record, scope, offset, self.clock_ms);
            self.growing.ids += 1;
        }
    }
}
