//! A sorted map that records which keys have changed, so that a checkpoint needs to contain only the changed keys.

use std::{collections::BTreeMap, ops::Deref};

/// The new value of each changed key. `None` means that the key was removed.
pub(crate) type Changes<K, V> = Vec<(K, Option<V>)>;

#[derive(Clone, Debug)]
pub(crate) struct Journaled<K, V> {
    map: BTreeMap<K, V>,
    /// The keys that changed since the last `take_changes`, with their new values. The values are duplicated here,
    /// because looking them up in a large `map` would slow down taking a checkpoint.
    changed: BTreeMap<K, Option<V>>,
}

impl<K, V> Default for Journaled<K, V> {
    fn default() -> Self {
        Self {
            map: BTreeMap::new(),
            changed: BTreeMap::new(),
        }
    }
}

impl<K, V> Deref for Journaled<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<K: Ord + Clone, V: Clone> Journaled<K, V> {
    /// Applies changes that are already saved, oldest first, without recording them as new changes.
    pub(super) fn replay(&mut self, changes: impl IntoIterator<Item = (K, Option<V>)>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.changed.insert(key.clone(), Some(value.clone()));
        self.map.insert(key, value);
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (key, value) = self.map.remove_entry(key)?;
        self.changed.insert(key, None);
        Some(value)
    }

    /// Changes a value in place. Returns `None` if the key is missing.
    pub(super) fn edit<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let value = self.map.get_mut(key)?;
        let noted = self.changed.entry(key.clone()).or_default();
        // Drop the journal's clone of the value before calling `change`. If the value is an `Arc`, the clone would keep
        // it shared, and `change` would have to copy its contents.
        *noted = None;
        let result = change(value);
        *noted = Some(value.clone());
        Some(result)
    }

    pub(super) fn changed_count(&self) -> usize {
        self.changed.len()
    }

    /// Returns the changes since the last call.
    pub(super) fn take_changes(&mut self) -> Changes<K, V> {
        std::mem::take(&mut self.changed).into_iter().collect()
    }

    /// Returns the changes that turn an empty map into this one.
    pub(super) fn all_as_changes(&self) -> Changes<K, V> {
        self.map
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect()
    }
}

/// Compares only the contents, and ignores the journal of changes.
impl<K: PartialEq, V: PartialEq> PartialEq for Journaled<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map
    }
}

impl<K: Eq, V: Eq> Eq for Journaled<K, V> {}
