//! Finds the records of keys within a range of offsets.

use std::ops::Range;

use super::{Row, Table, Versions};

impl Versions {
    fn within(&self, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let older = self.older.as_deref().map(|older| {
            let below = |offset| older.partition_point(|older| *older < offset);
            older.range(below(offsets.start)..below(offsets.end))
        });
        let newest = Some(self.newest).filter(|newest| offsets.contains(newest));
        older.into_iter().flatten().copied().chain(newest)
    }
}

impl Table {
    /// Returns those of the `offsets` that have a record of `key`, oldest first.
    pub(in crate::state) fn versions_in(
        &self,
        key: &str,
        offsets: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = u64> {
        self.lookup
            .keys
            .get(key)
            .map(|versions| versions.within(offsets))
            .into_iter()
            .flatten()
    }

    /// Returns the newest record of each key within `offsets`, sorted by offset. Visits every key.
    pub(in crate::state) fn newest_in(&self, offsets: Range<u64>) -> impl Iterator<Item = &Row> {
        let keys = self.lookup.keys.values();
        let mut newest: Vec<_> = keys
            .filter_map(|versions| versions.within(offsets.clone()).next_back())
            .collect();
        newest.sort_unstable();
        newest.into_iter().filter_map(|offset| self.get(offset))
    }

    /// Returns whether the row has a key, and no later record below the offset `end` has the same key.
    pub(in crate::state) fn is_newest_below(&self, row: &Row, end: u64) -> bool {
        let is_newest = |key| self.versions_in(key, 0..end).next_back() <= Some(row.offset);
        self.records() == self.key_count() || row.key.as_deref().is_some_and(is_newest)
    }
}
