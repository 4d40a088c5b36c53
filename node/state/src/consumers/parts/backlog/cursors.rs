//! Tracks where the undelivered jobs begin in a lane (a subdivision of a queue). Each priority has its own cursor.

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    put, wire,
};

use crate::table::{PRIORITIES, rank_of};

/// The backlog of one priority in one lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The lane's undelivered jobs of this priority begin at this offset. Meaningless while `jobs` is 0.
    pub from: u64,
    /// The number of undelivered jobs. After a deletion this count is too high for a while, but it is never too low.
    pub jobs: u64,
}

wire! { Compact: struct Cursor { from, jobs } }

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursors {
    /// The cursor of the priority 0.
    pub usual: Cursor,
    /// The cursors of the priorities other than 0, indexed by [`rank_of`]. `None` until the lane gets a job with such a
    /// priority.
    pub others: Option<Box<[Cursor; PRIORITIES.len()]>>,
}

impl Cursors {
    pub(super) fn get(&self, priority: i8) -> Cursor {
        match &self.others {
            _ if priority == 0 => self.usual,
            Some(others) => others[rank_of(priority)],
            None => Cursor::default(),
        }
    }

    pub(super) fn edit(&mut self, priority: i8) -> &mut Cursor {
        if priority == 0 {
            &mut self.usual
        } else {
            &mut self.others.get_or_insert_default()[rank_of(priority)]
        }
    }

    /// Returns `(priority, cursor)` for each priority that has jobs, the highest priority first.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (i8, Cursor)> {
        let priorities: &[i8] = if self.others.is_some() { &PRIORITIES } else { &[0] };
        let all = priorities.iter().map(|priority| (*priority, self.get(*priority)));
        all.filter(|(_, cursor)| cursor.jobs > 0)
    }

    pub(super) fn jobs(&self) -> u64 {
        let others = self.others.as_ref();
        self.usual.jobs + others.map_or(0, |others| others.iter().map(|cursor| cursor.jobs).sum())
    }

    pub(super) fn clear(&mut self) {
        (self.usual.jobs, self.others) = (0, None);
    }

    pub(super) fn put_other_priorities(&self, out: &mut BytesMut) {
        put!(out, self.others.is_some());
        for cursor in self.others.as_deref().into_iter().flatten() {
            put!(out, *cursor);
        }
    }

    pub(super) fn read_other_priorities(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.others = reader.flag("has cursors")?.then(Box::default);
        for cursor in self.others.as_deref_mut().into_iter().flatten() {
            *cursor = reader.get("cursor")?;
        }
        Ok(())
    }
}
