//! The delivery engine: the replicated state of consumer groups and NATS consumers.
//!
//! Both are a [`Consumer`]. Applying the log chooses its records (`plan.rs`), counts their attempts and keeps their
//! deadlines. A NATS consumer delivers when a node asks for messages. A group also has members (`holders.rs`), and gives them
//! records at the end of each entry that concerns it (`dispatch.rs`). So a publish and an acknowledgement share their
//! commit with the next delivery.
//!
//! This file has the list of all consumers. It indexes each one by what it waits for, so that idle ones cost no work.

mod answered;
mod answers;
mod changes;
mod check;
mod consumer;
mod dismissal;
mod dispatch;
mod erasing;
mod filters;

mod form;
mod history;
mod holders;
mod idle;
mod import;
mod lanes;
mod ledger;
mod letters;
mod listing;
mod locks;
mod losses;
mod meter;
mod nats;
mod needs;
mod pending;
mod plan;
mod report;
mod requests;
mod room;
mod selector;
mod setup;
mod steering;
mod takers;
#[cfg(test)]
mod tests;
mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::group_op::{nats_consumer, nats_group};

#[cfg(test)]
pub(crate) use self::turns::Turns;
pub(crate) use self::{
    changes::Env,
    consumer::Source,
    form::{put_changes, read_changes, size_bytes},
    letters::is_pinned,
};
pub use self::{
    consumer::{Consumer, Delivery, Grant},
    holders::{Holder, MAX_MEMBERS},
    letters::{DueLetter, Failure, dead_letter_topic},
    meter::{Attempts, Signs},
    nats::AdvisoryKind,
    plan::{Plan, Wanted},
    selector::Selector,
};
use crate::{
    Invariant,
    journal::{Changes, Journaled},
    mutant,
    sorted::{recount, reindex},
    topic::Work,
};

/// Maximum number of groups and NATS consumers together.
pub const MAX_CONSUMERS: usize = 100_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    #[default]
    Group,
    Nats,
}

/// The name of a consumer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub topic: Arc<str>,
    pub kind: Kind,
    pub name: Arc<str>,
}

impl Key {
    pub fn group(topic: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self {
            topic: topic.into(),
            kind: Kind::Group,
            name: name.into(),
        }
    }

    pub fn nats(stream: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self {
            kind: Kind::Nats,
            ..Self::group(stream, name)
        }
    }

    /// The inverse of [`Self::listed_name`].
    pub fn listed(topic: impl Into<Arc<str>>, listed: &str) -> Self {
        match nats_consumer(listed) {
            Some(name) => Self::nats(topic, name),
            None => Self::group(topic, listed),
        }
    }

    /// Returns the name under which the consumer is listed as a group.
    pub fn listed_name(&self) -> String {
        match self.kind {
            Kind::Group => self.name.to_string(),
            Kind::Nats => nats_group(&self.name),
        }
    }

    pub fn dead_topic(&self) -> String {
        dead_letter_topic(&self.topic, &self.name)
    }
}

/// What a consumer no longer needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Jobs that are done or dead.
    Jobs,
    Cancelled,
    /// Messages that were sent without a wait for acknowledgements. That does not end them as jobs.
    Sent,
    /// Records of its dead-letter topic.
    Letters,
    /// Any records: the consumer is deleted or moved, or has another filter.
    Interest,
}

/// What the [`Summary`] knows about one consumer.
#[derive(Clone, Copy, Default)]
struct Facts {
    load: room::Load,
    bytes: u64,
    expiry_ms: Option<u64>,
    wake_ms: Option<u64>,
    letter_due_ms: Option<u64>,
    retries_ms: [Option<u64>; 2],
    /// Whether the consumer belongs to each of [`Summary::sets`].
    sets: [bool; 6],
    needs_letters: bool,
    lane_parts: u64,
    lane_wake_ms: Option<u64>,
}

