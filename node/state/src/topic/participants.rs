//! The participants of a conversation, and what is unread for them.
//!
//! A message changes only its sender's row. Unread messages are counted when somebody asks: they are the stored records
//! after the marker, without the topic's quiet offsets and the row's own offsets.

mod ranges;

use std::ops::Range;

use wiber_protocol::{
    chat_op::{HEADER_QUIET, PARTICIPANTS_FORMAT},
    codec::Compact,
    conversation::{HEADER_SENDER, people_of},
    record::Record,
    wire, wire_with,
};

use self::ranges::Ranges;
use super::{Arrival, Topic};
use crate::{
    mutant::{self, Mutant},
    now::Format,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Participants {
    /// By [side](wiber_protocol::conversation::side_of).
    rows: [Participant; 2],
    /// The quiet messages that somebody has not read, and those at the topic's end.
    quiet: Ranges,
    /// While the topic ends with quiet messages, the index of the log entry with the message before them.
    listed_index: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct Participant {
    /// The read marker.
    read: u64,
    /// All messages of the person lie in `first_sent..=last_sent`. `last_sent` is 0 if there is none.
    first_sent: u64,
    last_sent: u64,
    /// `None` in the usual case, where the marker has passed all that the person has sent.
    own: Option<Box<OwnMessages>>,
}

/// A person's messages after their marker.
#[derive(Clone, Debug, Default)]
struct OwnMessages {
    ordinary: Ranges,
    quiet: Ranges,
}

wire! { Compact:
    struct Participants { rows, quiet, listed_index }
    struct Participant { read, first_sent, last_sent, own }
    struct OwnMessages { ordinary, quiet }
}
wire_with! { Compact, Box<OwnMessages>, |own, out| wiber_protocol::put!(out, **own), |reader, what| reader.get(what).map(Box::new) }

impl Participant {
    /// Moves the marker to `offset`, and then over the person's own messages.
    fn advance(&mut self, offset: u64) {
        if offset > self.read || mutant::is_broken(Mutant::MarkerMovesBack) {
            self.read = offset;
        }
        let Some(own) = &mut self.own else { return };
        while let Some(run) = (own.ordinary.around(self.read + 1)).or_else(|| own.quiet.around(self.read + 1))
        {
            self.read = run.end - 1;
        }
        own.ordinary.forget_below(self.read + 1);
        own.quiet.forget_below(self.read + 1);
        self.own.take_if(|own| own.ordinary.len() + own.quiet.len() == 0);
    }
}

impl Participants {
    fn all_ranges(&self) -> impl Iterator<Item = &Ranges> {
        let own = self.rows.iter().filter_map(|row| row.own.as_deref());
        own.flat_map(|own| [&own.ordinary, &own.quiet])
            .chain([&self.quiet])
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        32 + 12 * self.all_ranges().map(Ranges::len).sum::<usize>()
    }
}

impl Topic {
    /// Returns how far each side of a conversation has read. Markers that are still in the hidden topic are missing.
    pub fn markers(&self) -> [u64; 2] {
        (self.participants.as_ref()).map_or([0; 2], |all| all.rows.each_ref().map(|row| row.read))
    }

    /// Counts the messages after the offset `read` that are unread for one side.
    pub fn unread(&self, side: usize, read: u64) -> u64 {
        let skipped = self.participants.as_ref().map_or(0, |all| {
            let own = all.rows[side].own.as_ref().map(|own| &own.ordinary);
            let sets = own.into_iter().chain([&all.quiet]);
            sets.map(|set| set.count_from(read + 1, |range| self.count(range)))
                .sum()
        });
        self.count(read + 1..u64::MAX) - skipped
    }

    /// Returns the offset of the newest stored message that is not known to be quiet. It can be a quiet one only if
    /// later messages were deleted.
    pub fn last_line(&self) -> Option<u64> {
        let mut last = self.previous_stored(u64::MAX)?;
        while let Some(quiet) = self.participants.as_ref().and_then(|all| all.quiet.around(last)) {
            last = self.previous_stored(quiet.start)?;
        }
        Some(last)
    }

    /// Returns the offsets at which a person may have sent messages. `side` is `None` for somebody without a row.
    pub fn offsets_sent_by(&self, side: Option<usize>) -> Range<u64> {
        match self.participants.as_ref().zip(side) {
            Some((all, side)) => all.rows[side].first_sent..all.rows[side].last_sent + 1,
            None => 1..self.high_watermark + 1,
        }
    }

    /// Returns the log index by which lists sort the conversation.
    pub(crate) fn listed_index(&self) -> u64 {
        (self.participants.as_ref().and_then(|all| all.listed_index)).unwrap_or(self.last_log_index)
    }

    pub(crate) fn participant_count(&self) -> u64 {
        self.participants.as_ref().map_or(0, |all| all.rows.len() as u64)
    }

    fn participants_mut(&mut self) -> &mut Participants {
        // Either person may have sent the messages from before the rows, and those of a deleted conversation.
        let earlier = self.offsets_sent_by(None);
        self.participants.get_or_insert_with(|| {
            let mut all = Box::<Participants>::default();
            for row in all.rows.iter_mut().filter(|_| !earlier.is_empty()) {
                (row.first_sent, row.last_sent) = (earlier.start, earlier.end - 1);
            }
            all
        })
    }

    /// Like [`Self::add`]. From log format 7 on, a conversation also notes the sender, and whether the message is quiet.
    pub(crate) fn add_in_format(&mut self, record: &Record, arrival: Arrival, format: Format) -> bool {
        if format.at_least(PARTICIPANTS_FORMAT)
            && let Some(people) = people_of(&record.topic)
        {
            let (offset, listed_index) = (self.high_watermark + 1, self.listed_index());
            let (all, sender) = (self.participants_mut(), record.header(HEADER_SENDER));
            if let Some(side) = people.iter().position(|person| Some(&**person) == sender) {
                let row = &mut all.rows[side];
                if row.last_sent == 0 {
                    row.first_sent = offset;
                }
                row.last_sent = offset;
            }
            all.listed_index = record.header(HEADER_QUIET).map(|_| listed_index);
            if all.listed_index.is_some() && !mutant::is_broken(Mutant::QuietCountsAsUnread) {
                all.quiet.push(offset);
            }
        }
        self.add(record, arrival)
    }

    /// Notes that one side has sent the newest message after reading up to `seen`.
    pub(crate) fn mark_sent(&mut self, side: usize, seen: u64, is_quiet: bool) {
        let (offset, row) = (self.high_watermark, &mut self.participants_mut().rows[side]);
        if seen.max(row.read) + 1 >= offset {
            return self.mark_read(side, offset);
        }
        let own = row.own.get_or_insert_default();
        if is_quiet {
            &mut own.quiet
        } else {
            &mut own.ordinary
        }
        .push(offset);
        self.mark_read(side, seen);
    }

    /// Moves the marker of one side. It never moves back, or past the end.
    pub(crate) fn mark_read(&mut self, side: usize, offset: u64) {
        let (end, all) = (self.high_watermark, self.participants_mut());
        all.rows[side].advance(offset.min(end));
        let first_unread = all.rows[0].read.min(all.rows[1].read) + 1;
        all.quiet.forget_below(first_unread.min(end));
    }

    pub(super) fn has_consistent_participants(&self) -> bool {
        let end = self.high_watermark;
        self.participants.as_ref().is_none_or(|all| {
            self.exists()
                && all.all_ranges().all(|set| set.is_consistent(end))
                && (all.rows.iter())
                    .all(|row| row.read <= end && [row.first_sent, row.last_sent, end].is_sorted())
        })
    }
}
