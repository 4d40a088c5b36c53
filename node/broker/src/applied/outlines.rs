//! Keeps the applied entries of which a reader has taken only a part. The next key or the next job is often in the same entry.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use wiber_state::Outline;

/// Beyond this size, the entry that was added first is dropped.
const MAX_BYTES: usize = 16 << 20;
/// The memory that the tables need for one entry, with the longest name of a topic.
const OVERHEAD_BYTES: usize = 512;

/// A log index and a topic.
type Key = (u64, Arc<str>);

#[derive(Default)]
pub(crate) struct Outlines(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    outlines: BTreeMap<Key, Arc<Outline>>,
    sizes: VecDeque<(Key, usize)>,
    bytes: usize,
}

impl Outlines {
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<Outline>> {
        self.0.lock().outlines.get(key).cloned()
    }

    pub(crate) fn put(&self, key: Key, mut outline: Outline) {
        let bytes = outline.detach() + OVERHEAD_BYTES;
        let mut kept = self.0.lock();
        if kept.outlines.insert(key.clone(), outline.into()).is_none() {
            kept.sizes.push_back((key, bytes));
            kept.bytes += bytes;
        }
        while kept.bytes > MAX_BYTES
            && let Some((oldest, bytes)) = kept.sizes.pop_front()
        {
            kept.outlines.remove(&oldest);
            kept.bytes -= bytes;
        }
    }
}
