//! Describes rooms for lists and news.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::{
    chat::{
        conversation::people_of,
        message::Event,
        rooms::{Right, RoomChange, RoomEvent, RoomSummary},
    },
    record::Record,
};

use crate::State;

impl State {
    /// Describes a room up to the offset `end`, exactly enough for the markers from `read` on. Also returns the offset of
    /// its last line, which the summary still lacks. `None` if the topic is no room, or is deleted.
    pub fn room_summary(&self, name: &Arc<str>, read: u64, end: u64) -> Option<(RoomSummary, Option<u64>)> {
        let (room, topic) = self.rooms.get(name).zip(self.topics.existing(name))?;
        let high_watermark = end.min(topic.high_watermark);
        let summary = RoomSummary {
            topic: name.clone(),
            high_watermark,
            participants: room.participants,
            tally: topic.tally(&room.quiet.offsets, read),
            last: None,
        };
        Some((
            summary,
            topic.last_line_before(high_watermark + 1, &room.quiet.offsets),
        ))
    }

    /// Returns the offset of the last line of a conversation or a room.
    pub fn last_line(&self, name: &str) -> Option<u64> {
        let topic = self.topics.existing(name)?;
        match self.rooms.get(name) {
            Some(room) => topic.last_line_before(u64::MAX, &room.quiet.offsets),
            None => topic.last_line(),
        }
    }

    /// Returns whether a person has hidden their row of a chat since its last message.
    pub fn is_hidden_row(&self, name: &str, person: &str) -> bool {
        let settings = self.rooms.settings(name, person);
        settings.is_some_and(|settings| settings.is_hidden(self.last_line(name).unwrap_or(0)))
    }

    /// Returns the log index by which lists sort a chat, unless a person has joined it later.
    pub fn listed_index(&self, name: &str) -> Option<u64> {
        let in_room = self.rooms.get(name).and_then(|room| room.quiet.listed_index);
        Some(in_room.unwrap_or(self.topics.existing(name)?.listed_index()))
    }

    /// Returns whether a topic is a conversation or a room.
    pub fn is_chat(&self, name: &str) -> bool {
        self.rooms.is_room(name) || people_of(name).is_some() && !self.is_queue(name)
    }

    /// Returns whether `record` is an edit or a reaction whose message is gone. No read may return it.
    pub fn is_orphan(&self, record: &Record) -> bool {
        Event::of(record).is_some_and(|event| {
            self.topics
                .get(&record.topic)
                .is_some_and(|topic| topic.is_orphan(event))
        })
    }

    /// Returns [`wiber_protocol::line::RecordDetails::access_index`] for the records of a room.
    pub fn access_index(&self, name: &str) -> Option<u64> {
        match self.rooms.get(name) {
            Some(room) => Some(room.access_index),
            // The records may have been read just before the room was deleted.
            None => self.rooms.is_only_closed(name).then(|| self.next_index() - 1),
        }
    }

    /// Returns the people whose lists `events` may have changed. Rooms with more than `most` participants are returned by
    /// name instead, so that the work does not grow with their size.
    pub fn concerned_by(&self, events: &[RoomEvent], most: u64) -> (BTreeSet<Arc<str>>, Vec<Arc<str>>) {
        let (mut people, mut rooms) = (BTreeSet::new(), BTreeSet::new());
        for event in events {
            match &event.change {
                RoomChange::Read { person, .. } => _ = people.insert(person.clone()),
                RoomChange::Block { blocker, blocked, .. } => {
                    people.extend([blocker.clone(), blocked.clone()]);
                }
                RoomChange::Left { person } => {
                    people.insert(person.clone());
                    rooms.insert(&event.topic);
                }
                _ => _ = rooms.insert(&event.topic),
            }
        }
        let (large, small): (Vec<_>, Vec<_>) =
            (rooms.into_iter().cloned()).partition(|room| self.rooms.size_of(room) > Some(most));
        let rows = small
            .iter()
            .flat_map(|room| self.rooms.rows.with_first(room, None));
        people.extend(rows.map(|(person, _)| person.clone()));
        (people, large)
    }

    /// Returns the log index by which a person's list sorts a room, and whether its last line is after their marker.
    /// `None` if the person may not list the room.
    pub fn room_place(&self, name: &str, person: &str) -> Option<(u64, bool)> {
        let row = (self.rooms.rows.get(name, person)).filter(|row| row.grant.allow.has(Right::Subscribe))?;
        let (room, topic) = self.rooms.get(name).zip(self.topics.existing(name))?;
        let index = room.quiet.listed_index.unwrap_or(topic.last_log_index);
        Some((
            index.max(row.joined_index),
            topic.last_line_before(u64::MAX, &room.quiet.offsets) > Some(row.participant.read),
        ))
    }
}
