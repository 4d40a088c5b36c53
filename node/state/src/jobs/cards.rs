//! Stores and indexes the state of the jobs in all queues. One job's state is a *card*. `number` identifies a queue,
//! and a *slot* is a card's position in that queue.
//!
//! Cards are stored in *pages* of 32 slots. Only the pages are saved, and the indexes are rebuilt from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use super::{
    card::{Card, Slot},
    id_index::IdIndex,
    page::{Page, PageTimers},
};
use crate::{invariant::Invariant, journal::Journaled, mutant, sorted::reindex};

/// Identifies a page of stored job states: `(number of the queue, the page's first position in that queue)`.
pub(crate) type PageKey = (u64, Slot);

#[derive(Clone, Debug, Default)]
pub(crate) struct Cards {
    pub(super) pages: Journaled<PageKey, Arc<Page>>,
    finder: IdIndex,
    indexes: Indexes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Indexes {
    /// The pages, sorted by the `finished_ms` of their [`PageTimers`]. `by_due` sorts them by `due_ms`.
    by_finish: BTreeSet<(u64, PageKey)>,
    by_due: BTreeSet<(u64, PageKey)>,
    /// Finds jobs by the hash of their unique name. `names`, `keys`, `letters` (dead letters) and `crashes` each index
    /// one field of [`IndexedValues`].
    names: BTreeSet<((u64, u64), Slot)>,
    keys: BTreeSet<(u64, u64)>,
    letters: BTreeSet<((u64, u64), u64)>,
    /// `(number of the queue, offset of the job)` for each job that has a dead letter.
    lettered: BTreeSet<(u64, u64)>,
    crashes: BTreeSet<((u64, u64), u64)>,
    /// For each queue's number, how many jobs have a stored state. A count of 0 has no entry.
    counts: BTreeMap<u64, u64>,
    open_steps: u64,
    finished: u64,
    bytes: usize,
}

/// The values from a job's stored state that the indexes and counters use. Each edit compares them before and after the
/// change, to find the indexes that need an update.
#[derive(Clone, Copy, Default)]
struct IndexedValues {
    name: Option<(u64, u64)>,
    key: Option<u64>,
    /// `(number of the queue, offset of the dead letter)`. The fields `name` and `key` omit the queue's number, because
    /// it is part of their hashes.
    letter: Option<(u64, u64)>,
    /// Set if the job died of a crash or a timeout, until a worker has told its application. Holds the queue's number,
    /// and the earliest time at which a worker can be asked to do so.
    crash: Option<(u64, u64)>,
    /// How much this job counts towards `max_ended_jobs`: 1, plus 1 for each of its steps, because steps use memory
    /// too.
    ///
    /// The value is 0 until the job's stored state can be removed. Until then, its steps count in `open_steps` instead.
    finished: u64,
    open_steps: u64,
}

impl IndexedValues {
    fn from_card(number: u64, card: &Card) -> Self {
        let steps = card.steps.len() as u64;
        let (finished, open_steps) = card.finished_ms().map_or((0, steps), |_| (1 + steps, 0));
        Self {
            name: card.claimed_name(),
            key: card.end.as_ref().and_then(|end| end.key),
            letter: card.letter.map(|letter| (number, letter)),
            crash: card
                .end
                .as_ref()
                .and_then(|end| Some((number, end.crash?.due_ms))),
            finished,
            open_steps,
        }
    }
}

impl Indexes {
    fn reindex_card(&mut self, slot: Slot, old: IndexedValues, new: IndexedValues) {
        reindex(&mut self.names, &slot, old.name, new.name);
        reindex(&mut self.keys, &slot.number(), old.key, new.key);
        reindex(&mut self.letters, &slot.number(), old.letter, new.letter);
        let [was, is] = [old, new].map(|facts| facts.letter.map(|(number, _)| number));
        reindex(&mut self.lettered, &slot.number(), was, is);
        reindex(&mut self.crashes, &slot.number(), old.crash, new.crash);
        self.finished = self.finished + new.finished - old.finished;
        self.open_steps = self.open_steps + new.open_steps - old.open_steps;
    }

