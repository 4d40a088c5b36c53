//! Iterates over the stored records of a topic. A run of deleted offsets is skipped in one step, however long it is.

use std::{
    iter::{from_fn, successors},
    ops::Range,
    sync::Arc,
};

use wiber_protocol::{lanes::NO_KEY_LANE, pattern::Pattern};

use super::Topic;
use crate::{
    KeyOffsets, Row,
    filter::{Filter, StoredRange},
};

impl Topic {
    /// Returns the stored records from `offset` on.
    pub(crate) fn stored_from(&self, offset: u64) -> impl Iterator<Item = StoredRange> {
        let untracked = move |first: u64, end| StoredRange {
            offsets: first.max(offset)..end,
            address: None,
        };
        let whole = Some(untracked(self.log_start_offset, self.high_watermark + 1))
            .filter(|whole| !self.has_gaps() && !whole.offsets.is_empty());
        let parts = self.has_gaps().then(|| {
            let mut spans = self.spans_from(offset).peekable();
            let mut rows = self
                .table()
                .into_iter()
                .flat_map(move |table| table.starting_at(offset))
                .peekable();
            from_fn(move || {
                match spans.next_if(|span| rows.peek().is_none_or(|row| span.first < row.offset)) {
                    Some(span) => Some(untracked(span.first, span.end())),
                    None => rows.next().map(StoredRange::from),
                }
            })
        });
        whole.into_iter().chain(parts.into_iter().flatten())
    }

    /// Returns the stored ones of `offsets`, as ranges that may touch.
    pub fn stored_ranges(&self, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let later = self.stored_from(offsets.start).map(|stored| stored.offsets);
        later.map_while(move |stored| {
            (stored.start < offsets.end).then(|| stored.start..stored.end.min(offsets.end))
        })
    }

    /// Returns the offset of each stored record from `offset` on, with the record's row in the topic's table if it has
    /// one.
    pub(crate) fn records_from(&self, offset: u64) -> impl Iterator<Item = (u64, Option<Row<'_>>)> {
        let mut rows = self
            .table()
            .into_iter()
            .flat_map(move |table| table.starting_at(offset))
            .peekable();
        let offsets = self.stored_from(offset).flat_map(|stored| stored.offsets);
        offsets.map(move |offset| (offset, rows.next_if(|row| row.offset == offset)))
    }

    /// Returns the first offset within `offsets` that has a record of `lane`. The lane index must already cover
    /// `offsets`.
    pub(crate) fn next_in_lane(&self, parts: u64, lane: &str, offsets: Range<u64>) -> Option<u64> {
        let next = if parts == 0 {
            self.next_stored(offsets.start)
        } else {
            let rows = self.table().and_then(|table| table.lane_offsets(parts, lane));
            let span = (lane == NO_KEY_LANE)
                .then(|| self.spans_from(offsets.start).next())
                .flatten();
            let span = span.map(|span| span.first.max(offsets.start));
            span.into_iter()
                .chain(rows.and_then(|rows| rows.within(offsets.clone()).next()))
                .min()
        };
        next.filter(|next| *next < offsets.end)
    }

    /// Counts the stored records of `lane` within `offsets`. The lane index must already cover `offsets`.
    pub(crate) fn count_in_lane(&self, parts: u64, lane: &str, offsets: Range<u64>) -> u64 {
        if parts == 0 || offsets.is_empty() {
            return self.count(offsets);
        }
        let rows = self.table().and_then(|table| table.lane_offsets(parts, lane));
        let rows = rows.map_or(0, |rows| {
            rows.count_from(offsets.start) - rows.count_from(offsets.end)
        });
        rows + if lane == NO_KEY_LANE {
            self.count_untracked(offsets)
        } else {
            0
        }
    }

    /// Yields the keys after `after` that begin with the literal prefix of `filter`, in sorted order. Each key comes
    /// with the offsets of its records, or with `None` if it does not match the whole filter.
    pub fn keys_matching<'a>(
        &'a self,
        filter: &'a Pattern,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, Option<&'a KeyOffsets>)> {
        let keys = self.keys_with_filter_prefix(filter, after);
        keys.map(|(key, versions)| (key, filter.matches(key).then_some(versions)))
    }

    /// Returns the candidates for [`Self::keys_matching`]: the keys that begin with the filter's literal prefix.
    pub fn keys_with_filter_prefix<'a>(
        &'a self,
        filter: &'a Pattern,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a KeyOffsets)> {
        let (prefix, most) = (filter.prefix(), if filter.is_literal() { 1 } else { usize::MAX });
        let keys = self
            .table()
            .into_iter()
            .flat_map(move |table| table.keys_from(prefix, after));
        keys.take(most)
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns the offset of the newest record that is not tracked individually, and so has no row in the topic's
    /// table.
    pub fn newest_untracked(&self) -> Option<u64> {
        self.spans.back().map(|span| span.end() - 1)
    }

    /// Steps back `count` stored records from the offset `before`, and returns the offset that it reaches. With
    /// `Filter::Key`, only that key's records count. Returns the topic's start if there are too few records.
    pub fn offset_back(&self, before: u64, count: u64, filter: Filter<'_>) -> u64 {
        let before = before.min(self.high_watermark + 1);
        let steps = usize::try_from(count).unwrap_or(usize::MAX);
        let found = match filter {
            Filter::Key(key) => self
                .table()
                .and_then(|table| table.versions_in(key, 0..before).chain([before]).nth_back(steps)),
            _ if self.has_gaps() => {
                successors(Some(before), |offset| self.previous_stored(*offset)).nth(steps)
            }
            _ => before.checked_sub(count),
        };
        found.unwrap_or(0).max(self.log_start_offset)
    }
}
