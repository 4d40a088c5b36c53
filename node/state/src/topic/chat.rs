//! The two [participants](crate::chat::participant) of a conversation, and what is unread in a conversation or a room.

use std::ops::Range;

use wiber_protocol::{
    chat::{
        conversation::{HEADER_SENDER, people_of},
        message::{AMENDMENTS_FORMAT, Event},
        op::{HEADER_QUIET, PARTICIPANTS_FORMAT},
        rooms::Tally,
    },
    codec::Compact,
    record::Record,
    wire,
};

use super::{Arrival, Topic};
use crate::{
    chat::participant::{Participant, Quiet, Ranges, Sent},
    now::Format,
};

/// A [`Tally`] describes at most this many stretches of the topic exactly, and counts the rest.
const MAX_TALLY_STEPS: usize = 1_024;

#[derive(Clone, Debug, Default)]
pub(super) struct Participants {
    /// By [side](wiber_protocol::chat::conversation::side_of).
    rows: [Participant; 2],
    /// Has the quiet messages that somebody has not read, and those at the topic's end.
    quiet: Quiet,
}

wire! { Compact: struct Participants { rows, quiet } }

impl Participants {
    pub(super) fn encoded_bytes(&self) -> usize {
        32 + 12 * (self.quiet.offsets.len() + self.rows.iter().map(Participant::range_count).sum::<usize>())
    }
}

impl Topic {
    /// Returns how far each side of a conversation has read. Markers that are still in the hidden topic are missing.
    pub fn markers(&self) -> [u64; 2] {
        (self.participants.as_ref()).map_or([0; 2], |all| all.rows.each_ref().map(|row| row.read))
    }

    /// Returns the row of one side of a conversation, and the quiet offsets that somebody has not read.
    pub(crate) fn participant(&self, side: usize) -> Option<(&Participant, &Ranges)> {
        self.participants
            .as_ref()
            .map(|all| (&all.rows[side], &all.quiet.offsets))
    }

    /// Describes the stored messages after the offset `after` that are not in `quiet`.
    pub(crate) fn tally(&self, quiet: &Ranges, after: u64) -> Tally {
        let mut tally = Tally {
            covered: self.high_watermark + 1,
            ..Tally::default()
        };
        let mut skipped = quiet.exact().rev().peekable();
        let mut visited = 0;
        for _ in 0..MAX_TALLY_STEPS {
            let Some(mut stored) = self
                .stored_range_before(tally.covered)
                .filter(|stored| stored.end > after + 1)
            else {
                tally.covered = 0;
                return tally;
            };
            if stored.end <= quiet.exact_from() {
                break;
            }
            while skipped.next_if(|run| run.start >= stored.end).is_some() {}
            let (start, is_counted) = match skipped.peek() {
                Some(run) if run.end >= stored.end => (run.start, false),
                run => (run.map_or(quiet.exact_from(), |run| run.end), true),
            };
            stored.start = stored.start.max(start);
            match tally.runs.last_mut() {
                _ if !is_counted => {}
                Some(newer) if newer.0 == stored.end => newer.0 = stored.start,
                _ => tally.runs.push((stored.start, stored.end)),
            }
            (tally.covered, visited) = (stored.start, visited + stored.end - stored.start);
        }
        let older_quiet = quiet.count(&(0..tally.covered), |part| self.count(part));
        tally.older = self.records() - visited - older_quiet.least;
        tally
    }

    /// Returns the offset of a conversation's newest stored message that is not known to be quiet. It can be a quiet one
    /// only if later messages were deleted.
    pub fn last_line(&self) -> Option<u64> {
        match &self.participants {
            Some(all) => self.last_line_before(u64::MAX, &all.quiet.offsets),
            None => self.previous_stored(u64::MAX),
        }
    }

    pub(crate) fn last_line_before(&self, before: u64, quiet: &Ranges) -> Option<u64> {
        let mut last = self.previous_stored(before)?;
        while let Some(run) = quiet.around(last) {
            last = self.previous_stored(run.start)?;
        }
        Some(last)
    }

    /// Returns the offsets at which a person may have sent messages. `side` is `None` for somebody without a row.
    pub(crate) fn offsets_sent_by(&self, side: Option<usize>) -> Range<u64> {
        match self.participants.as_ref().zip(side) {
            Some((all, side)) => all.rows[side].sent.offsets(),
            None => 1..self.high_watermark + 1,
        }
    }

    /// Returns the log index by which lists sort the conversation.
    pub(crate) fn listed_index(&self) -> u64 {
        (self.participants.as_ref().and_then(|all| all.quiet.listed_index)).unwrap_or(self.last_log_index)
    }

    /// Sorts a conversation as if its last message lay in the log entry `log_index`.
    pub(crate) fn list_at(&mut self, log_index: u64) {
        self.participants_mut().quiet.listed_index = Some(log_index);
    }

    pub(crate) fn participant_count(&self) -> u64 {
        self.participants.as_ref().map_or(0, |all| all.rows.len() as u64)
    }

    fn participants_mut(&mut self) -> &mut Participants {
        // Either person may have sent the messages from before the rows, and those of a deleted conversation.
        let earlier = Sent::any_up_to(self.high_watermark);
        self.participants.get_or_insert_with(|| {
            Box::new(Participants {
                rows: [0, 1].map(|_| Participant::new(0, earlier)),
                quiet: Quiet::default(),
            })
        })
    }

    /// Like [`Self::add`]. From log format 7 on, a conversation also notes the sender, and whether the message is quiet.
    /// Edits and reactions are noted in every kind of topic.
    pub(crate) fn add_in_format(&mut self, record: &Record, arrival: Arrival, format: Format) -> bool {
        if format.at_least(PARTICIPANTS_FORMAT)
            && let Some(people) = people_of(&record.topic)
        {
            let (offset, last_index) = (self.high_watermark + 1, self.last_log_index);
            let (all, sender) = (self.participants_mut(), record.header(HEADER_SENDER));
            if let Some(side) = people.iter().position(|person| Some(&**person) == sender) {
                all.rows[side].sent.add(offset);
            }
            all.quiet
                .add(offset, record.header(HEADER_QUIET).is_some(), last_index);
        }
        let extras = record.extras();
        if (extras.amendment().is_some()
            || extras.is_of_chat_import()
            || extras.restored.is_some() && format.at_least(AMENDMENTS_FORMAT))
            && let Some(event) = Event::of(record)
            && event
                .amended()
                .is_some_and(|target| target <= self.high_watermark)
        {
            self.add_amendment(event);
        }
        self.add(record, arrival)
    }

    /// Changes the row of one side. `change` also gets the topic's newest offset.
    pub(crate) fn edit_participant(&mut self, side: usize, change: impl FnOnce(&mut Participant, u64)) {
        let (end, all) = (self.high_watermark, self.participants_mut());
        change(&mut all.rows[side], end);
        let first_unread = all.rows[0].read.min(all.rows[1].read) + 1;
        all.quiet.offsets.forget_below(first_unread.min(end));
    }

    pub(super) fn has_consistent_participants(&self) -> bool {
        let end = self.high_watermark;
        self.participants.as_ref().is_none_or(|all| {
            self.exists()
                && all.quiet.offsets.is_consistent(end)
                && all.rows.iter().all(|row| row.is_consistent(end))
        })
    }
}
