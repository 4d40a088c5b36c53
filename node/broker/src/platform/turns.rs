//! Limits how many tasks work on the same thing at once.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// One semaphore for each key that is in use.
pub(crate) struct Turns<K> {
    permits: usize,
    all: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Clone + Ord> Turns<K> {
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            all: Mutex::default(),
        }
    }

    pub(crate) fn of(&self, key: &K) -> Arc<Semaphore> {
        let mut all = self.all.lock();
        all.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len().is_power_of_two() {
                all.retain(|_, turns| turns.strong_count() > 0);
            }
            let turns = Arc::new(Semaphore::new(self.permits));
            all.insert(key.clone(), Arc::downgrade(&turns));
            turns
        })
    }
}
