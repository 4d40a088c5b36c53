//! The queues in which the messages of conversations and rooms are announced, and how far each has got.
//!
//! A queue's position is the first offset without a job in each topic that has such a message. A node reads those
//! messages, and the commit of their jobs moves the position. A backlog therefore takes one row for each topic, and
//! needs no scan of the log.

mod events;

use std::{ops::Bound, sync::Arc};

use bytes::BytesMut;
use wiber_protocol::{
    chat::op::Advance,
    codec::{DecodeError, Reader, Wire},
    put,
};

use self::events::{EventChanges, Events};
use crate::{
    Invariant, Topics,
    invariant::CheckResult,
    journal::{Changes, Journaled},
    mutant::{self, Mutant},
    topic::WorkBudget,
};

/// A generous size of a saved row without its names.
const ROW_BYTES: usize = 16;

/// Precedes the saved events of log format 8. No list can have it as its length.
const EVENTS_MARKER: u64 = u64::MAX;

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
    events: Events,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppQueueChanges {
    queues: Changes<Arc<str>, u64>,
    waiting: Changes<Key, u64>,
    events: EventChanges,
}

impl Wire for AppQueueChanges {
    fn put(&self, out: &mut BytesMut) {
        if self.events != EventChanges::default() {
            put!(out, EVENTS_MARKER, self.events);
        }
        put!(out, self.queues, self.waiting);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let mut events = EventChanges::default();
        let mut ahead = reader.clone();
        if ahead.varint(what)? == EVENTS_MARKER {
            *reader = ahead;
            events = reader.get(what)?;
        }
        Ok(Self {
            events,
            queues: reader.get(what)?,
            waiting: reader.get(what)?,
        })
    }
}

impl AppQueueChanges {
    /// Returns the approximate memory use in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of_val(&*self.waiting) + self.events.size_bytes()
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
        (self.waiting.len() + self.events.emptied_count()) as u64
    }

    /// Returns the topics after the named one that have messages without a job, each with the first such offset.
    pub fn waiting(&self, queue: &str, after: &str) -> impl Iterator<Item = (&Arc<str>, u64)> {
        let later = (self.waiting).range((Bound::Excluded((queue.into(), after.into())), Bound::Unbounded));
        later.map_while(move |((of, topic), first)| (**of == *queue).then_some((topic, *first)))
    }

    pub(crate) fn begin(&mut self, queue: &Arc<str>, log_index: u64) {
        self.queues.insert(queue.clone(), log_index);
    }

    pub(crate) fn add_message(&mut self, topic: &Arc<str>, offset: u64, is_notice: bool) {
        for queue in self
            .queues
            .keys()
            .filter(|queue| !is_notice || self.events.are_on(queue))
        {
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
            self.events.end_erasure(&key);
        }
    }

    fn remove(&mut self, key: &Key) {
        self.events.end_erasure(key);
        if self.waiting.remove(key).is_some() {
            self.waiting_bytes -= row_bytes(key);
        }
    }

    /// Forgets the waiting messages of a restored topic that its backup lacks.
    pub(crate) fn forget_lost_messages(&mut self, name: &Arc<str>, topics: &Topics) {
        let end = topics.existing(name).map_or(0, |topic| topic.high_watermark);
        for queue in self.queues.keys().cloned().collect::<Vec<_>>() {
            let key = (queue, name.clone());
            if self.waiting.get(&key).is_some_and(|first| *first > end) {
                self.remove(&key);
            }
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
                return self.events.forget_queue(name, work);
            };
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.remove(&(name.clone(), topic));
        }
    }

    pub(crate) fn add(&mut self, changes: AppQueueChanges) {
        self.queues.replay(changes.queues);
        self.events.add(changes.events);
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
            events: self.events.take_changes(),
        }
    }

    pub(crate) fn all_as_changes(&self) -> AppQueueChanges {
        AppQueueChanges {
            queues: self.queues.all_as_changes(),
            waiting: self.waiting.all_as_changes(),
            events: self.events.all_as_changes(),
        }
    }

    pub(crate) fn changed_count(&self) -> usize {
        self.waiting.changed_count() + self.events.changed_count()
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        (self.waiting_bytes
            + self.events.encoded_bytes()
            + self
                .queues
                .keys()
                .map(|queue| ROW_BYTES + queue.len())
                .sum::<usize>()) as u64
    }

    /// `is_replaced` tells the topics that are being restored or deleted.
    pub(crate) fn check(&self, topics: &Topics, is_replaced: impl Fn(&str) -> bool) -> CheckResult {
        Invariant::Rooms.require(
            self.waiting_bytes == self.waiting.keys().map(row_bytes).sum::<usize>(),
            &[],
        )?;
        self.check_events()?;
        // The rows of a queue that is being deleted can outlive their topics.
        let mut rows = self.waiting.iter().filter(|((queue, _), _)| self.contains(queue));
        rows.try_for_each(|((queue, name), first)| {
            let holds = topics
                .existing(name)
                .is_some_and(|topic| *first <= topic.high_watermark);
            Invariant::Rooms.require(holds || is_replaced(name), &[queue, name])
        })
    }
}
