//! The queues in which the messages of conversations and rooms are announced, and how far each has got.
//!
//! A queue's position is the first offset without a job in each topic that has such a message. A node reads those
//! messages, and the commit of their jobs moves the position. A backlog therefore takes one row for each topic, and
//! needs no scan of the log.

use std::{ops::Bound, sync::Arc};

use wiber_protocol::{chat::op::Advance, codec::Compact, wire};

use crate::{
    Invariant, Topics,
    invariant::CheckResult,
    journal::{Changes, Journaled},
    mutant::{self, Mutant},
    topic::WorkBudget,
};

/// A generous size of a saved row without its names.
const ROW_BYTES: usize = 16;

type Key = (Arc<str>, Arc<str>);

fn row_bytes((queue, topic): &Key) -> usize {
    ROW_BYTES + queue.len() + topic.len()
}

#[derive(Clone, Debug, Default)]
pub struct AppQueues {
    /// The log entry from which on each queue gets jobs.
    queues: Journaled<Arc<str>, u64>,
    /// By queue and topic.
    waiting: Journaled<Key, u64>,
    waiting_bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppQueueChanges {
    queues: Changes<Arc<str>, u64>,
    waiting: Changes<Key, u64>,
}

wire! { Compact: struct AppQueueChanges { queues, waiting } }

impl AppQueueChanges {
    /// Returns the approximate memory use in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of_val(&*self.waiting)
    }
}

impl AppQueues {
    pub fn contains(&self, queue: &str) -> bool {
        self.queues.contains_key(queue)
    }

    pub(crate) fn count(&self) -> usize {
        self.queues.len()
    }

    /// Returns how many topics have messages without a job. A topic counts once for each queue.
    pub fn waiting_count(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Returns the topics after the named one that have messages without a job, each with the first such offset.
    pub fn waiting(&self, queue: &str, after: &str) -> impl Iterator<Item = (&Arc<str>, u64)> {
        let later = (self.waiting).range((Bound::Excluded((queue.into(), after.into())), Bound::Unbounded));
        later.map_while(move |((of, topic), first)| (**of == *queue).then_some((topic, *first)))
    }

    pub(crate) fn begin(&mut self, queue: &Arc<str>, log_index: u64) {
        self.queues.insert(queue.clone(), log_index);
    }

    pub(crate) fn add_message(&mut self, topic: &Arc<str>, offset: u64) {
        for queue in self.queues.keys() {
            let key = (queue.clone(), topic.clone());
            if !self.waiting.contains_key(&key) {
                self.waiting_bytes += row_bytes(&key);
                self.waiting.insert(key, offset);
            }
        }
    }

    /// Returns whether the queue's position is where `advance` begins.
    pub(crate) fn is_at(&self, queue: &Arc<str>, advance: &Advance, topics: &Topics) -> bool {
        let first = self.waiting.get(&(queue.clone(), advance.channel.clone()));
        (first == Some(&advance.from) || mutant::is_broken(Mutant::AnnouncedTwice))
            && topics
                .existing(&advance.channel)
                .is_some_and(|topic| topic.created_index == advance.created)
    }

    pub(crate) fn advance(&mut self, queue: &Arc<str>, advance: &Advance, topics: &Topics) {
        let key = (queue.clone(), advance.channel.clone());
        if advance.to > topics.high_watermark(&advance.channel)
            || mutant::is_broken(Mutant::AnnouncementSkipsMessages)
        {
            self.remove(&key);
        } else {
            self.waiting.edit(&key, |first| *first = advance.to);
        }
    }

    fn remove(&mut self, key: &Key) {
        if self.waiting.remove(key).is_some() {
            self.waiting_bytes -= row_bytes(key);
        }
    }

    /// Forgets a topic that is being deleted, which may be one of the queues. Returns false if `work` has run out first.
    pub(crate) fn forget_topic(&mut self, name: &Arc<str>, work: &mut WorkBudget) -> bool {
        self.queues.remove(name);
        for queue in self.queues.keys().cloned().collect::<Vec<_>>() {
            self.remove(&(queue, name.clone()));
        }
        loop {
            let Some(topic) = self.waiting(name, "").next().map(|(topic, _)| topic.clone()) else {
                return true;
            };
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.remove(&(name.clone(), topic));
        }
    }

    pub(crate) fn add(&mut self, changes: AppQueueChanges) {
        self.queues.replay(changes.queues);
        for (key, first) in &changes.waiting {
            self.waiting_bytes += row_bytes(key) * usize::from(first.is_some());
            self.waiting_bytes -= row_bytes(key) * usize::from(self.waiting.contains_key(key));
        }
        self.waiting.replay(changes.waiting);
    }

    pub(crate) fn take_changes(&mut self) -> AppQueueChanges {
        AppQueueChanges {
            queues: self.queues.take_changes(),
            waiting: self.waiting.take_changes(),
        }
    }

    pub(crate) fn all_as_changes(&self) -> AppQueueChanges {
        AppQueueChanges {
            queues: self.queues.all_as_changes(),
            waiting: self.waiting.all_as_changes(),
        }
    }

    pub(crate) fn changed_count(&self) -> usize {
        self.waiting.changed_count()
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        (self.waiting_bytes
            + self
                .queues
                .keys()
                .map(|queue| ROW_BYTES + queue.len())
                .sum::<usize>()) as u64
    }

    pub(crate) fn check(&self, topics: &Topics) -> CheckResult {
        Invariant::Rooms.require(
            self.waiting_bytes == self.waiting.keys().map(row_bytes).sum::<usize>(),
            &[],
        )?;
        // The rows of a queue that is being deleted can outlive their topics.
        let mut rows = self.waiting.iter().filter(|((queue, _), _)| self.contains(queue));
        rows.try_for_each(|((queue, name), first)| {
            let holds = topics
                .existing(name)
                .is_some_and(|topic| *first <= topic.high_watermark);
            Invariant::Rooms.require(holds, &[queue, name])
        })
    }
}
