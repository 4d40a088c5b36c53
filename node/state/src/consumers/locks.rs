//! Order by key: at most one record of a key is pending, and the search passes the others.
//!
//! A lock notes only where its key's undelivered records begin. When the key becomes free, the topic's table has the next
//! one. So the state grows with the keys that wait, and not with their backlog. Free keys are served before the search
//! goes on, so there are never more locks than the consumer may have pending records.

use std::{cmp::Ordering, collections::BTreeSet, ops::Range, sync::Arc};

use super::{Consumer, Source, pending::Place};
use crate::{
    Invariant, Topic, Versions,
    mutant::{self, Mutant},
    paged::{Paged, PagedSet, Sought},
};

/// With more keys that have passed records, a deleted one of these counts as waiting until its key goes on.
const MOST_COUNTED_KEYS: usize = 8_192;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lock {
    /// The key's records from this offset on are not delivered.
    pub from: u64,
    /// Whether a pending record has the lock. Otherwise the key is *ready*, and `from` is its next record.
    pub is_taken: bool,
    /// Whether the search has passed a record of the key. If so, `from` is the first such record.
    pub has_passed: bool,
    /// How many records the search had passed when the lock last changed. It is 0 before log format 4.
    pub passed_count: u32,
    /// The pending records that wait for the lock.
    pub queued: BTreeSet<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Locks {
    /// The hashes spare a search most comparisons of texts.
    by_key: Paged<(u64, Arc<str>), Lock>,
    ready: PagedSet<(u64, Arc<str>)>,
    /// The keys with [`Lock::has_passed`], each behind its [`Lock::from`].
    passed: PagedSet<(u64, Arc<str>)>,
    /// The sum of [`Lock::passed_count`].
    passed_sum: u64,
}

/// A key behind its hash, which is the same on every node.
struct Hashed<'a>(u64, &'a str);

impl<'a> Hashed<'a> {
    fn of(key: &'a str) -> Self {
        let add = |hash: u64, byte| hash.rotate_left(9) ^ u64::from(byte);
        Self(key.bytes().fold(0, add), key)
    }
}

impl Sought<(u64, Arc<str>)> for Hashed<'_> {
    fn seen_from(&self, (hash, key): &(u64, Arc<str>)) -> Ordering {
        hash.cmp(&self.0).then_with(|| (**key).cmp(self.1))
    }
}

impl Locks {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.by_key.contains_key(&Hashed::of(key))
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Lock)> {
        self.by_key.iter().map(|((_, key), lock)| (key, lock))
    }

    /// Returns the keys of which the search has passed records, each behind the first of them.
    pub(super) fn passed(&self) -> impl Iterator<Item = &(u64, Arc<str>)> {
        self.passed.iter()
    }

    pub(super) fn passed_count(&self) -> usize {
        self.passed.len()
    }

    pub(super) fn first_passed(&self) -> Option<u64> {
        self.passed.first().map(|(from, _)| *from)
    }

    pub(super) fn set_passed_count(&mut self, key: &Arc<str>, count: u32) {
        if let Some(lock) = self.by_key.get_mut(&Hashed::of(key)) {
            let old = std::mem::replace(&mut lock.passed_count, count);
            self.passed_sum = self.passed_sum + u64::from(count) - u64::from(old);
        }
    }

    pub(super) fn passed_from(&self, key: &str) -> Option<u64> {
        self.by_key
            .get(&Hashed::of(key))
            .filter(|lock| lock.has_passed)
            .map(|lock| lock.from)
    }

    /// Returns the ready keys, the one with the oldest record first.
    pub(super) fn ready(&self) -> impl Iterator<Item = &(u64, Arc<str>)> {
        self.ready.iter()
    }

    /// Returns the first ready key whose next record is at `offset` or later.
    pub(super) fn ready_from(&self, offset: u64) -> Option<&(u64, Arc<str>)> {
        self.ready.range((offset, Arc::default())..).next()
    }

    pub(super) fn first_ready(&self) -> Option<u64> {
        self.ready.first().map(|(from, _)| *from)
    }

    fn take(&mut self, key: &Arc<str>) -> Option<Lock> {
        let lock = self.by_key.remove(&Hashed::of(key))?;
        if !lock.is_taken {
            self.ready.remove(&(lock.from, key.clone()));
        }
        self.passed_sum -= u64::from(lock.passed_count);
        if lock.has_passed {
            self.passed.remove(&(lock.from, key.clone()));
        }
        Some(lock)
    }

    pub(super) fn put(&mut self, key: Arc<str>, lock: Lock) {
        self.passed_sum += u64::from(lock.passed_count);
        if lock.has_passed {
            self.passed.insert((lock.from, key.clone()));
        }
        if !lock.is_taken {
            self.ready.insert((lock.from, key.clone()));
        }
        self.by_key.insert((Hashed::of(&key).0, key), lock);
    }
}

