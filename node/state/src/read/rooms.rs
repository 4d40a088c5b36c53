//! Describes rooms for lists and news.

use std::sync::Arc;

use wiber_protocol::rooms::{Right, RoomChange, RoomEvent, RoomSummary};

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

    /// Returns whether one of `events` may have changed the list of `person`.
    pub fn is_concerned(&self, person: &str, events: &[RoomEvent]) -> bool {
        events.iter().any(|event| match &event.change {
            RoomChange::Left { person: other } if **other == *person => true,
            RoomChange::Read { person: other, .. } => **other == *person,
            RoomChange::Block { blocker, blocked, .. } => **blocker == *person || **blocked == *person,
            _ => self.rooms.rows.get(&event.topic, person).is_some(),
        })
    }

    /// Returns the log index by which a person's list sorts a room, and whether the room has records after their marker.
    /// `None` if the person may not list the room.
    pub fn room_place(&self, name: &str, person: &str) -> Option<(u64, bool)> {
        let row = (self.rooms.rows.get(name, person)).filter(|row| row.grant.allow.has(Right::Subscribe))?;
        let (room, topic) = self.rooms.get(name).zip(self.topics.existing(name))?;
        let index = room.quiet.listed_index.unwrap_or(topic.last_log_index);
        Some((
            index.max(row.joined_index),
            row.participant.read < topic.high_watermark,
        ))
    }
}
