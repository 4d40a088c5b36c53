//! Applies the records that restore topics from a backup (`crate::restores`).
//!
//! A restore has two stages. First, the topics get back their records and the state of their jobs. Then a single log
//! entry adds the consumer groups. To the groups, a record that expired between the stages is simply a deleted record.

mod contents;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    codec::Reader,
    job_op::NOTES_TOPIC,
    record::{Origin, Record},
    restore::{Begun, Restored},
    rpc::PublishOutcome,
    topic_op::TopicAction,
    upkeep::HISTORY_FORMAT,
    work_op::WorkAction,
};

use crate::{
    Command, DelayedEntry, Invariant, Key, ScheduleOwner, State, format_refusal,
    invariant::CheckResult,
    jobs::{Join, Register, Slot},
    mutant::{self, Mutant},
    restores::{MAX_RESTORES, Restore, RestorePart, TopicVersion, has_version},
    sweeps::SweepTask,
};

const DONE: PublishOutcome = PublishOutcome::TopicChanged { removed: 0 };
const REPEATED: PublishOutcome = PublishOutcome::Duplicate { offset: 0 };
const ABORTED: PublishOutcome = PublishOutcome::NoSuchTopic;
/// The refusal for a record that is malformed, or inconsistent with the earlier records of its restore.
const INVALID_RECORD: PublishOutcome = PublishOutcome::Conflict;

type RestoreResult<T = ()> = Result<T, PublishOutcome>;

fn require(holds: bool, refusal: PublishOutcome) -> RestoreResult {
    if holds { Ok(()) } else { Err(refusal) }
}

fn decode_part(restored: &Restored) -> RestoreResult<RestorePart> {
    Reader::new(restored.part.clone())
        .get("part")
        .map_err(|_| INVALID_RECORD)
}

impl State {
    /// Returns whether `record` must be refused because it changes a topic that is being restored. Ordinary messages
    /// are not checked here, but in [`Self::refusal`].
    #[inline]
    pub(super) fn disturbs_restore(&self, record: &Record) -> bool {
        self.restores.is_restoring(&record.topic)
            && match Command::classify(record) {
                Command::Topic(op) => *op != TopicAction::Delete,
                // Let these requests through, so that the workers of a replaced group learn that the group is gone.
                Command::Work(op) => !matches!(
                    op.action,
                    WorkAction::Answer { .. }
                        | WorkAction::Drain { .. }
                        | WorkAction::Leave { .. }
                        | WorkAction::Abandon { .. }
                ),
                Command::Group(_) | Command::Stream(_) | Command::Schedule(_) | Command::Steer(..) => true,
                _ => false,
            }
    }

    pub(super) fn apply_restored(
        &mut self,
        origin: Origin,
        record: &Record,
        restored: &Restored,
    ) -> PublishOutcome {
        let Restored { token, number, .. } = *restored;
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let next = self.restores.open.get(&token).map_or(0, |restore| restore.next);
        match self.restores.was_complete(token) {
            Some(false) if number != Restored::ABORT => ABORTED,
            Some(_) => REPEATED,
            None if number == Restored::ABORT => {
                self.abort_restore(token);
                DONE
            }
            None if number > next && next == 0 => ABORTED,
            None if number > next => PublishOutcome::OffsetMismatch { end: next },
            None if number < next && !mutant::is_broken(Mutant::RestoreNotFenced) => REPEATED,
            None => match decode_part(restored).and_then(|part| self.apply_part(origin, token, record, part))
            {
                Ok(outcome) => {
                    self.edit_restore(token, |restore| restore.next += 1);
                    outcome
                }
                Err(refusal) => refusal,
            },
        }
    }

    fn edit_restore(&mut self, token: u64, change: impl FnOnce(&mut Restore)) {
        self.restores.open.entry(token).and_modify(change);
    }

