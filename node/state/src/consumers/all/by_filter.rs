//! Finds the consumers whose filters match the key of a new record. Storing a record then costs no work for the
//! consumers that wait for other keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::pattern::{Pattern, PatternMap};

use crate::consumers::key::Key;

/// The idle consumers of each topic, indexed by their filters.
#[derive(Clone, Debug, Default)]
pub(super) struct ConsumersByFilter(BTreeMap<Arc<str>, PatternMap<BTreeSet<Key>>>);

impl ConsumersByFilter {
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
