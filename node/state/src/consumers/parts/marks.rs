//! Tracks which dead letters of a consumer are *settled*, that is, redriven or dropped. A settled letter stays in its
//! topic, so its offset is remembered here. Such an offset is called a *mark*.
//!
//! A letter from before the consumer was created is called *inherited*.

use std::collections::BTreeMap;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader},
    put,
};

use crate::Topic;

/// Maximum number of separate offset ranges of dead letters that are marked as redriven or dropped.
const MAX_MARKED_RANGES: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadLetterMarks {
    /// Identifies the dead-letter topic that the stored offsets refer to. The value is that topic's
    /// [`Topic::created_index`].
    scope: u64,
    /// The offset ranges of the dead letters that were redriven or dropped, as a map from first offset to last offset.
    ranges: BTreeMap<u64, u64>,
    /// The number of dead letters that are marked as redriven or dropped. Deleted letters still count. Letters that are
    /// older than the consumer do not.
    count: u64,
    /// The dead letters up to this offset are older than the consumer. An earlier consumer of the same name might have
    /// handled them, so they are redriven or dropped only when a request names them explicitly. Always 0 before log
    /// format 4.
    inherited: u64,
}

impl DeadLetterMarks {
    /// Returns the marks of a new consumer. All letters that are already in the topic `dead` count as inherited, that
    /// is, older than the consumer.
    pub(crate) fn for_new_consumer(dead: &Topic) -> Self {
        Self {
            scope: dead.created_index,
            inherited: dead.high_watermark,
            ..Self::default()
        }
    }

    pub(crate) fn topic_created_index(&self) -> u64 {
        self.scope
    }

    /// Returns whether the marks refer to the topic `dead`, and not to a deleted topic of the same name.
    pub(crate) fn belong_to(&self, dead: &Topic) -> bool {
        self.scope == dead.created_index
    }

    /// Points these marks (which dead letters were redriven or dropped) at a restored dead-letter topic. `scope` is
    /// that topic's `created_index`. The marks stay valid, because a restore preserves offsets.
    pub(crate) fn rebind_to_topic(&mut self, scope: u64) {
        self.scope = scope;
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn last_inherited_offset(&self) -> u64 {
        self.inherited
    }

    pub(crate) fn ranges(&self) -> &BTreeMap<u64, u64> {
        &self.ranges
    }

    pub(crate) fn is_full(&self) -> bool {
        self.ranges.len() >= MAX_MARKED_RANGES
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.end_of_range(offset).is_some()
    }

    /// Forgets the marks (redriven or dropped) of the letters that were deleted from the start of the topic `dead`. If
    /// the whole topic was recreated, forgets all marks and returns true.
    pub(crate) fn sync_with_topic(&mut self, dead: &Topic) -> bool {
        let is_other = !self.belong_to(dead);
        if is_other {
            (self.scope, self.inherited) = (dead.created_index, 0);
            self.ranges.clear();
        }
        while let Some(first) = self
            .ranges
            .first_entry()
            .filter(|first| *first.get() < dead.log_start_offset)
        {
            first.remove();
        }
        is_other
    }

    /// Counts the stored dead letters that were neither redriven nor dropped. Letters from before the consumer was
    /// created do not count.
    pub(crate) fn count_unsettled(&self, dead: &Topic) -> u64 {
        if self.scope != dead.created_index {
            return dead.records();
        }
        let own = |first: u64, last: u64| dead.count(first.max(self.inherited + 1)..last + 1);
        let marked = self.ranges.iter().map(|(first, last)| own(*first, *last));
        own(0, dead.high_watermark) - marked.sum::<u64>()
    }

    /// Returns the offset of the next dead letter that is not redriven or dropped. Searches the topic `dead` from
    /// `offset` on, and skips letters that are older than the consumer.
    pub(crate) fn next_unsettled(&self, dead: &Topic, offset: u64) -> u64 {
        if self.scope != dead.created_index {
            return offset;
        }
        let offset = offset.max(self.inherited + 1);
        self.end_of_range(offset).map_or(offset, |last| last + 1)
    }

    /// Returns whether the topic `dead` holds a letter that is older than the consumer and is not marked as redriven or
    /// dropped. Checks only the first 256 stored letters.
    pub(crate) fn inherits_open_letter(&self, dead: &Topic) -> bool {
        const MOST_VISITS: usize = 256;
        let stored = std::iter::successors(dead.next_stored(0), |offset| dead.next_stored(offset + 1));
        let mut inherited = stored
            .take_while(|offset| *offset <= self.inherited)
            .take(MOST_VISITS);
        self.scope == dead.created_index
            && inherited.any(|offset| !dead.is_ended(offset) && self.end_of_range(offset).is_none())
    }

    /// If the dead letter at `offset` was redriven or dropped, returns the last offset of the run of such letters that
    /// contains it.
    fn end_of_range(&self, offset: u64) -> Option<u64> {
        let (_, last) = self.ranges.range(..=offset).next_back()?;
        Some(*last).filter(|last| *last >= offset)
    }

    pub(crate) fn insert(&mut self, offset: u64) {
        let last = self.ranges.remove(&(offset + 1)).unwrap_or(offset);
        let before = self
            .ranges
            .range(..offset)
            .next_back()
            .filter(|(_, end)| **end + 1 == offset);
        self.ranges
            .insert(before.map_or(offset, |(first, _)| *first), last);
        self.count += u64::from(offset > self.inherited);
    }

    /// Sets [`Self::last_inherited_offset`] while decoding. A checkpoint stores that field separately from the others.
    pub(crate) fn set_inherited(&mut self, inherited: u64) {
        self.inherited = inherited;
    }

    /// Writes the fields of log format 3.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put!(out, self.scope, self.count, self.ranges);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            scope: reader.get("marks")?,
            count: reader.get("marks")?,
            ranges: reader.get("marks")?,
            inherited: 0,
        })
    }
}