    fn apply_part(
        &mut self,
        origin: Origin,
        token: u64,
        record: &Record,
        part: RestorePart,
    ) -> RestoreResult<PublishOutcome> {
        let name = &record.topic;
        let Some(restore) = self.restores.open.get(&token) else {
            let RestorePart::Begin {
                topics,
                replaces,
                needs,
            } = part
            else {
                return Err(INVALID_RECORD);
            };
            self.require_limits(needs, self.capacity_used_by(topics.keys()))?;
            return self.begin_restore(token, name, topics, replaces).map(|()| DONE);
        };
        let owner = if let RestorePart::Note { queue, .. } = &part {
            queue
        } else {
            name
        };
        let number = restore
            .topics
            .get(owner)
            .ok_or(INVALID_RECORD)?
            .ok_or(INVALID_RECORD);
        match (part, restore.has_groups) {
            (
                RestorePart::Topic {
                    settings,
                    start,
                    register,
                },
                false,
            ) => self.restore_topic(token, name, (settings, start), register)?,
            (RestorePart::Message(message), false) => return self.restore_message(record, message),
            (RestorePart::Filler, false) => {
                self.topics.existing(name).ok_or(INVALID_RECORD)?;
                return Ok(
                    self.append_restored_record(record, |topic| topic.assign_next_offset(origin.log_index))
                );
            }
            (RestorePart::Lanes { parts, end }, false) => self.topics.index_lanes(name, parts, end),
            (RestorePart::Card(card), false) => {
                require(self.jobs.unpack(number?, card, self.clock_ms), INVALID_RECORD)?;
            }
            (RestorePart::Note { serial, place, .. }, _) if **name == *NOTES_TOPIC => {
                return Ok(self.restore_note(number?, serial, place, record));
            }
            (RestorePart::Join { id, join }, false) => {
                require(self.restore_join(number?, id, join), INVALID_RECORD)?;
            }
            (RestorePart::Children { id, children }, false) => {
                self.restore_children(token, number?, id, &children)?;
            }
            (RestorePart::Pending { group, piece }, false) => {
                self.restore_pending(token, Key::group(name.clone(), group), piece)?;
            }
            (RestorePart::Stage(piece), false) => {
                self.reserve_staging_bytes(token, piece.len())?.staged.push(piece);
            }
            (RestorePart::Open, false) => self.activate_restored_topics(origin, token)?,
            (RestorePart::Chore(id), true) => self.jobs.joins.edit(id, Join::release_task),
            (RestorePart::Delayed { due, content, card }, true) => {
                require(
                    record.extras().may_wait() && self.delayed.get(name, &record.id).is_none(),
                    INVALID_RECORD,
                )?;
                require(
                    self.delayed.count() < self.cluster_limits().delayed_records,
                    PublishOutcome::TooManyDelayed,
                )?;
                let unique = card
                    .as_ref()
                    .and_then(|of| of.card.claimed_name().and(Some(of.slot)));
                if let Some(card) = card {
                    require(self.jobs.unpack(number?, card, self.clock_ms), INVALID_RECORD)?;
                }
                let entry = DelayedEntry {
                    due,
                    origin,
                    bytes: record.body.len() as u64,
                    content,
                };
                self.delayed
                    .insert((name.clone(), record.id.as_str().into()), entry);
                if let Some(slot) = unique {
                    self.release_if_unblocked(number?, slot);
                }
            }
            (RestorePart::Schedule { name: own, known }, true) if known.schedule.topic == **name => {
                self.schedules
                    .restore(origin.log_index, &own, known)
                    .map_err(PublishOutcome::Schedule)?;
            }
            (RestorePart::End, true) => self.complete_restore(token),
            _ => return Err(INVALID_RECORD),
        }
        Ok(DONE)
    }

    fn complete_restore(&mut self, token: u64) {
        let restore = self.restores.end(token, true).unwrap_or_default();
        for name in restore.topics.keys() {
            self.app_queues.forget_lost_messages(name, &self.topics);
        }
        self.jobs.news.concerns_all = true;
    }

    /// Returns the name of a topic that is in use and so blocks a restore. `first` is the restore's first record.
    pub fn topic_blocking_restore(&self, first: &Restored) -> Option<Arc<str>> {
        let Ok(RestorePart::Begin { topics, .. }) = decode_part(first) else {
            return None;
        };
        topics
            .into_iter()
            .rfind(|(name, stamp)| self.has_data_to_lose(name, *stamp))
            .map(|(name, _)| name)
    }

