//! Tracks the age and size of old records, so that the cluster's `retention` can delete them.
//!
//! Retention deletes in *steps*. A step consists of the records that were first written to one index segment. A step
//! can outlive its segment: cleaning can copy the records elsewhere and delete the segment.

use std::collections::VecDeque;

/// The size and age of one batch of records that retention deletes together. Topics with their own settings are not
/// counted, because the cluster's `retention` does not apply to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionStep {
    /// The segment's last log entry.
    pub last_index: u64,
    /// How many of the segment's bytes fall under the cluster's `retention`. Topics with their own settings do not
    /// count.
    pub bytes: u64,
    /// The replicated clock and the Lamport time at the end of the segment.
    pub clock_ms: u64,
    pub lamport: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionSteps {
    /// The newest retention step (a batch of records that expire together) that has been deleted.
    pub expired: Option<RetentionStep>,
    /// The retention steps whose records are not deleted yet, oldest first.
    pub kept: VecDeque<RetentionStep>,
}

impl RetentionSteps {
    /// Removes all retention steps up to and including the step that ends at the log index `last_index`. Returns false,
    /// and changes nothing, if no step ends there.
    pub(super) fn expire(&mut self, last_index: u64) -> bool {
        let Ok(at) = self.kept.binary_search_by_key(&last_index, |age| age.last_index) else {
            return false;
        };
        self.expired = self
            .kept
            .drain(..=at)
            .next_back()
            .map(|age| RetentionStep { bytes: 0, ..age });
        true
    }

    pub(super) fn expired_index(&self) -> Option<u64> {
        self.expired.map(|age| age.last_index)
    }

    /// Returns the retention steps to save in a snapshot: the last expired step, and then all kept steps.
    pub(super) fn steps_for_snapshot(&self) -> Vec<RetentionStep> {
        self.expired.iter().chain(&self.kept).copied().collect()
    }
}
