//! Tracks the topics that are being restored from a backup. `export.rs` creates the records of a restore, and
//! `apply/restore.rs` applies them.
//!
//! A restore takes many log entries. Until it ends, its topics refuse all other writes. Deleting one topic of an
//! unfinished restore deletes all topics of that restore.

mod part;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use wiber_protocol::{
    codec::{Compact, Fixed},
    restore::{Begun, Standing},
    wire,
};

pub(crate) use self::part::{
    FinalPart, Group, Message, NeededCapacity, RestorePart, TopicVersion, has_version,
};
use crate::consumers::{Key, RestoredJobs};

/// Maximum number of unfinished restores. A further restore is refused. The state also remembers this many ended
/// restores.
pub(crate) const MAX_RESTORES: usize = 16;
/// Maximum size of the encoded groups in one restore, in bytes. A larger restore is refused.
pub(crate) const MAX_STAGED_BYTES: u64 = 256 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restores {
    /// The unfinished restores by their tokens.
    pub(crate) open: BTreeMap<u64, Restore>,
    /// `(token, was complete)` for the most recently ended restores. If a duplicate record of such a restore arrives
    /// late, this list lets the state ignore it.
    ended: VecDeque<(u64, bool)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restore {
    /// The restore is named after the first topic that the user asked to restore.
    pub name: Arc<str>,
    pub begun: Begun,
    /// The sequence number expected for the restore's next record. A record with a lower number is a repeat.
    pub next: u64,
    /// The topics being restored. A queue maps to the number that identifies it in its jobs' stored states.
    pub topics: BTreeMap<Arc<str>, Option<u64>>,
    /// The pieces of the encoded [`FinalPart`] that have arrived so far.
    pub staged: Vec<Bytes>,
    /// The pending jobs and locks received so far, by group.
    pub pending: BTreeMap<Key, RestoredJobs>,
    /// The total size of the pieces received for `staged` and `pending`.
    pub staged_bytes: u64,
    pub has_groups: bool,
}

wire! { Compact:
    struct Restores { open, ended }
    struct Restore { name, begun, next, topics, staged as Fixed, pending, staged_bytes, has_groups }
}

impl Restores {
    /// Returns a name for each unfinished restore: the first topic that the restore has requested.
    pub fn unfinished(&self) -> impl Iterator<Item = &str> {
        self.open.values().map(|restore| &*restore.name)
    }

    pub fn restore_status(&self, token: u64) -> Standing {
        match self.begin_info(token) {
            Some(begun) => Standing::Unfinished(begun),
            None if self.was_complete(token) == Some(true) => Standing::Complete,
            None => Standing::Absent,
        }
    }

    pub(crate) fn begin_info(&self, token: u64) -> Option<Begun> {
        Some(self.open.get(&token)?.begun)
    }

    /// Returns the token that identifies the unfinished restore of `topic`, if there is one.
    pub(crate) fn token_for_topic(&self, topic: &str) -> Option<u64> {
        self.open
            .iter()
            .find(|(_, restore)| restore.topics.contains_key(topic))
            .map(|(token, _)| *token)
    }

    #[inline]
    pub fn is_restoring(&self, topic: &str) -> bool {
        !self.open.is_empty() && self.token_for_topic(topic).is_some()
    }

    /// Returns whether an ended restore was completed, or `None` if the restore is unfinished or unknown.
    pub(crate) fn was_complete(&self, token: u64) -> Option<bool> {
        self.ended
            .iter()
            .find(|(known, _)| *known == token)
            .map(|(_, is_complete)| *is_complete)
    }

    pub(crate) fn end(&mut self, token: u64, is_complete: bool) -> Option<Restore> {
        self.ended.truncate(MAX_RESTORES - 1);
        self.ended.push_front((token, is_complete));
        self.open.remove(&token)
    }
}
