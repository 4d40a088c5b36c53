//! Decides whether a client's saved position (epoch and offset) still refers to the same records.
//!
//! An SDK learns the epoch only when it subscribes. So the epoch of a channel without a topic names that moment, and
//! holds for the first topic that is created after it.

use std::{fmt, sync::Arc};

use crate::{codec::Compact, wire};

/// Tells a topic apart from other topics of the same name, whether deleted or in another cluster. Offsets of different
/// epochs cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epoch {
    pub cluster: Arc<str>,
    pub origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The index of the log entry where the topic's offsets began.
    Created(u64),
    Absent(Absence),
}

/// A moment at which a channel had no topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    pub log_index: u64,
    /// The cluster time in Unix milliseconds.
    pub at_ms: i64,
}

impl Epoch {
    pub fn created_index(&self) -> Option<u64> {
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
    pub fn parse(epoch: &str) -> Option<(&str, Self)> {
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
    pub fn is_ended_by(self, topic: &Deletions, existed_ms: i64, now_ms: i64) -> bool {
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

/// What the cluster remembers of the deleted topics of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletions {
    /// The index of the log entry that created the topic. `None` for an unknown topic.
    pub created: Option<u64>,
    /// How often a topic of this name was deleted since the cluster last forgot the name.
    pub count: u64,
    /// How long the cluster normally remembers the name of a deleted topic.
    pub remembered_ms: u64,
    /// Set if the cluster may have forgotten deleted topics before their time. All deletions of the last
    /// `complete_ms` milliseconds are remembered.
    pub complete_ms: Option<u64>,
}

wire! { Compact:
    struct Epoch { cluster, origin }
    enum Origin { 0 => Created(index), 1 => Absent(absence) }
    struct Absence { log_index, at_ms }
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
}
