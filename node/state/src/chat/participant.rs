//! A participant: a person in a conversation or a room.
//!
//! A message changes only its sender's row. Unread messages are counted when somebody asks: they are the stored records
//! after the marker, without the topic's quiet offsets and the row's own offsets.

mod ranges;

use std::ops::Range;

use wiber_protocol::{codec::Compact, wire, wire_with};

pub(crate) use self::ranges::{CountBounds, Ranges};
use crate::mutant::{self, Mutant};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Participant {
    /// The read marker.
    pub read: u64,
    pub sent: Sent,
    /// `None` in the usual case, where the marker has passed all that the person has sent.
    own: Option<Box<OwnMessages>>,
}

/// All messages of a person lie in `first..=last`. `last` is 0 if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    pub first: u64,
    pub last: u64,
}

/// A person's messages after their marker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OwnMessages {
    ordinary: Ranges,
    quiet: Ranges,
}

/// The quiet messages of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quiet {
    pub offsets: Ranges,
    /// While the topic ends with quiet messages, the index of the log entry with the message before them. An import sets
    /// it, too.
    pub listed_index: Option<u64>,
}

wire! { Compact:
    struct Participant { read, sent, own }
    struct Sent { first, last }
    struct OwnMessages { ordinary, quiet }
    struct Quiet { offsets, listed_index }
}
wire_with! { Compact, Box<OwnMessages>, |own, out| wiber_protocol::put!(out, **own), |reader, what| reader.get(what).map(Box::new) }

impl Sent {
    /// For a person who may have sent any of the messages up to `last`.
    pub(crate) fn any_up_to(last: u64) -> Self {
        Self {
            first: last.min(1),
            last,
        }
    }

    pub(crate) fn add(&mut self, offset: u64) {
        if self.last == 0 {
            self.first = offset;
        }
        self.last = offset;
    }

    pub(crate) fn offsets(self) -> Range<u64> {
        self.first..self.last + 1
    }
}

impl Quiet {
    /// Notes the topic's newest message. `last_index` is the log entry of the message before it.
    pub(crate) fn add(&mut self, offset: u64, is_quiet: bool, last_index: u64) {
        self.listed_index = is_quiet.then(|| self.listed_index.unwrap_or(last_index));
        if is_quiet && !mutant::is_broken(Mutant::QuietCountsAsUnread) {
            self.offsets.push(offset);
        }
    }
}

impl Participant {
    pub(crate) fn new(read: u64, sent: Sent) -> Self {
        Self {
            read,
            sent,
            own: None,
        }
    }

    /// Moves the marker to `offset`, and then over the person's own messages. It never moves back.
    pub(crate) fn mark_read(&mut self, offset: u64) {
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

    /// Notes that the person has sent the topic's newest message, at `offset`, after reading up to `seen`.
    pub(crate) fn mark_sent(&mut self, offset: u64, seen: u64, is_quiet: bool) {
        if seen.max(self.read) + 1 >= offset {
            return self.mark_read(offset);
        }
        let own = self.own.get_or_insert_default();
        if is_quiet {
            &mut own.quiet
        } else {
            &mut own.ordinary
        }
        .push(offset);
        self.mark_read(seen);
    }

    /// Replaces the marker and the person's messages after it, in a topic whose newest offset is `end`.
    pub(crate) fn import(&mut self, read: u64, own: &[(u64, u64)], end: u64) {
        let read = read.min(end);
        *self = Self::new(read, self.sent);
        let mut next = read + 1;
        for &(first, after) in own {
            let offsets = first.max(next)..after.min(end + 1);
            if !offsets.is_empty() {
                next = offsets.end;
                self.own.get_or_insert_default().ordinary.push_range(offsets);
            }
        }
    }

    /// Returns the person's messages after the marker that are not quiet.
    pub(crate) fn own_messages(&self) -> Option<&Ranges> {
        self.own.as_ref().map(|own| &own.ordinary)
    }

    /// Returns whether the person can have sent a message at any of `offsets`, as far as the marker tells.
    pub(crate) fn may_have_sent(&self, offsets: &Range<u64>) -> bool {
        let is_own = |own: &OwnMessages| own.ordinary.may_overlap(offsets) || own.quiet.may_overlap(offsets);
        offsets.start <= self.read || self.own.as_deref().is_some_and(is_own)
    }

    pub(crate) fn range_count(&self) -> usize {
        self.own
            .as_ref()
            .map_or(0, |own| own.ordinary.len() + own.quiet.len())
    }

    pub(crate) fn is_consistent(&self, end: u64) -> bool {
        self.read <= end
            && [self.sent.first, self.sent.last, end].is_sorted()
            && (self.own.as_ref())
                .is_none_or(|own| own.ordinary.is_consistent(end) && own.quiet.is_consistent(end))
    }
}
