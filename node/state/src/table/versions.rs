//! Finds the records of keys within a range of offsets.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use super::{KeyOffsets, Row, RowTable};

impl RowTable {
    pub(crate) fn offsets_of_key(&self, key: &str) -> Option<&KeyOffsets> {
        self.keys.get(key)
    }

    /// Returns the keys in sorted order. Starts after the key `after` if it is given, and otherwise at `first`.
    pub(crate) fn keys_from<'a>(
        &'a self,
        first: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a KeyOffsets)> + use<'a> {
        let start = after.map_or(Bound::Included(first), Bound::Excluded);
        self.keys.starting_at(start)
    }

    /// Returns the offsets of the records of `key` within the range `offsets`, oldest first.
    pub(crate) fn versions_in(
        &self,
        key: &str,
        offsets: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = u64> + use<'_> {
        self.keys
            .get(key)
            .map(|versions| versions.within(offsets))
            .into_iter()
            .flatten()
    }

    /// For each key, returns its newest record within the range `offsets`. The result is sorted by offset. The cost
    /// grows with the number of keys in the table, because the search visits every key.
    pub(crate) fn newest_in(&self, offsets: Range<u64>) -> impl Iterator<Item = Row<'_>> {
        let keys = self.keys.starting_at(Bound::Unbounded);
        let mut newest: Vec<_> = keys
            .filter_map(|(_, versions)| versions.within(offsets.clone()).next_back())
            .collect();
        newest.sort_unstable();
        newest.into_iter().filter_map(|offset| self.get(offset))
    }

    /// Returns whether the row has a key, and no later record below the offset `end` has the same key.
    pub(crate) fn is_newest_below(&self, row: Row<'_>, end: u64) -> bool {
        let is_newest = |key| self.versions_in(key, 0..end).next_back() <= Some(row.offset);
        self.records() == self.key_count() || row.key().is_some_and(is_newest)
    }
}
