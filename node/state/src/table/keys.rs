//! The keys of a table, with the offsets of their records. A row refers to its key by a small number, the `KeyId`. The
//! same key can have different ids on different nodes, so decisions and saved files must not depend on the ids.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
    sync::Arc,
};

use super::{list::PackedList, slots::Slots};

pub(super) type KeyId = u32;

/// The offsets of the stored records of one key.
#[derive(Clone, Debug)]
pub struct KeyOffsets {
    pub newest: u64,
    /// The offsets before `newest`. `None` if the key has only one record, as most keys do.
    older: Option<Box<PackedList<1, true>>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    ids: BTreeMap<Arc<str>, KeyId>,
    by_id: Slots<(Arc<str>, KeyOffsets)>,
    /// The total length of the keys.
    pub(super) bytes: u64,
}

impl KeyOffsets {
    pub(super) fn with_newest(newest: u64) -> Self {
        Self { newest, older: None }
    }

    pub(super) fn push(&mut self, offset: u64) {
        self.older
            .get_or_insert_default()
            .push([std::mem::replace(&mut self.newest, offset)]);
    }

    /// Removes an offset. If the key has no other offset, changes nothing and returns false. The caller must then remove the
    /// whole key.
    pub(super) fn remove(&mut self, mut offset: u64) -> bool {
        let Some(older) = &mut self.older else {
            return false;
        };
        if offset == self.newest
            && let Some([previous]) = older.within(0..offset).next_back()
        {
            (self.newest, offset) = (previous, previous);
        }
        older.remove(offset);
        if older.len() == 0 {
            self.older = None;
        }
        true
    }

    pub fn count(&self) -> u64 {
        1 + self.older.as_deref().map_or(0, PackedList::len)
    }

    /// Counts the records from the offset `from` on.
    pub fn count_from(&self, from: u64) -> u64 {
        if self.newest < from {
            return 0;
        }
        1 + self
            .older
            .as_deref()
            .map_or(0, |older| older.count(from..u64::MAX))
    }

    pub(crate) fn count_below(&self, offset: u64) -> u64 {
        self.count() - self.count_from(offset)
    }

    /// Returns the offsets of this key's records within the range `offsets`, oldest first.
    pub fn within(&self, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let newest = Some(self.newest).filter(|newest| offsets.contains(newest));
        self.older
            .iter()
            .flat_map(move |older| older.within(offsets.clone()))
            .map(|[offset]| offset)
            .chain(newest)
    }
}

impl Keys {
    pub(super) fn len(&self) -> u64 {
        self.ids.len() as u64
    }

    pub(super) fn name(&self, id: KeyId) -> &Arc<str> {
        &self.by_id.get(id).0
    }

    pub(super) fn versions(&self, id: KeyId) -> &KeyOffsets {
        &self.by_id.get(id).1
    }

    pub(super) fn get(&self, key: &str) -> Option<&KeyOffsets> {
        Some(self.versions(*self.ids.get(key)?))
    }

    pub(super) fn starting_at<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a KeyOffsets)> + use<'a> {
        self.ids
            .range::<str, _>((start, Bound::Unbounded))
            .map(|(key, id)| (key, self.versions(*id)))
    }

    /// Adds the newest record of `key`.
    pub(super) fn add(&mut self, key: Arc<str>, offset: u64) -> KeyId {
        let mut is_known = true;
        let id = *self.ids.entry(key).or_insert_with_key(|key| {
            is_known = false;
            self.bytes += key.len() as u64;
            self.by_id.add((key.clone(), KeyOffsets::with_newest(offset)))
        });
        if is_known {
            self.add_version(id, offset);
        }
        id
    }

    pub(super) fn add_version(&mut self, id: KeyId, offset: u64) {
        self.by_id.get_mut(id).1.push(offset);
    }

    pub(super) fn remove(&mut self, id: KeyId, offset: u64) {
        let (key, versions) = self.by_id.get_mut(id);
        if !versions.remove(offset) {
            self.ids.remove(key);
            self.bytes -= key.len() as u64;
            self.by_id.remove(id);
        }
    }
}
