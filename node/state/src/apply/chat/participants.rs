//! Applies what people do in conversations and rooms: sending, and moving read markers.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use wiber_protocol::{
    chat::{
        conversation::{HEADER_SENDER, people_of, side_of},
        op::{ChatOp, ChatOutcome, HEADER_QUIET, Seen},
        people::{News, NewsKind},
        rooms::{Right, RoomChange},
    },
    jobs::QUEUE_GROUP,
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    Command, Key, State, Topic,
    chat::participant::Participant,
    format_refusal,
    mutant::{self, Mutant},
};

impl State {
    /// Returns whether a topic is a queue, and so is closed to an application's users.
    pub fn is_queue(&self, topic: &str) -> bool {
        !self.consumers.is_empty() && self.consumers.get(&Key::queue(topic)).is_some()
            || !self.groups.is_empty() && self.groups.get(topic, QUEUE_GROUP).is_some()
    }

    pub fn queue_names(&self) -> Vec<Arc<str>> {
        let keys = self.consumers.starting_at(Bound::Unbounded).map(|(key, _)| key);
        let old = self.groups.iter().filter(|(_, group, _)| *group == QUEUE_GROUP);
        keys.filter(|key| key.is_queue())
            .map(|key| key.topic.clone())
            .chain(old.map(|(topic, ..)| topic.into()))
            .collect()
    }

    /// Returns whether a message of `person` may have been deleted from these offsets without a notice.
    pub fn may_have_lost_messages(&self, name: &str, person: &str, offsets: Range<u64>) -> bool {
        let Some(topic) = self.topics.get(name) else {
            return false;
        };
        // A conversation's rows know nothing of an earlier one of the same name.
        let knows_all = topic.generation() == 0 || self.rooms.is_room(name);
        // A row that an upgrade or a restore has made has no marker yet, and begins at the first offset.
        let row = self
            .participant(name, person)
            .filter(|(row, _)| knows_all && (row.read > 0 || row.sent.first > 1));
        let trimmed = offsets.start..offsets.end.min(topic.log_start_offset);
        // Other topics delete a message without a key or a time to live only from their start.
        let deletes_anywhere = topic.deletes_done() || self.streams.get(name).is_some();
        !trimmed.is_empty() && row.is_none_or(|(row, _)| row.may_have_sent(&trimmed))
            || deletes_anywhere && topic.count(offsets.clone()) < offsets.end - offsets.start
    }

    /// Returns the offsets at which a person may have sent records. An empty name stands for the backend.
    pub fn offsets_sent_by(&self, name: &str, person: &str) -> Range<u64> {
        let in_room = self
            .rooms
            .offsets_sent_by(name, person)
            .filter(|_| !person.is_empty());
        let elsewhere = || Some(self.topics.get(name)?.offsets_sent_by(side_of(name, person)));
        in_room.or_else(elsewhere).unwrap_or(0..0)
    }

    /// Refuses the record of a person who may not write, and a record with `seen` that could be a repeat although the
    /// dedup window lacks its id. Also refuses a second job for a message.
    pub(in crate::apply) fn send_refusal(
        &self,
        record: &Record,
        topic: Option<&Topic>,
    ) -> Option<PublishOutcome> {
        let extras = record.extras();
        let refusal = match extras.chat_op.as_deref()? {
            _ if Command::classify(record) != Command::Publish => return None,
            ChatOp::Amend(check) => self.amendment_refusal(record, check),
            ChatOp::Send { is_user, .. } => {
                let access = self.rooms.access(&record.topic, record.header(HEADER_SENDER)?);
                let may_write =
                    access.permits(Right::Publish, true) || mutant::is_broken(Mutant::RightCheckedOnlyByNode);
                (!may_write || *is_user && self.is_queue(&record.topic)).then_some(ChatOutcome::Denied)
            }
            ChatOp::Announce(advance) => (!self.app_queues.is_at(&record.topic, advance, &self.topics))
                .then_some(ChatOutcome::Outdated),
            _ => None,
        };
        let is_outdated = || {
            extras
                .seen()
                .is_some_and(|seen| self.is_search_outdated(record, seen, topic))
        };
        (refusal.or_else(|| is_outdated().then_some(ChatOutcome::Outdated))).map(PublishOutcome::Chat)
    }

