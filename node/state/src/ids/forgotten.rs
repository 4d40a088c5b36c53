//! Prevents late retries from storing a message twice.
//!
//! The client library numbers the messages of each producer: the id `e4db4a4bdd913d3d-17` is message 17 of the producer
//! `e4db4a4bdd913d3d`.
//!
//! A node remembers each id only for a limited time, the dedup window. After that, a retry would look like a new
//! message. So for each producer and topic, the node also stores the highest message number that has left the window.
//! If that number is 17, the node refuses every unknown id with a number up to 17.

use std::collections::{BTreeMap, HashMap};

use bytes::BytesMut;
use wiber_protocol::codec::{DecodeError, Reader, put_varint};

/// Maximum number of remembered pairs of producer and topic. Beyond this limit, the pair that was updated longest ago
/// is removed.
const MAX_PRODUCERS: usize = 10_000;

/// The hash of a topic and a producer.
pub(crate) type Producer = u64;

/// Splits an id into producer and sequence number. Returns `None` unless the id consists of 16 lower-case hexadecimal
/// digits, `-`, and a number from 1 to 2^63 - 1 without leading zeros.
pub(crate) fn split_numbered_id(id: &str) -> Option<(&str, u64)> {
    let (producer, number) = id.split_once('-')?;
    let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    let is_plain = !number.starts_with('0') && number.bytes().all(|byte| byte.is_ascii_digit());
    if producer.len() != 16 || !producer.bytes().all(is_hex) || !is_plain {
        return None;
    }
    let number: u64 = number.parse().ok()?;
    (number < 1 << 63).then_some((producer, number))
}

/// For each producer and topic, the highest message number that has left the dedup window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgottenIds {
    producers: HashMap<Producer, Entry>,
    /// The producers, sorted by [`Entry::updated`].
    oldest_first: BTreeMap<u64, Producer>,
    /// The number of updates so far.
    last_update: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    /// The highest message number whose id was forgotten.
    number: u64,
    /// The value of [`ForgottenIds::last_update`] when this entry was last updated.
    updated: u64,
}

impl ForgottenIds {
    /// Returns whether `number` is at or below the highest message number of `producer` that has left the dedup window.
    /// If so, the node can no longer tell whether the message is a duplicate.
    pub(crate) fn may_have_forgotten(&self, producer: Producer, number: u64) -> bool {
        self.producers
            .get(&producer)
            .is_some_and(|entry| number <= entry.number)
    }

    /// Notes that the node no longer remembers the id of message `number` from `producer`.
    pub(crate) fn record_forgotten(&mut self, producer: Producer, number: u64) {
        let known = self.producers.get_mut(&producer);
        if let Some(entry) = known {
            entry.number = entry.number.max(number);
            if entry.updated == self.last_update {
                return;
            }
            self.oldest_first.remove(&entry.updated);
        }
        self.last_update += 1;
        let updated = self.last_update;
        let entry = self
            .producers
            .entry(producer)
            .or_insert(Entry { number, updated });
        entry.updated = updated;
        self.oldest_first.insert(updated, producer);
        if self.producers.len() > MAX_PRODUCERS
            && let Some((_, oldest)) = self.oldest_first.pop_first()
        {
            self.producers.remove(&oldest);
        }
    }

    /// Returns the approximate memory use in bytes.
    pub fn size_bytes(&self) -> usize {
        const BYTES_PER_PRODUCER: usize = 64;
        self.producers.len() * BYTES_PER_PRODUCER
    }

    /// Encodes the producers, least recently updated first. [`Self::read`] relies on this order to restore the order of
    /// eviction.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.producers.len() as u64);
        for producer in self.oldest_first.values() {
            let number = self.producers.get(producer).map_or(0, |entry| entry.number);
            put_varint(out, *producer);
            put_varint(out, number);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut forgotten = Self::default();
        for _ in 0..reader.count("forgotten producers")? {
            forgotten.record_forgotten(reader.varint("producer")?, reader.varint("producer number")?);
        }
        Ok(forgotten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_in_the_client_library_s_form_have_a_sequence_number() {
        assert_eq!(
            split_numbered_id("e4db4a4bdd913d3d-17"),
            Some(("e4db4a4bdd913d3d", 17))
        );
        for id in [
            "e4db4a4bdd913d3d-0",
            "e4db4a4bdd913d3d-017",
            "e4db4a4bdd913d3d-",
            "e4db4a4bdd913d3d-1x",
            "e4db4a4bdd913d3d-9223372036854775808",
            "E4DB4A4BDD913D3D-1",
            "e4db4a4bdd913d3-1",
            "m-1",
            "e4db4a4bdd913d3d",
        ] {
            assert_eq!(split_numbered_id(id), None, "{id}");
        }
    }

    #[test]
    fn the_highest_number_is_kept_and_the_oldest_producer_is_removed() {
        let mut forgotten = ForgottenIds::default();
        forgotten.record_forgotten(1, 5);
        forgotten.record_forgotten(2, 9);
        forgotten.record_forgotten(1, 3);
        assert!(
            forgotten.may_have_forgotten(1, 5)
                && !forgotten.may_have_forgotten(1, 6)
                && forgotten.may_have_forgotten(2, 1)
        );
        for producer in 3..3 + MAX_PRODUCERS as u64 - 1 {
            forgotten.record_forgotten(producer, 1);
        }
        assert!(
            !forgotten.may_have_forgotten(2, 1),
            "producer 2 has the oldest update"
        );
        assert!(forgotten.may_have_forgotten(1, 1));
        assert_eq!(forgotten.producers.len(), MAX_PRODUCERS);
        assert_eq!(forgotten.oldest_first.len(), MAX_PRODUCERS);
    }

    #[test]
    fn decoding_restores_the_numbers_and_the_order_of_producers() {
        let mut forgotten = ForgottenIds::default();
        for (producer, number) in [(7, 1), (8, 2), (7, 9), (9, 4)] {
            forgotten.record_forgotten(producer, number);
        }
        let encoded = |forgotten: &ForgottenIds| {
            let mut out = BytesMut::new();
            forgotten.encode(&mut out);
            out.freeze()
        };
        let bytes = encoded(&forgotten);
        let read = ForgottenIds::read(&mut Reader::new(bytes.clone())).expect("a valid encoding");
        assert_eq!(encoded(&read), bytes);
        assert!(read.may_have_forgotten(7, 9) && !read.may_have_forgotten(8, 3));
        let order: Vec<Producer> = read.oldest_first.into_values().collect();
        assert_eq!(order, [8, 7, 9]);
    }
}
