//! Leaves idle topics out of a state that only replays one index segment, so that a repair needs little memory.
//!
//! The omitted topics still count in all totals. If `apply` asks for one of them, the replay is wrong, and the caller
//! must repeat it with that topic.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher as _},
    sync::{Arc, Mutex, PoisonError},
};

#[derive(Clone, Debug, Default)]
pub(super) struct Omitted {
    /// The hashes of the names, sorted.
    hashes: Vec<u64>,
    missed: Arc<Mutex<BTreeSet<String>>>,
}

pub(super) fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name.as_bytes());
    hasher.finish()
}

impl Omitted {
    pub(super) fn new(mut hashes: Vec<u64>) -> Self {
        hashes.sort_unstable();
        Self {
            hashes,
            missed: Arc::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Notes that the state was asked for a topic that it does not have.
    pub(super) fn note_lookup(&self, name: &str) {
        if !self.hashes.is_empty() && self.hashes.binary_search(&hash(name)).is_ok() {
            let mut missed = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
            missed.insert(name.to_owned());
        }
    }

    pub(super) fn missed(&self) -> BTreeSet<String> {
        self.missed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
