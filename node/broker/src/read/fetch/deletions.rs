//! Detects when a reader of a topic pattern has missed records because they were deleted: by a purge, with their topic,
//! or by the topic's own limits.
//!
//! Only deletions at the start of a topic count, as they do for a reader of one topic. The times of deleted records are
//! not kept, so it can be unclear whether the reader had already read them. When in doubt, this module reports a loss.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;
use wiber_protocol::pattern::Pattern;
use wiber_state::{State, Topic, Trimmed};

use super::{FetchError, LogPlace};
use crate::{index::TopicKey, platform::runtime, replica::Replica};

/// How many topics are checked for records that a reader has missed. Each check reads one record. If more topics would
/// need a check, the records are assumed to be lost.
const MAX_CHECKED_TOPICS: usize = 16;
/// The same for the topics that are first looked up in the locators.
const MAX_LOOKUPS: usize = 16_384;
const LOCATOR_WAIT: Duration = Duration::from_secs(1);

/// The topics that may have lost records which a reader has not read.
#[derive(Clone, Default)]
struct Suspects {
    names: BTreeSet<Arc<str>>,
    to_look_up: BTreeMap<Arc<str>, Lookup>,
}

/// A topic has lost such a record if its first offset from the entry `since` on is below `start`.
#[derive(Clone)]
struct Lookup {
    topic: TopicKey,
    since: u64,
    start: u64,
    /// The first entry of the growing segment, and the topic's first offset from there on.
    sealed_end: u64,
    first_in_growing: u64,
}

impl Suspects {
    fn add(&mut self, state: &State, name: &Arc<str>, place: LogPlace) {
        if wiber_state::is_hidden(name) {
            return;
        }
        let Some(topic) = state.topics.get(name) else {
            self.names.insert(name.clone());
            return;
        };
        match state.trimmed(topic, place.next_index) {
            Trimmed::No => {}
            Trimmed::Possibly => drop(self.names.insert(name.clone())),
            Trimmed::IfWrittenSince(since) => {
                let lookup = Lookup {
                    topic: TopicKey::new(name, topic.created_index),
                    since,
                    start: topic.log_start_offset,
                    sealed_end: state.index.sealed_end(),
                    first_in_growing: topic.first_offset_in_growing(since),
                };
                self.to_look_up.insert(name.clone(), lookup);
            }
        }
    }

    fn are_too_many(&self) -> bool {
        self.names.len() > MAX_CHECKED_TOPICS || self.to_look_up.len() > MAX_LOOKUPS
    }
}

impl Replica {
    /// Returns whether any records that match `pattern` and come after `place` might have been deleted.
    ///
    /// `*unchecked` is the index of the first log entry to check for deletions. The call advances it to the end of the
    /// log.
    pub(in crate::read) async fn may_miss_deleted_records(
        &self,
        pattern: &Pattern,
        place: LogPlace,
        unchecked: &mut u64,
    ) -> bool {
        let mut suspects = Suspects::default();
        let is_listed = {
            let state = self.state.read();
            // If an entry is only partly applied, stop before that entry, so that the next call checks it again.
            let end = state.next_index() - u64::from(state.has_entry_steps_left());
            let from = std::mem::replace(unchecked, end).max(place.next_index);
            if place.lamport >= state.lamport {
                return false;
            }
            let trimmed = state.trimmed_since(from);
            let is_listed = trimmed.is_some();
            // The search below cannot find a forgotten topic.
            if !is_listed && state.forgot_early_since(from) {
                return true;
            }
            for name in trimmed
                .into_iter()
                .flatten()
                .filter(|name| pattern.includes(name))
            {
                suspects.add(&state, name, place);
            }
            is_listed
        };
        if !is_listed {
            let visit = |state: &State, name: &Arc<str>, _: &Topic| {
                if pattern.includes(name) {
                    suspects.add(state, name, place);
                }
                suspects.are_too_many()
            };
            self.find_topic(pattern.prefix(), None, visit).await;
        }
        if !suspects.are_too_many() && !suspects.to_look_up.is_empty() {
            suspects = self.look_up_suspects(suspects).await;
        }
        if suspects.are_too_many() {
            return true;
        }
        for topic in suspects.names.into_iter().chain(suspects.to_look_up.into_keys()) {
            // Treat a failed read as a loss of records, because a loss cannot be ruled out.
            if !self
                .has_record_up_to(&topic, place.lamport)
                .await
                .unwrap_or(false)
            {
                return true;
            }
        }
        false
    }

    /// Asks the locators which of the topics have lost a record that was written since the reader's position.
    async fn look_up_suspects(&self, suspects: Suspects) -> Suspects {
        let sealed_end = self.state.read().index.sealed_end();
        let first = suspects.to_look_up.values().map(|lookup| lookup.since).min();
        (self.await_locators(first.unwrap_or(0)..sealed_end, Instant::now() + LOCATOR_WAIT)).await;
        let (index, mut checked) = (self.index.clone(), suspects.clone());
        let look_up = move || {
            for (name, lookup) in std::mem::take(&mut checked.to_look_up) {
                let found = index.first_offset_in(&lookup.topic, lookup.since..lookup.sealed_end);
                if !found.is_ok_and(|first| first.unwrap_or(lookup.first_in_growing) >= lookup.start) {
                    checked.names.insert(name);
                }
            }
            checked
        };
        runtime::blocking(look_up).await.unwrap_or(suspects)
    }

    /// Returns whether `topic` still has a record of the Lamport time `lamport` or earlier.
    async fn has_record_up_to(&self, topic: &str, lamport: u64) -> Result<bool, FetchError> {
        let start = self.state.read().topics.log_start_offset(topic);
        let oldest = self.fetch(topic, start, 1, 1).await?;
        Ok(oldest.first().is_some_and(|record| record.lamport <= lamport))
    }
}
