//! Queries for a reader that subscribes to a pattern: which records are still stored, how many are left, and which
//! chunks contain them.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::pattern::Pattern;

use super::{MAX_CANDIDATES, MatchedEntry};
use crate::{ChunkPlace, State, Topic};

/// If more topics than this match, a reader visits every chunk instead of looking up each topic's next chunk.
const MAX_SEARCHED_TOPICS: usize = 128;

impl State {
    /// Returns a closure that checks whether a record of the entry `log_index` is still stored. The closure's arguments
    /// are the record's topic and offset.
    pub fn stored_record_predicate<'a>(&'a self, log_index: u64) -> impl FnMut(&'a Arc<str>, u64) -> bool {
        // Cache the last lookup, because consecutive records often have the same topic.
        let mut last: Option<(&Arc<str>, Option<&Topic>)> = None;
        move |name, offset| {
            last.take_if(|(known, _)| *known != name);
            let (_, topic) = last.get_or_insert_with(|| (name, self.topics.get(name)));
            topic.is_some_and(|topic| topic.is_stored(offset, log_index))
        }
    }

    /// Removes from `entries` each entry whose matching records are certainly all deleted, so that the caller does not
    /// read it from the log.
    pub fn drop_deleted_entries(&self, entries: &mut Vec<MatchedEntry>) {
        // For each topic, an entry knows only its first offset. Its records end before the first offset of the topic's
        // next entry. So visit the entries newest first, and keep that offset in `ends`.
        let mut ends = BTreeMap::new();
        let mut may_be_stored = |name: &Arc<str>, first: u64, log_index: u64| {
            let topic = self
                .topics
                .get(name)
                .filter(|topic| topic.created_index <= log_index)?;
            let stored = topic.next_stored(first)?;
            Some(
                stored == first
                    || match topic.table().and_then(|table| table.get(stored)) {
                        Some(row) => row.log_index == log_index,
                        None => ends.insert(name.clone(), first).is_none_or(|end| stored < end),
                    },
            )
        };
        entries.reverse();
        entries.retain(|MatchedEntry { note, topics }| {
            topics
                .iter()
                .any(|(name, first)| may_be_stored(name, *first, note.log_index) == Some(true))
        });
        entries.reverse();
    }

    /// Counts the records that match `pattern`, from the log index `from` on. The result is an estimate if `from` is in
    /// the middle of a sealed segment or a chunk. Returns `None` if too many topics would have to be visited.
    pub fn matching_records(&self, pattern: &Pattern, from: u64) -> Option<u64> {
        let is_cleaned = from < self.upkeep.chunks.uncleaned;
        let topics = self.topics_written_since(pattern, from)?;
        let count = |topic: &&Topic| {
            let first = if is_cleaned {
                self.offset_in_chunks(topic, from)
            } else {
                self.estimate_offset_at(topic, from)
            };
            topic.count(first..u64::MAX)
        };
        (!is_cleaned || topics.len() <= MAX_SEARCHED_TOPICS).then(|| topics.iter().map(count).sum())
    }

    /// Returns the first chunk that might contain records that match `pattern`, from the log index `from` on.
    pub(super) fn next_matching_chunk(&self, pattern: &Pattern, from: u64) -> Option<ChunkPlace> {
        let next = self.upkeep.chunks.chunks_from(from).next()?;
        match self.topics_written_since(pattern, from) {
            Some(topics) if topics.len() <= MAX_SEARCHED_TOPICS => topics
                .into_iter()
                .filter_map(|topic| self.chunk_from(topic, self.offset_in_chunks(topic, from)))
                .min_by_key(|chunk| chunk.first_index),
            _ => Some(next),
        }
    }

    pub(super) fn has_many_candidates(&self, pattern: &Pattern) -> bool {
        self.topics.candidates(pattern).nth(MAX_CANDIDATES).is_some()
    }

    /// Returns the non-empty topics that match `pattern` and were written at the log index `from` or later. Returns
    /// `None` if too many topics would have to be examined.
    fn topics_written_since<'a>(&'a self, pattern: &'a Pattern, from: u64) -> Option<Vec<&'a Topic>> {
        let topics = self.topics.candidates(pattern).filter(|(name, topic)| {
            topic.last_log_index >= from && topic.records() > 0 && pattern.matches(name)
        });
        (!self.has_many_candidates(pattern)).then(|| topics.map(|(_, topic)| topic).collect())
    }

    /// Finds the topic's first stored record at or after `offset`, and returns the chunk that contains it.
    fn chunk_from(&self, topic: &Topic, offset: u64) -> Option<ChunkPlace> {
        self.upkeep
            .chunks
            .chunk_covering(topic.chunk_address(topic.next_stored(offset)?)?)
    }

    /// Converts the log index `from` to an offset of `topic`, for the part of the log that log cleaning has rewritten
    /// into chunks. Returns the first offset whose chunk ends at `from` or later.
    fn offset_in_chunks(&self, topic: &Topic, from: u64) -> u64 {
        let (mut first, mut beyond) = (topic.log_start_offset, topic.high_watermark + 1);
        while first < beyond {
            let middle = first.midpoint(beyond);
            if self
                .chunk_from(topic, middle)
                .is_some_and(|chunk| chunk.last_index < from)
            {
                first = middle + 1;
            } else {
                beyond = middle;
            }
        }
        first
    }

    /// Returns the offset of the topic's first record in or after the log entry `from`. If `from` is inside a sealed
    /// segment, the offset is a linear estimate.
    fn estimate_offset_at(&self, topic: &Topic, from: u64) -> u64 {
        let segment = self.index.segment_at(from);
        match segment.and_then(|segment| Some((segment, topic.segment_range_from(segment.first_index)?))) {
            Some((segment, range)) if from > range.segment => {
                let records = topic.offset_after(range.segment) - range.base_offset;
                let entries = segment.last.index + 1 - segment.first_index;
                range.base_offset + records.saturating_mul(from - segment.first_index) / entries
            }
            Some((_, range)) => range.base_offset,
            None => topic.first_offset_in_growing(from),
        }
    }
}
