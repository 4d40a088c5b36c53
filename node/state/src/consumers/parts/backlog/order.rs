//! Implements `order: key` with one lock for each key, so that only one job of a key runs at a time. The consumer's
//! cursor skips the records of locked keys, which are delivered later. The code calls the cursor the *search*, and
//! skipped records *passed*.
//!
//! The state grows with the number of waiting keys, not with the number of waiting records. That is because a lock
//! stores only where its key's undelivered records begin. When the key is unlocked, its next record is looked up in the
//! topic's table.
//!
//! Unlocked keys are served before the cursor moves on, so the limit of pending records also bounds the number of
//! locks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use super::{
    Backlog,
    locks::{Lock, OffsetsByPriority},
};
use crate::{
    Invariant,
    consumers::{
        context::RecordSource,
        job::{PendingJob, PendingPlace},
    },
    mutant::{self, Mutant},
    paged::PagedMap,
    table::{PRIORITIES, Subset, rank_of},
};

/// Maximum number of keys for which skipped records are counted exactly. Records are skipped while their key is locked.
/// With more keys, cheaper cached counts are used, which can include deleted records.
const MOST_COUNTED_KEYS: usize = 8_192;

impl Backlog {
    /// Returns where the skipped records of `key` begin, for each priority ([`Lock::starts`]). `from` must be the key's
    /// `Lock::from`, which is the answer if there are no priorities.
    fn start_offsets(&self, key: &str, from: u64) -> OffsetsByPriority {
        let lock = self.has_priorities().then(|| self.locks.get(key)).flatten();
        lock.map_or([from; _], Lock::starts)
    }

    /// Returns `(priority, range of offsets)` for each priority. The range covers the records that were skipped while
    /// `key` was locked.
    fn skipped_ranges(
        &self,
        key: &str,
        starts: OffsetsByPriority,
        source: RecordSource<'_>,
    ) -> impl Iterator<Item = (i8, Range<u64>)> {
        let range = move |&priority: &i8| {
            (
                priority,
                starts[rank_of(priority)]..self.first_untouched_offset(Some(key), priority),
            )
        };
        let ranges = self.priorities().iter().map(range);
        ranges.filter(move |(_, offsets)| !offsets.is_empty() && self.selector(source.name).matches(key))
    }

    /// Returns the offset of the first record that was skipped because `key` was locked. Ignores cancelled records.
    ///
    /// `starts` holds the offset at which to begin searching, for each priority. Each is advanced to where its search
    /// stopped.
    fn advance_starts(
        &self,
        key: &str,
        starts: &mut OffsetsByPriority,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        let firsts = self
            .skipped_ranges(key, *starts, source)
            .filter_map(|(priority, offsets)| {
                let passed = self.offsets_in(Subset::Key(key), priority, offsets.clone(), source);
                let mut passed = passed.filter(|offset| !self.is_cancelled_ahead(*offset));
                let first = if mutant::is_broken(Mutant::KeyOvertaken) {
                    passed.last()
                } else {
                    passed.next()
                };
                starts[rank_of(priority)] = first.unwrap_or(offsets.end);
                first
            });
        firsts.min()
    }

    /// Returns the offset of the first record of `key` that was skipped because the key was locked. Cancelled records
    /// do not count. `from` is the key's `Lock::from`.
    pub(super) fn first_skipped_offset(&self, key: &str, from: u64, source: RecordSource<'_>) -> Option<u64> {
        self.advance_starts(key, &mut self.start_offsets(key, from), source)
    }

    /// Creates an unheld lock that points to the next skipped record of `key`, searching from `starts`. Records are
    /// skipped while their key is locked. Returns `None` if none of them is left to deliver.
    fn free_lock_at_skipped(
        &self,
        key: &str,
        mut starts: OffsetsByPriority,
        source: RecordSource<'_>,
    ) -> Option<Lock> {
        Some(Lock {
            from: self.advance_starts(key, &mut starts, source)?,
            has_passed: true,
            starts: self.has_priorities().then(|| starts.into()),
            ..Lock::default()
        })
    }