/// The push consumers.
const PUSHING: usize = 0;
/// The groups that have members.
const WITH_MEMBERS: usize = 1;
/// The groups whose members can take more records.
const WITH_CAPACITY: usize = 2;
/// The consumers with unacknowledged messages. Before log format 4, only those of NATS.
const BUSY: usize = 3;
/// The groups without a filter.
const UNFILTERED: usize = 4;
/// The consumers with lanes or limits.
const WITH_LANES: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Summary {
    loads: room::Loads,
    bytes: u64,
    /// The time at which each unused consumer is deleted.
    expiries: BTreeSet<(u64, Key)>,
    /// The time of each group's next dispatch.
    wakes: BTreeSet<(u64, Key)>,
    /// The time of each consumer's next dead letter.
    due_letters: BTreeSet<(u64, Key)>,
    /// The time of each consumer's next redelivery, and of its last one. They are rounded up to seconds, so that they seldom change.
    retries: [BTreeSet<(u64, Key)>; 2],
    sets: [BTreeSet<Key>; 6],
    /// The number of consumers that need the records of each dead-letter topic.
    pins: BTreeMap<Arc<str>, usize>,
    /// The dead-letter topics whose number has changed in the current entry.
    changed_pins: BTreeSet<Arc<str>>,
    /// The time at which each consumer goes on sorting or reviewing its lanes.
    lane_wakes: BTreeSet<(u64, Key)>,
    /// The topics of which a consumer has stopped using an index of lanes in the current entry.
    changed_parts: BTreeSet<Arc<str>>,
}

/// All consumers, sorted by topic.
#[derive(Clone, Debug, Default)]
pub struct Consumers {
    /// A sealed segment shares the consumers, and each is copied at its next change.
    all: Journaled<Key, Arc<Consumer>>,
    summary: Summary,
    /// The number of NATS consumers of each stream.
    of_streams: BTreeMap<Arc<str>, usize>,
    /// By [`Kind`].
    filters: [filters::Filters; 2],
    idle: idle::ByFilter,
    /// The consumers whose ledgers wait for a matching record.
    quiet: idle::ByFilter,
    /// The offsets that consumers have ended in the current entry, as far as that can delete records.
    ended: Vec<(Key, Ended, Vec<u64>)>,
    /// The rest of the current entry, see [`crate::State::begin`].
    erasing: Option<erasing::Erasing>,
    /// The tokens of the members for which the current entry has news.
    woken: Vec<u64>,
    /// The topics whose consumers the current entry has changed.
    touched: Vec<Arc<str>>,
}

impl Facts {
    fn of(key: &Key, consumer: &Consumer) -> Self {
        Self {
            load: consumer.load(),
            bytes: (key.topic.len() + key.name.len()) as u64 + consumer.encoded_bytes(),
            expiry_ms: consumer.expiry_ms(),
            wake_ms: (consumer.wake_ms.or_else(|| consumer.give_up_ms()).into_iter())
                .chain(consumer.fated.first().map(|(due_ms, _)| *due_ms))
                .min(),
            letter_due_ms: consumer
                .out_of_attempts
                .first()
                .filter(|_| consumer.definition.rules.has_dead_letters)
                .map(|(due_ms, _)| *due_ms),
            retries_ms: [
                consumer.due_ms(),
                consumer
                    .by_due
                    .last()
                    .map(|(due_ms, _)| *due_ms)
                    .max(consumer.lanes_end_ms()),
            ]
            .map(|due_ms| Some(due_ms?.div_ceil(1_000).saturating_mul(1_000))),
            sets: [
                consumer.definition.is_push,
                consumer.holders.member_count() > 0,
                consumer.has_capacity && !consumer.is_idle,
                (key.kind == Kind::Nats || consumer.ledger.is_some())
                    && consumer.pending_count() + consumer.kept_count() > 0,
                key.kind == Kind::Group && consumer.definition.filters.is_empty(),
                consumer.lanes.is_some(),
            ],
            lane_parts: consumer.lanes.as_ref().map_or(0, |lanes| lanes.parts()),
            lane_wake_ms: consumer.lanes.as_ref().and_then(|lanes| lanes.wake_ms()),
            needs_letters: consumer.copies > 0,
        }
    }
}

impl Summary {
    fn update(&mut self, key: &Key, old: Facts, new: Facts) {
        self.loads.update(old.load, new.load);
        self.bytes = self.bytes + new.bytes - old.bytes;
        reindex(&mut self.expiries, key, old.expiry_ms, new.expiry_ms);
        reindex(&mut self.wakes, key, old.wake_ms, new.wake_ms);
        reindex(&mut self.due_letters, key, old.letter_due_ms, new.letter_due_ms);
        reindex(&mut self.lane_wakes, key, old.lane_wake_ms, new.lane_wake_ms);
        if old.lane_parts > 0 && old.lane_parts != new.lane_parts {
            self.changed_parts.insert(key.topic.clone());
        }
        for (at, retries) in self.retries.iter_mut().enumerate() {
            reindex(retries, key, old.retries_ms[at], new.retries_ms[at]);
        }
        for (set, change) in self.sets.iter_mut().zip(old.sets.into_iter().zip(new.sets)) {
            match change {
                (false, true) => _ = set.insert(key.clone()),
                (true, false) if !mutant::breaks(Invariant::Consumers) => _ = set.remove(key),
                _ => {}
            }
        }
        if old.needs_letters != new.needs_letters {
            let topic: Arc<str> = key.dead_topic().into();
            recount(&mut self.pins, &topic, new.needs_letters);
            self.changed_pins.insert(topic);
        }
    }
}

