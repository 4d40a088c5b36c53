//! Caches one line for each topic: the beginning of the last message that a list of conversations has shown.
//!
//! The cache has two generations. A line that is used moves to the young one. When the young generation is full or
//! has reached its age, it replaces the old one. So lines stay for as long as lists keep showing them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::chat::conversation::LastMessage;
use wiber_state::Committed;

use crate::platform::runtime;

/// The size of a generation. It holds about 40,000 lines of short messages.
const GENERATION_BYTES: usize = 16 << 20;
/// The age at which a generation ends. Without it, even infrequent lists would make the node's memory grow for hours.
const GENERATION_AGE: Duration = Duration::from_mins(5);
/// The memory of a cached line besides its texts.
const OVERHEAD_BYTES: usize = 336;

pub(crate) struct CachedLine {
    topic: Arc<str>,
    offset: u64,
    /// The entry to which the message was first written.
    pub log_index: u64,
    /// `None` for a quiet message.
    pub line: Option<LastMessage>,
}

#[derive(Default)]
pub(crate) struct LastLines(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    young: HashMap<Arc<str>, Arc<CachedLine>>,
    old: HashMap<Arc<str>, Arc<CachedLine>>,
    young_bytes: usize,
    young_since: Option<Instant>,
}

impl LastLines {
    /// Returns the cached line of `topic`, if it has this offset. The caller must check that its message is still stored.
    pub(crate) fn get(&self, topic: &str, offset: u64) -> Option<Arc<CachedLine>> {
        let mut kept = self.0.lock();
        let found = kept.young.get(topic).cloned().or_else(|| {
            let found = kept.old.remove(topic)?;
            kept.insert(found.clone());
            Some(found)
        });
        found.filter(|found| found.offset == offset)
    }

    /// Caches the `line` of a record in place of its topic's previous one.
    pub(crate) fn put(&self, stored: &Committed, line: Option<LastMessage>) {
        let cached = CachedLine {
            topic: stored.record.topic.clone(),
            offset: stored.offset,
            log_index: stored.log_id.index,
            line,
        };
        self.0.lock().insert(cached.into());
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Generations::default();
    }
}

impl Generations {
    fn insert(&mut self, cached: Arc<CachedLine>) {
        self.young_bytes += memory_bytes(&cached);
        if let Some(replaced) = self.young.insert(cached.topic.clone(), cached) {
            self.young_bytes -= memory_bytes(&replaced);
        }
        let age = self.young_since.get_or_insert_with(Instant::now).elapsed();
        if self.young_bytes >= crate::platform::memory::cache_bytes(GENERATION_BYTES) || age >= GENERATION_AGE
        {
            let Self { young, old, .. } = std::mem::take(self);
            self.old = young;
            // Freeing a generation takes milliseconds.
            runtime::spawn(runtime::blocking(move || drop(old)));
        }
    }
}

fn memory_bytes(cached: &CachedLine) -> usize {
    let texts = cached.line.iter().flat_map(|line| [&line.sender, &line.text]);
    let data = cached.line.as_ref().and_then(|line| line.data.as_ref());
    OVERHEAD_BYTES
        + data.map_or(0, |data| data.as_bytes().len())
        + cached.topic.len()
        + texts.flatten().map(String::capacity).sum::<usize>()
}
