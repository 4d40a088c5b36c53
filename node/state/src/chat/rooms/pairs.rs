//! A saved map from pairs of names, which can also be searched by the second name.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use crate::journal::Journaled;

pub(crate) type Pair = (Arc<str>, Arc<str>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pairs<V> {
    pub(super) saved: Journaled<Pair, V>,
    /// The keys with their names swapped.
    swapped: BTreeSet<Pair>,
    /// The number of keys with each second name.
    counts: BTreeMap<Arc<str>, u64>,
    /// The size of all names.
    pub(super) name_bytes: usize,
}

fn bounds(name: &str, after: Option<&str>) -> (Bound<Pair>, Bound<Pair>) {
    (
        Bound::Excluded((name.into(), after.unwrap_or_default().into())),
        Bound::Unbounded,
    )
}

impl<V: Clone + Default> Pairs<V> {
    pub(super) fn new(saved: Journaled<Pair, V>) -> Self {
        let mut pairs = Self::default();
        saved.keys().for_each(|key| pairs.index(key.clone()));
        Self { saved, ..pairs }
    }

    fn index(&mut self, (first, second): Pair) {
        self.name_bytes += first.len() + second.len();
        *self.counts.entry(second.clone()).or_default() += 1;
        self.swapped.insert((second, first));
    }

    pub(crate) fn get(&self, first: &str, second: &str) -> Option<&V> {
        let (second, _) = self.counts.get_key_value(second)?;
        self.saved.get(&(first.into(), second.clone()))
    }

    /// Adds a key that is not in the map.
    pub(super) fn insert(&mut self, first: &Arc<str>, second: &Arc<str>, value: V) {
        let second = self
            .counts
            .get_key_value(second)
            .map_or(second, |(known, _)| known);
        let key = (first.clone(), second.clone());
        self.index(key.clone());
        self.saved.insert(key, value);
    }

    pub(super) fn remove(&mut self, first: &Arc<str>, second: &Arc<str>) -> Option<V> {
        let value = self.saved.remove(&(first.clone(), second.clone()))?;
        self.name_bytes -= first.len() + second.len();
        self.swapped.remove(&(second.clone(), first.clone()));
        match self.counts.get_mut(second) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.counts.remove(second)),
        }
        Some(value)
    }

    /// Returns the second names and the values of the keys with this first name, sorted.
    pub(crate) fn with_first(
        &self,
        first: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, &V)> {
        let later = self.saved.range(bounds(first, after));
        later.map_while(move |((of, second), value)| (**of == *first).then_some((second, value)))
    }

    /// Returns the first names of the keys with this second name, sorted.
    pub(crate) fn with_second(&self, second: &str, after: Option<&str>) -> impl Iterator<Item = &Arc<str>> {
        let later = self.swapped.range(bounds(second, after));
        later.map_while(move |(of, first)| (**of == *second).then_some(first))
    }

    /// Returns each second name after the given one, sorted.
    pub(super) fn second_names(&self, after: &str) -> impl Iterator<Item = &Arc<str>> {
        let later = self
            .counts
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        later.map(|(name, _)| name)
    }

    pub(crate) fn count_with_second(&self, second: &str) -> u64 {
        self.counts.get(second).copied().unwrap_or(0)
    }
}
