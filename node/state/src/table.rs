//! The tracked records of a topic: those with a key or a time to live. Only such records can be deleted from the middle
//! of a topic, so only they take memory one by one.

mod form;
mod rows;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    ops::Range,
    sync::Arc,
};

pub use rows::Row;
use rows::Rows;
use wiber_protocol::stream_op::Life;

/// Up to this many rows are copied into a new table, if that spares deleting all others one by one.
fn few_rows() -> usize {
    if crate::mutant::has_tiny_steps() { 2 } else { 256 }
}

/// The offsets of the stored records of one key.
#[derive(Clone, Debug)]
pub struct Versions {
    pub newest: u64,
    /// Oldest first.
    #[expect(
        clippy::box_collection,
        reason = "most keys have one record, and the box saves them 24 bytes"
    )]
    older: Option<Box<VecDeque<u64>>>,
}

/// The ways to find a row other than by its offset.
#[derive(Clone, Debug, Default)]
struct Lookup {
    keys: BTreeMap<Arc<str>, Versions>,
    /// The time at which each record with a time to live expires, and its offset.
    expiries: BTreeSet<(u64, u64)>,
}

/// The tracked records of a topic.
#[derive(Clone, Debug, Default)]
pub struct Table {
    rows: Rows,
    lookup: Lookup,
    /// The sum of [`Row::bytes`].
    bytes: u64,
    key_bytes: u64,
    /// While a lower `keep_per_key` is being applied to the stored records: the next offset to check.
    pub(super) sweep_offset: Option<u64>,
    /// Sealed index segments contain the rows up to this offset.
    saved_offset: u64,
    /// The saved rows that were deleted from the middle since the last segment was sealed.
    removed: Vec<u64>,
    /// The rows that the current change of the topic has deleted from the middle.
    pub(super) dropped: Vec<u64>,
    /// All rows below this offset have [`Life::Lasting`].
    lasting_below: u64,
    lasting_rows: u64,
}

impl Table {
    /// Returns the number of rows.
    pub fn records(&self) -> u64 {
        self.rows.len()
    }

    /// Returns the number of keys that have stored records, including tombstones.
    pub fn key_count(&self) -> u64 {
        self.lookup.keys.len() as u64
    }

    pub fn get(&self, offset: u64) -> Option<&Row> {
        self.before(offset.saturating_add(1))
            .filter(|row| row.offset == offset)
    }

    /// Returns the rows from `offset` on.
    pub fn starting_at(&self, offset: u64) -> impl Iterator<Item = &Row> {
        self.rows.starting_at(offset)
    }

