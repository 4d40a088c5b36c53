//! A sorted map for up to millions of items, stored in densely filled pages. A clone of the map shares the pages, and a
//! page is copied only when it changes.
//!
//! Clones must be cheap, because saving an index segment clones every consumer that has changed.

use std::{
    cmp::Ordering,
    collections::VecDeque,
    fmt,
    ops::{Bound, Index, RangeBounds},
    sync::Arc,
};

use bytes::BytesMut;
use wiber_protocol::codec::{DecodeError, Reader, Wire, put_varint};

/// Returns the maximum number of items in a page. It affects only speed and memory.
fn max_page_items() -> usize {
    if crate::mutant::has_tiny_steps() { 4 } else { 64 }
}

/// A lookup key for a map with keys of type `K`: either a `K`, or a borrowed form of `K`.
pub(crate) trait SearchKey<K> {
    /// Returns how the map's key `own` compares to the sought key `self`. `Less` means that `own` sorts first.
    fn seen_from(&self, own: &K) -> Ordering;
}

impl<K: Ord> SearchKey<K> for K {
    fn seen_from(&self, own: &K) -> Ordering {
        own.cmp(self)
    }
}

type Page<K, V> = Arc<VecDeque<(K, V)>>;

#[derive(Clone)]
pub(crate) struct PagedMap<K, V> {
    /// The pages, each as `(separator key, page)`.
    ///
    /// A page's separator is greater than all keys in earlier pages, and at most the page's own smallest key. The first
    /// page's separator can be any key.
    ///
    /// A page can be empty only if it is the only page.
    pages: VecDeque<(K, Page<K, V>)>,
    len: usize,
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> Self {
        Self {
            pages: VecDeque::new(),
            len: 0,
        }
    }
}

impl<K, V> PagedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let items = self.pages.iter().flat_map(|(_, page)| page.iter());
        items.map(|(key, value)| (key, value))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.pages.front()?.1.front().map(|(key, value)| (key, value))
    }

    pub(crate) fn last(&self) -> Option<(&K, &V)> {
        self.pages.back()?.1.back().map(|(key, value)| (key, value))
    }
}

impl<K: Ord + Clone, V: Clone> PagedMap<K, V> {
    /// Returns `(page number, position in the page)` for `key`. As in a binary search, `Err` holds the insertion point
    /// of a missing key.
    fn find(&self, key: &impl SearchKey<K>) -> (usize, Result<usize, usize>) {
        // Try the last and the first key before searching, because most maps are used like queues.
        if let Some((_, page)) = self.pages.back()
            && let Some((last, _)) = page.back()
        {
            match key.seen_from(last) {
                Ordering::Less => return (self.pages.len() - 1, Err(page.len())),
                Ordering::Equal => return (self.pages.len() - 1, Ok(page.len() - 1)),
                Ordering::Greater
                    if self
                        .first()
                        .is_some_and(|(first, _)| key.seen_from(first).is_eq()) =>
                {
                    return (0, Ok(0));
                }
                Ordering::Greater => {}
            }
        }
        let behind = self
            .pages
            .partition_point(|(first, _)| key.seen_from(first).is_le());
        let number = behind.saturating_sub(1);
        let page = self.pages.get(number);
        let place = page.map(|(_, page)| page.binary_search_by(|(own, _)| key.seen_from(own)));
        (number, place.unwrap_or(Err(0)))
    }

    pub(crate) fn get(&self, key: &impl SearchKey<K>) -> Option<&V> {
        let (number, place) = self.find(key);
        let at = place.ok()?;
        Some(&self.pages[number].1[at].1)
    }

    pub(crate) fn contains_key(&self, key: &impl SearchKey<K>) -> bool {
        self.find(key).1.is_ok()
    }

    pub(crate) fn get_mut(&mut self, key: &impl SearchKey<K>) -> Option<&mut V> {
        let (number, place) = self.find(key);
        let at = place.ok()?;
        Some(&mut Arc::make_mut(&mut self.pages[number].1)[at].1)
    }

    pub(crate) fn range<R: RangeBounds<K>>(
        &self,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone + use<'_, K, V, R> {
        let place = |key: &K, is_behind: bool| match self.find(key) {
            (number, Ok(at)) => (number, at + usize::from(is_behind)),
            (number, Err(at)) => (number, at),
        };
        let start = match keys.start_bound() {
            Bound::Included(key) => place(key, false),
            Bound::Excluded(key) => place(key, true),
            Bound::Unbounded => (0, 0),
        };
        let end = match keys.end_bound() {
            Bound::Included(key) => place(key, true),
            Bound::Excluded(key) => place(key, false),
            Bound::Unbounded => (self.pages.len(), 0),
        };
        let numbers = start.0..self.pages.len().min(end.0 + 1);
        let items = numbers.flat_map(move |number| {
            let page = &self.pages[number].1;
            let beyond = if number == end.0 { end.1 } else { page.len() };
            page.range(if number == start.0 { start.1.min(beyond) } else { 0 }..beyond)
        });
        items.map(|(key, value)| (key, value))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let (number, at) = match self.find(&key) {
            (number, Ok(at)) => return Arc::make_mut(&mut self.pages[number].1)[at].1 = value,
            (number, Err(at)) => (number, at),
        };
        self.len += 1;
        // When appending to a full last page, start a new page instead of splitting the page in half. A map that is
        // filled in ascending order then has full pages, not half-empty ones.
        let is_last = number + 1 >= self.pages.len();
        let Some((first, page)) = self
            .pages
            .get_mut(number)
            .filter(|_| !is_last || at < max_page_items())
        else {
            self.pages.reserve_exact(usize::from(self.pages.is_empty()));
            return self
                .pages
                .push_back((key.clone(), Arc::new([(key, value)].into())));
        };
        if key < *first {
            *first = key.clone();
        }
        let page = Arc::make_mut(page);
        if page.len() == page.capacity() {
            page.reserve_exact(page.len().clamp(1, max_page_items() / 4));
        }
        page.insert(at, (key, value));
        if page.len() > max_page_items() {
            let upper = page.split_off(page.len() / 2);
            page.shrink_to_fit();
            self.pages
                .insert(number + 1, (upper[0].0.clone(), Arc::new(upper)));
        }
    }