    /// Remembers that the consumer's cursor has skipped the record of `key` at `offset`. Locks the key if it has no
    /// lock yet, because an earlier record of the key is then about to be delivered.
    pub(super) fn record_skipped_record(&mut self, key: &Arc<str>, priority: i8, offset: u64) {
        // Keep the lowest skipped offset. `offset` can be lower than the stored one: each priority has its own cursor,
        // so records are not always skipped in offset order.
        if self
            .locks
            .first_skipped_of_key(key)
            .is_some_and(|from| from <= offset || !self.has_priorities())
        {
            return;
        }
        let mut lock = self.locks.take(key).unwrap_or(Lock {
            is_taken: true,
            ..Lock::default()
        });
        if self.has_priorities() && !lock.has_passed {
            let mut starts = PRIORITIES.map(|priority| self.first_untouched_offset(Some(key), priority));
            starts[rank_of(priority)] = offset;
            lock.starts = Some(starts.into());
        } else if self.has_priorities() && !lock.is_taken {
            self.lanes_mut().add_free_key(key, offset);
        }
        (lock.from, lock.has_passed) = (offset, true);
        self.locks.put(key.clone(), lock);
    }

    /// Removes and returns the lock of `key`. If retention has deleted records that waited for this key, tells the
    /// group's members that records were skipped.
    fn take_lock(&mut self, key: &Arc<str>, source: RecordSource<'_>) -> Option<Lock> {
        let lock = self.locks.take(key)?;
        if lock.has_passed {
            self.record_skip_if_deleted(lock.from, source);
        }
        Some(lock)
    }

    /// Returns whether a stored record is still waiting, either for its key's lock or in its lane.
    pub(crate) fn is_skipped_and_waiting(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let lock = source
            .record_key(offset, None)
            .and_then(|key| self.locks.get(key));
        if lock.is_some() && self.has_priorities() {
            return self.is_still_in_backlog(offset, source);
        }
        lock.is_some_and(|lock| offset >= lock.from) || self.waits_in_lane(offset, source)
    }

    /// Locks the record's key after the record's first delivery, and returns the key. While `order: key` is off, only
    /// keys that already have an entry in `locks` are locked.
    pub(crate) fn lock_delivered(&mut self, offset: u64, source: RecordSource<'_>) -> Option<Arc<str>> {
        let by_key = self.definition.by_key();
        if !by_key && self.locks.is_empty() {
            return None;
        }
        let key = source
            .record_key(offset, None)
            .filter(|key| by_key || self.locks.contains(key))?;
        let old = self.take_lock(key, source).unwrap_or_default();
        let mut starts = old.starts();
        starts[rank_of(self.priority_of(offset, source))] = offset + 1;
        let next = old
            .has_passed
            .then(|| self.free_lock_at_skipped(key, starts, source))
            .flatten();
        let has_passed = next.is_some();
        let mut lock = next.unwrap_or(Lock {
            from: offset + 1,
            ..Lock::default()
        });
        (lock.is_taken, lock.queued) = (true, old.queued);
        self.locks.put(key.clone(), lock);
        if has_passed {
            self.update_skipped_count(key, source);
        }
        Some(key.clone())
    }

    /// Gives the lock of `key` to a job that is already pending, such as a redriven job. If the lock is taken, queues
    /// the job and returns false.
    pub(crate) fn lock_or_queue(&mut self, key: &Arc<str>, offset: u64) -> bool {
        let mut lock = self.locks.take(key).unwrap_or_else(|| Lock {
            from: self.first_untouched_offset(Some(key), 0),
            ..Lock::default()
        });
        let was_taken = std::mem::replace(&mut lock.is_taken, true);
        lock.queued.extend(was_taken.then_some(offset));
        self.locks.put(key.clone(), lock);
        !was_taken
    }

    /// Updates the lock of `key` after the job at `offset` has ended. The job was either the lock's owner or waiting in
    /// its queue. Returns the offset of the pending job that becomes the new owner, if any.
    pub(crate) fn unlock(&mut self, key: &Arc<str>, offset: u64, source: RecordSource<'_>) -> Option<u64> {
        if self.locks.queue_of(key)?.remove(&offset) || mutant::is_invariant_broken(Invariant::Locks) {
            return self.end_run_out_of_turn(key, offset, source);
        }
        self.hand_over_lock(key, source)
    }

