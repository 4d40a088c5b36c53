//! Keeps the applied entries of which a reader has taken only a part. The next key or the next job is often in the same entry.
//! The places of their records take less memory, so these stay known for longer.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use wiber_state::{Outline, Pieces};

/// Beyond this size, a [`Cache`] drops the value that was added first.
const MAX_BYTES: usize = 16 << 20;
/// The memory that the tables need for one value, with the longest name of a topic.
const OVERHEAD_BYTES: usize = 512;

/// A log index, a topic, and the first offset of a piece, or `None` for the whole entry.
pub(crate) type Key = (u64, Arc<str>, Option<u64>);

#[derive(Default)]
pub(crate) struct Outlines {
    pub records: Cache<Outline>,
    pub places: Cache<Pieces>,
}

impl Outlines {
    /// Forgets all entries, because they may contain erased records.
    pub(crate) fn clear(&self) {
        self.records.clear();
        self.places.clear();
    }

    pub(crate) fn put(&self, key: Key, mut outline: Outline) {
        if key.2.is_none()
            && let Some(pieces) = outline.pieces()
        {
            self.places.put(key.clone(), pieces.size_bytes(), pieces);
        }
        self.records.put(key, outline.detach(), outline);
    }
}

pub(crate) struct Cache<V>(Mutex<Kept<V>>);

struct Kept<V> {
    values: BTreeMap<Key, Arc<V>>,
    sizes: VecDeque<(Key, usize)>,
    bytes: usize,
}

impl<V> Default for Cache<V> {
    fn default() -> Self {
        Self(Mutex::new(Kept {
            values: BTreeMap::new(),
            sizes: VecDeque::new(),
            bytes: 0,
        }))
    }
}

impl<V> Cache<V> {
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<V>> {
        self.0.lock().values.get(key).cloned()
    }

    fn clear(&self) {
        *self.0.lock() = Self::default().0.into_inner();
    }

    fn put(&self, key: Key, bytes: usize, value: V) {
        let (mut kept, bytes) = (self.0.lock(), bytes + OVERHEAD_BYTES);
        if kept.values.insert(key.clone(), value.into()).is_none() {
            kept.sizes.push_back((key, bytes));
            kept.bytes += bytes;
        }
        while kept.bytes > MAX_BYTES
            && let Some((oldest, bytes)) = kept.sizes.pop_front()
        {
            kept.values.remove(&oldest);
            kept.bytes -= bytes;
        }
    }
}
