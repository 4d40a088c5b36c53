//! What is known about the cards of one queue as a whole.

use std::{ops::Range, sync::Arc};

use wiber_protocol::{
    codec::Compact,
    jobs::{JobState, QueueChanges},
    wire,
};

use super::card::{Card, Slot};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Register {
    pub queue: Arc<str>,
    pub dead_topic: Arc<str>,
    /// The records below this offset are older than the register. `apply` cannot read their ids, so their cards have none, and
    /// begin with their next attempt.
    pub first_offset: u64,
    /// The number for the next delayed job.
    pub next_delayed: u64,
    /// The number of jobs that were cancelled while they were delayed.
    pub cancelled_delayed: u64,
    /// The topic's first offset when its deletions were last followed.
    pub start: u64,
    /// The offset below which the queue was purged, and the replicated clock at that time.
    pub purged: (u64, u64),
    /// When a job was last removed early, by the replicated clock, and how long it had been kept.
    pub early: Option<(u64, u64)>,
    pub is_closed: bool,
    /// Whether the cards are still arriving from a backup. Until then, nothing finds or visits them.
    pub is_arriving: bool,
    /// The value that the code of a program has last declared for each setting.
    pub code: Arc<QueueChanges>,

    /// The cards from the first slot to below the second one must be compared with the topic and the group.
    pub unreviewed: Option<(Slot, Slot)>,
    /// The delayed messages behind this id may be older than the register, and then need cards.
    pub adopts_after: Option<Arc<str>>,
    /// Whether cards may still point to dead letters below the start of the dead-letter topic.
    pub has_lost_letters: bool,
}

wire! { Compact:
    struct Register {
        queue, dead_topic, first_offset, next_delayed, cancelled_delayed, start, purged, early, is_closed, is_arriving, code, unreviewed, adopts_after, has_lost_letters,
    }
}

impl Register {
    pub(crate) fn is_busy(&self) -> bool {
        self.unreviewed.is_some() || self.adopts_after.is_some() || self.has_lost_letters
    }

    /// Returns whether a purge has deleted this done job. A job that the purge has cancelled keeps its card, so that clients
    /// can see that.
    pub(crate) fn has_purged(&self, slot: Slot, card: &Card) -> bool {
        let (below, clock_ms) = self.purged;
        slot < Slot::Offset(below)
            && card
                .end
                .as_ref()
                .is_some_and(|end| end.state == JobState::Done && end.clock_ms <= clock_ms)
    }

    pub(crate) fn review(&mut self, offsets: Range<u64>) {
        let (first, end) = (Slot::Offset(offsets.start), Slot::Offset(offsets.end));
        let earlier = self.unreviewed.unwrap_or((first, end));
        self.unreviewed = Some((first.min(earlier.0), end.max(earlier.1)));
    }

    pub(crate) fn close(&mut self) {
        self.is_arriving = false;
        (self.is_closed, self.adopts_after, self.has_lost_letters) = (true, None, false);
        self.unreviewed = Some((Slot::Offset(0), Slot::Delayed(u64::MAX)));
    }
}
