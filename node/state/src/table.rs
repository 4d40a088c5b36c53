//! A topic's *table* has one *row* for each record that must be *tracked* individually, such as a record with a key or
//! a time to live. Only tracked records can be deleted from the middle of a topic. Other records need no row, and use
//! no memory of their own.
//!
//! More terms:
//!
//! - A *lasting* row never expires.
//! - *Light* rows with the same key count as one towards the limit on rows (see `table/row.rs`).
//! - A *released result* is a job's result in the topic `results.<queue>`.

mod form;
mod keys;
mod lanes;
mod list;
mod page;
mod priorities;
mod row;
mod slots;
mod terms;
mod versions;

use std::{collections::BTreeSet, ops::Range};

use wiber_protocol::stream_op::Life;

pub use self::{keys::KeyOffsets, row::Row, terms::DeliveryTerms};
use self::{
    keys::Keys,
    list::PackedList,
    row::{PackedRow, key_id},
};
pub(crate) use self::{
    priorities::Subset,
    terms::{PRIORITIES, rank_of},
};
use crate::{Invariant, mutant};

/// Returns the threshold for a fast trim. If at most this many rows remain, the trim copies them into a new table
/// instead of deleting the other rows one by one.
fn fast_trim_max_rows() -> usize {
    if mutant::has_tiny_steps() { 2 } else { 256 }
}

/// A table with one row for each record that a topic tracks individually, such as a record with a key or a time to
/// live.
#[derive(Clone, Debug, Default)]
pub struct RowTable {
    rows: PackedList<7, false>,
    keys: Keys,
    lanes: Vec<lanes::LaneIndex>,
    /// Whether any row has ever had `DeliveryTerms`. While it is false, lookups of those terms are skipped. The flag
    /// affects no result, so it does not have to match between nodes.
    has_terms: bool,
    /// An index of the rows by priority. `None` until a row has a priority.
    priorities: Option<Box<priorities::PriorityIndex>>,
    /// `(expiry time, offset)` of each record that has a time to live.
    expiries: BTreeSet<(u64, u64)>,
    light_rows: u64,
    /// The offsets of the rows that are job results in a `results.<queue>` topic.
    results: PackedList<1, false>,
    /// The sum of [`Row::bytes`].
    bytes: u64,
    key_bytes: u64,
    /// The next offset that the sweep checks after `keep_per_key` was lowered. `None` if no such sweep is running.
    pub(super) sweep_offset: Option<u64>,
    /// The highest offset whose row has been saved in a sealed index segment. Later rows are not saved yet.
    saved_offset: u64,
    /// The offsets of rows that were deleted after an earlier checkpoint had saved them. The next checkpoint must
    /// record these deletions. Deletions at the topic's start are not listed.
    removed: Vec<u64>,
    /// The offsets that the current `Topics::edit` has deleted from the middle of the topic.
    pub(super) dropped: Vec<u64>,
    /// How many of the offsets in `dropped` were deleted because a newer record with the same key replaced them.
    pub(super) displaced: u64,
    /// The rows below this offset never expire: they all have [`Life::Lasting`].
    lasting_below: u64,
    lasting_rows: u64,
}

impl RowTable {
    /// Returns the number of rows.
    pub fn records(&self) -> u64 {
        self.rows.len()
    }

    /// Returns the number of keys that have stored records, including tombstones.
    pub fn key_count(&self) -> u64 {
        self.keys.len()
    }

    /// Returns how many rows count towards the limit on the number of rows.
    ///
    /// Job results in `results.<queue>` do not count. Other rows that are marked `Row::is_light` count at most once for
    /// each key.
    pub(super) fn rows_towards_limit(&self) -> u64 {
        let results = self.result_count();
        self.records()
            - results
            - (self.light_rows - results).saturating_sub(self.key_count().saturating_sub(results))
    }

    pub(super) fn result_count(&self) -> u64 {
        self.results.len()
    }

