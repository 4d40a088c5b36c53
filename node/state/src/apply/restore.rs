//! Applies the records that bring topics back from a backup (`crate::restores`).
//!
//! Records, cards, joins and pending jobs are restored first, while the topics have no groups. Then one entry adds the
//! groups. If a record has expired in between, the groups handle that like any other deletion.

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
    work_op::WorkAction,
};

use crate::{
    Command, Invariant, Key, ScheduleOwner, State, Waiting, format_refusal,
    invariant::Checked,
    jobs::{Join, Register, Slot},
    mutant::{self, Mutant},
    restores::{MAX_RESTORES, Part, Restore, Stamp, has_stamp},
    sweeps::Task,
};

const DONE: PublishOutcome = PublishOutcome::TopicChanged { removed: 0 };
const REPEATED: PublishOutcome = PublishOutcome::Duplicate { offset: 0 };
const ABORTED: PublishOutcome = PublishOutcome::NoSuchTopic;
/// The refusal for a record that is malformed, or inconsistent with the earlier records of its restore.
const UNFIT: PublishOutcome = PublishOutcome::Conflict;

type RestoreResult<T = ()> = Result<T, PublishOutcome>;

fn require(holds: bool, refusal: PublishOutcome) -> RestoreResult {
    if holds { Ok(()) } else { Err(refusal) }
}

fn part_of(restored: &Restored) -> RestoreResult<Part> {
    Reader::new(restored.part.clone()).get("part").map_err(|_| UNFIT)
}