    /// Returns the offsets of the stored records of `key`, oldest first.
    pub fn versions(&self, key: &str) -> impl DoubleEndedIterator<Item = u64> + use<'_> {
        let versions = self.lookup.keys.get(key);
        let older = versions.and_then(|versions| versions.older.as_deref());
        older
            .into_iter()
            .flatten()
            .copied()
            .chain(versions.map(|versions| versions.newest))
    }

    pub fn version_count(&self, key: &str) -> u64 {
        self.lookup.keys.get(key).map_or(0, Versions::count)
    }

    /// Returns the newest record of `key`, unless that is a tombstone.
    pub fn value(&self, key: &str) -> Option<&Row> {
        self.get(self.versions(key).next_back()?)
            .filter(|row| !row.ends_key)
    }

    pub(super) fn first(&self) -> Option<&Row> {
        self.rows.first()
    }

    pub(super) fn before(&self, offset: u64) -> Option<&Row> {
        self.rows.before(offset)
    }

    pub(super) fn count(&self, offsets: Range<u64>) -> u64 {
        self.rows.count(offsets)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Returns the time and the offset of the record that expires next.
    pub(super) fn next_expiry(&self) -> Option<(u64, u64)> {
        self.lookup.expiries.first().copied()
    }

    /// Checks the next row of a sweep: if its key has more than `keep` records, deletes the oldest one. Returns false if
    /// no sweep is in progress.
    pub(super) fn sweep_next(&mut self, keep: u64) -> bool {
        let Some(offset) = self.sweep_offset else {
            return false;
        };
        let row = self.starting_at(offset).next().cloned();
        self.sweep_offset = row.as_ref().map(|row| row.offset + 1);
        if let Some(Row {
            key: Some(key),
            offset,
            ..
        }) = row
        {
            self.trim_key(&key, offset + 1, keep);
        }
        true
    }

    pub(super) fn push(&mut self, mut row: Row) {
        self.lookup.add(&mut row);
        self.push_row(row);
    }

    fn push_row(&mut self, row: Row) {
        self.bytes += u64::from(row.bytes);
        self.key_bytes += row.key.as_ref().map_or(0, |key| key.len() as u64);
        self.lasting_rows += u64::from(row.life == Life::Lasting);
        // A row with a corrected date is read twice.
        self.lasting_below = self.lasting_below.min(row.offset);
        self.rows.push(row);
        self.pass_lasting();
    }

    /// See [`crate::Topic::redate`].
    pub(super) fn redate(&mut self, first_index: u64, correct: impl Fn(u64, u64) -> u64) {
        let mut unsaved = self.saved_offset + 1;
        for row in self
            .rows
            .iter_mut()
            .rev()
            .take_while(|row| row.log_index >= first_index)
        {
            let clock_ms = correct(row.log_index, row.clock_ms);
            if clock_ms != row.clock_ms {
                if let Some(expiry) = row.expiry() {
                    self.lookup.expiries.remove(&expiry);
                }
                (row.clock_ms, unsaved) = (clock_ms, unsaved.min(row.offset));
                self.lookup.expiries.extend(row.expiry());
            }
        }
        // The next checkpoint replaces the saved rows from the first changed one on.
        let offsets = self.rows.starting_at(unsaved).map(|row| row.offset);
        self.removed
            .extend(offsets.take_while(|offset| *offset <= self.saved_offset));
        self.saved_offset = unsaved - 1;
    }

    pub(super) fn has_lasting(&self) -> bool {
        self.lasting_rows > 0
    }

    /// Returns the oldest row that can expire, provided that the very oldest cannot.
    pub(super) fn first_mortal(&self) -> Option<&Row> {
        self.starting_at(self.lasting_below).next()
    }

    fn pass_lasting(&mut self) {
        if self.first().is_some_and(|row| row.life == Life::Lasting) {
            let lasting = self
                .starting_at(self.lasting_below)
                .take_while(|row| row.life == Life::Lasting);
            self.lasting_below = lasting.last().map_or(self.lasting_below, |row| row.offset + 1);
        }
    }

    /// Deletes a record and leaves a gap in the offsets.
    pub(super) fn remove(&mut self, offset: u64) -> Option<Row> {
        if offset <= self.saved_offset {
            self.removed.push(offset);
        }
        self.dropped.push(offset);
        self.take(offset)
    }

    /// Deletes the records below the topic's new first offset.
    pub(super) fn trim(&mut self, start: u64) {
        while let Some(offset) = self
            .first()
            .map(|row| row.offset)
            .filter(|offset| *offset < start)
        {
            self.take(offset);
        }
    }

    pub(super) fn has_few_from(&self, start: u64) -> bool {
        self.starting_at(start).nth(few_rows()).is_none()
    }

    /// Like [`Self::trim`], if that leaves few of many rows. Returns the old rows then, and otherwise does nothing.
    pub(super) fn keep_few_from(&mut self, start: u64) -> Option<Self> {
        if self.records() <= 2 * few_rows() as u64 || !self.has_few_from(start) {
            return None;
        }
        let mut kept = Self {
            sweep_offset: self.sweep_offset,
            saved_offset: self.saved_offset,
            removed: std::mem::take(&mut self.removed),
            ..Self::default()
        };
        for row in self.starting_at(start) {
            kept.push(row.clone());
        }
        Some(std::mem::replace(self, kept))
    }

    /// Deletes the oldest records of `key` that are below the offset `before`, but keeps at least `keep` records.
    pub(super) fn trim_key(&mut self, key: &str, before: u64, keep: u64) {
        for _ in keep..self.version_count(key) {
            let oldest = self.versions(key).next().filter(|offset| *offset < before);
            let Some(oldest) = oldest else { return };
            self.remove(oldest);
        }
    }

    fn take(&mut self, offset: u64) -> Option<Row> {
        let row = self.rows.remove(offset)?;
        self.bytes -= u64::from(row.bytes);
        self.key_bytes -= row.key.as_ref().map_or(0, |key| key.len() as u64);
        self.lasting_rows -= u64::from(row.life == Life::Lasting);
        self.lookup.remove(&row);
        self.pass_lasting();
        Some(row)
    }
}

impl Versions {
    pub fn count(&self) -> u64 {
        1 + self.older.as_ref().map_or(0, |older| older.len() as u64)
    }
}

impl Lookup {
    /// Adds the newest row. Afterwards, the row shares the memory of its key with the older rows.
    fn add(&mut self, row: &mut Row) {
        self.expiries.extend(row.expiry());
        let Some(key) = &mut row.key else { return };
        match self.keys.entry(key.clone()) {
            Entry::Vacant(place) => {
                place.insert(Versions {
                    newest: row.offset,
                    older: None,
                });
            }
            Entry::Occupied(known) => {
                *key = known.key().clone();
                let versions = known.into_mut();
                versions.older.get_or_insert_default().push_back(versions.newest);
                versions.newest = row.offset;
            }
        }
    }

    fn remove(&mut self, row: &Row) {
        if let Some(expiry) = row.expiry() {
            self.expiries.remove(&expiry);
        }
        let Some(Entry::Occupied(mut known)) = row.key.clone().map(|key| self.keys.entry(key)) else {
            return;
        };
        let versions = known.get_mut();
        let Some(older) = &mut versions.older else {
            known.remove();
            return;
        };
        if let Ok(at) = older.binary_search(&row.offset) {
            older.remove(at);
        } else if let Some(previous) = older.pop_back() {
            versions.newest = previous;
        }
        if older.is_empty() {
            versions.older = None;
        }
    }
}
