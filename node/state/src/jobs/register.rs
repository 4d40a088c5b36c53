//! Defines `Register`: the state of a job queue as a whole, including its unfinished cleanup. Each job's own state is a
//! `Card`, and a `Slot` is its position in the queue.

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
    /// The topic's next offset when this `Register` was created. A job below this offset has no stored state (`Card`)
    /// until its next attempt or its end. Even then, the state lacks the job's id, because `apply` cannot read stored
    /// records.
    pub first_offset: u64,
    /// The slot number that the next delayed job gets.
    pub next_delayed: u64,
    /// The number of jobs that were cancelled while they were delayed.
    pub cancelled_delayed: u64,
    /// The topic's first offset at the last check for deleted records.
    pub start: u64,
    /// The last purge of the whole queue, as `(offset, clock_ms)`. The purge deleted the jobs below `offset`, at the
    /// time `clock_ms` of the replicated clock.
    pub purged: (u64, u64),
    /// The most recent removal of an ended job before its configured retention was over: `(time of the removal, how
    /// long the job had been kept)`. Both are in milliseconds of the replicated clock.
    pub early: Option<(u64, u64)>,
    pub is_closed: bool,
    /// Whether the jobs' stored states are still being restored from a backup. Meanwhile, lookups and cleanup ignore
    /// them.
    pub is_arriving: bool,
    /// The queue's settings as application code last declared them. The current settings differ if an operator has
    /// changed them since.
    pub code: Arc<QueueChanges>,

    /// The jobs whose stored state may be outdated, as a range `(first, exclusive end)`. Later log entries check these
    /// jobs against the topic and the group.
    pub unreviewed: Option<(Slot, Slot)>,
    /// Delayed messages from before this `Register` existed still need a stored job state (`Card`). They get one in the
    /// order of their ids, and this is the last id handled. `None` when all are done.
    pub adopts_after: Option<Arc<str>>,
    /// Whether the stored state of some jobs may still refer to dead letters that were deleted from the start of the
    /// dead-letter topic.
    pub has_lost_letters: bool,
}

wire! { Compact:
    struct Register {
        queue, dead_topic, first_offset, next_delayed, cancelled_delayed, start, purged, early, is_closed, is_arriving, code, unreviewed, adopts_after, has_lost_letters,
    }
}

impl Register {
    pub(crate) fn has_cleanup_left(&self) -> bool {
        self.unreviewed.is_some() || self.adopts_after.is_some() || self.has_lost_letters
    }

    /// Returns whether the queue's last purge removes a job's stored state, `card`. It does if the job is in the purged
    /// range and was done before the purge. An unfinished job keeps its state, so that clients can see that the purge
    /// cancelled it.
    pub(crate) fn has_purged(&self, slot: Slot, card: &Card) -> bool {
        let (below, clock_ms) = self.purged;
        slot < Slot::Offset(below)
            && card
                .end
                .as_ref()
                .is_some_and(|end| end.state == JobState::Done && end.clock_ms <= clock_ms)
    }

    pub(crate) fn schedule_review(&mut self, offsets: Range<u64>) {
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