    /// Reindexes a changed page. `old` and `new` are its `(times, size in bytes)` before and after the change.
    fn reindex_page(&mut self, key: PageKey, old: (PageTimers, usize), new: (PageTimers, usize)) {
        reindex(&mut self.by_finish, &key, old.0.finished_ms, new.0.finished_ms);
        reindex(&mut self.by_due, &key, old.0.due_ms, new.0.due_ms);
        self.bytes = self.bytes + new.1
            - if mutant::is_invariant_broken(Invariant::Cards) {
                0
            } else {
                old.1
            };
    }
}

fn timers_and_size(page: &Page) -> (PageTimers, usize) {
    if page.is_empty() {
        (PageTimers::default(), 0)
    } else {
        (page.times, page.size_bytes())
    }
}

impl Cards {
    /// Builds the indexes from `pages`, and calls `visit` for each card.
    pub(super) fn new(pages: Journaled<PageKey, Arc<Page>>, mut visit: impl FnMut(&Card)) -> Self {
        let mut cards = Self::default();
        for (&(number, first), page) in pages.iter() {
            cards
                .indexes
                .reindex_page((number, first), Default::default(), timers_and_size(page));
            for (slot, card) in page.cards(first) {
                cards.update_indexes(number, slot, &card, true);
                visit(&card);
            }
        }
        Self { pages, ..cards }
    }

    pub(crate) fn count(&self, number: u64) -> u64 {
        self.indexes.counts.get(&number).copied().unwrap_or(0)
    }

    pub(crate) fn open_steps(&self) -> u64 {
        self.indexes.open_steps
    }

    /// Returns the count that `max_ended_jobs` limits: one for each ended job whose state can be removed, plus one for
    /// each of its steps.
    pub(crate) fn finished_count(&self) -> u64 {
        self.indexes.finished
    }

    pub(super) fn bytes(&self) -> usize {
        self.indexes.bytes
    }

    pub(crate) fn get(&self, number: u64, slot: Slot) -> Option<Card> {
        self.pages.get(&(number, slot.page_start()))?.get(slot)
    }

    /// Returns the cards of a page.
    pub(crate) fn cards_of_page(&self, key: PageKey) -> Vec<(Slot, Card)> {
        self.pages
            .get(&key)
            .map_or_default(|page| page.cards(key.1).collect())
    }

    pub(crate) fn cards_in_range(
        &self,
        number: u64,
        slots: Range<Slot>,
    ) -> impl DoubleEndedIterator<Item = (Slot, Card)> {
        let pages = self
            .pages
            .range((number, slots.start.page_start())..(number, slots.end.max(slots.start)));
        pages
            .flat_map(|(key, _)| self.cards_of_page(*key))
            .filter(move |(slot, _)| slots.contains(slot))
    }

    pub(crate) fn page_from(&self, key: PageKey) -> Option<PageKey> {
        self.pages.range(key..).next().map(|(key, _)| *key)
    }

    /// Returns `(end time, page)` for each page with ended jobs that can be removed, sorted by end time. A page's end
    /// time is the earliest `Card::finished_ms` among its jobs.
    pub(crate) fn pages_by_end_time(&self) -> impl Iterator<Item = (u64, PageKey)> {
        self.indexes.by_finish.iter().copied()
    }

    pub(crate) fn next_due(&self) -> Option<(u64, PageKey)> {
        self.indexes.by_due.first().copied()
    }

    pub(super) fn cards_with_id(
        &self,
        number: u64,
        first: u64,
        id: &str,
    ) -> impl Iterator<Item = (Slot, Card)> {
        let slots = self.finder.candidates((number, id), first);
        slots.filter_map(move |slot| Some((slot, self.get(number, slot).filter(|card| card.id == id)?)))
    }

    pub(super) fn slot_of(&self, number: u64, first: u64, serial: u64) -> Slot {
        let origin = Slot::from_serial(serial);
        if origin.offset().is_some() {
            return origin;
        }
        let is_own = |slot: &Slot| {
            self.get(number, *slot)
                .is_some_and(|card| card.serial(*slot) == serial)
        };
        self.finder
            .candidates((number, serial), first)
            .find(is_own)
            .unwrap_or(origin)
    }

    /// Returns the queue positions of the jobs that have this unique name.
    pub(crate) fn slots_with_unique_name(&self, name: (u64, u64)) -> impl Iterator<Item = Slot> {
        let later = self.indexes.names.range((name, Slot::Offset(0))..);
        later
            .take_while(move |(of, _)| *of == name)
            .map(|(_, slot)| *slot)
    }

    /// Returns the unique names of all queues that two stored jobs have, each with the later job's position.
    pub(crate) fn shared_unique_names(&self) -> impl Iterator<Item = ((u64, u64), Slot)> {
        let pairs = self.indexes.names.iter().zip(self.indexes.names.iter().skip(1));
        pairs.filter_map(|(first, second)| {
            (first.0 == second.0 && second.1.offset().is_some()).then_some(*second)
        })
    }

    /// Returns the offset of the first done job whose key has the hash `key`. Only offsets below `before` count.
    pub(crate) fn first_done_with_key(&self, key: u64, before: u64) -> Option<u64> {
        self.indexes
            .keys
            .range((key, 0)..(key, before))
            .next()
            .map(|(_, offset)| *offset)
    }

