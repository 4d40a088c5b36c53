//! Applies changes of rooms and blocks, and moves the positions of the queues that announce messages.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        conversation::{HEADER_SENDER, check_person, people_of, topic_of},
        labels::Settings,
        op::{ChatChange, ChatOp, ChatOutcome, ChatRefusal, HEADER_QUIET, MAX_APP_QUEUES},
        rooms::{Grant, MAX_BLOCKS_OF_PERSON, MAX_PARTICIPANTS, MAX_ROOMS_OF_PERSON, RoomChange, RoomEvent},
    },
    jobs::QUEUE_GROUP,
    record::Record,
    rpc::PublishOutcome,
    stream_op::StreamOp,
};

use crate::{Command, State, Topic, format_refusal, mutant};

/// Rooms, participants and blocks may have 1/n of the records that the cluster tracks. This is n.
const SHARE_OF_TRACKED: u64 = 4;

pub(super) type Changed = Result<bool, PublishOutcome>;

pub(super) fn require(holds: bool, refusal: ChatRefusal) -> Result<(), PublishOutcome> {
    holds
        .then_some(())
        .ok_or(PublishOutcome::Chat(ChatOutcome::Refused(refusal)))
}

impl State {
    /// Returns the [`crate::Rooms::row_count`] at which further rooms, participants and blocks are refused.
    pub fn max_room_rows(&self) -> u64 {
        self.cluster_limits().tracked_records.div_ceil(SHARE_OF_TRACKED)
    }

    pub(super) fn has_space_for_rows(&self, count: u64) -> bool {
        count == 0 || self.rooms.row_count() + count <= self.max_room_rows()
    }

    pub(in crate::apply) fn note_room_change(&mut self, topic: &Arc<str>, change: RoomChange) {
        self.room_events.push(RoomEvent {
            log_index: self.now().log_index,
            topic: topic.clone(),
            end: self.topics.high_watermark(topic),
            change,
        });
    }

    /// Returns whether `record` would make a room a queue or a stream.
    pub(in crate::apply) fn misuses_room(&self, record: &Record) -> bool {
        let is_other_use = match Command::classify(record) {
            Command::Work(op) => op.group == QUEUE_GROUP,
            Command::Group(op) => op.group == QUEUE_GROUP,
            Command::Stream(op) => matches!(op, StreamOp::Define { .. }),
            _ => false,
        };
        is_other_use && self.rooms.is_room(&record.topic) && !self.is_queue(&record.topic)
    }

    pub(in crate::apply) fn apply_chat_change(
        &mut self,
        record: &Record,
        change: &ChatChange,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let name = &record.topic;
        let changed = match change {
            ChatChange::Join { person, grant } => self.join_room(name, person, *grant),
            ChatChange::Leave { person } => Ok(self.leave_room(name, person)),
            ChatChange::Block {
                blocker,
                blocked,
                holds,
            } => self
                .check_block(blocker, blocked, *holds)
                .map(|()| self.set_block(blocker, blocked, *holds)),
            ChatChange::Erase { person } => return PublishOutcome::Chat(self.erase_rows(person)),
            ChatChange::Wiped {
                person,
                below,
                created,
            } => {
                let is_same = self
                    .topics
                    .existing(name)
                    .is_some_and(|topic| topic.created_index == *created && self.rooms.get(name).is_some());
                if is_same {
                    self.rooms.forget_messages(name, person, *below);
                    let last = below.saturating_sub(1).min(self.topics.high_watermark(name));
                    self.rooms
                        .edit(name, |room| room.wiped_end = room.wiped_end.max(last));
                }
                Ok(is_same)
            }
            ChatChange::BeginAnnouncing => self.begin_announcing(name),
            ChatChange::Pass(advance) => {
                let is_due = self.app_queues.is_at(name, advance, &self.topics);
                if is_due {
                    self.app_queues.advance(name, advance, &self.topics);
                }
                Ok(is_due)
            }
        };
        changed.map_or_else(
            |refusal| refusal,
            |has_changed| PublishOutcome::Chat(ChatOutcome::Changed(has_changed)),
        )
    }

