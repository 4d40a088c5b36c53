//! Caches answers that are expensive for the nodes to compute. Each answer expires after its own lifetime.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of answers. A further answer displaces the oldest one.
const MAX_ENTRIES: usize = 256;

#[derive(Default)]
pub(super) struct Cache<T>(Mutex<VecDeque<Entry<T>>>);

struct Entry<T> {
    key: String,
    value: T,
    stored: Instant,
    lifetime: Duration,
}

impl<T: Clone> Cache<T> {
    /// Returns an answer and its age.
    pub(super) fn get(&self, key: &str) -> Option<(T, Duration)> {
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.stored.elapsed() < entry.lifetime);
        let entry = entries.iter().rfind(|entry| entry.key == key)?;
        Some((entry.value.clone(), entry.stored.elapsed()))
    }

    pub(super) fn put(&self, key: String, value: T, lifetime: Duration) {
        let mut entries = self.0.lock();
        if entries.len() == MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back(Entry {
            key,
            value,
            stored: Instant::now(),
            lifetime,
        });
    }
}
