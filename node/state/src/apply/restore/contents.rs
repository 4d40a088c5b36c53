//! Restores the contents of topics from a backup: first the records, and then the groups.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use wiber_protocol::{
    codec::Reader,
    import::MAX_SEQUENCE,
    job::{MAX_OPEN_CHILDREN, MAX_OPEN_STEPS, MAX_SLEEPERS},
    job_op::{JobOutcome, StepRefusal},
    record::{Origin, Record},
    rpc::PublishOutcome,
    schedule::{MAX_SCHEDULES, ScheduleOutcome},
    settings::TopicSettings,
    topic_op::TopicAction,
    upkeep::HISTORY_FORMAT,
};

use super::{INVALID_RECORD, RestoreResult, require};
use crate::{
    Consumer, Key, Kind, MAX_CONSUMERS, RowTable, State, Topic,
    apply::import::MAX_SEGMENT_OFFSETS,
    index::RecentRun,
    jobs::{Child, ParentPhase, Register},
    mutant::{self, Mutant},
    next_lamport,
    restores::{FinalPart, MAX_STAGED_BYTES, Message, NeededCapacity, Restore},
    topic::Arrival,
};

impl State {
    pub(super) fn restore_topic(
        &mut self,
        token: u64,
        name: &Arc<str>,
        (settings, start): (Option<TopicSettings>, u64),
        register: Option<Register>,
    ) -> RestoreResult {
        require(!self.sweeps.is_deleting(name), PublishOutcome::TopicBusy)?;
        require(
            self.topics.existing(name).is_none() && start <= MAX_SEQUENCE,
            INVALID_RECORD,
        )?;
        let has_settings = settings.is_some();
        self.try_change(
            self.now().log_index,
            name,
            &TopicAction::Create {
                settings: settings.unwrap_or_default(),
                from_one: true,
            },
        )?;
        self.topics.edit(name, 0, |topic| {
            topic.begin_at(start);
            if !has_settings {
                topic.use_cluster_retention(None);
            }
        });
        if self.format.at_least(HISTORY_FORMAT) {
            // An erasure looks for the senders only in a room that has more than its name.
            self.reopen_room(name);
        }
        let number = register.map(
            |Register {
                 first_offset,
                 next_delayed,
                 cancelled_delayed,
                 code,
                 ..
             }| {
                let (queue, dead_topic) = (name.clone(), Key::queue(name.clone()).dead_topic().into());
                self.jobs.add_register(Register {
                    queue,
                    dead_topic,
                    first_offset,
                    next_delayed,
                    cancelled_delayed,
                    start,
                    code,
                    is_arriving: true,
                    ..Register::default()
                })
            },
        );
        self.edit_restore(token, |restore| _ = restore.topics.insert(name.clone(), number));
        Ok(())
    }

    /// Skips offsets, so that the topic's next record is stored at `last + 1`.
    ///
    /// Fails with `TopicBusy` if the current log entry has already written to the topic, or if the skip does not fit in
    /// the current index segment. The caller can retry: the retry gets a new entry, and a new segment if needed.
    pub(in crate::apply) fn skip_offsets(&mut self, name: &Arc<str>, last: u64) -> RestoreResult {
        let topic = self.topics.existing(name).ok_or(INVALID_RECORD)?;
        require(
            (topic.high_watermark..=MAX_SEQUENCE).contains(&last),
            INVALID_RECORD,
        )?;
        if last > topic.high_watermark {
            let is_too_far = topic
                .growing_runs(0)
                .next()
                .is_some_and(|run| last - run.base_offset > MAX_SEGMENT_OFFSETS);
            self.index.growing.is_ended |= is_too_far;
            require(
                !is_too_far && topic.last_log_index < self.now().log_index,
                PublishOutcome::TopicBusy,
            )?;
            self.topics.edit(name, 0, |topic| topic.high_watermark = last);
        }
        Ok(())
    }

