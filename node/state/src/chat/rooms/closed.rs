//! The names of deleted rooms, which stay closed to tokens for ever.
//!
//! A name is kept as a hash of eight bytes, and no hash is ever removed. So a collision can only close another name, and
//! never opens a room.

use std::collections::BTreeMap;

use wiber_protocol::topic_op::CONVERSATION_PREFIX;

/// The first bits of a hash choose its bucket, so that an insertion moves only a small part of the set.
const BUCKET_BITS: u32 = 12;
/// A full bucket grows by 1/n. This is n.
const GROWTH_DIVISOR: usize = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct ClosedNames {
    /// Each bucket is sorted.
    buckets: BTreeMap<u64, Vec<u64>>,
    len: usize,
    /// The hashes that were added since the last `take_changes`.
    unsaved: Vec<u64>,
}

pub(super) fn hash_of(name: &str) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&blake3::hash(name.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

fn bucket_of(hash: u64) -> u64 {
    hash >> (u64::BITS - BUCKET_BITS)
}

impl ClosedNames {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        // No conversation can be a room.
        if self.len == 0 || name.starts_with(CONVERSATION_PREFIX) {
            return false;
        }
        let hash = hash_of(name);
        let bucket = self.buckets.get(&bucket_of(hash));
        bucket.is_some_and(|bucket| bucket.binary_search(&hash).is_ok())
    }

    pub(super) fn insert(&mut self, name: &str) {
        let hash = hash_of(name);
        if self.insert_hash(hash) {
            self.unsaved.push(hash);
        }
    }

    /// Returns whether the hash is new.
    fn insert_hash(&mut self, hash: u64) -> bool {
        let bucket = self.buckets.entry(bucket_of(hash)).or_default();
        let Err(at) = bucket.binary_search(&hash) else {
            return false;
        };
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(1 + bucket.len() / GROWTH_DIVISOR);
        }
        bucket.insert(at, hash);
        self.len += 1;
        true
    }

    /// Adds hashes that are already saved.
    pub(super) fn replay(&mut self, hashes: Vec<u64>) {
        for hash in hashes {
            self.insert_hash(hash);
        }
    }

    pub(super) fn changed_count(&self) -> usize {
        self.unsaved.len()
    }

    /// Returns the hashes that were added since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unsaved)
    }

    /// Returns all hashes, sorted.
    pub(super) fn all_as_changes(&self) -> Vec<u64> {
        let mut hashes = Vec::with_capacity(self.len);
        hashes.extend(self.buckets.values().flatten());
        hashes
    }

    pub(super) fn is_consistent(&self) -> bool {
        let hashes = self.all_as_changes();
        hashes.len() == self.len && hashes.is_sorted_by(|one, next| one < next)
    }
}

/// Compares only the contents, and ignores which hashes are unsaved.
impl PartialEq for ClosedNames {
    fn eq(&self, other: &Self) -> bool {
        self.buckets == other.buckets
    }
}

impl Eq for ClosedNames {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_takes_little_more_than_its_hash_and_closes_no_other_name() {
        const COUNT: usize = 500_000;
        let mut closed = ClosedNames::default();
        for ride in 0..COUNT {
            closed.insert(&format!("ride.{ride}"));
        }
        let is_closed = |ride: usize| closed.contains(&format!("ride.{ride}"));
        assert!((0..COUNT).step_by(7).all(is_closed));
        assert!(!(COUNT..2 * COUNT).step_by(7).any(is_closed));
        let bytes_of = |bucket: &Vec<u64>| size_of::<(u64, Vec<u64>)>() + 8 * bucket.capacity();
        let bytes: usize = closed.buckets.values().map(bytes_of).sum();
        assert!(bytes < COUNT * 17 / 2, "{bytes}");
    }

    #[test]
    fn the_hash_of_a_name_never_changes() {
        assert_eq!(hash_of(""), 0xa6a1_f9f5_b949_13af);
    }
}
