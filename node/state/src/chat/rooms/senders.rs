//! Learns who has sent the messages that a room had before its first participant, such as those of a restore.
//!
//! The state did not note these senders, and `apply` reads no old record. So the first erasure *surveys* them.

use std::{ops::RangeInclusive, sync::Arc};

use super::Rooms;
use crate::{Topic, chat::participant::Sent};

impl Rooms {
    /// Returns the offsets of a room whose senders are unknown. `topic` is its topic.
    pub fn unsurveyed(&self, name: &str, topic: &Topic) -> Option<RangeInclusive<u64>> {
        let last = self.get(name)?.untracked_end.unwrap_or(topic.high_watermark);
        let first = self.surveyed.get(name).map_or(1, |last| last + 1);
        (first.max(topic.log_start_offset) <= last).then_some(first..=last)
    }

    /// Notes the senders of the messages up to the offset `last`. The offsets of unknown senders end at `end`.
    pub(crate) fn survey(&mut self, room: &Arc<str>, people: &[Arc<str>], last: u64, end: u64) {
        for person in people {
            let widened = |sent: Sent| Sent::any_up_to(sent.last.max(end));
            let in_room = self.edit_row(room, person, |row| {
                row.participant.sent = widened(row.participant.sent);
            });
            if in_room.is_none() {
                let sent = self.former.remove(room, person).unwrap_or_default();
                self.former.insert(room, person, widened(sent));
            }
        }
        // The state notes later senders, so that the survey has an end.
        self.edit(room, |room| room.untracked_end = Some(end));
        self.surveyed.insert(room.clone(), last);
    }
}
