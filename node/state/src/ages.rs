//! The steps in which the cluster's `retention` deletes records: one step for each index segment. A step outlives its
//! segment if cleaning copies the records.

use std::collections::VecDeque;

/// The records of topics without settings that were first written to one index segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age {
    /// The segment's last log entry.
    pub last_index: u64,
    /// These records' share of the segment's size.
    pub bytes: u64,
    /// The replicated clock and the Lamport time at the end of the segment.
    pub clock_ms: u64,
    pub lamport: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ages {
    /// The newest step that retention has deleted.
    pub expired: Option<Age>,
    /// The later steps, oldest first.
    pub kept: VecDeque<Age>,
}

impl Ages {
    /// Deletes the steps up to the one that ends at `last_index`. Returns false if no step ends there.
    pub(super) fn expire(&mut self, last_index: u64) -> bool {
        let Ok(at) = self.kept.binary_search_by_key(&last_index, |age| age.last_index) else {
            return false;
        };
        self.expired = self
            .kept
            .drain(..=at)
            .next_back()
            .map(|age| Age { bytes: 0, ..age });
        true
    }

    pub(super) fn expired_index(&self) -> Option<u64> {
        self.expired.map(|age| age.last_index)
    }

    /// Returns all steps that a snapshot must contain.
    pub(super) fn all(&self) -> Vec<Age> {
        self.expired.iter().chain(&self.kept).copied().collect()
    }
}