    /// Finds the first dead letter in the offset range `letters` that belongs to a stored job of the queue `number`.
    /// Returns that job's position in the queue.
    pub(crate) fn first_slot_with_letter(&self, number: u64, letters: Range<u64>) -> Option<Slot> {
        let mut found = self
            .indexes
            .letters
            .range(((number, letters.start), 0)..((number, letters.end), 0));
        found.next().map(|(_, offset)| Slot::Offset(*offset))
    }

    /// Returns the offset of the last job before `end` that has a dead letter. `number` identifies the queue.
    pub(crate) fn last_with_letter(&self, number: u64, end: u64) -> Option<u64> {
        let last = self
            .indexes
            .lettered
            .range((number, 0)..(number, end))
            .next_back();
        last.map(|(_, offset)| *offset)
    }

    /// Returns the position of the next job that died of a crash or a timeout, and whose death is due to be reported at
    /// `now_ms`. A worker then gets the job, only to tell its application.
    pub(crate) fn due_crash(&self, number: u64, now_ms: u64) -> Option<Slot> {
        let mut due = self
            .indexes
            .crashes
            .range(((number, 0), 0)..=((number, now_ms), u64::MAX));
        due.next().map(|(_, offset)| Slot::Offset(*offset))
    }

    /// Adds a card at a free slot.
    pub(crate) fn insert(&mut self, number: u64, slot: Slot, card: &Card) {
        self.update_indexes(number, slot, card, true);
        if !self.pages.contains_key(&(number, slot.page_start())) {
            self.pages.insert((number, slot.page_start()), Arc::default());
        }
        self.edit_page((number, slot.page_start()), |page| page.set(slot, Some(card)));
    }

    /// Applies `change` to a job's stored state, and returns the new state. Returns `None` if nothing is stored at
    /// `slot`. `change` must not alter the job's id or serial number.
    pub(crate) fn edit(&mut self, number: u64, slot: Slot, change: impl FnOnce(&mut Card)) -> Option<Card> {
        let (old, card) = self.edit_page((number, slot.page_start()), |page| {
            let mut card = page.get(slot)?;
            let old = IndexedValues::from_card(number, &card);
            change(&mut card);
            page.set(slot, Some(&card));
            Some((old, card))
        })??;
        self.indexes
            .reindex_card(slot, old, IndexedValues::from_card(number, &card));
        Some(card)
    }

    /// Removes and returns a job's stored state. The results, errors and labels that it refers to stay stored, so the
    /// caller must release or reuse them.
    pub(crate) fn remove(&mut self, number: u64, slot: Slot) -> Option<Card> {
        let card = self.get(number, slot)?;
        self.edit_page((number, slot.page_start()), |page| page.set(slot, None));
        self.update_indexes(number, slot, &card, false);
        Some(card)
    }

    pub(crate) fn change_times(&mut self, key: PageKey, change: impl FnOnce(PageTimers) -> PageTimers) {
        // Edit the page only if its times change, because every edited page is saved again.
        if let Some(old) = self.pages.get(&key).map(|page| page.times)
            && let new = change(old)
            && new != old
        {
            self.edit_page(key, |page| page.times = new);
        }
    }

    fn edit_page<T>(&mut self, key: PageKey, change: impl FnOnce(&mut Page) -> T) -> Option<T> {
        let (old, result, new) = self.pages.edit(&key, |page| {
            (
                timers_and_size(page),
                change(Arc::make_mut(page)),
                timers_and_size(page),
            )
        })?;
        self.indexes.reindex_page(key, old, new);
        if new.1 == 0 {
            self.pages.remove(&key);
        }
        Some(result)
    }

    fn update_indexes(&mut self, number: u64, slot: Slot, card: &Card, adds: bool) {
        let count = self.indexes.counts.entry(number).or_default();
        *count = if adds { *count + 1 } else { *count - 1 };
        if *count == 0 {
            self.indexes.counts.remove(&number);
        }
        if !card.id.is_empty() {
            self.finder.set((number, card.id.as_str()), slot, adds);
        }
        if card.release.is_some() {
            self.finder.set((number, card.serial(slot)), slot, adds);
        }
        let (none, facts) = (IndexedValues::default(), IndexedValues::from_card(number, card));
        let (old, new) = if adds { (none, facts) } else { (facts, none) };
        self.indexes.reindex_card(slot, old, new);
    }

    pub(super) fn has_indexes_of(&self, other: &Self) -> bool {
        self.indexes == other.indexes && self.finder.len() == other.finder.len()
    }
}
