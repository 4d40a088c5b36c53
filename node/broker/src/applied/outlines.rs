//! Caches log entries, including the chunks of records that log cleaning has copied. Without the cache, a worker that
//! pulls one job at a time would reread a whole entry from the disk for each job.
//!
//! An entry is cached if it is likely to be needed again: a reader has used only part of it, or it contains many
//! topics. The positions of its records stay cached longer than the entry, because they use less memory.

mod last_lines;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};
use wiber_protocol::{codec::DecodeError, entry::Entry, upkeep::SkimmedChunk};
use wiber_state::{EntryNote, Outline, Pieces, Selection, TopicDirectory};

use self::last_lines::LastLines;

/// Beyond this size, a [`Cache`] drops the value that was added first.
const MAX_BYTES: usize = 16 << 20;
/// Maximum age of a cached value. Without this limit, even infrequent reads would make the node's memory grow for
/// hours.
const MAX_AGE: Duration = Duration::from_mins(1);
/// The memory overhead of one cached value, assuming the longest possible topic name.
const OVERHEAD_BYTES: usize = 512;

/// Offsets are divided into blocks of this size. Readers of the same block read from the disk one at a time.
const OFFSETS_PER_BLOCK: u64 = 256;
/// When looking for the cached entry that contains an offset, search at most this many offsets backwards for the
/// entry's start. A log entry rarely has more records of one topic than this.
const MAX_LOOKBACK_OFFSETS: u64 = 4_096;

/// A cache key: `(log index, topic, first offset of a piece of the entry)`. The offset is `None` for a whole entry.
pub(crate) type Key = (u64, Arc<str>, Option<u64>);

pub(crate) struct EntryCache {
    pub records: Cache<Key, Outline>,
    pub places: Cache<Key, Pieces>,
    pub chunks: Cache<Key, SkimmedChunk>,
    pub last_lines: LastLines,
    /// Finds the log index of an entry that is cached whole in `records`. The key is `(topic, log index that created
    /// the topic, the entry's first offset)`.
    starts: Cache<(Arc<str>, Option<u64>, u64), u64>,
    directories: Cache<u64, TopicDirectory>,
    turns: [Semaphore; 64],
}

impl Default for EntryCache {
    fn default() -> Self {
        Self {
            records: Cache::default(),
            places: Cache::default(),
            chunks: Cache::default(),
            last_lines: LastLines::default(),
            starts: Cache::default(),
            directories: Cache::default(),
            turns: std::array::from_fn(|_| Semaphore::new(1)),
        }
    }
}

impl EntryCache {
    /// Empties the cache, because the cached entries may contain records that have since been erased.
    pub(crate) fn clear(&self) {
        self.records.clear();
        self.places.clear();
        self.chunks.clear();
        self.last_lines.clear();
        self.starts.clear();
        self.directories.clear();
    }

    /// Returns the semaphore for the block of offsets that `unread` reads next. Readers of the same block take turns,
    /// so that the first reader caches the entry and later readers avoid the disk.
    pub(crate) fn read_semaphore(&self, unread: &Selection) -> &Semaphore {
        let run = unread.created_index.unwrap_or(0) + unread.next_offset() / OFFSETS_PER_BLOCK;
        &self.turns[usize::try_from(run).unwrap_or(0) % self.turns.len()]
    }

    /// Returns the cached entry that is likely to contain the next record of `unread`. The caller must still check. A
    /// hit avoids an index lookup, which can require reading a file.
    pub(crate) fn cached_entry_for(&self, topic: &Arc<str>, unread: &Selection) -> Option<Arc<Outline>> {
        let at = |offset| (topic.clone(), unread.created_index, offset);
        let log_index = **(self.starts.0.lock().values)
            .range(at(unread.next_offset().saturating_sub(MAX_LOOKBACK_OFFSETS))..=at(unread.next_offset()))
            .next_back()?
            .1;
        self.records.get(&(log_index, topic.clone(), None))
    }

    /// Caches a whole entry. `base_offset` is the entry's first offset in the selected topic.
    pub(crate) fn put_entry(&self, key: Key, (of, base_offset): (&Selection, u64), outline: Outline) {
        (self.starts).put((key.1.clone(), of.created_index, base_offset), 0, key.0.into());
        if let Some(pieces) = outline.pieces() {
            self.places.put(key.clone(), pieces.size_bytes(), pieces.into());
        }
        self.put(key, outline);
    }

    pub(crate) fn put_chunk(&self, key: Key, mut chunk: SkimmedChunk) {
        self.chunks.put(key, chunk.detach(), chunk.into());
    }

    /// Returns whether [`Self::directory`] would have to scan the entry to build the directory of its topics.
    pub(crate) fn lacks_directory(&self, entry: &Entry) -> bool {
        TopicDirectory::is_needed_for(entry) && self.directories.get(&entry.log_id.index).is_none()
    }

    /// Returns the directory of the entry's topics, and caches it. `None` if the entry has too few topics to need one.
    pub(crate) fn directory(
        &self,
        entry: &Entry,
        note: &EntryNote,
    ) -> Result<Option<Arc<TopicDirectory>>, DecodeError> {
        if !TopicDirectory::is_needed_for(entry) {
            return Ok(None);
        }
        if let Some(known) = self.directories.get(&note.log_index) {
            return Ok(Some(known));
        }
        let mut directory = TopicDirectory::from_entry(entry, note)?;
        let (bytes, directory) = (directory.detach_buffer(), Arc::new(directory));
        self.directories.put(note.log_index, bytes, directory.clone());
        Ok(Some(directory))
    }

    pub(crate) fn put(&self, key: Key, mut outline: Outline) {
        self.records.put(key, outline.detach_buffer(), outline.into());
    }
}

pub(crate) struct Cache<K, V>(Mutex<CachedValues<K, V>>);

struct CachedValues<K, V> {
    values: BTreeMap<K, Arc<V>>,
    sizes: VecDeque<(K, usize, Instant)>,
    bytes: usize,
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(Mutex::new(CachedValues {
            values: BTreeMap::new(),
            sizes: VecDeque::new(),
            bytes: 0,
        }))
    }
}

impl<K: Ord + Clone, V> Cache<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().values.get(key).cloned()
    }

    fn clear(&self) {
        *self.0.lock() = Self::default().0.into_inner();
    }

    fn put(&self, key: K, bytes: usize, value: Arc<V>) {
        let (mut kept, bytes, now) = (self.0.lock(), bytes + OVERHEAD_BYTES, Instant::now());
        if kept.values.insert(key.clone(), value).is_none() {
            kept.sizes.push_back((key, bytes, now));
            kept.bytes += bytes;
        }
        while (kept.bytes > crate::platform::memory::cache_bytes(MAX_BYTES)
            || kept
                .sizes
                .front()
                .is_some_and(|(.., added)| now - *added > MAX_AGE))
            && let Some((oldest, bytes, _)) = kept.sizes.pop_front()
        {
            kept.values.remove(&oldest);
            kept.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cache_drops_old_values_long_before_it_is_full() {
        let cache = Cache::default();
        for key in 0..4 {
            cache.put(key, 1, Arc::new(()));
            tokio::time::advance(MAX_AGE * 2 / 3).await;
        }
        assert_eq!(
            [0, 1, 2, 3].map(|key| cache.get(&key).is_some()),
            [false, false, true, true]
        );
    }
}