    fn is_search_outdated(&self, record: &Record, seen: Seen, topic: Option<&Topic>) -> bool {
        let person = record.header(HEADER_SENDER).unwrap_or_default();
        let is_replaced = seen.created.is_some() && seen.created != topic.map(|topic| topic.created_index);
        let has_unsearched = self.offsets_sent_by(&record.topic, person).end > seen.searched + 1;
        // After a topic is deleted, the dedup window no longer finds its earlier ids.
        let may_be_deleted =
            topic.is_some_and(|topic| topic.generation() > 0 && topic.log_start_offset > seen.searched + 1);
        let is_covered =
            !may_be_deleted && self.ids.window.is_complete_since(seen.searched_ms, self.clock_ms);
        (is_replaced || has_unsearched && !is_covered) && !mutant::is_broken(Mutant::OutdatedSearchTrusted)
    }

    /// Moves the sender's marker, if `record`, which was just stored at `offset`, asks for that.
    pub(in crate::apply) fn move_senders_marker(&mut self, record: &Record, offset: u64) {
        if let Some(ChatOp::Send { seen, .. }) = record.extras().chat_op.as_deref()
            && let Some(person) = record.header(HEADER_SENDER)
        {
            let seen = seen.filter(|_| !mutant::is_broken(Mutant::SendIgnoresSeen));
            let (seen, is_quiet) = (
                seen.map_or(offset, |seen| seen.offset),
                record.header(HEADER_QUIET).is_some(),
            );
            self.move_marker(&record.topic, person, |row, _| {
                row.mark_sent(offset, seen, is_quiet);
            });
        }
    }

    pub(in crate::apply) fn apply_mark(&mut self, record: &Record, op: &ChatOp) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let name = &record.topic;
        let Some(current) = self.topics.existing(name).map(|topic| topic.created_index) else {
            return PublishOutcome::Chat(ChatOutcome::Read(0));
        };
        PublishOutcome::Chat(match *op {
            ChatOp::Read { created, .. } if created.is_some_and(|index| index != current) => {
                ChatOutcome::Outdated
            }
            ChatOp::Read {
                ref person, offset, ..
            } => {
                let may_read = self.rooms.access(name, person).permits(Right::Subscribe, true);
                let read = may_read
                    .then(|| self.move_marker(name, person, |row, end| row.mark_read(offset.min(end))));
                read.map_or(ChatOutcome::Denied, ChatOutcome::Read)
            }
            ChatOp::Adopt {
                side,
                record,
                read,
                created,
            } => {
                if self.take_old_marker(name, side.into(), record) && created == current {
                    let offset = self.topics.edit(name, 0, |topic| {
                        topic.edit_participant(side.into(), |row, end| row.mark_read(read.min(end)));
                        topic.markers()[usize::from(side)]
                    });
                    // The person has sent a message since the switch, and its news has waited for this moment.
                    if let Some(people) = people_of(name).filter(|_| offset > read) {
                        self.note_moved_marker(name, &people[usize::from(side)], offset);
                    }
                }
                ChatOutcome::Read(read)
            }
            _ => unreachable!("only markers are a `Command::Mark`"),
        })
    }

    /// Runs `change` on the row of `person` and the newest offset of an existing topic. Returns that person's marker.
    fn move_marker(
        &mut self,
        name: &Arc<str>,
        person: &str,
        change: impl FnOnce(&mut Participant, u64),
    ) -> u64 {
        if let Some(before) = self.rooms.participation(name, person) {
            let (person, end) = (Arc::from(person), self.topics.high_watermark(name));
            let row = self.rooms.edit_row(name, &person, |row| {
                change(&mut row.participant, end);
                row.participation()
            });
            let read = row.as_ref().map_or(0, |row| row.read);
            if let Some(row) = row.filter(|row| *row != before) {
                self.note_room_change(name, RoomChange::Read { person, row });
            }
            return read;
        }
        let Some(side) = side_of(name, person) else {
            return 0;
        };
        let (before, offset) = self.topics.edit(name, 0, |topic| {
            let before = topic.markers()[side];
            topic.edit_participant(side, change);
            (before, topic.markers()[side])
        });
        // A marker in the hidden topic could be higher, and news must not go back.
        if offset > before && self.old_marker(name, side).is_none() {
            self.note_moved_marker(name, person, offset);
        }
        offset
    }

    fn note_moved_marker(&mut self, name: &str, person: &str, offset: u64) {
        self.moved_markers.push(News {
            kind: NewsKind::Read,
            channel: name.to_owned(),
            offset,
            user: Some(person.to_owned()),
        });
    }
}
