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

/// The state keeps this many runs of a topic's quiet messages, and of a person's own messages after their marker.
pub const MAX_RUNS: usize = 256;
/// A count of unread messages is exact up to this number. A higher one is at least this number.
pub const EXACT_UNREAD: u64 = 1_000;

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
    /// Returns the offset from which on `own` is known to be complete. The state merges older runs.
    pub fn own_complete_from(&self) -> u64 {
        let may_lack_runs = self.own.len() + 1 >= MAX_RUNS;
        self.own
            .first()
            .filter(|_| may_lack_runs)
            .map_or(0, |oldest| oldest.0)
    }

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
        let offsets = (row.read + 1, last + 1);
        let older = of_others(row, (offsets.0, offsets.1.min(self.covered)));
        self.count_in_runs(row, offsets) + self.older.min(older)
    }

    /// Counts the messages of other people after the offset `after` up to `last`. Fails with a lower bound if the runs
    /// do not reach back that far.
    pub fn count_after(&self, row: &Participation, after: u64, last: u64) -> Result<u64, u64> {
        let covered = if self.older == 0 { 0 } else { self.covered };
        let first = covered.max(row.own_complete_from()).max(after + 1);
        let count = self.count_in_runs(row, (first, last + 1));
        if first == after + 1 { Ok(count) } else { Err(count) }
    }

    fn count_in_runs(&self, row: &Participation, (first, end): Run) -> u64 {
        let later = self.runs.iter().take_while(|run| run.1 > first);
        later
            .map(|run| of_others(row, (run.0.max(first), run.1.min(end))))
            .sum()
    }
}

/// Counts the offsets of `run` that are not the participant's own messages.
fn of_others(row: &Participation, run: Run) -> u64 {
    let overlap = |other: Run| run.1.min(other.1).saturating_sub(run.0.max(other.0));
    overlap(run) - row.own.iter().map(|own| overlap(*own)).sum::<u64>()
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