    fn join_room(&mut self, name: &Arc<str>, person: &Arc<str>, grant: Grant) -> Changed {
        if self.sweeps.is_deleting(name) || self.restores.is_restoring(name) {
            return Err(PublishOutcome::TopicBusy);
        }
        let (now, is_new) = (self.now(), self.rooms.get(name).is_none());
        let earlier = self.rooms.rows.get(name, person).map(|row| row.grant);
        if earlier == Some(grant) {
            return Ok(false);
        } else if earlier.is_some() {
            self.rooms.edit_row(name, person, |row| row.grant = grant);
        } else {
            self.check_join(name, person)?;
            self.topics.edit_or_create(name, now, Topic::keep_history);
            self.rooms.join(
                name,
                person,
                grant,
                (self.topics.high_watermark(name), now.log_index),
            );
        }
        if is_new || earlier.is_some() {
            self.rooms.edit(name, |room| room.access_index = now.log_index);
        }
        if let Some(row) = self.rooms.participation(name, person) {
            self.note_room_change(
                name,
                RoomChange::Joined {
                    person: person.clone(),
                    row,
                },
            );
        }
        if is_new {
            self.note_room_change(name, RoomChange::Founded);
        }
        Ok(true)
    }

    pub(super) fn check_join(&self, name: &str, person: &str) -> Result<(), PublishOutcome> {
        require(self.can_be_chat(name), ChatRefusal::CannotBeRoom)?;
        let size = self.rooms.get(name).map(|room| room.participants);
        require(size < Some(MAX_PARTICIPANTS), ChatRefusal::TooManyParticipants)?;
        require(
            self.rooms.rows.count_with_second(person) < MAX_ROOMS_OF_PERSON,
            ChatRefusal::TooManyRooms,
        )?;
        let new_rows = u64::from(size.is_none()) + u64::from(self.rooms.former.get(name, person).is_none());
        self.check_room(name, new_rows)
    }

    fn can_be_chat(&self, name: &str) -> bool {
        !self.is_queue(name) && self.streams.get(name).is_none()
    }

    /// Checks that the topic can be a chat, and get `new_rows`.
    pub(super) fn check_room(&self, name: &str, new_rows: u64) -> Result<(), PublishOutcome> {
        require(self.can_be_chat(name), ChatRefusal::CannotBeRoom)?;
        require(self.has_space_for_rows(new_rows), ChatRefusal::TooManyRows)?;
        let fits = self.topics.existing(name).is_some()
            || (self.topics.len() as u64) < self.cluster_limits().topics && !self.has_too_many_untold_chats();
        fits.then_some(()).ok_or(PublishOutcome::TooManyTopics)
    }

    pub(super) fn leave_room(&mut self, name: &Arc<str>, person: &Arc<str>) -> bool {
        let has_left = self.rooms.leave(name, person, self.now().log_index);
        if has_left {
            self.set_settings(name, person, Settings::default());
            self.note_room_change(
                name,
                RoomChange::Left {
                    person: person.clone(),
                },
            );
        }
        has_left
    }

    fn check_block(&self, blocker: &str, other: &str, holds: bool) -> Result<(), PublishOutcome> {
        if !holds || self.rooms.blocks(blocker, other) {
            return Ok(());
        }
        require(
            self.rooms.blocks.count_with_second(blocker) < MAX_BLOCKS_OF_PERSON,
            ChatRefusal::TooManyBlocks,
        )?;
        // Users add blocks by themselves, and must not use up the rows that the backend needs for rooms.
        let is_within_share = self.rooms.block_count() < self.max_room_rows().div_ceil(2);
        require(
            is_within_share && self.has_space_for_rows(1),
            ChatRefusal::TooManyRows,
        )
    }

    fn set_block(&mut self, blocker: &Arc<str>, other: &Arc<str>, holds: bool) -> bool {
        let has_changed = self.rooms.set_block(blocker, other, holds, self.now().log_index);
        if has_changed && let Ok(topic) = topic_of(blocker, other) {
            let (blocker, other) = (blocker.clone(), other.clone());
            self.note_room_change(
                &topic.into(),
                RoomChange::Block {
                    blocker,
                    blocked: other,
                    holds,
                },
            );
        }
        has_changed
    }

