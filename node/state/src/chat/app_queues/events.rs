//! What a queue with `--app-events` needs beyond its position: the losses that no record tells of, and how far the jobs
//! for the messages of one erasure's notice have come.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use wiber_protocol::{codec::Compact, record::MAX_TOPIC_BYTES, wire};

use super::{AppQueues, Key, ROW_BYTES};
use crate::{
    Invariant,
    invariant::CheckResult,
    journal::{Changes, Journaled},
    topic::WorkBudget,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Events {
    /// The log entry from which on each queue gets events.
    queues: Journaled<Arc<str>, u64>,
    /// A row outlives its topic, until its job is added.
    emptied: Journaled<Key, Emptied>,
    /// The newest message with a job, of the notice at the queue's position.
    erased: Journaled<Key, u64>,
}

/// A topic has lost its records below `before`, and jobs have told of those below `told`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Emptied {
    told: u64,
    before: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EventChanges {
    queues: Changes<Arc<str>, u64>,
    emptied: Changes<Key, Emptied>,
    erased: Changes<Key, u64>,
}

wire! { Compact:
    struct Emptied { told, before }
    struct EventChanges { queues, emptied, erased }
}

impl EventChanges {
    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(&*self.emptied) + size_of_val(&*self.erased)
    }
}

impl Events {
    pub(super) fn are_on(&self, queue: &str) -> bool {
        self.queues.contains_key(queue)
    }

    pub(super) fn emptied_count(&self) -> usize {
        self.emptied.len()
    }

    fn emptied(&self, queue: &str, after: &str) -> impl Iterator<Item = (&Key, &Emptied)> {
        let later = self
            .emptied
            .range((Bound::Excluded((queue.into(), after.into())), Bound::Unbounded));
        later.take_while(move |((of, _), _)| **of == *queue)
    }

    pub(super) fn end_erasure(&mut self, key: &Key) {
        self.erased.remove(key);
    }

    /// Returns false if `work` has run out first.
    pub(super) fn forget_queue(&mut self, queue: &Arc<str>, work: &mut WorkBudget) -> bool {
        self.queues.remove(queue);
        loop {
            let Some(key) = self.emptied(queue, "").next().map(|(key, _)| key.clone()) else {
                return true;
            };
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.emptied.remove(&key);
        }
    }

    pub(super) fn add(&mut self, changes: EventChanges) {
        self.queues.replay(changes.queues);
        self.emptied.replay(changes.emptied);
        self.erased.replay(changes.erased);
    }

    pub(super) fn take_changes(&mut self) -> EventChanges {
        EventChanges {
            queues: self.queues.take_changes(),
            emptied: self.emptied.take_changes(),
            erased: self.erased.take_changes(),
        }
    }

    pub(super) fn all_as_changes(&self) -> EventChanges {
        EventChanges {
            queues: self.queues.all_as_changes(),
            emptied: self.emptied.all_as_changes(),
            erased: self.erased.all_as_changes(),
        }
    }

    pub(super) fn changed_count(&self) -> usize {
        self.emptied.changed_count() + self.erased.changed_count()
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        (self.queues.len() + self.emptied.len() + self.erased.len()) * 2 * (ROW_BYTES + MAX_TOPIC_BYTES)
    }
}

impl AppQueues {
    pub fn has_events(&self, queue: &str) -> bool {
        self.events.are_on(queue)
    }

    /// Returns the topics after the named one that wait for a job `emptied`, each with its `before`.
    pub fn emptied(&self, queue: &str, after: &str) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.events
            .emptied(queue, after)
            .map(|((_, topic), emptied)| (topic, emptied.before))
    }

    /// Returns the newest message with a job among those of the notice at the queue's position, or 0.
    pub fn erased_up_to(&self, queue: &Arc<str>, topic: &Arc<str>) -> u64 {
        self.events
            .erased
            .get(&(queue.clone(), topic.clone()))
            .copied()
            .unwrap_or(0)
    }

    /// Returns whether a queue has yet to get the jobs for the notice at `offset`.
    pub(crate) fn awaits_notice(&self, topic: &Arc<str>, offset: u64) -> bool {
        self.events.queues.keys().any(|queue| {
            let first = self.waiting.get(&(queue.clone(), topic.clone()));
            first.is_some_and(|first| *first <= offset)
        })
    }

    /// Returns whether a queue waits for `most` jobs `emptied`, on average.
    pub(crate) fn has_emptied(&self, most: u64) -> bool {
        let Events { queues, emptied, .. } = &self.events;
        (emptied.len().checked_div(queues.len())).is_some_and(|count| count as u64 >= most)
    }

    pub(crate) fn has_any_events(&self) -> bool {
        !self.events.queues.is_empty()
    }

    pub(crate) fn begin_events(&mut self, queue: &Arc<str>, log_index: u64) {
        self.events.queues.insert(queue.clone(), log_index);
    }

    /// Notes that a topic's first offset has passed `offsets`.
    pub(crate) fn add_emptied(&mut self, topic: &Arc<str>, offsets: &Range<u64>) {
        let Events { queues, emptied, .. } = &mut self.events;
        for queue in queues.keys().filter(|queue| self.queues.contains_key(*queue)) {
            let key = (queue.clone(), topic.clone());
            let earlier = emptied.get(&key);
            let row = Emptied {
                told: earlier.map_or(offsets.start, |earlier| earlier.told.min(offsets.start)),
                before: earlier.map_or(offsets.end, |earlier| earlier.before.max(offsets.end)),
            };
            emptied.insert(key, row);
        }
    }

    pub(crate) fn awaits_emptied(&self, key: &Key, before: u64) -> bool {
        self.events
            .emptied
            .get(key)
            .is_some_and(|row| row.told < before && before <= row.before)
    }

    pub(crate) fn note_emptied_job(&mut self, key: &Key, before: u64) {
        let is_done = self.events.emptied.edit(key, |row| {
            row.told = before;
            row.before == before
        });
        if is_done == Some(true) {
            self.events.emptied.remove(key);
        }
    }

    pub(crate) fn note_erasure_job(&mut self, key: Key, offset: u64) {
        if self.waiting.contains_key(&key) {
            self.events.erased.insert(key, offset);
        }
    }

    pub(super) fn check_events(&self) -> CheckResult {
        for ((queue, topic), row) in self.events.emptied.iter() {
            Invariant::Rooms.require(row.told < row.before, &[queue, topic])?;
        }
        let mut erasures = self.events.erased.keys();
        erasures
            .try_for_each(|key| Invariant::Rooms.require(self.waiting.contains_key(key), &[&key.0, &key.1]))
    }
}
