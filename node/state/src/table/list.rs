//! A compact sorted list. Each item consists of `N` numbers, and is sorted by the first one, its *key*.
//!
//! The newest items are stored unpacked, and the rest in packed pages. So a change moves at most one page of items. A
//! *slot* is a position in a page.

use std::{collections::VecDeque, ops::Range};

use super::page::{MAX_ITEMS, Page};

/// Returns the maximum number of items in a page: normally `MAX_ITEMS`. A simulation that shrinks the work limits
/// (`has_tiny_steps`) gets 4, so that even short lists have several pages. This crate's unit tests never get 4.
fn page_items() -> usize {
    if crate::mutant::has_tiny_steps() && !cfg!(test) {
        4
    } else {
        MAX_ITEMS
    }
}

/// A sorted list, stored in packed pages. If `RANKED` is true, each page stores a running count of the items before it.
/// Counting items is then fast, but a removal must update up to half of the pages. If `RANKED` is false, counting items
/// must walk through the pages.
#[derive(Clone, Debug, Default)]
pub(super) struct PackedList<const N: usize, const RANKED: bool> {
    /// The packed items, oldest first. No page is empty.
    pages: VecDeque<ListedPage<N>>,
    /// The newest items, not yet packed. Their page number is `pages.len()`.
    tail: VecDeque<[u64; N]>,
    len: usize,
}

#[derive(Clone, Debug)]
struct ListedPage<const N: usize> {
    /// A lower bound for this page's keys. It is higher than all keys of earlier pages.
    first: u64,
    /// The number of items before this page, plus an offset that all pages share. So only differences between ranks are
    /// meaningful. Valid only if `RANKED` is true.
    rank: usize,
    len: usize,
    page: Page<N>,
}

impl<const N: usize> ListedPage<N> {
    fn from_items(items: &[[u64; N]], rank: usize) -> Self {
        Self {
            first: items[0][0],
            rank,
            len: items.len(),
            page: Page::from_items(items),
        }
    }
}

impl<const N: usize, const RANKED: bool> PackedList<N, RANKED> {
    pub(super) fn len(&self) -> u64 {
        self.len as u64
    }

    /// Adds an item whose key is higher than all others.
    pub(super) fn push(&mut self, item: [u64; N]) {
        if self.tail.len() >= page_items() {
            let listed = ListedPage::from_items(
                std::mem::take(&mut self.tail).make_contiguous(),
                self.rank(self.pages.len()),
            );
            push_sparingly(&mut self.pages, listed);
        }
        push_sparingly(&mut self.tail, item);
        self.len += 1;
    }

    pub(super) fn first(&self) -> Option<[u64; N]> {
        self.item(0, self.pages.front().map_or(0, |listed| listed.page.first_live()))
    }

    pub(super) fn get(&self, key: u64) -> Option<[u64; N]> {
        self.find(key).map(|(.., item)| item)
    }

    pub(super) fn contains(&self, key: u64) -> bool {
        let (number, after) = self.insertion_point(key.saturating_add(1));
        after
            .checked_sub(1)
            .is_some_and(|slot| match self.pages.get(number) {
                Some(ListedPage { page, .. }) => page.is_live(slot) && page.column_value(slot, 0) == key,
                None => self.tail[slot][0] == key,
            })
    }

    pub(super) fn within(&self, keys: Range<u64>) -> impl DoubleEndedIterator<Item = [u64; N]> {
        let (start, end) = (self.insertion_point(keys.start), self.insertion_point(keys.end));
        (start.0..=end.0).flat_map(move |number| {
            let first = if number == start.0 { start.1 } else { 0 };
            let beyond = if number == end.0 {
                end.1
            } else {
                self.pages[number].page.slots()
            };
            (first..beyond).filter_map(move |slot| self.item(number, slot))
        })
    }

    pub(super) fn count(&self, keys: Range<u64>) -> u64 {
        let (start, end) = (self.insertion_point(keys.start), self.insertion_point(keys.end));
        let in_page = |(number, slot)| {
            self.pages
                .get(number)
                .map_or(slot, |listed| listed.page.count(slot))
        };
        let sum = |pages: Range<usize>| self.pages.range(pages).map(|listed| listed.len).sum::<usize>();
        let whole = if RANKED {
            self.rank(end.0) - self.rank(start.0)
        } else if end.0 - start.0 > self.pages.len() / 2 {
            self.len - self.tail.len() - sum(0..start.0) - sum(end.0..self.pages.len())
        } else {
            sum(start.0..end.0)
        };
        (whole + in_page(end) - in_page(start)) as u64
    }

    pub(super) fn remove(&mut self, key: u64) -> Option<[u64; N]> {
        let (number, slot, item) = self.find(key)?;
        self.len -= 1;
        if number == self.pages.len() {
            if self.tail.len() < self.tail.capacity() / 4 {
                self.tail.shrink_to_fit();
            }
            return self.tail.remove(slot);
        }
        if RANKED && number < self.pages.len() / 2 {
            self.pages
                .range_mut(..=number)
                .for_each(|listed| listed.rank += 1);
        } else if RANKED {
            self.pages
                .range_mut(number + 1..)
                .for_each(|listed| listed.rank -= 1);
        }
        let listed = &mut self.pages[number];
        listed.page.remove(slot);
        listed.len -= 1;
        if listed.len == 0 {
            self.pages.remove(number);
        } else if listed.len <= listed.page.slots() / 4 {
            self.repack(number);
        }
        if self.pages.len() < self.pages.capacity() / 4 {
            self.pages.shrink_to_fit();
        }
        Some(item)
    }

