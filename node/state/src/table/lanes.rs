//! An index that finds the rows of a lane. A lane's name consists of the first `parts` dot-separated parts of a key:
//! with `parts` = 2, the key `a.b.c` is in the lane `a.b`. The index is not saved. It is rebuilt from the rows if a
//! group uses lanes.

use std::{hash::BuildHasher as _, sync::Arc};

use hashbrown::{DefaultHashBuilder, HashTable};
use wiber_protocol::lanes::lane_of;

use super::{KeyOffsets, Row, RowTable, priorities::ByPriority};

/// The index is split into this many hash tables, to keep each rehash short.
const TABLE_COUNT: usize = 32;

/// Maps each lane to the offsets of its rows. A lane is the set of keys that share their first `parts` dot-separated
/// parts. Each value of `parts` in use has its own index.
#[derive(Clone, Debug)]
pub(super) struct LaneIndex {
    parts: u64,
    /// The index covers the rows below this offset.
    end: u64,
    hasher: DefaultHashBuilder,
    tables: [HashTable<(Arc<str>, KeyOffsets)>; TABLE_COUNT],
    pub priorities: ByPriority,
}

impl LaneIndex {
    /// Returns `(hash of the lane, index into self.tables)`. The index comes from byte 5 of the hash, because the hash
    /// tables do not use those bits internally.
    fn hash_and_table(&self, lane: &str) -> (u64, usize) {
        let hash = self.hasher.hash_one(lane);
        (hash, usize::from(hash.to_le_bytes()[5]) % TABLE_COUNT)
    }

    fn get(&self, lane: &str) -> Option<&KeyOffsets> {
        let (hash, at) = self.hash_and_table(lane);
        Some(&self.tables[at].find(hash, |(name, _)| **name == *lane)?.1)
    }

    fn add(&mut self, row: Row<'_>) {
        let lane = lane_of(row.key(), self.parts);
        let (hash, at) = self.hash_and_table(lane);
        if row.terms.priority != 0 {
            self.priorities.add(lane, row);
        }
        if let Some((_, offsets)) = self.tables[at].find_mut(hash, |(name, _)| **name == *lane) {
            return offsets.push(row.offset);
        }
        let new = (row.shared_name(lane), KeyOffsets::with_newest(row.offset));
        self.tables[at].insert_unique(hash, new, |(name, _)| self.hasher.hash_one(&**name));
    }

    pub(super) fn remove(&mut self, row: Row<'_>) {
        if row.offset >= self.end {
            return;
        }
        let lane = lane_of(row.key(), self.parts);
        let (hash, at) = self.hash_and_table(lane);
        self.priorities.remove(lane, row);
        let table = &mut self.tables[at];
        if let Ok(mut entry) = table.find_entry(hash, |(name, _)| **name == *lane)
            && !entry.get_mut().1.remove(row.offset)
        {
            entry.remove();
            if table.capacity() > 8 * table.len().max(8) {
                table.shrink_to_fit(|(name, _)| self.hasher.hash_one(&**name));
            }
        }
    }
}

impl RowTable {
    /// Returns the offsets of a lane's rows. Includes only rows that [`Self::index_lanes`] has indexed.
    pub(crate) fn lane_offsets(&self, parts: u64, lane: &str) -> Option<&KeyOffsets> {
        self.lane_index(parts)?.get(lane)
    }

    pub(super) fn lane_index(&self, parts: u64) -> Option<&LaneIndex> {
        self.lanes.iter().find(|index| index.parts == parts)
    }

    /// Creates or extends the index of lanes, so that it covers all rows below the offset `end`. A lane is a key's
    /// first `parts` parts. Do not add rows below `end` afterwards, because the index would miss them.
    pub(crate) fn index_lanes(&mut self, parts: u64, end: u64) {
        let mut all = std::mem::take(&mut self.lanes);
        let index = match all.iter().position(|index| index.parts == parts) {
            Some(at) => &mut all[at],
            None => all.push_mut(LaneIndex {
                parts,
                end: 0,
                hasher: DefaultHashBuilder::default(),
                tables: Default::default(),
                priorities: ByPriority::default(),
            }),
        };
        for row in self.starting_at(index.end).take_while(|row| row.offset < end) {
            index.add(row);
        }
        index.end = index.end.max(end);
        self.lanes = all;
    }

    /// Builds the same lane indexes as `other` has, from this table's rows.
    pub(super) fn index_lanes_like(&mut self, other: &Self) {
        for index in &other.lanes {
            self.index_lanes(index.parts, index.end);
        }
    }

    /// Removes the indexes of lanes (key prefixes) that no consumer group needs. Returns them inside an otherwise empty
    /// table, so that another thread can free their memory.
    pub(crate) fn drop_lanes(&mut self, is_needed: impl Fn(u64) -> bool) -> Option<Self> {
        let lanes: Vec<_> = self
            .lanes
            .extract_if(.., |index| !is_needed(index.parts))
            .collect();
        (!lanes.is_empty()).then(|| Self {
            lanes,
            ..Self::default()
        })
    }

    /// Lists the contents of the lane indexes, sorted, for the consistency check. A lane is a key prefix with `parts`
    /// dot-separated parts. Each item is `(parts, lane, offsets)`.
    pub(super) fn all_lanes(&self) -> Vec<(u64, &str, Vec<u64>)> {
        let lanes = self.lanes.iter().flat_map(|index| {
            let lanes = index.tables.iter().flatten();
            lanes.map(|(name, offsets)| (index.parts, &**name, offsets.within(0..u64::MAX).collect()))
        });
        let mut lanes: Vec<_> = lanes.collect();
        lanes.sort_unstable();
        lanes
    }
}