    pub(super) fn restore_message(
        &mut self,
        record: &Record,
        message: Message,
    ) -> RestoreResult<PublishOutcome> {
        let extras = record.extras();
        // Check the limit again, because other clients may have stored records since the restore began.
        let has_room = self.topics.totals().limited_records <= self.cluster_limits().tracked_records;
        require(has_room || !extras.is_tracked(), PublishOutcome::TooManyTracked)?;
        self.skip_offsets(&record.topic, message.offset.wrapping_sub(1))?;
        let mut row = Cow::Borrowed(record);
        if extras.ends_key || extras.ttl_ms.is_some() {
            row.to_mut().extras.get_or_insert_default().ttl_ms = Some(message.ttl_ms);
        }
        let arrival = Arrival {
            log_index: self.now().log_index,
            segment: self.index.growing.first_index,
            has_retention: self.upkeep.policy.has_retention(),
            clock_ms: message.clock_ms.min(self.clock_ms),
            downtime_ms: 0,
            is_unsure: false,
            is_out_of_work: false,
            // This flag skips the usual deletion of the key's older records. There is nothing to delete, because a
            // backup contains no replaced records.
            sweeps_key: true,
            is_light: message.is_light,
            age_ms: 0,
        };
        self.record_count += 1;
        self.index.growing.rows += usize::from(
            self.topics
                .get(&record.topic)
                .is_some_and(|topic| topic.needs_row(record, false)),
        );
        let format = self.format;
        Ok(self.append_restored_record(record, |topic| topic.add_in_format(&row, arrival, format)))
    }

    /// Appends `record` to its topic at the next offset. The callback `add` must add the record to the topic, and
    /// return whether it is the topic's first record in this entry.
    pub(in crate::apply) fn append_restored_record(
        &mut self,
        record: &Record,
        add: impl FnOnce(&mut Topic) -> bool,
    ) -> PublishOutcome {
        let (is_first, offset) = self
            .topics
            .edit(&record.topic, 0, |topic| (add(topic), topic.high_watermark));
        if is_first {
            let log_index = self.now().log_index;
            self.index.growing.recent.push(RecentRun {
                log_index,
                base_offset: offset,
                topic: record.topic.clone(),
            });
        }
        self.lamport = next_lamport(self.lamport, record.lamport);
        PublishOutcome::Published {
            offset,
            lamport: self.lamport,
        }
    }

    /// Adds `children` to the list of child jobs that a restored parent waits for. `id` identifies that list, and
    /// `number` the queue that the parent must be in.
    ///
    /// A child is added even if its queue is not being restored. It then gets the queue number `u64::MAX`, because this
    /// cluster has no such job.
    pub(super) fn restore_children(
        &mut self,
        token: u64,
        number: u64,
        id: u64,
        children: &[Child],
    ) -> RestoreResult {
        let joins = &mut self.jobs.joins;
        let join = joins
            .get(id)
            .filter(|join| join.parent.0 == number)
            .ok_or(INVALID_RECORD)?;
        require(
            join.phase != ParentPhase::Open
                || joins.open_child_count() + children.len() as u64 <= MAX_OPEN_CHILDREN,
            PublishOutcome::Job(JobOutcome::StepRefused(StepRefusal::TooManyOpenChildren)),
        )?;
        let registers: Vec<_> = self.restores.open[&token].topics.values().copied().collect();
        for child in children {
            let number = usize::try_from(child.number)
                .ok()
                .and_then(|at| *registers.get(at)?);
            joins.push(
                id,
                Child {
                    number: number.unwrap_or(u64::MAX),
                    ..*child
                },
            );
        }
        Ok(())
    }

    /// Counts `bytes` against the restore's limit of staged data, and returns the restore.
    pub(super) fn reserve_staging_bytes(&mut self, token: u64, bytes: usize) -> RestoreResult<&mut Restore> {
        let restore = self.restores.open.get_mut(&token).ok_or(INVALID_RECORD)?;
        restore.staged_bytes += bytes as u64;
        require(
            restore.staged_bytes <= MAX_STAGED_BYTES,
            PublishOutcome::TopicFull,
        )?;
        Ok(restore)
    }

    pub(super) fn restore_pending(&mut self, token: u64, key: Key, piece: Bytes) -> RestoreResult {
        let all = &mut self.reserve_staging_bytes(token, piece.len())?.pending;
        require(all.len() <= MAX_CONSUMERS, PublishOutcome::TooManyGroups)?;
        if mutant::is_broken(Mutant::RestoreDropsPending) {
            all.remove(&key);
        }
        all.entry(key)
            .or_default()
            .add(&mut Reader::new(piece))
            .map_err(|_| INVALID_RECORD)
    }

