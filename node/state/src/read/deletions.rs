//! Finds the topics in which records were deleted that were written at or after a given log index.

use std::sync::Arc;

use crate::{State, Topic};

impl State {
    /// Returns the topics whose start offset has moved in the log entry `from` or later, not counting moves by the cluster's
    /// retention. A topic can occur several times. Returns `None` if `from` is too old.
    pub fn trimmed_since(&self, from: u64) -> Option<impl Iterator<Item = &Arc<str>>> {
        self.topics.trims.trimmed_since(from, self.next_index())
    }

    /// Returns whether deleting from the start of `topic` may have removed a record that was first written at the log
    /// index `from` or later. Deletions by the cluster's retention do not count.
    ///
    /// The answer is exact only if `from` is in the growing index segment. Otherwise it can be a false positive.
    pub fn may_have_trimmed(&self, topic: &Topic, mut from: u64) -> bool {
        // The topic was deleted or recreated after `from`. Nothing is known about the records of the earlier topic with
        // this name, so assume that some were affected.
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
