//! Deletes rooms, and single messages of rooms and conversations.
//!
//! From log format 8 on, a deleted room leaves only its closed name, and one notice deletes many messages of an erased
//! person.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        conversation::people_of,
        labels::Settings,
        op::{ChatOp, ChatOutcome, Notice, OffsetRuns},
        rooms::RoomChange,
    },
    record::Record,
    rpc::PublishOutcome,
    upkeep::HISTORY_FORMAT,
};

use crate::{
    Command, Invariant, State,
    chat::rooms::Room,
    invariant::CheckResult,
    mutant::{self, Mutant},
    sweeps::{Sweep, SweepTask},
    topic::WorkBudget,
};

/// The work of removing one row, which is in several maps.
const ROW_COST: u64 = 4 * WorkBudget::REMOVAL_COST;
/// The sweep over all rooms belongs to no topic.
const NO_TOPIC: &str = "";

impl State {
    /// Refuses the notice of a deletion if there is nothing to delete. No limit applies, so a full topic can be moderated.
    pub(in crate::apply) fn deletion_refusal(
        &self,
        name: &str,
        target: u64,
        created: u64,
    ) -> Option<PublishOutcome> {
        match self
            .topics
            .existing(name)
            .filter(|topic| topic.created_index == created)
        {
            Some(topic) if topic.next_stored(target) == Some(target) => self
                .topics
                .deletable(name)
                .is_none()
                .then_some(PublishOutcome::DeleteDenied),
            _ => Some(PublishOutcome::Chat(ChatOutcome::Changed(false))),
        }
    }

    /// Deletes the messages of `record`, if that is a notice which is about to be stored.
    pub(super) fn delete_for_notice(&mut self, record: &Record) {
        let name = &record.topic;
        let extras = record.extras();
        let Some(&ChatOp::Delete(Notice { target, .. })) = extras.chat_op.as_deref() else {
            return;
        };
        if Command::classify(record) != Command::Publish {
            return;
        }
        if let Some(erasure) = extras.erasure() {
            self.delete_with_earlier(name, target, &erasure.earlier);
            self.note_erasure(name, target, erasure.author);
        } else if !mutant::is_broken(Mutant::DeletionOnlyAnnounced) {
            self.delete_messages(name, &[target]);
        }
    }

    fn delete_with_earlier(&mut self, name: &Arc<str>, target: u64, earlier: &OffsetRuns) {
        let mut offsets: Vec<_> = earlier.offsets().collect();
        if mutant::is_broken(Mutant::ErasureSparesEarlier) {
            offsets.clear();
        }
        offsets.push(target);
        // The new notice makes every reader load the room again, so the previous one would only fill the history.
        let previous = self.rooms.erasure_notice(name);
        offsets.extend(previous.filter(|notice| !self.app_queues.awaits_notice(name, *notice)));
        offsets.sort_unstable();
        self.delete_messages(name, &offsets);
    }

    /// Notes that the room's next record is a notice, which deletes messages of `author` up to the offset `target`.
    fn note_erasure(&mut self, name: &Arc<str>, target: u64, author: u64) {
        if self.rooms.get(name).is_some() {
            self.rooms
                .edit(name, |room| room.wiped_end = room.wiped_end.max(target));
            self.rooms
                .note_erasure(name, self.topics.next_offset(name), author);
            // These news also reach a page that has kept messages without a subscription, and one behind a gateway of 0.5.0.
            self.note_room_change(name, RoomChange::Purged);
        }
    }

    /// Deletes the records at the sorted `offsets`.
    fn delete_messages(&mut self, name: &Arc<str>, offsets: &[u64]) {
        self.consumers.update_deletion_counts(name, &self.topics);
        self.topics
            .edit_as_cancellation(name, |topic| topic.cut_out_all(offsets));
        self.consumers.update_deletion_counts(name, &self.topics);
    }

    /// Makes a closed name a room without participants, because a message is about to create its topic again.
    pub(in crate::apply) fn reopen_room(&mut self, name: &Arc<str>) {
        if self.rooms.is_only_closed(name) {
            // A gateway may not have heard yet that the earlier room was founded, or that its participants have left.
            let log_index = self.now().log_index;
            self.rooms.edit(name, |room| room.access_index = log_index);
        }
    }

    /// Removes the rows of a room or a conversation whose topic is being deleted. Returns false if `work` has run out first.
    pub(in crate::apply) fn empty_room(&mut self, name: &Arc<str>, work: &mut WorkBudget) -> bool {
        self.rooms.set_import_phase(name, None);
        if self.rooms.get(name).is_none() {
            for person in people_of(name).into_iter().flatten() {
                self.set_settings(name, &person.into(), Settings::default());
            }
            return true;
        }
        loop {
            let current = self
                .rooms
                .rows
                .with_first(name, None)
                .next()
                .map(|(person, _)| person);
            let former = || Some(self.rooms.former.with_first(name, None).next()?.0);
            let Some(person) = current.or_else(former).cloned() else {
                break;
            };
            if !work.try_spend(ROW_COST) {
                return false;
            }
            self.leave_room(name, &person);
            self.rooms.forget_messages(name, &person, u64::MAX);
        }
        if self.format.at_least(HISTORY_FORMAT) {
            self.rooms.close(name);
        } else {
            self.rooms.edit(name, |room| {
                *room = Room {
                    access_index: room.access_index,
                    ..Room::default()
                }
            });
        }
        true
    }

    /// Begins to close the rooms that older log formats have kept after their deletion, if the log is about to switch to
    /// the format `number`.
    pub(crate) fn begin_closing_rooms(&mut self, number: u32) {
        let is_switch = !self.format.at_least(HISTORY_FORMAT) && number >= HISTORY_FORMAT;
        if is_switch && !self.rooms.is_empty() {
            self.sweeps.push(Sweep {
                topic: NO_TOPIC.into(),
                log_index: u64::MAX,
                uncounted: None,
                task: SweepTask::DeletedRooms(Arc::default()),
            });
        }
    }

    /// Closes the deleted rooms after the one named `after`, and moves `after` along. Returns false if `work` has run
    /// out first.
    pub(in crate::apply) fn close_deleted_rooms(
        &mut self,
        after: &mut Arc<str>,
        work: &mut WorkBudget,
    ) -> bool {
        loop {
            let Some(name) = self.rooms.after(after).next().map(|(name, _)| name.clone()) else {
                return true;
            };
            if !work.try_spend(ROW_COST) {
                return false;
            }
            if self.topics.existing(&name).is_none() {
                self.rooms.close(&name);
            }
            *after = name;
        }
    }

    pub(crate) fn check_rooms(&self) -> CheckResult {
        self.rooms.check(&self.topics)?;
        if !self.format.at_least(HISTORY_FORMAT) || self.sweeps.tasks_of(NO_TOPIC).next().is_some() {
            return Ok(());
        }
        let mut names = self.rooms.after("").map(|(name, _)| name);
        names.try_for_each(|name| Invariant::Rooms.require(self.topics.existing(name).is_some(), &[name]))
    }
}
