//! Derives a participant's row of the list from the room and the participant.
//!
//! A message changes no row but its sender's. A node describes the room once, and each gateway computes the rows of its
//! own users. A node's lists use the same code, so they agree with the news.

use std::sync::Arc;

use crate::{
    chat::{
        conversation::{Conversation, LastMessage},
        grant::{Access, Grant, History, Right},
    },
    codec::Compact,
    wire,
};

/// The first offset of a range, and the offset after it.
type Run = (u64, u64);

/// A participant's row of the state, as far as others need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participation {
    pub grant: Grant,
    pub joined_after: u64,
    pub read: u64,
    /// The person's own messages after `read`, without the quiet ones.
    pub own: Vec<Run>,
}

impl Participation {
    pub fn access(&self) -> Access {
        self.grant.access(self.joined_after)
    }
}

impl Grant {
    pub fn access(self, joined_after: u64) -> Access {
        let sees_all = self.history == History::All && self.allow.has(Right::History);
        Access::Participant {
            allow: self.allow,
            floor: if sees_all { 0 } else { joined_after },
        }
    }
}

/// The messages of a room that can be unread: those that are stored and not quiet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// All such messages from the offset `covered` on, newest first.
    pub runs: Vec<Run>,
    pub covered: u64,
    /// How many such messages lie below `covered`.
    pub older: u64,
}

impl Tally {
    /// Counts a participant's unread messages up to the offset `last`. The count can be too high if the marker lies
    /// among the older messages.
    pub fn unread(&self, row: &Participation, last: u64) -> u64 {
        let overlap = |one: Run, other: Run| one.1.min(other.1).saturating_sub(one.0.max(other.0));
        let of_others = |run: Run| {
            let run = (run.0.max(row.read + 1), run.1.min(last + 1));
            overlap(run, run) - row.own.iter().map(|own| overlap(*own, run)).sum::<u64>()
        };
        let later = self.runs.iter().take_while(|run| run.1 > row.read + 1);
        later.map(|run| of_others(*run)).sum::<u64>() + self.older.min(of_others((0, self.covered)))
    }
}

/// A room as it was when it ended at `high_watermark`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomSummary {
    pub topic: Arc<str>,
    pub high_watermark: u64,
    pub participants: u64,
    pub tally: Tally,
    pub last: Option<LastMessage>,
}

impl RoomSummary {
    /// Returns the room as a participant sees it.
    pub fn for_participant(&self, row: &Participation) -> Conversation {
        let is_visible =
            |last: &&LastMessage| last.offset > row.access().floor() && row.grant.allow.has(Right::History);
        Conversation {
            topic: self.topic.to_string(),
            high_watermark: self.high_watermark.max(row.read),
            read: row.read,
            unread: self.tally.unread(row, self.high_watermark),
            last: self.last.as_ref().filter(is_visible).cloned(),
            room: true,
            participants: Some(self.participants),
            allow: Some(row.grant.allow),
            ..Conversation::default()
        }
    }
}

wire! { Compact:
    struct Participation { grant, joined_after, read, own }
    struct Tally { runs, covered, older }
    struct RoomSummary { topic, high_watermark, participants, tally, last }
}
