//! Makes the jobs of a key run one at a time (`order: key`), with one lock per key. An index quickly finds the unlocked
//! key with the oldest waiting record.
//!
//! In this file, the *search* is the consumer's cursor, which moves through the topic looking for records to deliver. A
//! record is *passed* if the cursor skipped it because its key was locked. The rules are in `order.rs`.

use std::{cmp::Ordering, collections::BTreeSet, ops::Range, sync::Arc};

use crate::{
    KeyOffsets, Topic, mutant,
    paged::{PagedMap, PagedSet, SearchKey},
    table::PRIORITIES,
};

/// An offset for each of [`PRIORITIES`].
pub(super) type OffsetsByPriority = [u64; PRIORITIES.len()];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lock {
    /// The key's undelivered records begin at this offset.
    pub from: u64,
    /// Whether a pending job holds the key's lock. If not, the key is *ready*, and `from` is the offset of its next
    /// record.
    pub is_taken: bool,
    /// Whether the consumer's cursor has skipped a record of this key because the key was locked. If so, `from` is the
    /// offset of the first skipped record.
    pub has_passed: bool,
    /// How many of this key's records were skipped because the key was locked. Updated only when the lock changes.
    /// Always 0 before log format 4.
    pub passed_count: u32,
    /// The pending records that wait for this key to be unlocked.
    pub queued: BTreeSet<u64>,
    /// For each priority, the offset at which the key's undelivered records start. `from` alone is not enough, because
    /// later records with a higher priority may already have been delivered. `None` means that every priority starts at
    /// `from`.
    pub starts: Option<Box<OffsetsByPriority>>,
}

impl Lock {
    /// Returns, for each priority, the offset at which the key's undelivered records start. Valid only if the consumer
    /// has skipped a record of this key (`has_passed`).
    pub(super) fn starts(&self) -> OffsetsByPriority {
        self.starts.as_deref().copied().unwrap_or([self.from; _])
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Locks {
    /// The lock of each key, indexed by `(hash of the key, key)`. The hash comes first, so that a lookup compares few
    /// strings.
    by_key: PagedMap<(u64, Arc<str>), Lock>,
    ready: PagedSet<(u64, Arc<str>)>,
    /// `(offset of the first skipped record, key)` for each key that has skipped records. The consumer's cursor skips a
    /// record while its key is locked.
    passed: PagedSet<(u64, Arc<str>)>,
    passed_sum: u64,
}

/// A key's hash and the key. The hash is the same on every node.
struct HashedKey<'a>(u64, &'a str);

impl<'a> HashedKey<'a> {
    fn of(key: &'a str) -> Self {
        let add = |hash: u64, byte| hash.rotate_left(9) ^ u64::from(byte);
        Self(key.bytes().fold(0, add), key)
    }
}

impl SearchKey<(u64, Arc<str>)> for HashedKey<'_> {
    fn seen_from(&self, (hash, key): &(u64, Arc<str>)) -> Ordering {
        hash.cmp(&self.0).then_with(|| (**key).cmp(self.1))
    }
}

impl Locks {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.by_key.contains_key(&HashedKey::of(key))
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Lock)> {
        self.by_key.iter().map(|((_, key), lock)| (key, lock))
    }

    /// Returns each key with records that were skipped because the key was locked, as `(first skipped offset, key)`.
    pub(super) fn keys_with_skipped(&self) -> impl Iterator<Item = &(u64, Arc<str>)> {
        self.passed.iter()
    }

    pub(super) fn skipped_key_count(&self) -> usize {
        self.passed.len()
    }

    pub(super) fn first_skipped_offset(&self) -> Option<u64> {
        self.passed.first().map(|(from, _)| *from)
    }

    pub(super) fn set_skipped_count(&mut self, key: &Arc<str>, count: u32) {
        if let Some(lock) = self.by_key.get_mut(&HashedKey::of(key)) {
            let old = std::mem::replace(&mut lock.passed_count, count);
            self.passed_sum = self.passed_sum + u64::from(count) - u64::from(old);
        }
    }

    pub(super) fn first_skipped_of_key(&self, key: &str) -> Option<u64> {
        self.by_key
            .get(&HashedKey::of(key))
            .filter(|lock| lock.has_passed)
            .map(|lock| lock.from)
    }

    /// Returns `(offset of the next record, key)` for each unlocked key with waiting records, lowest offset first.
    pub(super) fn ready_keys(&self) -> impl Iterator<Item = &(u64, Arc<str>)> {
        self.ready.iter()
    }

    /// Returns the first ready (unlocked) key whose next record is at `offset` or later.
    pub(super) fn ready_from(&self, offset: u64) -> Option<&(u64, Arc<str>)> {
        self.ready.range((offset, Arc::default())..).next()
    }

    pub(super) fn first_ready(&self) -> Option<u64> {
        self.ready.first().map(|(from, _)| *from)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Lock> {
        self.by_key.get(&HashedKey::of(key))
    }

    /// Returns the jobs that wait for `key` to be unlocked.
    pub(super) fn queue_of(&mut self, key: &str) -> Option<&mut BTreeSet<u64>> {
        Some(&mut self.by_key.get_mut(&HashedKey::of(key))?.queued)
    }

    /// Returns how many records the consumer has skipped because their keys were locked: the sum of
    /// [`Lock::passed_count`] over all keys.
    pub(super) fn total_skipped_records(&self) -> u64 {
        self.passed_sum
    }

    pub(super) fn take(&mut self, key: &Arc<str>) -> Option<Lock> {
        let lock = self.by_key.remove(&HashedKey::of(key))?;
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
        self.by_key.insert((HashedKey::of(&key).0, key), lock);
    }
}

/// The locked keys that the search for deliverable records has just skipped. If all records in a range have these keys,
/// the search can jump over the whole range.
#[derive(Default)]
pub(super) struct SkippedKeys<'a> {
    keys: BTreeSet<&'a str>,
    records: usize,
}

impl<'a> SkippedKeys<'a> {
    /// Tries to jump over the records with locked keys at the start of the offset range `later`. Returns the offset
    /// after the jump, if there is one.
    ///
    /// Call this for each record that is skipped because its `key` is locked. A jump is tried only after many such
    /// calls. `count` must return the number of records in a range. The work done is added to `steps`.
    pub(super) fn skip_locked_run(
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
        let all: Vec<&KeyOffsets> = self
            .keys
            .iter()
            .filter_map(|key| table.offsets_of_key(key))
            .collect();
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
        // Find the first record of another key with an exponential search, followed by a binary search.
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
