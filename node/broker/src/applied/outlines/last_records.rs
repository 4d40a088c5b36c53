//! Caches one decoded record for each topic: the last message that a list of conversations has shown.
//!
//! The cache has two generations. A record that is used moves to the young one. When the young generation is full or
//! has reached its age, it replaces the old one. So records stay for as long as lists keep showing them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_state::Committed;

use crate::platform::runtime;

/// The size of a generation. It holds about 20,000 short messages.
const GENERATION_BYTES: usize = 16 << 20;
/// The age at which a generation ends. Without it, even infrequent lists would make the node's memory grow for hours.
const GENERATION_AGE: Duration = Duration::from_mins(5);
/// A larger record is not cached, because it would displace many others.
const MAX_RECORD_BYTES: usize = 64 << 10;
/// The memory of a cached record besides its texts.
const OVERHEAD_BYTES: usize = 448;

#[derive(Default)]
pub(crate) struct LastRecords(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    young: HashMap<Arc<str>, Arc<Committed>>,
    old: HashMap<Arc<str>, Arc<Committed>>,
    young_bytes: usize,
    young_since: Option<Instant>,
}

impl LastRecords {
    /// Returns the cached record of `topic`, if it has this offset. The caller must check that it is still stored.
    pub(crate) fn get(&self, topic: &str, offset: u64) -> Option<Arc<Committed>> {
        let mut kept = self.0.lock();
        let found = kept.young.get(topic).cloned().or_else(|| {
            let found = kept.old.remove(topic)?;
            kept.insert(found.clone());
            Some(found)
        });
        found.filter(|found| found.offset == offset)
    }

    /// Caches a record in place of its topic's previous one. The body must not share the memory of a log entry.
    pub(crate) fn put(&self, committed: Committed) {
        let extras = committed.record.extras();
        let holds_entry = extras.original.is_some() || extras.stream_message.is_some();
        if !holds_entry && memory_bytes(&committed) <= MAX_RECORD_BYTES {
            self.0.lock().insert(committed.into());
        }
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Generations::default();
    }
}

impl Generations {
    fn insert(&mut self, committed: Arc<Committed>) {
        self.young_bytes += memory_bytes(&committed);
        if let Some(replaced) = self.young.insert(committed.record.topic.clone(), committed) {
            self.young_bytes -= memory_bytes(&replaced);
        }
        let age = self.young_since.get_or_insert_with(Instant::now).elapsed();
        if self.young_bytes >= GENERATION_BYTES || age >= GENERATION_AGE {
            let Self { young, old, .. } = std::mem::take(self);
            self.old = young;
            // Freeing a generation takes milliseconds.
            runtime::spawn(runtime::blocking(move || drop(old)));
        }
    }
}

fn memory_bytes(Committed { record, .. }: &Committed) -> usize {
    let boxed = size_of_val(&record.headers[..]) + record.extras.as_deref().map_or(0, size_of_val);
    OVERHEAD_BYTES + record.topic.len() + record.size_bytes() + boxed
}