impl Consumer {
    /// Returns the first record of `key` from the offset `from` on that the search has passed, and that is not cancelled.
    pub(super) fn first_passed(&self, key: &str, from: u64, source: Source<'_>) -> Option<u64> {
        let end = self.reach(Some(key));
        let table = source
            .topic
            .table()
            .filter(|_| from < end && self.selector(source.name).matches(key))?;
        let passed = table.versions_in(key, from..end);
        let mut passed = passed.filter(|offset| !self.is_cancelled_ahead(*offset));
        if mutant::is_broken(Mutant::KeyOvertaken) {
            passed.next_back()
        } else {
            passed.next()
        }
    }

    /// Notes that the search has passed the record of a locked key at `offset`. A key without a lock gets it from a delivery
    /// of the same plan.
    pub(super) fn note_passed(&mut self, key: &Arc<str>, offset: u64) {
        let taken = Lock {
            is_taken: true,
            ..Lock::default()
        };
        if self.locks.passed_from(key).is_none() {
            let lock = self.locks.take(key).unwrap_or(taken);
            self.locks.put(
                key.clone(),
                Lock {
                    from: offset,
                    has_passed: true,
                    ..lock
                },
            );
        }
    }

    /// Removes a lock. Tells the members if retention has deleted records that waited behind it.
    fn take_lock(&mut self, key: &Arc<str>, source: Source<'_>) -> Option<Lock> {
        let lock = self.locks.take(key)?;
        if lock.has_passed {
            self.tell_skip(lock.from, source);
        }
        Some(lock)
    }

    /// Tells the members if retention has deleted the records from `from` on, which had no delivery.
    pub(super) fn tell_skip(&mut self, from: u64, source: Source<'_>) {
        let start = source.topic.log_start_offset;
        let is_told = |[_, first, last]: &[u64; 3]| *first <= from && last + 1 >= start;
        if from < start && !self.skips.back().is_some_and(is_told) {
            self.note_skip(from, start - 1);
        }
    }

    /// Returns whether the record at `offset` was delivered or left out for good.
    pub(super) fn has_reached(&self, offset: u64, source: Source<'_>) -> bool {
        self.attempts(offset) > 0 || (offset <= self.delivered.1 && !self.is_passed(offset, source))
    }

    /// Returns whether a stored record still waits behind the lock of its key, or in its lane.
    pub(super) fn is_passed(&self, offset: u64, source: Source<'_>) -> bool {
        let lock = source
            .key_of(offset, None)
            .and_then(|key| self.locks.by_key.get(&Hashed::of(key)));
        lock.is_some_and(|lock| offset >= lock.from) || self.waits_in_lane(offset, source)
    }

    /// Locks the key of a record that was just delivered. After the order is turned off, a key keeps its lock until its
    /// passed records are done.
    pub(super) fn lock_delivered(&mut self, offset: u64, source: Source<'_>) {
        let by_key = self.definition.by_key();
        if (by_key || !self.locks.is_empty())
            && let Some(pending) = self
                .pending
                .get_mut(&offset)
                .filter(|pending| pending.key.is_none() && pending.copy.is_none())
            && let Some(key) = source.key_of(offset, None)
            && (by_key || self.locks.contains(key))
        {
            pending.key = Some(key.clone());
            let old = self.take_lock(key, source).unwrap_or_default();
            let next = old
                .has_passed
                .then(|| self.first_passed(key, offset + 1, source))
                .flatten();
            self.locks.put(
                key.clone(),
                Lock {
                    from: next.unwrap_or(offset + 1),
                    has_passed: next.is_some(),
                    is_taken: true,
                    passed_count: 0,
                    ..old
                },
            );
            if next.is_some() {
                self.count_passed(key, source);
            }
        }
    }

    /// Gives a pending record that the search has not chosen the lock of its key, or queues it for the lock.
    pub(super) fn lock_or_queue(&mut self, offset: u64, source: Source<'_>) {
        let Some(pending) = self
            .pending
            .get_mut(&offset)
            .filter(|pending| pending.key.is_none())
        else {
            return;
        };
        let Some(key) = source.key_of(offset, pending.copy) else {
            return;
        };
        pending.key = Some(key.clone());
        let mut lock = self.locks.take(key).unwrap_or_else(|| Lock {
            from: self.reach(Some(key)),
            ..Lock::default()
        });
        if std::mem::replace(&mut lock.is_taken, true) {
            lock.queued.insert(offset);
            self.change(offset, |pending| pending.place = Place::Queued);
        }
        self.locks.put(key.clone(), lock);
    }

    /// Puts the pending records into order, if the consumer has one.
    pub(super) fn lock_all(&mut self, source: Source<'_>) {
        if self.definition.by_key() {
            for offset in self.pending.keys().copied().collect::<Vec<_>>() {
                self.lock_or_queue(offset, source);
            }
        }
    }

    /// Notes that the record at `offset`, which has the lock of `key` or waits for it, is done.
    pub(super) fn unlock(&mut self, key: &Arc<str>, offset: u64, source: Source<'_>) {
        let Some(lock) = self.locks.by_key.get_mut(&Hashed::of(key)) else {
            return;
        };
        if lock.queued.remove(&offset) || mutant::breaks(Invariant::Locks) {
            return;
        }
        match lock.queued.pop_first() {
            Some(next) => self.change(next, |pending| {
                (pending.place, pending.due_ms) = (Place::Waiting, 0);
            }),
            None => self.release_key(key, source),
        }
    }

