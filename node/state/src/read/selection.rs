//! Chooses the records that a read returns. The choice is made while the state is locked, so it reflects the topic at
//! one moment. The read therefore stays consistent even if records are replaced while it fetches them from the log.

use std::{collections::VecDeque, ops::Range};

use wiber_protocol::line::Keys;

use crate::{ChunkPlace, Filter, Position, Row, Selector, State, Topic, filter::StoredRange};

/// Returns how many index items (the rows or spans of `topic.rs`) one search for records may visit. The search ends
/// early at this limit, so that it holds the lock only briefly.
pub fn max_selection_steps() -> u64 {
    if crate::mutant::has_tiny_steps() {
        8
    } else {
        16_384
    }
}

/// Where a read begins.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// At this offset. The read fails if the topic starts later.
    At(u64),
    /// At this offset, or at the topic's start if that is later.
    AtLeast(u64),
    /// `count` records before the offset `before`. `count` is at most [`max_selection_steps`].
    Back { before: u64, count: u64 },
}

/// A request for records of one topic.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    pub topic: &'a str,
    pub start: Start,
    /// Only offsets below this one are selected.
    pub end: u64,
    /// Maximum number of records.
    pub limit: u64,
    pub filter: Filter<'a>,
    /// Limits [`Filter::All`] and [`Filter::Table`] to the records with these keys.
    pub keys: Option<&'a Keys>,
    /// The topic's [`Topic::created_index`] as an earlier read saw it. If the topic has been deleted and created again
    /// since, this read fails.
    pub created_index: Option<u64>,
}

/// The selected records that are not read yet, and the topic's start and end offsets at the time of the selection.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The index of the log entry that created the topic. `None` for an unknown topic.
    pub created_index: Option<u64>,
    unread: VecDeque<StoredRange>,
    /// The offset at which the search ended.
    end: u64,
}

impl<'a> Query<'a> {
    /// Requests all records from `start` on.
    pub fn new(topic: &'a str, start: Start) -> Self {
        Self {
            topic,
            start,
            end: u64::MAX,
            limit: u64::MAX,
            filter: Filter::All,
            keys: None,
            created_index: None,
        }
    }

    /// Advances the query past a page of `records` records, so that it selects only the remaining records.
    pub fn continue_after(&mut self, records: usize, unread: &Selection) {
        self.limit -= records as u64;
        self.created_index = unread.created_index;
        self.start = match self.start {
            Start::At(_) => Start::At(unread.next_offset()),
            _ => Start::AtLeast(unread.next_offset()),
        };
    }
}

impl Selection {
    pub fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Returns the first range of consecutive offsets that is not read yet.
    pub fn front(&self) -> Option<Range<u64>> {
        self.unread.front().map(|stored| stored.offsets.clone())
    }

    /// Returns the offset where the reader continues: the first unread record, or the end of the search if all records
    /// are read.
    pub fn next_offset(&self) -> u64 {
        self.front().map_or(self.end, |offsets| offsets.start)
    }

    /// Returns an upper bound for the number of log entries from the first to the last unread record.
    pub fn max_entries(&self) -> usize {
        let offsets = self
            .unread
            .back()
            .map_or(0, |last| last.offsets.end - self.next_offset());
        usize::try_from(offsets).unwrap_or(usize::MAX)
    }

    /// Returns whether at most `count` records are unread.
    pub fn has_at_most(&self, count: usize) -> bool {
        self.offsets().nth(count).is_none()
    }

    /// Returns the offsets of the unread records.
    pub fn offsets(&self) -> impl Iterator<Item = u64> {
        self.unread.iter().flat_map(|stored| stored.offsets.clone())
    }

    /// Marks the records of [`Self::front`] below `offset` as read.
    pub fn advance(&mut self, offset: u64) {
        match self.unread.front_mut() {
            Some(first) if offset < first.offsets.end => first.offsets.start = offset,
            _ => drop(self.unread.pop_front()),
        }
    }

    /// Keeps only the `positions` whose log entries contain selected records. The first position must contain the first
    /// unread record.
    pub fn retain_selected_positions(&self, positions: Vec<Position>) -> Vec<Position> {
        let mut needed = Vec::with_capacity(positions.len());
        let mut positions = positions.into_iter().peekable();
        needed.extend(positions.next());
        while let Some(position) = positions.next() {
            let first = position.base_offset;
            // Each position is one log entry, whose records end where the next position begins. For the last one,
            // assume a single record. A wrong guess loses nothing, because the next lookup starts at that entry.
            let end = positions.peek().map_or(first + 1, |next| next.base_offset);
            let at = self.unread.partition_point(|stored| stored.offsets.end <= first);
            if self
                .unread
                .get(at)
                .is_some_and(|stored| stored.offsets.start < end)
            {
                needed.push(position);
            }
        }
        needed
    }

