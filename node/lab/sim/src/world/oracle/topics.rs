//! A naive model of topics. A topic is a list of its live records. Every log entry that changes a topic creates a new
//! copy of the list, so the oracle can look up the topic as it was after any entry. The model has no index segments and
//! no cleaning.

mod nodes;
mod reads;
mod requests;

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use wiber_protocol::{record::Record, settings::TopicSettings, topic_op::Discard};

pub use self::reads::{Page, Query};
pub(super) use self::requests::Requests;
use super::stored::Stored;
use crate::{count::Count, world::World};

/// The state of a topic as it was after a particular log entry.
#[derive(Clone, Default)]
pub(super) struct Topic {
    exists: bool,
    /// How many times a topic of this name was deleted.
    generation: u64,
    pub settings: Option<TopicSettings>,
    /// The last trimmed offset, which is the log start offset minus 1.
    pub trimmed: u64,
    pub high_watermark: u64,
    /// Oldest first.
    live: Vec<Arc<Stored>>,
    /// The delayed records by message id, each with the replicated clock when it was accepted.
    delayed: BTreeMap<String, Arc<(Record, u64)>>,
}

/// All versions of all topics, by name and log index.
#[derive(Default)]
pub(super) struct Topics {
    versions: BTreeMap<String, BTreeMap<u64, Topic>>,
    unknown: Topic,
}

/// Why a record expires. If the age limit and the time to live end at the same time, the cause is `Age`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Expiry {
    Age,
    Ttl,
}

impl Topics {
    /// Returns a topic as it was after the log entry `index`.
    pub(super) fn at(&self, name: &str, index: u64) -> &Topic {
        let version = self
            .versions
            .get(name)
            .and_then(|all| all.range(..=index).next_back());
        version.map_or(&self.unknown, |(_, topic)| topic)
    }

    pub(super) fn current(&self, name: &str) -> &Topic {
        self.at(name, u64::MAX)
    }

    /// Returns the versions that a topic had after these log entries.
    fn during(&self, name: &str, entries: &RangeInclusive<u64>) -> Vec<&Topic> {
        let later = self
            .versions
            .get(name)
            .into_iter()
            .flat_map(|all| all.range(entries.start() + 1..));
        let later = later
            .take_while(|(index, _)| entries.contains(index))
            .map(|(_, topic)| topic);
        std::iter::once(self.at(name, *entries.start()))
            .chain(later)
            .collect()
    }

    /// Returns a mutable version of the topic as of the log entry `index`. The first call for an `index` copies the
    /// newest version.
    pub(super) fn edit(&mut self, name: &str, index: u64) -> &mut Topic {
        let all = self.versions.entry(name.to_owned()).or_default();
        let topic = all.remove(&index).or_else(|| all.values().next_back().cloned());
        all.entry(index).or_insert(topic.unwrap_or_default())
    }

    fn names(&self, is_wanted: impl Fn(&Topic) -> bool) -> Vec<String> {
        self.versions
            .keys()
            .filter(|name| is_wanted(self.current(name)))
            .cloned()
            .collect()
    }

    /// Applies the cluster's retention, which deletes the records up to the log entry `last`. Topics with their own
    /// settings are exempt.
    pub(super) fn apply_retention(&mut self, world: &World, index: u64, last: u64) {
        let newest = |topic: &Topic| {
            let record = topic.live.iter().rfind(|record| record.line.log_index <= last);
            record.map(|record| record.line.offset)
        };
        for name in self.names(|topic| newest(topic).is_some()) {
            let topic = self.edit(&name, index);
            match newest(topic).filter(|_| topic.settings.is_none()) {
                Some(offset) => topic.trim(offset),
                None => world.count(Count::SparedByRetention),
            }
        }
    }