    /// Packs a page again without its removed items. Merges it with the previous page if both are small, so that the
    /// number of pages shrinks with the list.
    fn repack(&mut self, number: usize) {
        let joins = number > 0 && self.pages[number - 1].len + self.pages[number].len <= page_items() / 2;
        let first = number - usize::from(joins);
        let items: Vec<_> = self
            .pages
            .range(first..=number)
            .flat_map(|listed| listed.page.items())
            .collect();
        self.pages[first] = ListedPage::from_items(&items, self.pages[first].rank);
        if joins {
            self.pages.remove(number);
        }
    }

    fn rank(&self, number: usize) -> usize {
        self.pages.get(number).map_or_else(
            || self.pages.back().map_or(0, |last| last.rank + last.len),
            |listed| listed.rank,
        )
    }

    fn item(&self, number: usize, slot: usize) -> Option<[u64; N]> {
        self.pages
            .get(number)
            .map_or_else(|| self.tail.get(slot).copied(), |listed| listed.page.get(slot))
    }

    fn find(&self, key: u64) -> Option<(usize, usize, [u64; N])> {
        let (number, after) = self.insertion_point(key.checked_add(1)?);
        let slot = after.checked_sub(1)?;
        self.item(number, slot)
            .filter(|item| item[0] == key)
            .map(|item| (number, slot, item))
    }

    /// Returns `(page number, slot)` of the position where `key` is or would be inserted. All items before that
    /// position have lower keys.
    fn insertion_point(&self, key: u64) -> (usize, usize) {
        if self.tail.front().is_some_and(|item| item[0] < key) {
            return (self.pages.len(), self.tail.partition_point(|item| item[0] < key));
        }
        // Guess the page before searching. The guess is right if the keys are consecutive.
        let distance = self
            .pages
            .front()
            .map_or(0, |listed| key.saturating_sub(listed.first + 1));
        let guess = usize::try_from(distance).unwrap_or(0) / MAX_ITEMS;
        let is_below = |number| {
            self.pages
                .get(number)
                .is_some_and(|listed: &ListedPage<N>| listed.first < key)
        };
        let guessed = Some(guess).filter(|guess| is_below(*guess) && !is_below(guess + 1));
        match guessed.or_else(|| {
            self.pages
                .partition_point(|listed| listed.first < key)
                .checked_sub(1)
        }) {
            Some(number) => (number, self.pages[number].page.slot_from(key)),
            None => (0, 0),
        }
    }
}

/// Appends an item. A full list grows by a quarter instead of doubling, to save memory across the many lists.
fn push_sparingly<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 4);
    }
    list.push_back(item);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check<const RANKED: bool>(steps: &[(u8, usize, u64)]) {
        let (mut list, mut model) = (PackedList::<3, RANKED>::default(), Vec::<[u64; 3]>::new());
        for &(kind, count, seed) in steps {
            let mut random = seed;
            for _ in 0..count {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let at = match (kind, model.len()) {
                    (0, 1..) => 0,
                    (1, len @ 1..) => len - 1,
                    (2 | 3, len @ 1..) => usize::try_from(random >> 40).unwrap() % len,
                    _ => {
                        let key =
                            model.last().map_or(0, |last| last[0]) + 1 + (random >> 40) % (1 + seed % 3);
                        list.push(*model.push_mut([key, random >> (seed % 64), seed]));
                        continue;
                    }
                };
                let item = model.remove(at);
                assert_eq!(
                    [list.get(item[0]), list.remove(item[0]), list.remove(item[0])],
                    [Some(item), Some(item), None]
                );
            }
            assert_eq!((list.first(), list.len), (model.first().copied(), model.len()));
            let middle = seed % model.last().map_or(1, |last| last[0] + 2);
            for keys in [0..middle, middle..u64::MAX, middle..middle + random % 600] {
                let expected = model.iter().copied().filter(|item| keys.contains(&item[0]));
                assert!(
                    list.within(keys.clone()).eq(expected.clone())
                        && list.within(keys.clone()).rev().eq(expected.clone().rev())
                );
                assert_eq!(list.count(keys.clone()), expected.count() as u64);
            }
        }
    }

    proptest! {
        #[test]
        fn a_list_behaves_like_a_vector(steps in prop::collection::vec((0_u8..9, 0_usize..700, any::<u64>()), 1..20)) {
            check::<true>(&steps);
            check::<false>(&steps);
        }
    }

    #[test]
    fn a_message_over_a_thousand_subjects_takes_less_than_eight_bytes() {
        fn bytes<const N: usize, const RANKED: bool>(list: &PackedList<N, RANKED>) -> usize {
            list.pages.capacity() * size_of::<ListedPage<N>>()
                + list
                    .pages
                    .iter()
                    .map(|listed| listed.page.heap_bytes())
                    .sum::<usize>()
        }
        let (mut rows, mut versions) = (
            PackedList::<7, false>::default(),
            PackedList::<1, true>::default(),
        );
        for at in 0..100_000_u64 {
            let random = at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            rows.push([
                at,
                at / 2,
                at + random % 4,
                0,
                300 + random % 100,
                random % 1_000,
                8,
            ]);
            versions.push([at * 1_000 + random % 1_000]);
        }
        assert!(bytes(&rows) + bytes(&versions) < 8 * 100_000);
    }
}
