//! Indexes the rows whose priority is not 0, for the whole topic, for each key and for each lane. These indexes are not
//! saved.

use std::{collections::BTreeMap, sync::Arc};

use super::{KeyOffsets, PRIORITIES, Row, RowTable, rank_of};

/// Selects the records of one lane or one key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subset<'a> {
    /// One lane, as `(parts, name)`. A job's lane is named after the first `parts` parts of its key. If `parts` is 0,
    /// the lane is the whole topic.
    Lane(u64, &'a str),
    Key(&'a str),
}

/// Maps a priority and a name to the offsets of the matching rows. The name is a key or a lane name.
#[derive(Clone, Debug, Default)]
pub(super) struct ByPriority([BTreeMap<Arc<str>, KeyOffsets>; PRIORITIES.len()]);

impl ByPriority {
    fn get(&self, name: &str, priority: i8) -> Option<&KeyOffsets> {
        self.0[rank_of(priority)].get(name)
    }

    pub(super) fn add(&mut self, name: &str, row: Row<'_>) {
        let named = &mut self.0[rank_of(row.terms.priority)];
        if let Some(offsets) = named.get_mut(name) {
            offsets.push(row.offset);
        } else {
            named.insert(row.shared_name(name), KeyOffsets::with_newest(row.offset));
        }
    }

    pub(super) fn remove(&mut self, name: &str, row: Row<'_>) {
        let named = &mut self.0[rank_of(row.terms.priority)];
        if named
            .get_mut(name)
            .is_some_and(|offsets| !offsets.remove(row.offset))
        {
            named.remove(name);
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct PriorityIndex {
    /// The index for the whole topic. `ByPriority` needs a name for each row, so all rows get the name `""`.
    all: ByPriority,
    keys: ByPriority,
}

impl PriorityIndex {
    pub(super) fn add(&mut self, row: Row<'_>) {
        self.all.add("", row);
        if let Some(key) = row.key {
            self.keys.add(key, row);
        }
    }

    pub(super) fn remove(&mut self, row: Row<'_>) {
        self.all.remove("", row);
        if let Some(key) = row.key {
            self.keys.remove(key, row);
        }
    }
}

impl RowTable {
    /// Returns whether any row has a priority other than 0.
    pub(crate) fn has_priorities(&self) -> bool {
        (self.priorities.iter().flat_map(|index| &index.all.0)).any(|named| !named.is_empty())
    }

    /// Returns the offsets in `subset` that have this priority. Returns `None` for priority 0, which is not indexed.
    pub(crate) fn offsets_with_priority(&self, subset: Subset<'_>, priority: i8) -> Option<&KeyOffsets> {
        let index = self.priorities.as_ref()?;
        match subset {
            Subset::Lane(0, _) => index.all.get("", priority),
            Subset::Lane(parts, lane) => self.lane_index(parts)?.priorities.get(lane, priority),
            Subset::Key(key) => index.keys.get(key, priority),
        }
    }

    /// Returns the contents of all priority indexes as `(priority, name, offsets)`, in a fixed order, for the
    /// consistency check.
    pub(super) fn all_priorities(&self) -> Vec<(i8, &str, Vec<u64>)> {
        let own = self.priorities.iter().flat_map(|index| [&index.all, &index.keys]);
        let indexes = own.chain(self.lanes.iter().map(|index| &index.priorities));
        let mut all = Vec::new();
        for (priority, named) in indexes.flat_map(|index| PRIORITIES.into_iter().zip(&index.0)) {
            for (name, offsets) in named {
                all.push((priority, &**name, offsets.within(0..u64::MAX).collect()));
            }
        }
        all
    }
}
