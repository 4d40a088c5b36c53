//! Counts a person's unread messages, as far as the state's bounded ranges can tell.

use wiber_protocol::chat::{conversation::side_of, rooms::EXACT_UNREAD};

use crate::{
    State,
    chat::participant::{CountBounds, Participant, Ranges},
    mutant::{self, Mutant},
};

/// The number of a person's unread messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    /// Exact, or at least [`EXACT_UNREAD`] if the exact number is.
    Known(u64),
    /// The locators must be searched.
    Unknown { at_most: u64 },
}

impl State {
    /// Returns a person's row in a conversation or a room, and the topic's quiet offsets.
    pub(crate) fn participant(&self, name: &str, person: &str) -> Option<(&Participant, &Ranges)> {
        match self.rooms.get(name) {
            Some(room) => Some((
                &self.rooms.rows.get(name, person)?.participant,
                &room.quiet.offsets,
            )),
            None => self.topics.existing(name)?.participant(side_of(name, person)?),
        }
    }

    /// Counts the messages after the marker `read` up to the offset `last`, without quiet ones and the person's own.
    pub fn unread(&self, name: &str, person: &str, read: u64, last: u64) -> Unread {
        let Some(topic) = self.topics.existing(name) else {
            return Unread::Known(0);
        };
        let offsets = read.saturating_add(1)..last.saturating_add(1);
        let stored = topic.count(offsets.clone());
        let Some((row, quiet)) = self.participant(name, person).filter(|_| stored > 0) else {
            return Unread::Known(stored);
        };
        // The state has forgotten the person's messages below their marker.
        if read < row.read {
            return Unread::Unknown { at_most: stored };
        }
        let sets = row.own_messages().into_iter().chain([quiet]);
        let skipped: CountBounds = sets
            .map(|set| set.count(&offsets, |part| topic.count(part)))
            .sum();
        let at_least = stored.saturating_sub(skipped.most);
        let at_most = stored - skipped.least;
        if at_least == at_most || at_least >= EXACT_UNREAD || mutant::is_broken(Mutant::UnreadEstimated) {
            Unread::Known(at_most)
        } else {
            Unread::Unknown { at_most }
        }
    }
}