    /// Selects up to `limit` records below the offset `self.end`. Each candidate is a range of records, with a flag
    /// that says whether the query wants them.
    fn select_candidates(&mut self, candidates: impl Iterator<Item = (StoredRange, bool)>, mut limit: u64) {
        for (step, (mut stored, is_wanted)) in (0..).zip(candidates) {
            let Range { start, end } = stored.offsets;
            if start >= self.end || step == max_selection_steps() || (is_wanted && limit == 0) {
                self.end = self.end.min(start);
                return;
            }
            if is_wanted {
                let count = limit.min(end.min(self.end) - start);
                limit -= count;
                stored.offsets.end = start + count;
                self.unread.push_back(stored);
                if start + count < end {
                    self.end = start + count;
                }
            }
        }
    }

    fn fill_by_keys(&mut self, topic: &Topic, first: u64, keys: &Keys, query: &Query<'_>) {
        let Some(table) = topic.table() else { return };
        let end = self.end;
        let is_wanted = |row: Row<'_>| match query.filter {
            Filter::Table { tombstones } => (tombstones || !row.ends_key) && table.is_newest_below(row, end),
            _ => true,
        };
        match keys {
            Keys::One(key) => {
                let rows = table
                    .versions_in(key, first..end)
                    .filter_map(|offset| table.get(offset));
                self.select_candidates(rows.map(|row| (row.into(), is_wanted(row))), query.limit);
            }
            Keys::Matching(pattern) => {
                let selector = Selector {
                    needs_key: true,
                    ..Selector::for_subjects(query.topic, std::slice::from_ref(pattern))
                };
                let matches = |row: Row<'_>| row.key().is_some_and(|key| pattern.matches(key));
                let rows = table.starting_at(selector.skip_unwanted(topic, first));
                self.select_candidates(
                    rows.map(|row| (row.into(), matches(row) && is_wanted(row))),
                    query.limit,
                );
            }
        }
    }

    fn fill_from(&mut self, topic: &Topic, first: u64, query: &Query<'_>) {
        let (end, limit) = (self.end, query.limit);
        match (query.filter, topic.table()) {
            (Filter::All, _) => {
                self.select_candidates(topic.stored_from(first).map(|stored| (stored, true)), limit);
            }
            (Filter::Offsets(offsets), table) => {
                let offsets = &offsets[offsets.partition_point(|offset| *offset < first)..];
                let stored = offsets.iter().map(|&offset| {
                    let address = table.and_then(|table| table.get(offset)).map(|row| row.log_index);
                    let offsets = offset..offset + 1;
                    (
                        StoredRange { offsets, address },
                        address.is_some() || topic.record_size(offset).is_some(),
                    )
                });
                self.select_candidates(stored, limit);
            }
            (_, None) => {}
            (Filter::Value(key), Some(table)) => {
                self.select_candidates(
                    table
                        .current_value(key)
                        .map(|row| (row.into(), row.offset >= first))
                        .into_iter(),
                    limit,
                );
            }
            (Filter::Key(key), Some(table)) => {
                let rows = table
                    .versions_in(key, first..end)
                    .filter_map(|offset| table.get(offset));
                self.select_candidates(rows.map(|row| (row.into(), true)), limit);
            }
            (Filter::Table { tombstones }, Some(table)) => {
                let is_shown = |row: Row<'_>| tombstones || !row.ends_key;
                if table.key_count() <= max_selection_steps() && table.records() > table.key_count() {
                    let rows = table.newest_in(first..end);
                    self.select_candidates(rows.map(|row| (row.into(), is_shown(row))), limit);
                } else {
                    let is_wanted = |row| is_shown(row) && table.is_newest_below(row, end);
                    self.select_candidates(
                        table.starting_at(first).map(|row| (row.into(), is_wanted(row))),
                        limit,
                    );
                }
            }
        }
    }
}

impl State {
    /// Selects the first records of a query. Returns `None` if the query begins below the topic's start, or if the
    /// topic was recreated since the query's previous read.
    pub fn select(&self, query: &Query<'_>) -> Option<Selection> {
        let (known, empty) = (self.topics.get(query.topic), Topic::new(0));
        let created_index = known.map(|topic| topic.created_index);
        let topic = known.unwrap_or(&empty);
        let first = match query.start {
            Start::At(offset) => offset.max(1),
            Start::AtLeast(offset) => offset.max(topic.log_start_offset),
            Start::Back { before, count } => topic.offset_back(before, count, query.filter),
        };
        let has_restarted = query.created_index.is_some() && query.created_index != created_index;
        if has_restarted || first < topic.log_start_offset {
            return None;
        }
        let mut selection = Selection {
            log_start_offset: topic.log_start_offset,
            high_watermark: topic.high_watermark,
            created_index,
            unread: VecDeque::new(),
            end: query.end.min(topic.high_watermark + 1).max(first),
        };
        match query.keys {
            Some(keys) => selection.fill_by_keys(topic, first, keys, query),
            None => selection.fill_from(topic, first, query),
        }
        Some(selection)
    }

    /// Returns the chunk that holds a copy of the first unread record. Returns `None` if the record must be read from
    /// its original log entry.
    pub fn chunk_of_next(&self, topic: &str, selection: &Selection) -> Option<ChunkPlace> {
        let next = selection.unread.front()?;
        match next.address {
            Some(address) => self.upkeep.chunks.chunk_covering(address),
            None => self.chunk_of(topic, next.offsets.start),
        }
    }
}

#[cfg(test)]
mod tests;
