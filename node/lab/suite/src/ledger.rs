//! Remembers the acknowledged messages, to check later that every node has them.
//!
//! Each message is stored as a fingerprint of 8 bytes, because a run can have ten million messages.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use wiber_cli::bench::{Ack, Observer};

/// Returns a hash of the message id and the sequence number. Never returns 0, which stands for an unknown message.
pub(super) fn fingerprint(id: &[u8], number: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.hash(&mut hasher);
    number.hash(&mut hasher);
    hasher.finish().max(1)
}

/// The acknowledged messages of all topics.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    topics: BTreeMap<String, TopicLedger>,
}

impl Ledger {
    pub(super) fn topic(&mut self, name: &str) -> &mut TopicLedger {
        self.topics.entry(name.to_owned()).or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &TopicLedger)> {
        self.topics.iter().map(|(name, topic)| (name.as_str(), topic))
    }
}

/// The acknowledged messages of one topic.
#[derive(Debug, Default)]
pub(super) struct TopicLedger {
    /// The fingerprint of the message at each offset, from offset 1. It is 0 if the message is unknown.
    at_offset: Vec<u64>,
    /// The fingerprints of messages that were acknowledged without an offset, for example by a follower.
    without_offset: HashSet<u64>,
    /// The offsets that nodes reported for more than one message. This must never happen.
    reported_twice: Vec<u64>,
    /// Whether some publishes got no answer. The ledger cannot tell whether those messages were stored.
    unknown: bool,
}

impl TopicLedger {
    /// Notes that some messages got no answer.
    pub(super) fn note_unknown(&mut self) {
        self.unknown = true;
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.unknown
    }

    pub(super) fn len(&self) -> usize {
        self.at_offset
            .iter()
            .filter(|fingerprint| **fingerprint != 0)
            .count()
            + self.without_offset.len()
    }

    pub(super) fn at_offset(&self, offset: u64) -> Option<u64> {
        let at = usize::try_from(offset.checked_sub(1)?).ok()?;
        self.at_offset
            .get(at)
            .copied()
            .filter(|fingerprint| *fingerprint != 0)
    }

    /// The highest offset that a node reported.
    pub(super) fn last_offset(&self) -> u64 {
        self.at_offset.len() as u64
    }

    pub(super) fn without_offset(&self) -> &HashSet<u64> {
        &self.without_offset
    }

    pub(super) fn reported_twice(&self) -> &[u64] {
        &self.reported_twice
    }
}

impl Observer for TopicLedger {
    fn acknowledged(&mut self, number: u64, ack: &Ack<'_>) {
        let fingerprint = fingerprint(ack.id, number);
        let Some(offset) = ack.offset else {
            self.without_offset.insert(fingerprint);
            return;
        };
        let at = usize::try_from(offset.saturating_sub(1)).unwrap_or(usize::MAX);
        if at >= self.at_offset.len() {
            self.at_offset.resize(at + 1, 0);
        }
        if std::mem::replace(&mut self.at_offset[at], fingerprint) != 0 {
            self.reported_twice.push(offset);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_messages_are_remembered_at_their_offsets() {
        let mut topic = TopicLedger::default();
        let ack = |id: &'static str, offset| Ack {
            id: id.as_bytes(),
            offset,
        };
        topic.acknowledged(0, &ack("a", Some(3)));
        topic.acknowledged(1, &ack("b", Some(1)));
        topic.acknowledged(2, &ack("c", None));
        assert_eq!((topic.len(), topic.last_offset()), (3, 3));
        assert_eq!(topic.at_offset(3), Some(fingerprint(b"a", 0)));
        assert_eq!([0, 2, 4].map(|offset| topic.at_offset(offset)), [None; 3]);
        assert!(topic.without_offset().contains(&fingerprint(b"c", 2)));
        assert!(topic.reported_twice().is_empty());
        topic.acknowledged(3, &ack("d", Some(3)));
        assert_eq!(topic.reported_twice(), [3]);
    }
}
