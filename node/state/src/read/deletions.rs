//! Finds the topics that have lost recent records: records that were written at or after a given log index, and then
//! deleted.

use std::sync::Arc;

use crate::{State, Topic};

impl State {
    /// Returns the topics whose start offset has moved since the log index `from` (inclusive), other than by the
    /// cluster's retention. A topic can occur several times. Returns `None` if `from` is too far in the past.
    pub fn trimmed_since(&self, from: u64) -> Option<impl Iterator<Item = &Arc<str>>> {
        self.topics.trims.trimmed_since(from, self.next_index())
    }

    /// Returns whether the start of `topic` might have lost a record that was first written at the log index `from` or
    /// later. Deletions by the cluster's retention do not count.
    ///
    /// The answer is exact if `from` is in the newest index segment. For an older `from`, it can be a false positive.
    pub fn may_have_trimmed(&self, topic: &Topic, mut from: u64) -> bool {
        // If the topic was deleted or recreated after `from`, nothing is known about the old topic's records. Assume
        // that some were lost.
        if topic.generation() > u64::from(!topic.exists()) && topic.created_index > from {
            return true;
        }
        if let Some(expired) = self
            .upkeep
            .ages
            .expired
            .filter(|_| topic.exists() && topic.settings().is_none())
        {
            from = from.max(expired.last_index + 1);
        }
        let sealed = self
            .index
            .segment_at(from)
            .and_then(|segment| topic.segment_range_from(segment.first_index));
        let first_offset = match sealed {
            _ if from < self.index.first_index() => 1,
            Some(range) => range.base_offset,
            None => topic.first_offset_in_growing(from),
        };
        topic.last_log_index >= from && first_offset < topic.log_start_offset
    }
}