    /// Removes as many of a person's rows as one request may.
    fn erase_rows(&mut self, person: &Arc<str>) -> ChatOutcome {
        let most = if mutant::has_tiny_steps() { 1 } else { 256 };
        let rooms: Vec<_> = self.rooms.of_person(person, None).take(most).cloned().collect();
        let own = (self.rooms.blocks.with_second(person, None)).map(|other| (person.clone(), other.clone()));
        let against =
            (self.rooms.blocks.with_first(person, None)).map(|(other, _)| (other.clone(), person.clone()));
        let blocks: Vec<_> = own.chain(against).take(most).collect();
        for room in &rooms {
            self.leave_room(room, person);
        }
        let chats: Vec<_> = self
            .rooms
            .settings
            .with_second(person, None)
            .take(most)
            .cloned()
            .collect();
        for chat in &chats {
            self.set_settings(chat, person, Settings::default());
        }
        for (blocker, other) in &blocks {
            self.set_block(blocker, other, false);
        }
        ChatOutcome::Erased {
            rooms: rooms.len() as u64,
            blocks: blocks.len() as u64,
        }
    }

    pub(super) fn begin_announcing(&mut self, queue: &Arc<str>) -> Changed {
        if self.app_queues.contains(queue) {
            return Ok(false);
        } else if self.sweeps.is_deleting(queue) {
            return Err(PublishOutcome::TopicBusy);
        } else if !self.is_queue(queue) || self.topics.existing(queue).is_none() {
            return Err(PublishOutcome::NoSuchGroup);
        }
        require(
            self.app_queues.count() < MAX_APP_QUEUES,
            ChatRefusal::TooManyQueues,
        )?;
        self.app_queues.begin(queue, self.now().log_index);
        Ok(true)
    }

    /// Returns [`crate::Applied::shrunk_chats`].
    pub(crate) fn take_shrunk_chats(&mut self) -> Vec<(Arc<str>, u64)> {
        let mut names = std::mem::take(&mut self.topics.shrunk);
        names.retain(|name| self.is_chat(name) && self.topics.existing(name).is_some());
        names.sort_unstable();
        names.dedup();
        let with_end = |name: Arc<str>| {
            let end = self.topics.high_watermark(&name);
            (name, end)
        };
        names.into_iter().map(with_end).collect()
    }

    /// Does what must precede the storing of a message.
    pub(in crate::apply) fn before_chat_message(&mut self, record: &Record) {
        let name = &record.topic;
        self.reopen_room(name);
        self.delete_for_notice(record);
        let Some(room) = self.rooms.get(name) else { return };
        let is_quiet = record.header(HEADER_QUIET).is_some();
        let changes_quiet = is_quiet || room.quiet.listed_index.is_some();
        if self.topics.existing(name).and_then(Topic::settings).is_none() {
            self.topics.edit_or_create(name, self.now(), Topic::keep_history);
        }
        if let Some(topic) = self.topics.get(name).filter(|_| changes_quiet) {
            self.rooms.edit(name, |room| {
                room.quiet
                    .add(topic.high_watermark + 1, is_quiet, topic.last_log_index);
            });
        }
    }

    /// Does what follows from a message that was just stored at `offset`.
    pub(in crate::apply) fn after_chat_message(&mut self, record: &Record, offset: u64) {
        let (name, op) = (&record.topic, record.extras().chat_op.as_deref());
        self.after_job(record);
        let is_room = self.rooms.get(name).is_some();
        let is_imported = record.extras().is_of_chat_import();
        if self.app_queues.count() > 0
            && (is_room || people_of(name).is_some())
            && !is_imported
            && !matches!(op, Some(ChatOp::Announce(_)))
        {
            self.app_queues
                .add_message(name, offset, op.is_some_and(ChatOp::is_notice));
        }
        if is_room {
            let sender = record
                .header(HEADER_SENDER)
                .filter(|sender| check_person(sender).is_ok());
            if let Some(person) = sender.map(Arc::from)
                && self
                    .rooms
                    .edit_row(name, &person, |row| row.participant.sent.add(offset))
                    .is_none()
            {
                let may_add = self.has_space_for_rows(1);
                self.rooms.note_outside_message(name, &person, offset, may_add);
            }
            let change = RoomChange::Message {
                // The news also reach people from whom the target is hidden.
                sender: sender
                    .filter(|_| record.extras().amendment().is_none())
                    .map(str::to_owned),
                is_quiet: record.header(HEADER_QUIET).is_some(),
            };
            if !is_imported {
                self.note_room_change(name, change);
            }
        }
        self.move_senders_marker(record, offset);
    }
}