    pub(super) fn oldest_result(&self) -> Option<Row<'_>> {
        self.get(self.results.first()?[0])
    }

    fn row(&self, numbers: PackedRow) -> Row<'_> {
        Row::from_packed(numbers, &self.keys)
    }

    pub fn get(&self, offset: u64) -> Option<Row<'_>> {
        Some(self.row(self.rows.get(offset)?))
    }

    /// Returns the priority and attempt limit of the row at `offset`, or `None` if both have their defaults.
    pub(crate) fn delivery_terms(&self, offset: u64) -> Option<DeliveryTerms> {
        let row = self.has_terms.then(|| self.get(offset))??;
        (row.terms != DeliveryTerms::NONE).then_some(row.terms)
    }

    pub(crate) fn has(&self, offset: u64) -> bool {
        self.rows.contains(offset)
    }

    /// Returns the rows from `offset` on.
    pub fn starting_at(&self, offset: u64) -> impl Iterator<Item = Row<'_>> {
        self.rows
            .within(offset..u64::MAX)
            .map(|numbers| self.row(numbers))
    }

    /// Returns the offsets of the stored records of `key`, oldest first.
    pub fn versions(&self, key: &str) -> impl DoubleEndedIterator<Item = u64> + use<'_> {
        self.versions_in(key, 0..u64::MAX)
    }

    pub fn version_count(&self, key: &str) -> u64 {
        self.keys.get(key).map_or(0, KeyOffsets::count)
    }

    /// Returns the newest record of `key`, unless that is a tombstone.
    pub fn current_value(&self, key: &str) -> Option<Row<'_>> {
        self.get(self.keys.get(key)?.newest).filter(|row| !row.ends_key)
    }

    pub(super) fn first(&self) -> Option<Row<'_>> {
        Some(self.row(self.rows.first()?))
    }

    pub(super) fn last_row_before(&self, offset: u64) -> Option<Row<'_>> {
        Some(self.row(self.rows.within(0..offset).next_back()?))
    }

    pub(super) fn count(&self, offsets: Range<u64>) -> u64 {
        self.rows.count(offsets)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns an upper bound for the encoded size of the keys. A key that several rows marked `is_light` share is
    /// counted only once.
    pub(super) fn key_bytes(&self) -> u64 {
        self.key_bytes + if self.light_rows > 0 { self.keys.bytes } else { 0 }
    }

    /// Returns the time and the offset of the record that expires next.
    pub(super) fn next_expiry(&self) -> Option<(u64, u64)> {
        self.expiries.first().copied()
    }

    /// After `keep_per_key` was lowered to `keep`, all rows are checked one by one. This checks the next row, and
    /// deletes the excess records of its key. Returns false if no such check is in progress.
    pub(super) fn sweep_next(&mut self, keep: u64) -> bool {
        let Some(offset) = self.sweep_offset else {
            return false;
        };
        let row = self
            .starting_at(offset)
            .next()
            .map(|row| (row.offset, row.key.cloned()));
        self.sweep_offset = row.as_ref().map(|(offset, _)| offset + 1);
        if let Some((offset, Some(key))) = row {
            self.trim_key(&key, offset + 1, keep);
        }
        true
    }

    pub(super) fn push(&mut self, row: Row<'_>) {
        let key = row.key.map(|key| self.keys.add(key.clone(), row.offset));
        self.push_row(row.packed_numbers(key));
    }

    /// Appends a row. The caller has already added its offset to the versions of its key.
    fn push_row(&mut self, numbers: PackedRow) {
        let row = Row::from_packed(numbers, &self.keys);
        self.expiries.extend(row.expiry());
        self.light_rows += u64::from(row.is_light);
        if row.is_result() {
            self.results.push([row.offset]);
        }
        self.bytes += u64::from(row.bytes);
        self.key_bytes += row.unshared_key_bytes();
        self.lasting_rows += u64::from(row.life == Life::Lasting);
        self.has_terms |= row.terms != DeliveryTerms::NONE;
        if row.terms.priority != 0 {
            self.priorities.get_or_insert_default().add(row);
        }
        // While checkpoints are loaded, an appended row can have an offset below `lasting_below`. This happens when a
        // later checkpoint repeats an old row because its date was corrected.
        self.lasting_below = self.lasting_below.min(row.offset);
        self.rows.push(numbers);
        self.skip_non_expiring_rows();
    }

    /// Corrects the times of the rows from the log entry `first_index` on. See [`crate::Topic::correct_times`].
    pub(super) fn correct_times(&mut self, first_index: u64, correct: impl Fn(u64, u64) -> u64) {
        self.change_times(first_index, |row| {
            (correct(row.log_index, row.clock_ms), row.ttl_ms)
        });
    }

    /// Shortens each time to live by `by_ms`, but leaves at least one millisecond.
    pub(super) fn shorten_ttls(&mut self, by_ms: u64) {
        self.change_times(0, |row| {
            (
                row.clock_ms,
                row.ttl_ms.saturating_sub(by_ms).max(row.ttl_ms.min(1)),
            )
        });
    }

    /// Changes the times of the rows from the log entry `first_index` on. `change` returns a row's new
    /// `(clock_ms, ttl_ms)`.
    fn change_times(&mut self, first_index: u64, change: impl Fn(Row<'_>) -> (u64, u64)) {
        let mut unsaved = self.saved_offset + 1;
        let newest = self
            .rows
            .within(0..u64::MAX)
            .rev()
            .map(|numbers| self.row(numbers));
        let changed = newest
            .take_while(|row| row.log_index >= first_index)
            .filter(|row| change(*row) != (row.clock_ms, row.ttl_ms));
        let Some(first) = changed.last() else { return };
        let newest: Vec<_> = self.rows.within(first.offset..u64::MAX).rev().collect();
        for [offset, ..] in &newest {
            self.rows.remove(*offset);
        }
        for numbers in newest.into_iter().rev() {
            let mut row = Row::from_packed(numbers, &self.keys);
            let times = change(row);
            if times != (row.clock_ms, row.ttl_ms) {
                if let Some(expiry) = row.expiry() {
                    self.expiries.remove(&expiry);
                }
                ((row.clock_ms, row.ttl_ms), unsaved) = (times, unsaved.min(row.offset));
                self.expiries.extend(row.expiry());
            }
            self.rows.push(row.packed_numbers(key_id(numbers)));
        }
        // Make the next checkpoint save all rows from the first changed one (`unsaved`) on. Rows that were saved before
        // also go into `removed`, so that loading discards their old versions.
        let offsets = self.rows.within(unsaved..u64::MAX).map(|[offset, ..]| offset);
        self.removed
            .extend(offsets.take_while(|offset| *offset <= self.saved_offset));
        self.saved_offset = unsaved - 1;
    }

    pub(super) fn has_non_expiring_rows(&self) -> bool {
        self.lasting_rows > 0
    }

    /// Returns the oldest row that can expire. Call this only if the table's first row never expires.
    pub(super) fn first_expiring(&self) -> Option<Row<'_>> {
        self.starting_at(self.lasting_below).next()
    }

    fn skip_non_expiring_rows(&mut self) {
        if self.has_non_expiring_rows() && self.first().is_some_and(|row| row.life == Life::Lasting) {
            let lasting = self
                .starting_at(self.lasting_below)
                .take_while(|row| row.life == Life::Lasting);
            self.lasting_below = lasting.last().map_or(self.lasting_below, |row| row.offset + 1);
        }
    }

    /// Deletes a record and leaves a gap in the offsets.
    pub(super) fn remove(&mut self, offset: u64) -> Option<()> {
        if offset <= self.saved_offset {
            self.removed.push(offset);
        }
        self.dropped.push(offset);
        self.remove_row(offset)
    }

    /// Deletes the records below the topic's new first offset.
    pub(super) fn trim(&mut self, start: u64) {
        while let Some(offset) = self
            .first()
            .map(|row| row.offset)
            .filter(|offset| *offset < start)
        {
            self.remove_row(offset);
        }
    }

    pub(super) fn has_few_rows_from(&self, start: u64) -> bool {
        self.starting_at(start).nth(fast_trim_max_rows()).is_none()
    }

    /// A faster alternative to [`Self::trim`]: replaces this table with a copy of the rows from `start` on, and returns
    /// the old table. Does nothing and returns `None` if the table is small or many rows would remain.
    pub(super) fn trim_by_copying(&mut self, start: u64) -> Option<Self> {
        if self.records() <= 2 * fast_trim_max_rows() as u64 || !self.has_few_rows_from(start) {
            return None;
        }
        let mut kept = Self {
            sweep_offset: self.sweep_offset,
            saved_offset: self.saved_offset,
            removed: std::mem::take(&mut self.removed),
            ..Self::default()
        };
        for row in self.starting_at(start) {
            kept.push(row);
        }
        kept.index_lanes_like(self);
        Some(std::mem::replace(self, kept))
    }

    /// Deletes the oldest records of `key` that are below the offset `before`, but keeps at least `keep` records.
    pub(super) fn trim_key(&mut self, key: &str, before: u64, keep: u64) {
        for _ in keep..self.version_count(key) {
            let oldest = self.versions(key).next().filter(|offset| *offset < before);
            let Some(oldest) = oldest else { return };
            self.remove(oldest);
            self.displaced += 1;
        }
    }

    fn remove_row(&mut self, offset: u64) -> Option<()> {
        let numbers = self.rows.remove(offset)?;
        let row = Row::from_packed(numbers, &self.keys);
        self.bytes -= u64::from(row.bytes);
        self.key_bytes -= row.unshared_key_bytes();
        self.lasting_rows -= u64::from(row.life == Life::Lasting);
        self.light_rows -= u64::from(row.is_light);
        if row.is_result() {
            self.results.remove(offset);
        }
        if let Some(expiry) = row
            .expiry()
            .filter(|_| !mutant::is_invariant_broken(Invariant::Table))
        {
            self.expiries.remove(&expiry);
        }
        if let Some(index) = &mut self.priorities {
            index.remove(row);
        }
        for index in &mut self.lanes {
            index.remove(row);
        }
        if let Some(id) = key_id(numbers) {
            self.keys.remove(id, offset);
        }
        self.skip_non_expiring_rows();
        Some(())
    }

    pub(super) fn is_consistent(&self) -> bool {
        let mut rebuilt = Self::default();
        self.starting_at(0).for_each(|row| rebuilt.push(row));
        rebuilt.index_lanes_like(self);
        let [own, other] = [self, &rebuilt].map(|table| {
            let keys = table
                .keys_from("", None)
                .map(|(key, of)| (key, of.count_from(0), of.within(0..u64::MAX).collect::<Vec<_>>()));
            let sums = [
                table.records(),
                table.bytes,
                table.key_bytes(),
                table.light_rows,
                table.result_count(),
                table.lasting_rows,
            ];
            (keys.collect::<Vec<_>>(), sums, &table.expiries, table.all_lanes())
        });
        own == other && self.all_priorities() == rebuilt.all_priorities()
    }
}
