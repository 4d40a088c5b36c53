//! Tracks which dead letters of a consumer are *settled*: redriven or dropped. Settling does not delete a letter, so
//! its offset is stored as a *mark*. A letter is *inherited* if it is older than the consumer.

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
    /// Identifies the dead-letter topic that the marked offsets point into. The value is that topic's
    /// [`Topic::created_index`].
    scope: u64,
    /// The marked ranges, as a map from the first offset to the last offset.
    ranges: BTreeMap<u64, u64>,
    /// The number of dead letters that are marked as redriven or dropped. Deleted letters still count. Letters that are
    /// older than the consumer do not.
    count: u64,
    /// The dead letters up to this offset are older than the consumer. A deleted consumer of the same name might
    /// already have redriven or dropped these letters, so a request must name them explicitly to affect them. Always 0
    /// before log format 4.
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

    /// Attaches the marks to a dead-letter topic that was restored. Pass the restored topic's `created_index` as
    /// `scope`. A restore preserves offsets, so the marks stay valid.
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

    /// Removes the marks of letters that the topic `dead` has deleted from its start. If the topic itself was deleted
    /// and created again, its offsets have restarted, so this removes all marks and returns true.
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

    /// Counts the stored dead letters that are not redriven or dropped, without the letters that are older than the
    /// consumer.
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

    /// Returns the last offset of the marked range that contains `offset`, or `None` if `offset` is not marked.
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