impl State {
    /// Returns whether `record` must be refused because it changes a topic that is being restored. [`Self::refusal`]
    /// checks messages separately.
    #[inline]
    pub(super) fn disturbs_restore(&self, record: &Record) -> bool {
        self.restores.has(&record.topic)
            && match Command::of(record) {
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
            None => match part_of(restored).and_then(|part| self.apply_part(origin, token, record, part)) {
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
        part: Part,
    ) -> RestoreResult<PublishOutcome> {
        let name = &record.topic;
        let Some(restore) = self.restores.open.get(&token) else {
            let Part::Begin {
                topics,
                replaces,
                needs,
            } = part
            else {
                return Err(UNFIT);
            };
            self.require_limits(needs, self.needs_of(topics.keys()))?;
            return self.begin_restore(token, name, topics, replaces).map(|()| DONE);
        };
        let owner = if let Part::Note { queue, .. } = &part {
            queue
        } else {
            name
        };
        let number = restore.topics.get(owner).ok_or(UNFIT)?.ok_or(UNFIT);
        match (part, restore.has_groups) {
            (
                Part::Topic {
                    settings,
                    start,
                    register,
                },
                false,
            ) => self.restore_topic(token, name, (settings, start), register)?,
            (Part::Message(message), false) => return self.restore_message(record, message),
            (Part::Filler, false) => {
                self.topics.existing(name).ok_or(UNFIT)?;
                return Ok(self.append(record, |topic| topic.take_offset(origin.log_index)));
            }
            (Part::Lanes { parts, end }, false) => self.topics.index_lanes(name, parts, end),
            (Part::Card(card), false) => require(self.jobs.unpack(number?, card, self.clock_ms), UNFIT)?,
            (Part::Note { serial, place, .. }, _) if **name == *NOTES_TOPIC => {
                return Ok(self.restore_note(number?, serial, place, record));
            }
            (Part::Join { id, join }, false) => require(self.restore_join(number?, id, join), UNFIT)?,
            (Part::Children { id, children }, false) => {
                self.restore_children(token, number?, id, &children)?;
            }
            (Part::Pending { group, piece }, false) => {
                self.restore_pending(token, Key::group(name.clone(), group), piece)?;
            }
            (Part::Stage(piece), false) => self.stage(token, piece.len())?.staged.push(piece),
            (Part::Open, false) => self.open_restored(origin, token)?,
            (Part::Chore(id), true) => self.jobs.joins.edit(id, Join::release_task),
            (Part::Delayed { due, content, card }, true) => {
                require(
                    record.extras().may_wait() && self.delayed.get(name, &record.id).is_none(),
                    UNFIT,
                )?;
                require(
                    self.delayed.count() < self.cluster_limits().delayed_records,
                    PublishOutcome::TooManyDelayed,
                )?;
                let unique = card
                    .as_ref()
                    .and_then(|of| of.card.claimed_name().and(Some(of.slot)));
                if let Some(card) = card {
                    require(self.jobs.unpack(number?, card, self.clock_ms), UNFIT)?;
                }
                let bytes = record.body.len() as u64;
                self.delayed.insert(
                    (name.clone(), record.id.as_str().into()),
                    Waiting {
                        due,
                        origin,
                        bytes,
                        content,
                    },
                );
                if let Some(slot) = unique {
                    self.review_hold(number?, slot);
                }
            }
            (Part::Schedule { name: own, known }, true) if known.schedule.topic == **name => {
                self.schedules
                    .restore(origin.log_index, &own, known)
                    .map_err(PublishOutcome::Schedule)?;
            }
            (Part::End, true) => {
                self.restores.end(token, true);
                self.jobs.news.concerns_all = true;
            }
            _ => return Err(UNFIT),
        }
        Ok(DONE)
    }

    /// Returns the name of a topic that is in use and so blocks a restore. `first` is the restore's first record.
    pub fn taken_topic(&self, first: &Restored) -> Option<Arc<str>> {
        let Ok(Part::Begin { topics, .. }) = part_of(first) else {
            return None;
        };
        topics
            .into_iter()
            .rfind(|(name, stamp)| self.is_taken(name, *stamp))
            .map(|(name, _)| name)
    }

    /// Returns whether replacing the topic `name` would lose data. An empty queue does not count as data, and neither
    /// do the schedules that its workers have set. The workers declare both again after a deletion.
    fn is_taken(&self, name: &Arc<str>, stamp: Option<Stamp>) -> bool {
        let has_cards = |number| {
            self.jobs
                .cards
                .page_from((number, Slot::Offset(0)))
                .is_some_and(|(of, _)| of == number)
        };
        !self.restores.has(name)
            && !self.sweeps.is_deleting(name)
            && (self
                .topics
                .get(name)
                .is_some_and(|topic| topic.records() > 0 && !has_stamp(topic, stamp))
                || self.delayed.count_in(name) > 0
                || self
                    .schedules
                    .of_topic(name)
                    .any(|(_, known)| known.owner != ScheduleOwner::Worker)
                || self.jobs.number_of(name).is_some_and(has_cards)
                || self.consumers.busy(name).next().is_some()
                || self.streams.get(name).is_some())
    }

    fn begin_restore(
        &mut self,
        token: u64,
        name: &Arc<str>,
        topics: BTreeMap<Arc<str>, Option<Stamp>>,
        replaces: bool,
    ) -> RestoreResult {
        let begun = Begun {
            log_index: self.now().log_index,
            clock_ms: self.clock_ms,
            replaced: topics
                .keys()
                .filter(|name| !self.restores.has(name))
                .map(|name| self.records_of(name))
                .sum(),
        };
        // Only one restore may begin in each log entry, because a restore derives the ids of the restored joins from
        // the entry's index.
        require(
            self.restores
                .open
                .values()
                .all(|other| other.begun.log_index != begun.log_index),
            PublishOutcome::TopicBusy,
        )?;
        for (name, stamp) in &topics {
            require(**name != *NOTES_TOPIC, UNFIT)?;
            require(
                replaces || !self.is_taken(name, *stamp),
                PublishOutcome::TopicExists,
            )?;
            if self.topics.existing(name).is_some() && !self.restores.has(name) {
                self.check_purge(name)?;
            }
        }
        let earlier: BTreeSet<_> = topics
            .keys()
            .filter_map(|name| self.restores.of_topic(name))
            .collect();
        require(
            self.restores.open.len() - earlier.len() < MAX_RESTORES,
            PublishOutcome::TopicFull,
        )?;
        for token in earlier {
            self.abort_restore(token);
        }
        for name in topics.keys() {
            self.clear_topic(name);
        }
        let topics = topics.into_keys().map(|name| (name, None)).collect();
        self.restores.open.insert(
            token,
            Restore {
                name: name.clone(),
                begun,
                topics,
                ..Restore::default()
            },
        );
        Ok(())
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
        self.start_task(name, Task::Deletion);
        self.consumers.touch(name);
    }

    /// Checks that all groups and schedules of a topic are paused during its restore. Also checks that all cards that
    /// are still hidden belong to a running restore.
    pub(crate) fn check_restores(&self) -> Checked {
        let mut hidden = BTreeSet::new();
        for (token, restore) in &self.restores.open {
            for (name, number) in &restore.topics {
                let rests = self
                    .consumers
                    .on_topic(name)
                    .all(|(_, group)| restore.has_groups && group.is_at_rest())
                    && self.schedules.of_topic(name).all(|(_, known)| known.is_paused);
                Invariant::Restores.require(
                    self.restores.of_topic(name) == Some(*token) && (rests || self.sweeps.is_deleting(name)),
                    &[name],
                )?;
                hidden.extend(number.filter(|_| !restore.has_groups));
            }
        }
        Invariant::Restores.require(self.jobs.arriving().eq(hidden), &[])
    }
}
