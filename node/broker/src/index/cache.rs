//! Keeps a value for each of the index segments that were read last.

use std::io;

use parking_lot::Mutex;

/// The values with the first log index of their segments. The most recently used one is last.
pub(super) struct SegmentCache<T, const MAX: usize>(Mutex<Vec<(u64, T)>>);

impl<T: Clone, const MAX: usize> SegmentCache<T, MAX> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns the cached value, or calls `load` without holding the lock.
    pub(super) fn get_or_load(&self, segment: u64, load: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let cached =
            (self.0.lock().iter().find(|(first, _)| *first == segment)).map(|(_, value)| value.clone());
        let value = cached.map_or_else(load, Ok)?;
        self.put(segment, value.clone());
        Ok(value)
    }

    pub(super) fn put(&self, segment: u64, value: T) {
        let mut values = self.0.lock();
        values.retain(|(first, _)| *first != segment);
        if values.len() >= MAX {
            values.remove(0);
        }
        values.push((segment, value));
    }

    pub(super) fn remove(&self, segment: u64) {
        self.0.lock().retain(|(first, _)| *first != segment);
    }
}
