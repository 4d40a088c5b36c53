//! Decides whether a client's saved position (epoch and offset) still refers to the same records.

use std::{fmt, sync::Arc};

use wiber_client::tails::TopicEnd;

/// Tells a topic apart from other topics of the same name, whether deleted or in another cluster. Offsets of different
/// epochs cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    pub cluster: Arc<str>,
    /// The index of the log entry where the topic's offsets began. `None` until the topic has its first record.
    pub origin: Option<u64>,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            Some(origin) => write!(f, "{}-{origin}", self.cluster),
            None => f.write_str(&self.cluster),
        }
    }
}

/// The offsets that a topic stores.
#[derive(Clone, Debug)]
pub(super) struct StoredOffsets {
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
}

impl From<&TopicEnd> for StoredOffsets {
    fn from(end: &TopicEnd) -> Self {
        Self {
            epoch: Epoch {
                cluster: end.cluster.clone(),
                origin: end.origin.created_index,
            },
            log_start_offset: end.log_start_offset,
            high_watermark: end.next_offset.saturating_sub(1),
        }
    }
}

impl StoredOffsets {
    /// Returns whether a client that has all records up to `offset` can resume without missing a record. At offset 0
    /// the client has no records, so any epoch is accepted.
    pub(super) fn can_resume_from(&self, offset: u64, epoch: &str) -> bool {
        (offset == 0 || epoch == self.epoch.to_string())
            && (self.log_start_offset.saturating_sub(1)..=self.high_watermark).contains(&offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_holds_only_in_its_epoch_and_without_a_deletion_behind_it() {
        let extent = |log_start_offset| StoredOffsets {
            epoch: Epoch {
                cluster: "c".into(),
                origin: Some(7),
            },
            log_start_offset,
            high_watermark: 9,
        };
        assert_eq!(
            [0, 3, 4, 9, 10].map(|offset| extent(5).can_resume_from(offset, "c-7")),
            [false, false, true, true, false]
        );
        for epoch in ["", "c", "c-3", "d-7"] {
            assert!(extent(1).can_resume_from(0, epoch) && !extent(1).can_resume_from(1, epoch));
        }
    }
}
