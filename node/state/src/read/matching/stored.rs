//! Queries for a reader that subscribes to a pattern: which records are still stored, and how many are left.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::pattern::Pattern;

use super::{MAX_CANDIDATES, MatchedEntry};
use crate::{State, Topic};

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
    /// the middle of the sealed segments. Returns `None` if too many topics would have to be visited.
    pub fn matching_records(&self, pattern: &Pattern, from: u64) -> Option<u64> {
        let topics = self.topics_written_since(pattern, from)?;
        let count = |topic: &Topic| topic.count(self.estimate_offset_at(topic, from)..u64::MAX);
        Some(topics.into_iter().map(count).sum())
    }

    /// Returns whether more topics could match `pattern` than a lookup may visit.
    pub fn has_many_candidates(&self, pattern: &Pattern) -> bool {
        self.topics.candidates(pattern).nth(MAX_CANDIDATES).is_some()
    }

    /// Returns the non-empty topics that match `pattern` and were written at the log index `from` or later. Returns
    /// `None` if too many topics would have to be examined.
    pub(super) fn topics_written_since<'a>(
        &'a self,
        pattern: &'a Pattern,
        from: u64,
    ) -> Option<Vec<&'a Topic>> {
        let topics = self.topics.candidates(pattern).filter(|(name, topic)| {
            topic.last_log_index >= from && topic.records() > 0 && pattern.includes(name)
        });
        (!self.has_many_candidates(pattern)).then(|| topics.map(|(_, topic)| topic).collect())
    }

    /// Returns the offset of the topic's first record in or after the log entry `from`. The offset is an estimate unless
    /// `from` is in the growing segment.
    fn estimate_offset_at(&self, topic: &Topic, from: u64) -> u64 {
        let mut beyond = topic.first_offset_in_growing(from);
        if from >= self.index.sealed_end() {
            return beyond;
        }
        let mut first = topic.log_start_offset;
        while first < beyond {
            let middle = first.midpoint(beyond);
            if self
                .estimate_address_in(topic, middle)
                .is_some_and(|address| address < from)
            {
                first = middle + 1;
            } else {
                beyond = middle;
            }
        }
        first
    }
}
