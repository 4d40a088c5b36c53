//! Decides whether a client's saved position (epoch and offset) still refers to the same records.
//!
//! An SDK learns the epoch only when it subscribes. So the epoch of a channel without a topic names that moment, and
//! holds for the first topic that is created after it.

use std::{fmt, sync::Arc};

use wiber_client::tails::TopicEnd;
use wiber_protocol::gateway::Deletions;

/// Tells a topic apart from other topics of the same name, whether deleted or in another cluster. Offsets of different
/// epochs cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    pub cluster: Arc<str>,
    pub origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The index of the log entry where the topic's offsets began.
    Created(u64),
    Absent(Absence),
}

/// A moment at which a channel had no topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Absence {
    pub log_index: u64,
    /// The cluster time in Unix milliseconds.
    at_ms: i64,
}

impl Epoch {
    pub(super) fn created_index(&self) -> Option<u64> {
        match self.origin {
            Origin::Created(index) => Some(index),
            Origin::Absent(_) => None,
        }
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            Origin::Created(index) => write!(f, "{}-{index}", self.cluster),
            Origin::Absent(Absence { log_index, at_ms }) => write!(f, "{}_{log_index}_{at_ms}", self.cluster),
        }
    }
}

impl Absence {
    /// Parses the epoch of a channel without a topic. Returns its cluster, too.
    pub(super) fn parse(epoch: &str) -> Option<(&str, Self)> {
        let (cluster, rest) = epoch.split_once('_')?;
        let (log_index, at_ms) = rest.split_once('_')?;
        Some((
            cluster,
            Self {
                log_index: log_index.parse().ok()?,
                at_ms: at_ms.parse().ok()?,
            },
        ))
    }

    /// Returns whether the topic is the first one after this moment. The topic already existed at `existed_ms`.
    ///
    /// An earlier topic would have been deleted in between. So the answer is true only if the cluster knows of no
    /// deletion, and cannot have forgotten one.
    pub(super) fn is_ended_by(self, topic: &Deletions, existed_ms: i64, now_ms: i64) -> bool {
        // In log format 1, every topic has the index 0.
        topic
            .created
            .is_some_and(|index| index > self.log_index || index == 0)
            && topic.count == 0
            && existed_ms.saturating_sub(self.at_ms) < topic.remembered_ms.cast_signed()
            && topic
                .complete_ms
                .is_none_or(|span_ms| now_ms.abs_diff(self.at_ms) < span_ms)
    }
}

/// The offsets that a topic stores.
#[derive(Clone, Debug)]
pub(super) struct StoredOffsets {
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The cluster time of this answer, in Unix milliseconds.
    pub at_ms: i64,
}

impl From<&TopicEnd> for StoredOffsets {
    fn from(end: &TopicEnd) -> Self {
        let (log_index, at_ms) = (end.origin.applied_index, end.origin.now_us / 1_000);
        Self {
            at_ms,
            epoch: Epoch {
                cluster: end.cluster.clone(),
                origin: end
                    .origin
                    .created_index
                    .map_or(Origin::Absent(Absence { log_index, at_ms }), Origin::Created),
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
    fn an_empty_channels_epoch_holds_only_if_no_deletion_can_lie_in_between() {
        let (_, absence) = Absence::parse("c_5_1000").unwrap();
        let check = |created, count, complete_ms, existed_ms| {
            absence.is_ended_by(
                &Deletions {
                    created,
                    count,
                    remembered_ms: 100,
                    complete_ms,
                },
                existed_ms,
                2_000,
            )
        };
        assert!(check(Some(6), 0, None, 1_099) && check(Some(6), 0, Some(1_001), 1_001));
        assert!(!check(Some(5), 0, None, 1_001) && !check(None, 0, None, 1_001));
        assert!(!check(Some(6), 1, None, 1_001));
        assert!(!check(Some(6), 0, None, 1_100) && !check(Some(6), 0, Some(1_000), 1_001));
    }

    #[test]
    fn a_position_holds_only_in_its_epoch_and_without_a_deletion_behind_it() {
        let extent = |log_start_offset| StoredOffsets {
            epoch: Epoch {
                cluster: "c".into(),
                origin: Origin::Created(7),
            },
            log_start_offset,
            high_watermark: 9,
            at_ms: 0,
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