    /// Makes a key without a pending record ready, or forgets it if none of its records was passed.
    pub(super) fn release_key(&mut self, key: &Arc<str>, source: Source<'_>) {
        if let Some(from) = self
            .take_lock(key, source)
            .filter(|lock| lock.has_passed)
            .and_then(|lock| self.first_passed(key, lock.from, source))
        {
            self.locks.put(
                key.clone(),
                Lock {
                    from,
                    has_passed: true,
                    ..Lock::default()
                },
            );
            self.count_passed(key, source);
            if let Some(lanes) = &mut self.lanes {
                lanes.add_free_key(key, from);
            }
        }
    }

    /// Counts the records that wait for the lock of `key`.
    pub(super) fn waiting_for(&self, key: &str, source: Source<'_>) -> u64 {
        let count = |lock: &Lock| {
            let first = self
                .first_passed(key, lock.from, source)
                .filter(|_| lock.has_passed)
                .unwrap_or_else(|| self.reach(Some(key)));
            Some(source.topic.table()?.of_key(key)?.count_from(first) + lock.queued.len() as u64)
        };
        self.locks
            .by_key
            .get(&Hashed::of(key))
            .and_then(count)
            .unwrap_or(0)
    }

    pub(super) fn passed_of(&self, key: &str, from: u64, source: Source<'_>) -> u64 {
        let end = self.reach(Some(key));
        let table = source
            .topic
            .table()
            .filter(|_| from < end && self.selector(source.name).matches(key));
        let versions = table.and_then(|table| table.of_key(key));
        versions.map_or(0, |versions| versions.count_from(from) - versions.count_from(end))
    }

    /// Brings [`Lock::passed_count`] up to date.
    pub(super) fn count_passed(&mut self, key: &Arc<str>, source: Source<'_>) {
        if let Some(from) = self.locks.passed_from(key).filter(|_| self.ledger.is_some()) {
            let count = self.passed_of(key, from, source);
            self.locks
                .set_passed_count(key, count.try_into().unwrap_or(u32::MAX));
        }
    }

    /// Counts the records that the search has passed, including cancelled ones. Also returns the lowest offset of the others.
    pub(crate) fn passed_records(&self, source: Source<'_>) -> (u64, Option<u64>) {
        let (mut count, mut lowest) = self.waiting_in_lanes(source);
        if self.ledger.is_some() && self.locks.passed_count() > MOST_COUNTED_KEYS {
            return (
                count + self.locks.passed_sum,
                lowest.into_iter().chain(self.locks.first_passed()).min(),
            );
        }
        for (from, key) in self.locks.passed() {
            count += self.passed_of(key, *from, source);
            lowest = lowest
                .into_iter()
                .chain(self.first_passed(key, *from, source))
                .min();
        }
        (count, lowest)
    }
}

/// The locked keys of the records that a search has just passed. With them, it leaps over a long backlog: a range has no
/// other key if these keys have as many records there as the topic.
#[derive(Default)]
pub(super) struct Passed<'a> {
    keys: BTreeSet<&'a str>,
    records: usize,
}

impl<'a> Passed<'a> {
    /// Notes a passed record of `key`. Sometimes returns one of the `later` offsets, below which all records that `count` counts
    /// have locked keys. Adds the work for that to `steps`.
    pub(super) fn leap(
        &mut self,
        topic: &Topic,
        key: &'a str,
        later: Range<u64>,
        count: impl Fn(Range<u64>) -> u64,
        steps: &mut usize,
    ) -> Option<u64> {
        const MOST_KEYS: usize = 64;
        if self.keys.len() < MOST_KEYS {
            self.keys.insert(key);
        }
        self.records += 1;
        let shortest = if mutant::has_tiny_steps() { 2 } else { 32 } + 4 * self.keys.len();
        if self.records < shortest {
            return None;
        }
        self.records = 0;
        let table = topic.table()?;
        let all: Vec<&Versions> = self.keys.iter().filter_map(|key| table.of_key(key)).collect();
        let locked_from = |offset| {
            all.iter()
                .map(|versions| versions.count_from(offset))
                .sum::<u64>()
        };
        let Range {
            start: next,
            end: last,
        } = later;
        let locked = locked_from(next);
        let mut is_locked_up_to = |end: u64| {
            *steps += all.len();
            locked - locked_from(end) == count(next..end)
        };
        // An exponential search, and then a binary one, finds the first record of another key.
        let (mut end, mut distance) = (next, shortest as u64);
        while end < last && is_locked_up_to((end + distance).min(last)) {
            (end, distance) = ((end + distance).min(last), distance * 2);
        }
        while end > next && end < last && distance > 1 {
            distance /= 2;
            if is_locked_up_to((end + distance).min(last)) {
                end = (end + distance).min(last);
            }
        }
        (end > next).then_some(end)
    }
}