    pub(super) fn activate_restored_topics(&mut self, origin: Origin, token: u64) -> RestoreResult {
        let Restore {
            topics,
            staged,
            pending,
            ..
        } = self.restores.open[&token].clone();
        require(
            !topics.keys().any(|name| self.sweeps.is_deleting(name)),
            PublishOutcome::TopicBusy,
        )?;
        let opening: FinalPart = Reader::new(staged.concat().into())
            .get("opening")
            .map_err(|_| INVALID_RECORD)?;
        let groups: Option<Vec<_>> = opening
            .groups
            .iter()
            .map(|of| Consumer::decode_restored(of.bytes.clone(), pending.get(&of.key)?))
            .collect();
        let groups = groups.ok_or(INVALID_RECORD)?;
        let has_group = |name: &Arc<str>| {
            opening
                .groups
                .iter()
                .any(|of| of.key.is_queue() && of.key.topic == *name)
        };
        let fits = opening.topics.keys().all(|name| topics.contains_key(name))
            && opening
                .groups
                .iter()
                .all(|of| of.key.kind == Kind::Group && topics.contains_key(&of.key.topic))
            && topics
                .iter()
                .all(|(name, number)| number.is_none() || has_group(name));
        require(fits, INVALID_RECORD)?;

        self.require_group_capacity(&groups)?;
        for (name, (last, _)) in &opening.topics {
            self.skip_offsets(name, *last)?;
        }

        for (name, (_, ends)) in opening.topics {
            self.topics
                .edit(&name, 0, |topic| topic.restore_deletion_counts(ends));
            self.consumers.mark_topic_changed(&name);
            self.streams.reviews.insert(name, 0);
        }
        for number in topics.values().flatten() {
            self.jobs.activate_restored_cards(*number);
        }
        for (of, group) in opening.groups.into_iter().zip(groups) {
            self.consumers.add_restored_group(
                (origin, self.format),
                of.key,
                group,
                of.has_letters,
                &mut self.topics,
            );
        }
        self.edit_restore(token, |restore| {
            (restore.staged, restore.has_groups) = (Vec::new(), true);
            restore.pending.clear();
        });
        Ok(())
    }

    pub(crate) fn capacity_used_by<'a>(&self, names: impl Iterator<Item = &'a Arc<str>>) -> NeededCapacity {
        let mut sum = NeededCapacity::default();
        for name in names {
            sum.topics += u64::from(self.topics.existing(name).is_some());
            sum.tracked += self.topics.table(name).map_or(0, RowTable::rows_towards_limit);
            sum.delayed += self.delayed.count_in(name);
            sum.groups += self.consumers.on_topic(name).count() as u64;
            sum.schedules += self.schedules.of_topic(name).count() as u64;
        }
        sum
    }

    /// Refuses a restore that would exceed the cluster's limits, before anything is deleted. `new` is what the restore
    /// needs, and `old` is what the replaced topics will free.
    pub(super) fn require_limits(&self, new: NeededCapacity, old: NeededCapacity) -> RestoreResult {
        let (limits, tracked) = (self.cluster_limits(), self.topics.totals().limited_records);
        let fits = |needed: u64, others: u64, most: u64| needed <= most.saturating_sub(others);
        require(
            fits(
                new.topics,
                (self.topics.len() as u64).saturating_sub(old.topics),
                limits.topics,
            ),
            PublishOutcome::TooManyTopics,
        )?;
        require(
            fits(new.tracked, tracked - old.tracked, limits.tracked_records),
            PublishOutcome::TooManyTracked,
        )?;
        require(
            fits(
                new.delayed,
                self.delayed.count() - old.delayed,
                limits.delayed_records,
            ),
            PublishOutcome::TooManyDelayed,
        )?;
        require(
            fits(
                new.groups,
                self.consumers.len() as u64 - old.groups,
                MAX_CONSUMERS as u64,
            ),
            PublishOutcome::TooManyGroups,
        )?;
        require(
            fits(
                new.schedules,
                self.schedules.iter().count() as u64 - old.schedules,
                MAX_SCHEDULES as u64,
            ),
            PublishOutcome::Schedule(ScheduleOutcome::TooMany),
        )
    }

    fn require_group_capacity(&self, groups: &[Consumer]) -> RestoreResult {
        let refusal = |cause| PublishOutcome::Job(JobOutcome::StepRefused(cause));
        let [sleepers, steps, _] = self.step_usage();
        require(
            self.consumers.len() + groups.len() <= MAX_CONSUMERS,
            PublishOutcome::TooManyGroups,
        )?;
        require(
            sleepers + groups.iter().map(Consumer::sleeping_count).sum::<u64>() <= MAX_SLEEPERS,
            refusal(StepRefusal::TooManySleepers),
        )?;
        require(steps <= MAX_OPEN_STEPS, refusal(StepRefusal::TooManyOpenSteps))
    }
}
