//! A group with a filter is *idle* when its members wait and it has nothing to do. Only a matching record or a change of the
//! group ends that, so other records cost it nothing. Meanwhile its search counts as being at the end of the topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    pattern::{Pattern, PatternMap},
    record::Record,
};

use super::{Consumer, Consumers, Env, Key, Source};

/// Some consumers of each topic, by filter.
#[derive(Clone, Debug, Default)]
pub(super) struct ByFilter(BTreeMap<Arc<str>, PatternMap<BTreeSet<Key>>>);

impl ByFilter {
    pub(super) fn set(&mut self, key: &Key, filters: &[Pattern], is_idle: bool) {
        let of_topic = self.0.entry(key.topic.clone()).or_default();
        for filter in filters {
            of_topic.change(filter, |keys| {
                if is_idle {
                    keys.insert(key.clone());
                } else {
                    keys.remove(key);
                }
                !keys.is_empty()
            });
        }
        if of_topic.is_empty() {
            self.0.remove(&key.topic);
        }
    }

    pub(super) fn matching<'a>(
        &'a self,
        topic: &str,
        key: &'a str,
    ) -> Option<impl Iterator<Item = &'a Key> + use<'a>> {
        Some(self.0.get(topic)?.matching(key).flatten())
    }

    pub(super) fn groups(&self) -> BTreeSet<(&str, &Key)> {
        let filters = self.0.values().flat_map(PatternMap::iter);
        filters
            .flat_map(|(filter, keys)| keys.iter().map(|key| (filter.as_str(), key)))
            .collect()
    }
}

impl Consumer {
    pub(super) fn note_if_idle(&mut self, source: Source<'_>) {
        self.is_idle = self.has_capacity
            && !self.definition.filters.is_empty()
            && self.pending.is_empty()
            && self.locks.is_empty()
            && self.lanes.is_none()
            && self.wake_ms.is_none()
            && self.next == source.topic.high_watermark + 1;
    }

    /// Returns the offset at which the search for new records stands.
    pub(crate) fn position(&self, source: Source<'_>) -> u64 {
        if self.is_idle {
            source.topic.high_watermark + 1
        } else {
            self.next
        }
    }

    pub(super) fn end_idling(&mut self, source: Source<'_>) {
        (self.next, self.is_idle) = (self.position(source), false);
    }
}

impl Consumers {
    /// Wakes the idle groups that want a record. Call it before the record is stored.
    pub(crate) fn wake_idle_groups(&mut self, record: &Record, env: Env<'_>) {
        let key = record.extras().key.as_deref();
        if let Some(groups) = key
            .and_then(|key| self.idle.matching(&record.topic, key))
            .map(|of| of.cloned().collect::<Vec<_>>())
        {
            for group in groups {
                self.edit(&group, env, |_, _| ());
            }
        }
        self.end_quiet(record, env.topics);
    }
}