    /// Deletes the records that have expired by `clock_ms`. Returns whether there were any.
    pub(super) fn expire(&mut self, world: &World, index: u64, clock_ms: u64) -> bool {
        let due = |topic: &Topic| topic.next_expiry().filter(|(due_ms, ..)| *due_ms <= clock_ms);
        let names = self.names(|topic| due(topic).is_some());
        for name in &names {
            let topic = self.edit(name, index);
            while let Some((_, reason, at)) = due(topic) {
                let record = topic.live.remove(at);
                if reason == Expiry::Age {
                    world.count(Count::ExpiredByAge);
                    topic.trim(record.line.offset);
                    continue;
                }
                world.count(Count::ExpiredByTtl);
                if let Some(key) = record.key()
                    && (record.line.ends_key || topic.bounds().keep_per_key.is_some())
                {
                    topic.purge_key(key, record.line.offset);
                }
            }
        }
        !names.is_empty()
    }
}

impl Topic {
    pub(super) fn get(&self, offset: u64) -> Option<&Stored> {
        let at = self
            .live
            .binary_search_by_key(&offset, |record| record.line.offset);
        at.ok().map(|at| &*self.live[at])
    }

    pub(super) fn is_gap(&self, offset: u64) -> bool {
        (self.trimmed + 1..=self.high_watermark).contains(&offset) && self.get(offset).is_none()
    }

    pub(super) fn offsets(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.live.iter().map(|record| record.line.offset)
    }

    fn bounds(&self) -> TopicSettings {
        self.settings.clone().unwrap_or_default()
    }

    fn bytes(&self) -> u64 {
        self.live.iter().map(|record| record.body.len() as u64).sum()
    }

    fn records_with_key(&self, key: &str) -> Vec<&Stored> {
        self.live
            .iter()
            .map(Arc::as_ref)
            .filter(|record| record.key() == Some(key))
            .collect()
    }

    /// Returns the offset of a key's value, or 0 if the key has none.
    fn value_offset(&self, key: &str) -> u64 {
        let value = self
            .records_with_key(key)
            .pop()
            .filter(|record| !record.line.ends_key);
        value.map_or(0, |record| record.line.offset)
    }

    /// Returns when and why the next record expires, and its position in `live`. Ignores the default time to live of
    /// tombstones, because it is longer than any simulation.
    fn next_expiry(&self) -> Option<(u64, Expiry, usize)> {
        let max_age_ms = self.settings.as_ref().and_then(|settings| settings.max_age_ms);
        let by_age = self
            .live
            .first()
            .zip(max_age_ms)
            .map(|(oldest, ms)| (oldest.clock_ms + ms, Expiry::Age, 0));
        let records = self.live.iter().enumerate();
        let by_ttl =
            records.filter_map(|(at, record)| Some((record.clock_ms + record.line.ttl_ms?, Expiry::Ttl, at)));
        by_ttl.chain(by_age).min()
    }

    pub(super) fn add(&mut self, record: Arc<Stored>) {
        self.exists = true;
        self.high_watermark += 1;
        if let (Some(key), true, Some(_)) = (record.key(), record.line.ends_key, self.bounds().keep_per_key) {
            self.purge_key(key, u64::MAX);
        }
        self.live.push(record);
        self.enforce_bounds();
    }

    fn enforce_bounds(&mut self) {
        let bounds = self.bounds();
        if let Some(keep) = bounds.keep_per_key {
            let all = self.live.clone();
            self.live
                .retain(|old| (all.iter().filter(|new| new.replaces(old)).count() as u64) < keep);
        }
        while bounds.discard == Discard::Old
            && (bounds.max_records.is_some_and(|max| self.live.len() as u64 > max)
                || bounds.max_bytes.is_some_and(|max| self.bytes() > max))
        {
            self.trim(self.live[0].line.offset);
        }
    }

    /// Deletes the records up to and including `offset`.
    fn trim(&mut self, offset: u64) {
        self.trimmed = offset.clamp(self.trimmed, self.high_watermark);
        self.live.retain(|record| record.line.offset > offset);
    }

    fn purge_key(&mut self, key: &str, before: u64) {
        self.live
            .retain(|record| record.key() != Some(key) || record.line.offset >= before);
    }
}
