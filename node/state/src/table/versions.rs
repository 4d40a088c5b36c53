//! Finds the records of keys within a range of offsets.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use super::{Row, Table, Versions};

impl Versions {
    /// Counts the records from the offset `from` on.
    pub fn count_from(&self, from: u64) -> u64 {
        let older = self.older.as_deref().map_or(0, |older| {
            older.len() - older.partition_point(|offset| *offset < from)
        });
        older as u64 + u64::from(self.newest >= from)
    }

    pub(crate) fn count_below(&self, offset: u64) -> u64 {
        self.count() - self.count_from(offset)
    }

    /// Returns those of the `offsets` that have a record, oldest first.
    pub fn within(&self, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let older = self.older.as_deref().map(|older| {
            let below = |offset| older.partition_point(|older| *older < offset);
            older.range(below(offsets.start)..below(offsets.end))
        });
        let newest = Some(self.newest).filter(|newest| offsets.contains(newest));
        older.into_iter().flatten().copied().chain(newest)
    }
}

impl Table {
    pub(crate) fn of_key(&self, key: &str) -> Option<&Versions> {
        self.lookup.keys.get(key)
    }

    /// Returns the keys from `first` on, or those behind `after` if that is given.
    pub(crate) fn keys_from<'a>(
        &'a self,
        first: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Versions)> + use<'a> {
        let start = after.map_or(Bound::Included(first), Bound::Excluded);
        self.lookup.keys.range::<str, _>((start, Bound::Unbounded))
    }

    /// Returns those of the `offsets` that have a record of `key`, oldest first.
    pub(crate) fn versions_in(&self, key: &str, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        self.lookup
            .keys
            .get(key)
            .map(|versions| versions.within(offsets))
            .into_iter()
            .flatten()
    }

    /// Returns the newest record of each key within `offsets`, sorted by offset. Visits every key.
    pub(crate) fn newest_in(&self, offsets: Range<u64>) -> impl Iterator<Item = &Row> {
        let keys = self.lookup.keys.values();
        let mut newest: Vec<_> = keys
            .filter_map(|versions| versions.within(offsets.clone()).next_back())
            .collect();
        newest.sort_unstable();
        newest.into_iter().filter_map(|offset| self.get(offset))
    }

    /// Returns whether the row has a key, and no later record below the offset `end` has the same key.
    pub(crate) fn is_newest_below(&self, row: &Row, end: u64) -> bool {
        let is_newest = |key| self.versions_in(key, 0..end).next_back() <= Some(row.offset);
        self.records() == self.key_count() || row.key.as_deref().is_some_and(is_newest)
    }
}