impl Consumers {
    pub(crate) fn new(all: Journaled<Key, Arc<Consumer>>) -> Self {
        let mut consumers = Self::default();
        for (key, consumer) in all.iter() {
            consumers
                .summary
                .update(key, Facts::default(), Facts::of(key, consumer));
            consumers.count(key, consumer, true);
        }
        consumers.summary.changed_pins.clear();
        Self { all, ..consumers }
    }

    pub fn get(&self, key: &Key) -> Option<&Consumer> {
        self.all.get(key).map(Arc::as_ref)
    }

    pub fn nats(&self, stream: &str, name: &str) -> Option<&Consumer> {
        self.get(&Key::nats(stream, name))
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the number of NATS consumers of a stream.
    pub fn count_in(&self, stream: &str) -> usize {
        self.of_streams.get(stream).copied().unwrap_or(0)
    }

    pub fn starting_at<'a>(
        &'a self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a Consumer)> + use<'a> {
        let later = self.all.range((start, Bound::Unbounded));
        later.map(|(key, consumer)| (key, &**consumer))
    }

    /// Returns the groups of a topic, or its NATS consumers, from the name `first` on.
    pub fn of_topic(&self, first: Key) -> impl Iterator<Item = (&Key, &Consumer)> {
        self.starting_at(Bound::Included(&first))
            .take_while(move |(key, _)| key.kind == first.kind && key.topic == first.topic)
    }

    pub fn pushing(&self) -> impl Iterator<Item = &Key> {
        self.summary.sets[PUSHING].iter()
    }

    /// Returns the consumers of a topic that have unacknowledged messages.
    pub(crate) fn busy(&self, stream: &Arc<str>) -> impl Iterator<Item = &Key> {
        self.summary.sets[BUSY]
            .range(Key::group(stream.clone(), "")..)
            .take_while(move |key| key.topic == *stream)
    }

    /// Returns the groups that have members.
    pub fn with_members(&self) -> impl Iterator<Item = (&Key, &Consumer)> {
        self.summary.sets[WITH_MEMBERS]
            .iter()
            .filter_map(|key| Some((key, self.get(key)?)))
    }

    /// Returns when each consumer needs its next dead letter, the earliest first.
    pub fn due_letters(&self) -> impl Iterator<Item = &(u64, Key)> {
        self.summary.due_letters.iter()
    }

    /// Returns the time of the replicated clock at which a group next has to act on a deadline.
    pub fn wake_ms(&self) -> Option<u64> {
        let firsts = self
            .summary
            .wakes
            .first()
            .into_iter()
            .chain(self.summary.lane_wakes.first());
        firsts.map(|(wake_ms, _)| *wake_ms).min()
    }

    /// Returns the group and the token of each holder that has a deadline up to this time.
    pub fn holders_due_by(&self, until_ms: u64) -> impl Iterator<Item = (&Key, u64)> {
        let waking = self
            .summary
            .wakes
            .iter()
            .take_while(move |(wake_ms, _)| *wake_ms <= until_ms);
        let groups = waking.filter_map(|(_, key)| Some((key, self.get(key)?)));
        groups.flat_map(move |(key, group)| group.holders.due_by(until_ms).map(move |token| (key, token)))
    }

    /// Returns an early time after `clock_ms` at which a consumer can deliver a record again, if there is any such time. `apply`
    /// does nothing then.
    pub fn retry_ms(&self, clock_ms: u64) -> Option<u64> {
        let first_later = |retries: &BTreeSet<(u64, Key)>| {
            // This spares most calls the key of the search.
            retries.last().filter(|(last_ms, _)| *last_ms > clock_ms)?;
            let mut later = retries.range((clock_ms + 1, Key::group("", ""))..);
            later.next().map(|(retry_ms, _)| *retry_ms)
        };
        self.summary.retries.iter().filter_map(first_later).min()
    }

    /// Returns the time of the replicated clock at which the next unused consumer is deleted.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.summary.expiries.first().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn room(&self) -> room::Room {
        self.summary.loads.room()
    }

    pub(crate) fn take_ended(&mut self) -> Vec<(Key, Ended, Vec<u64>)> {
        std::mem::take(&mut self.ended)
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.summary.bytes
    }

