//! The oracle's own model of deduplication. It computes which record ids the nodes must still remember, and which ids
//! have expired.

use std::collections::{BTreeMap, VecDeque};

use wiber_protocol::record::Record;
use wiber_state::{DedupWindow, State, StateLimits, Topic, WindowLimits};

use super::{Inner, Oracle};
use crate::{count::Count, settings::STATE_LIMITS, topic_names::TOPICS, world::World};

/// A topic, followed by a record id or a producer's name.
type TopicAndName = (String, String);

#[derive(Default)]
pub(super) struct Window {
    pub(super) limits: WindowLimits,
    pub(super) clock_ms: u64,
    /// The remembered ids, oldest first. Each has the time at which its record was stored, by the replicated clock.
    ids: VecDeque<(TopicAndName, u64)>,
    /// Maps each remembered id to the number that a node must return when a client retries with that id.
    results: BTreeMap<TopicAndName, u64>,
    /// For each producer, the highest number among its expired ids.
    forgotten: BTreeMap<TopicAndName, u64>,
}

fn topic_and_name(topic: &str, id: &str) -> TopicAndName {
    (topic.to_owned(), id.to_owned())
}

/// Splits an id of the form `<producer>-<number>`. The producer must be 16 hexadecimal digits. Returns `None` if the id
/// has another form.
fn split_numbered_id(id: &str) -> Option<(&str, u64)> {
    let (producer, number) = id.split_once('-')?;
    let is_producer = producer.len() == 16 && u64::from_str_radix(producer, 16).is_ok();
    number
        .parse()
        .ok()
        .filter(|_| is_producer)
        .map(|number| (producer, number))
}

impl Window {
    /// Moves the replicated clock forward to `clock_ms`, unless it is already later, and lets old ids expire.
    pub(super) fn advance(&mut self, clock_ms: u64) {
        self.clock_ms = self.clock_ms.max(clock_ms);
        let is_old = |at: u64| at + self.limits.age_ms < self.clock_ms;
        let old = self.ids.iter().take_while(|(_, at)| is_old(*at)).count();
        self.forget(old);
    }

    pub(super) fn remember(&mut self, topic: &str, id: &str, result: u64) {
        self.results.insert(topic_and_name(topic, id), result);
        self.ids.push_back((topic_and_name(topic, id), self.clock_ms));
        self.forget(self.ids.len().saturating_sub(self.limits.ids));
    }

    fn forget(&mut self, count: usize) {
        for ((topic, id), _) in self.ids.drain(..count) {
            self.results.remove(&topic_and_name(&topic, &id));
            if let Some((producer, number)) = split_numbered_id(&id) {
                let highest = self
                    .forgotten
                    .entry(topic_and_name(&topic, producer))
                    .or_default();
                *highest = number.max(*highest);
            }
        }
    }

    pub(super) fn result(&self, topic: &str, id: &str) -> Option<u64> {
        self.results.get(&topic_and_name(topic, id)).copied()
    }

    /// Checks that a node refuses the expired ids. The node must have applied the same entries as the oracle.
    pub(super) fn compare(&self, world: &World, who: &str, state: &State) {
        for ((topic, producer), number) in &self.forgotten {
            // Chats are deleted and created again, which gives their ids a new scope.
            let is_lasting = TOPICS.contains(&topic.as_str());
            let Some(scope) = state
                .topics
                .get(topic)
                .filter(|_| is_lasting)
                .map(Topic::id_scope)
            else {
                continue;
            };
            let record = Record {
                topic: topic.as_str().into(),
                id: format!("{producer}-{number}"),
                ..Record::default()
            };
            if state.ids.window.known_outcome(&record, scope).is_none() {
                return world.fail(format!(
                    "{who} would store the expired id {} in {topic} again",
                    record.id
                ));
            }
        }
    }

    /// Returns whether the id has expired. Nodes must refuse an expired id, because its record may already be stored.
    pub(super) fn is_too_old(&self, topic: &str, id: &str) -> bool {
        split_numbered_id(id).is_some_and(|(producer, number)| {
            let highest = self.forgotten.get(&topic_and_name(topic, producer));
            highest.is_some_and(|highest| number <= *highest)
        })
    }
}

impl Oracle {
    /// Tells the oracle the limits of the nodes' dedup window.
    pub fn expects_window(&self, limits: WindowLimits) {
        let mut inner = self.0.lock();
        inner.window.limits = limits;
        inner.reference.ids.window = DedupWindow::new(limits);
        inner.reference.limits = StateLimits {
            window: limits,
            ..STATE_LIMITS
        };
    }

    /// Returns a unique record id for the client `name`. Nodes recognise an expired id only if it consists of 16
    /// hexadecimal digits, `-` and a number, so simulations in which ids expire use this form.
    pub fn make_id(&self, name: &str, number: u64) -> String {
        if self.ids_may_expire() {
            format!("{:016x}-{number}", u64::from(crc32c::crc32c(name.as_bytes())))
        } else {
            format!("{name}-{number}")
        }
    }

    /// Returns whether record ids expire in this simulation.
    pub fn ids_may_expire(&self) -> bool {
        self.0.lock().window.limits != WindowLimits::DEFAULT
    }

    /// Notes that the client `who` was told that a record id has expired.
    pub fn record_expired_id(&self, world: &World, topic: &str, id: &str, who: &str) {
        let mut inner = self.0.lock();
        let told = (who.to_owned(), topic.to_owned(), id.to_owned());
        inner.open_expired.push(told);
        inner.confirm_expired_ids(world);
    }
}

impl Inner {
    pub(super) fn confirm_expired_ids(&mut self, world: &World) {
        let window = &self.window;
        self.open_expired.retain(|(_, topic, id)| {
            let is_open = !window.is_too_old(topic, id);
            if !is_open {
                world.count(Count::IdExpired);
            }
            is_open
        });
    }

    pub(super) fn check_expired_at_end(&self, world: &World) {
        if let Some((who, topic, id)) = self.open_expired.first() {
            world.fail(format!(
                "{who} was told that the id {id} in {topic} has expired, but it has not"
            ));
        }
    }
}
