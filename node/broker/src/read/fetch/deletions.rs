//! Detects when a reader of a topic pattern has missed records because they were deleted: by a purge, with their topic,
//! or by the topic's own limits.
//!
//! Only deletions at the start of a topic count, as they do for a reader of one topic. The times of deleted records are
//! not kept, so it can be unclear whether the reader had already read them. When in doubt, this module reports a loss.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::pattern::Pattern;
use wiber_state::{State, Topic};

use super::{FetchError, LogPlace};
use crate::replica::Replica;

/// How many topics are checked for records that a reader has missed. Each check reads one record. If more topics would
/// need a check, the records are assumed to be lost.
const MAX_CHECKED_TOPICS: usize = 16;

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
        let is_suspect = |state: &State, name: &str, topic: Option<&Topic>| {
            pattern.matches(name)
                && !wiber_state::is_hidden(name)
                && topic.is_none_or(|topic| state.may_have_trimmed(topic, place.next_index))
        };
        let mut suspects = BTreeSet::new();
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
            let names = trimmed.into_iter().flatten();
            suspects.extend(
                names
                    .filter(|name| is_suspect(&state, name, state.topics.get(name)))
                    .cloned(),
            );
            is_listed
        };
        if !is_listed {
            let visit = |state: &State, name: &Arc<str>, topic: &Topic| {
                suspects.extend(is_suspect(state, name, Some(topic)).then(|| name.clone()));
                suspects.len() > MAX_CHECKED_TOPICS
            };
            self.find_topic(pattern.prefix(), None, visit).await;
        }
        if suspects.len() > MAX_CHECKED_TOPICS {
            return true;
        }
        for topic in suspects {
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

    /// Returns whether `topic` still has a record of the Lamport time `lamport` or earlier.
    async fn has_record_up_to(&self, topic: &str, lamport: u64) -> Result<bool, FetchError> {
        let start = self.state.read().topics.log_start_offset(topic);
        let oldest = self.fetch(topic, start, 1, 1).await?;
        Ok(oldest.first().is_some_and(|record| record.lamport <= lamport))
    }
}