    /// Makes the job at `offset` wait for the lock of `key`, even if it has held that lock until now. If `is_running`
    /// is set, the job finishes its current attempt without the lock (*out of turn*).
    pub(crate) fn queue_behind_running(&mut self, key: &str, offset: u64, is_running: bool) {
        if let Some(queued) = self.locks.queue_of(key) {
            queued.insert(offset);
            self.out_of_turn.extend(is_running.then_some(offset));
        }
    }

    pub(crate) fn is_out_of_turn(&self, offset: u64) -> bool {
        self.out_of_turn.contains(&offset)
    }

    /// Handles the end of a job's run. Has an effect only if the job ran *out of turn*, that is, without holding its
    /// key's lock. After the key's last such run, gives the lock to the next job and returns that job's offset.
    pub(crate) fn end_run_out_of_turn(
        &mut self,
        key: &Arc<str>,
        offset: u64,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        let was_out_of_turn = self.out_of_turn.remove(&offset);
        let is_last = was_out_of_turn && self.locks.get(key)?.queued.is_disjoint(&self.out_of_turn);
        is_last.then(|| self.hand_over_lock(key, source))?
    }

    /// Gives a lock to the oldest job in its queue, and returns that job's offset. Frees the key if the queue is empty.
    fn hand_over_lock(&mut self, key: &Arc<str>, source: RecordSource<'_>) -> Option<u64> {
        let next = self.locks.queue_of(key)?.pop_first();
        if next.is_none() {
            self.release_key(key, source);
        }
        next
    }

    /// Unlocks a key that has no pending job, so that its next skipped record can be delivered. Deletes the lock if
    /// there is no such record.
    pub(crate) fn release_key(&mut self, key: &Arc<str>, source: RecordSource<'_>) {
        if let Some(lock) = self
            .take_lock(key, source)
            .filter(|lock| lock.has_passed)
            .and_then(|lock| self.free_lock_at_skipped(key, lock.starts(), source))
        {
            let from = lock.from;
            self.locks.put(key.clone(), lock);
            self.update_skipped_count(key, source);
            if let Some(lanes) = &mut self.lanes {
                lanes.add_free_key(key, from);
            }
        }
    }

    /// Counts the records that wait for the lock of `key`.
    pub(crate) fn count_waiting_for_key(&self, key: &str, source: RecordSource<'_>) -> u64 {
        let count = |lock: &Lock| {
            source.topic.table()?.offsets_of_key(key)?;
            let mut starts = lock.starts();
            if !lock.has_passed || self.advance_starts(key, &mut starts, source).is_none() {
                starts = PRIORITIES.map(|priority| self.first_untouched_offset(Some(key), priority));
            }
            let stored = |&priority: &i8| {
                self.count_records_in(
                    Subset::Key(key),
                    priority,
                    starts[rank_of(priority)]..u64::MAX,
                    source,
                )
            };
            Some(self.priorities().iter().map(stored).sum::<u64>() + lock.queued.len() as u64)
        };
        self.locks.get(key).and_then(count).unwrap_or(0)
    }

    pub(super) fn count_skipped_of_key(&self, key: &str, from: u64, source: RecordSource<'_>) -> u64 {
        self.skipped_ranges(key, self.start_offsets(key, from), source)
            .map(|(priority, offsets)| self.count_records_in(Subset::Key(key), priority, offsets, source))
            .sum()
    }

    /// Recounts the skipped records of `key`, and stores the result in [`Lock::passed_count`].
    pub(super) fn update_skipped_count(&mut self, key: &Arc<str>, source: RecordSource<'_>) {
        if let Some(from) = self
            .locks
            .first_skipped_of_key(key)
            .filter(|_| self.format_rules.counts_jobs())
        {
            let count = self.count_skipped_of_key(key, from, source);
            self.locks
                .set_skipped_count(key, count.try_into().unwrap_or(u32::MAX));
        }
    }