    pub(crate) fn remove(&mut self, key: &impl SearchKey<K>) -> Option<V> {
        let (number, place) = self.find(key);
        let at = place.ok()?;
        let page = Arc::make_mut(&mut self.pages[number].1);
        let (_, value) = page.remove(at)?;
        let len = page.len();
        if page.capacity() > 4 * len.max(2) {
            page.shrink_to(2 * len);
        }
        self.len -= 1;
        let is_small = |number: usize| self.pages[number].1.len() + len <= max_page_items() / 2;
        if self.pages.len() > 1
            && (len == 0 || (number > 0 && is_small(number - 1)))
            && let Some((_, rest)) = self.pages.remove(number)
        {
            if len > 0 {
                Arc::make_mut(&mut self.pages[number - 1].1).extend(Arc::unwrap_or_clone(rest));
            }
            if self.pages.capacity() > 4 * self.pages.len().max(4) {
                self.pages.shrink_to(2 * self.pages.len());
            }
        }
        Some(value)
    }
}

impl<K: Ord + Clone, V: Clone> Index<&K> for PagedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for PagedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(items: I) -> Self {
        let mut map = Self::default();
        for (key, value) in items {
            map.insert(key, value);
        }
        map
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for PagedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for PagedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PagedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Wire for PagedMap<u64, u64> {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len as u64);
        for (key, value) in self.iter() {
            wiber_protocol::put!(out, *key, *value);
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        (0..reader.count(what)?).map(|_| reader.get(what)).collect()
    }
}

/// A sorted set, stored in a [`PagedMap`] map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PagedSet<K>(PagedMap<K, ()>);

impl<K> Default for PagedSet<K> {
    fn default() -> Self {
        Self(PagedMap::default())
    }
}

impl<T: Ord + Copy, N: Ord + Copy> PagedSet<(T, N)> {
    /// Replaces `(old, name)` with `(new, name)`. `None` means that there is nothing to remove, or nothing to insert.
    #[inline]
    pub(crate) fn reindex(&mut self, name: N, old: Option<T>, new: Option<T>) {
        if old != new {
            self.move_entry(name, old, new);
        }
    }

    #[inline(never)]
    fn move_entry(&mut self, name: N, old: Option<T>, new: Option<T>) {
        old.inspect(|old| self.remove(&(*old, name)));
        new.inspect(|new| self.insert((*new, name)));
    }
}

impl<K: Ord + Clone> PagedSet<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    pub(crate) fn range<R: RangeBounds<K>>(&self, keys: R) -> impl Iterator<Item = &K> + use<'_, K, R> {
        self.0.range(keys).map(|(key, ())| key)
    }

    pub(crate) fn first(&self) -> Option<&K> {
        Some(self.0.first()?.0)
    }

    pub(crate) fn last(&self) -> Option<&K> {
        Some(self.0.last()?.0)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn insert(&mut self, key: K) {
        self.0.insert(key, ());
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.0.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_map_and_its_earlier_clone_behave_like_trees(
            steps in prop::collection::vec((0_u8..5, 0_u64..60, 0_u64..60), 1..300),
        ) {
            let (mut map, mut model) = (PagedMap::default(), BTreeMap::new());
            let mut earlier = (map.clone(), model.clone());
            for (kind, key, other) in steps {
                match kind {
                    0 => earlier = (map.clone(), model.clone()),
                    1 | 2 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    _ => {
                        map.insert(key, other);
                        model.insert(key, other);
                    }
                }
                let keys = key.min(other)..=key.max(other);
                prop_assert!(map.range(keys.clone()).rev().eq(model.range(keys).rev()));
                prop_assert!(map.range(..key).eq(model.range(..key)) && map.range(key..).eq(model.range(key..)));
                prop_assert_eq!(map.range(key + other..key).count(), 0);
                prop_assert_eq!(
                    (map.len(), map.get(&other), map.first(), map.last()),
                    (model.len(), model.get(&other), model.first_key_value(), model.last_key_value())
                );
            }
            prop_assert!(earlier.0.iter().eq(&earlier.1));
        }
    }
}