    /// Returns whether replacing the topic `name` would lose data. An empty queue does not count, nor do schedules that
    /// workers declared: the workers recreate both.
    fn has_data_to_lose(&self, name: &Arc<str>, stamp: Option<TopicVersion>) -> bool {
        let has_cards = |number| {
            self.jobs
                .cards
                .page_from((number, Slot::Offset(0)))
                .is_some_and(|(of, _)| of == number)
        };
        !self.restores.is_restoring(name)
            && !self.sweeps.is_deleting(name)
            && (self
                .topics
                .get(name)
                .is_some_and(|topic| topic.records() > 0 && !has_version(topic, stamp))
                || self.delayed.count_in(name) > 0
                || self
                    .schedules
                    .of_topic(name)
                    .any(|(_, known)| known.owner != ScheduleOwner::Worker)
                || self.jobs.register_number(name).is_some_and(has_cards)
                || self.consumers.consumers_with_unacked(name).next().is_some()
                || self.streams.get(name).is_some())
    }

    fn begin_restore(
        &mut self,
        token: u64,
        name: &Arc<str>,
        topics: BTreeMap<Arc<str>, Option<TopicVersion>>,
        replaces: bool,
    ) -> RestoreResult {
        let begun = Begun {
            log_index: self.now().log_index,
            clock_ms: self.clock_ms,
            replaced: topics
                .keys()
                .filter(|name| !self.restores.is_restoring(name))
                .map(|name| self.record_count(name))
                .sum(),
        };
        // Allow only one restore to begin per log entry. Restored joins (parent jobs waiting for children) get their
        // ids from the entry's index, so two restores would use the same ids.
        require(
            self.restores
                .open
                .values()
                .all(|other| other.begun.log_index != begun.log_index),
            PublishOutcome::TopicBusy,
        )?;
        for (name, stamp) in &topics {
            require(**name != *NOTES_TOPIC, INVALID_RECORD)?;
            require(
                replaces || !self.has_data_to_lose(name, *stamp),
                PublishOutcome::TopicExists,
            )?;
            if self.topics.existing(name).is_some() && !self.restores.is_restoring(name) {
                self.check_purge(name)?;
            }
        }
        let earlier: BTreeSet<_> = topics
            .keys()
            .filter_map(|name| self.restores.token_for_topic(name))
            .collect();
        require(
            self.restores.open.len() - earlier.len() < MAX_RESTORES,
            PublishOutcome::TopicFull,
        )?;
        let names: Vec<_> = topics.into_keys().collect();
        let topics = names.iter().map(|name| (name.clone(), None)).collect();
        self.restores.open.insert(
            token,
            Restore {
                name: name.clone(),
                begun,
                topics,
                ..Restore::default()
            },
        );
        for token in earlier {
            self.abort_restore(token);
        }
        for name in &names {
            self.clear_topic(name);
        }
        Ok(())
    }

    /// Returns whether the deletion of a topic leaves the positions of `--app-queue`, because a restore brings the topic
    /// back. So the messages that wait for their jobs still get them.
    pub(super) fn keeps_announcing(&self, name: &str) -> bool {
        self.format.at_least(HISTORY_FORMAT) && self.restores.is_restoring(name)
    }

    /// Ends a restore, and deletes what it has stored.
    pub(super) fn abort_restore(&mut self, token: u64) {
        let restore = self.restores.end(token, false).unwrap_or_default();
        for (name, number) in &restore.topics {
            if let Some(number) = number.filter(|_| !restore.has_groups) {
                self.jobs.edit(number, Register::close);
            }
            if !mutant::is_broken(Mutant::AbortedRestoreStays) {
                self.clear_topic(name);
            }
        }
    }

    fn clear_topic(&mut self, name: &Arc<str>) {
        self.start_task(name, SweepTask::Deletion);
        self.consumers.mark_topic_changed(name);
    }

    /// Checks the running restores. A topic's groups and schedules must be paused while it is restored. Job details
    /// (cards) that are marked as being restored must belong to a running restore.
    pub(crate) fn check_restores(&self) -> CheckResult {
        let mut hidden = BTreeSet::new();
        for (token, restore) in &self.restores.open {
            for (name, number) in &restore.topics {
                let rests = self
                    .consumers
                    .on_topic(name)
                    .all(|(_, group)| restore.has_groups && group.is_paused_without_holders())
                    && self.schedules.of_topic(name).all(|(_, known)| known.is_paused);
                Invariant::Restores.require(
                    self.restores.token_for_topic(name) == Some(*token)
                        && (rests || self.sweeps.is_deleting(name)),
                    &[name],
                )?;
                hidden.extend(number.filter(|_| !restore.has_groups));
            }
        }
        Invariant::Restores.require(self.jobs.registers_being_restored().eq(hidden), &[])
    }
}