    /// For every key, counts the records that were skipped because the key was locked, and stores the count in
    /// `Lock::passed_count`. Called when the consumer starts to count its jobs by state.
    pub(crate) fn init_skipped_counts(&mut self, source: RecordSource<'_>) {
        for (_, key) in self.locks.keys_with_skipped().cloned().collect::<Vec<_>>() {
            self.update_skipped_count(&key, source);
        }
    }

    /// Counts the records that were skipped because their key was locked, including cancelled records. Also returns the
    /// lowest offset that still waits.
    pub(crate) fn count_skipped_records(&self, source: RecordSource<'_>) -> (u64, Option<u64>) {
        let (mut count, mut lowest) = self.waiting_in_lanes(source);
        if self.format_rules.counts_jobs() && self.locks.skipped_key_count() > MOST_COUNTED_KEYS {
            return (
                count + self.locks.total_skipped_records(),
                lowest.into_iter().chain(self.locks.first_skipped_offset()).min(),
            );
        }
        for (from, key) in self.locks.keys_with_skipped() {
            count += self.count_skipped_of_key(key, *from, source);
            lowest = lowest
                .into_iter()
                .chain(self.first_skipped_offset(key, *from, source))
                .min();
        }
        (count, lowest)
    }

    /// Returns a lower bound for the offsets of the undelivered records of `key`.
    pub(crate) fn first_of_key(&self, key: &str, source: RecordSource<'_>) -> u64 {
        let reached = self
            .priorities()
            .iter()
            .filter(|_| self.has_lanes())
            .map(|priority| self.first_untouched_offset(Some(key), *priority));
        reached
            .chain(self.locks.first_skipped_of_key(key))
            .fold(self.position(source), u64::min)
    }

    /// Lists and counts the keys whose records were skipped while the key was locked. Each item is `(first skipped
    /// offset, key)`.
    pub(crate) fn keys_with_skipped(&self) -> (impl Iterator<Item = &(u64, Arc<str>)>, usize) {
        (self.locks.keys_with_skipped(), self.locks.skipped_key_count())
    }

    pub(crate) fn lock_count(&self) -> usize {
        self.locks.len()
    }

    /// Returns the unlocked keys that have waiting records. Each has records that the cursor skipped, and no pending
    /// job.
    pub(crate) fn free_keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.locks.ready_keys().map(|(_, key)| key)
    }

    /// Checks the keys' locks against the pending jobs, and returns whether they are consistent.
    ///
    /// Each taken lock must have exactly one owner, and the key's other pending jobs must wait in the lock's queue.
    /// There is one exception: while jobs of the key run without holding the lock (*out of turn*), the lock must have
    /// no owner.
    pub(crate) fn locks_agree(&self, jobs: &PagedMap<u64, PendingJob>) -> bool {
        let mut expected = BTreeMap::<_, (u64, BTreeSet<u64>)>::new();
        let mut out_of_turn = BTreeSet::new();
        for (offset, pending) in jobs.iter() {
            match (&pending.key, pending.place) {
                (None, PendingPlace::Queued | PendingPlace::Parked) => return false,
                (None, _) => {}
                (Some(key), PendingPlace::Queued) => _ = expected.entry(key).or_default().1.insert(*offset),
                (Some(key), _) if self.is_out_of_turn(*offset) && pending.is_at_worker() => {
                    out_of_turn.insert(*offset);
                    expected.entry(key).or_default().1.insert(*offset);
                }
                (Some(key), _) => expected.entry(key).or_default().0 += 1,
            }
        }
        let (mut ready, mut passed, locks) = (BTreeSet::new(), BTreeSet::new(), &self.locks);
        let are_expected = locks.iter().all(|(key, lock)| {
            ready.extend((!lock.is_taken).then(|| (lock.from, key.clone())));
            passed.extend(lock.has_passed.then(|| (lock.from, key.clone())));
            let (owners, queued) = expected.remove(key).unwrap_or_default();
            owners + u64::from(!queued.is_disjoint(&out_of_turn)) == u64::from(lock.is_taken)
                && queued == lock.queued
        });
        are_expected
            && expected.is_empty()
            && out_of_turn == self.out_of_turn
            && locks.ready_keys().eq(&ready)
            && locks.keys_with_skipped().eq(&passed)
    }
}