    /// Returns the number of consumers that changed in the growing segment.
    pub(crate) fn changed(&self) -> usize {
        self.all.changed()
    }

    pub(crate) fn take_changes(&mut self) -> Changes<Key, Arc<Consumer>> {
        self.all.take_changes()
    }

    pub(crate) fn whole(&self) -> Changes<Key, Arc<Consumer>> {
        self.all.whole()
    }

    pub(crate) fn touch(&mut self, topic: &Arc<str>) {
        if self.touched.last() != Some(topic) {
            self.touched.push(topic.clone());
        }
    }

    /// Ends an entry. Adds the touched topics to `topics`, and returns the tokens of the members that have news.
    pub(crate) fn end_entry(&mut self, topics: &mut Vec<Arc<str>>) -> Vec<u64> {
        topics.append(&mut self.touched);
        std::mem::take(&mut self.woken)
    }

    /// Adds a consumer whose name is free.
    pub(crate) fn insert(&mut self, key: Key, consumer: Consumer) {
        self.summary
            .update(&key, Facts::default(), Facts::of(&key, &consumer));
        self.count(&key, &consumer, true);
        self.all.insert(key, Arc::new(consumer));
    }

    /// Returns whether the consumer existed.
    pub(crate) fn remove(&mut self, key: &Key) -> bool {
        let Some(consumer) = self.all.remove(key) else {
            return false;
        };
        self.summary
            .update(key, Facts::of(key, &consumer), Facts::default());
        self.count(key, &consumer, false);
        if consumer.ledger.is_some() {
            self.ended.push((key.clone(), Ended::Interest, Vec::new()));
        }
        self.woken
            .extend(consumer.holders.members().map(|(_, member)| member.token));
        true
    }

    /// Deletes the groups and the NATS consumers of a topic: a few, and more as far as `work` allows. Returns whether none
    /// is left.
    pub(crate) fn remove_some(&mut self, topic: &Arc<str>, work: &mut Work) -> bool {
        const FEW: usize = 16;
        let (first, mut removed) = (Key::group(topic.clone(), ""), 0);
        while let Some((key, consumer)) = self
            .all
            .range(&first..)
            .next()
            .filter(|(key, _)| key.topic == *topic)
        {
            if !work.take(4 * Work::REMOVAL) && removed >= FEW {
                return false;
            }
            work.spend(consumer.pending_count());
            self.remove(&key.clone());
            removed += 1;
        }
        true
    }

    /// Every change goes through this function, which keeps the summary up to date. `change` may add tokens to wake.
    fn update<T>(&mut self, key: &Key, change: impl FnOnce(&mut Consumer, &mut Vec<u64>) -> T) -> Option<T> {
        let count = self.all.len();
        self.all.edit(key, |consumer| {
            let consumer = Arc::make_mut(consumer);
            let old = Facts::of(key, consumer);
            let (last_skip, definition) = (consumer.skips.back().copied(), consumer.definition.clone());
            if consumer.is_idle {
                self.idle.set(key, &definition.filters, false);
            }
            let was_quiet = consumer.is_quiet();
            let result = change(consumer, &mut self.woken);
            consumer.flush_lanes();
            if was_quiet != consumer.is_quiet()
                || (was_quiet && !Arc::ptr_eq(&definition, &consumer.definition))
            {
                self.quiet.set(key, &definition.filters, false);
                self.quiet
                    .set(key, &consumer.definition.filters, consumer.is_quiet());
            }
            consumer.history.trim(count);
            consumer.trim_meter(count);
            if consumer.is_idle {
                self.idle.set(key, &consumer.definition.filters, true);
            }
            if !Arc::ptr_eq(&definition, &consumer.definition) {
                self.filters[key.kind as usize].remove(key, &definition.filters);
                self.filters[key.kind as usize].add(key, &consumer.definition.filters);
            }
            if consumer.skips.back() != last_skip.as_ref() {
                self.woken.extend(consumer.members().map(|member| member.token));
            }
            self.summary.update(key, old, Facts::of(key, consumer));
            result
        })
    }

    fn count(&mut self, key: &Key, consumer: &Consumer, adds: bool) {
        if consumer.is_idle {
            self.idle.set(key, &consumer.definition.filters, adds);
        }
        if consumer.is_quiet() {
            self.quiet.set(key, &consumer.definition.filters, adds);
        }
        if key.kind == Kind::Nats {
            recount(&mut self.of_streams, &key.topic, adds);
        }
        let filters = &mut self.filters[key.kind as usize];
        if adds {
            filters.add(key, &consumer.definition.filters);
        } else {
            filters.remove(key, &consumer.definition.filters);
        }
    }
}
