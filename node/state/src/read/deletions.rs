//! Finds the topics that have lost recent records: records that were written at or after a given log index, and then
//! deleted.

use std::sync::Arc;

use wiber_protocol::{chat::calls::Deletions, upkeep::HISTORY_FORMAT};

use crate::{DELETED_TOPIC_TTL_MS, State, Topic};

/// Whether the start of a topic has lost records that were written at or after a certain log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trimmed {
    No,
    Possibly,
    /// That is so if the first offset that was written at or after this log entry is below the topic's start. The entry
    /// is in a sealed index segment.
    IfWrittenSince(u64),
}

impl State {
    /// Returns whether [`wiber_protocol::upkeep::Upkeep::ForgetDeleted`] would free memory.
    pub fn can_forget_deleted(&self) -> bool {
        self.format.at_least(HISTORY_FORMAT) && self.topics.newest_deletion_ms() > self.upkeep.forget_until_ms
    }

    /// Returns what is remembered of the deleted topics of this name.
    pub fn deletions_of(&self, name: &str) -> Deletions {
        let topic = self.topics.get(name);
        // Names are forgotten early for lack of memory, and at the limit. Half of the limit counts too, because deleted
        // topics may have been written again since.
        let at_limit_ms = self.topics.oldest_deletion_among(self.format.limits.topics / 2);
        let oldest_ms = at_limit_ms.max(self.upkeep.forget_until_ms);
        Deletions {
            created: topic.map(|topic| topic.created_index),
            count: topic.map_or(0, Topic::generation),
            remembered_ms: DELETED_TOPIC_TTL_MS,
            complete_ms: oldest_ms.map(|at_ms| self.clock_ms.saturating_sub(at_ms)),
        }
    }

    /// Returns the topics whose start offset has moved since the log index `from` (inclusive), other than by the
    /// cluster's retention. A topic can occur several times. Returns `None` if `from` is too far in the past.
    pub fn trimmed_since(&self, from: u64) -> Option<impl Iterator<Item = &Arc<str>>> {
        self.topics.trims.trimmed_since(from, self.next_index())
    }

    /// Returns whether a deleted topic was forgotten before its time, by the log entry `from` or a later one.
    pub fn forgot_early_since(&self, from: u64) -> bool {
        self.upkeep.forgot_early_index >= Some(from)
    }

    /// Returns whether the start of `topic` might have lost a record that was first written at the log index `from` or
    /// later. Deletions by the cluster's retention do not count.
    pub fn trimmed(&self, topic: &Topic, mut from: u64) -> Trimmed {
        // If the topic was deleted or recreated after `from`, nothing is known about the old topic's records. Assume
        // that some were lost.
        let may_be_recreated =
            topic.generation() > u64::from(!topic.exists()) || self.forgot_early_since(from);
        if may_be_recreated && topic.created_index > from {
            return Trimmed::Possibly;
        }
        if let Some(expired) = self
            .upkeep
            .ages
            .expired
            .filter(|_| topic.exists() && topic.settings().is_none())
        {
            from = from.max(expired.last_index + 1);
        }
        if topic.last_log_index < from || topic.log_start_offset <= 1 {
            Trimmed::No
        } else if from < self.index.first_index() {
            Trimmed::Possibly
        } else if from < self.index.sealed_end() {
            Trimmed::IfWrittenSince(from)
        } else if topic.first_offset_in_growing(from) < topic.log_start_offset {
            Trimmed::Possibly
        } else {
            Trimmed::No
        }
    }
}
