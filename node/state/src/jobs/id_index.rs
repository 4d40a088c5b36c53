//! A compact hash index from a job's id to the position (*slot*) of its stored state (*card*). A delayed job moves when
//! its delay ends, so it is also indexed by its serial number, which never changes.
//!
//! An entry has only eight bytes: part of the hash, and the low bits of the position. So a lookup can return false
//! matches, and the caller must check each one. The order of the matches differs between nodes, so no decision may
//! depend on it.

use std::hash::{BuildHasher, Hash};

use hashbrown::{DefaultHashBuilder, HashTable};

use super::card::Slot;

/// The index is split into this many hash tables, so that resizing one table takes little time.
const TABLE_COUNT: usize = 256;
/// How many bits of a hash table entry hold the job's position. One bit distinguishes `Slot::Delayed` from
/// `Slot::Offset`. The other 39 are enough for 2^39 jobs, counted from the queue's first stored job.
const SLOT_BITS: u32 = 40;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct IdIndex {
    hasher: DefaultHashBuilder,
    /// The shards of the index. They are allocated on first use.
    tables: Vec<HashTable<u64>>,
}

/// Returns the hash table's hash for `entry`. It is computed from the entry alone, so resizing a table does not have to
/// load any job.
fn entry_hash(entry: u64) -> u64 {
    (entry >> SLOT_BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl IdIndex {
    /// Returns `(index of the table, entry)` for mapping `name` to `slot`.
    fn entry(&self, name: impl Hash, slot: Slot) -> (usize, u64) {
        let hash = self.hasher.hash_one(name);
        (
            hash.to_le_bytes()[0].into(),
            hash & !SLOT_MASK | slot.serial() & SLOT_MASK,
        )
    }

    pub(super) fn len(&self) -> usize {
        self.tables.iter().map(HashTable::len).sum()
    }

    pub(super) fn set(&mut self, name: impl Hash, slot: Slot, adds: bool) {
        self.tables.resize_with(TABLE_COUNT, HashTable::new);
        let (at, entry) = self.entry(name, slot);
        let table = &mut self.tables[at];
        if adds {
            table.insert_unique(entry_hash(entry), entry, |entry| entry_hash(*entry));
        } else if let Ok(found) = table.find_entry(entry_hash(entry), |known| *known == entry) {
            found.remove();
            if table.capacity() > 8 * table.len().max(8) {
                table.shrink_to_fit(|entry| entry_hash(*entry));
            }
        }
    }

    /// Returns the positions of the jobs that might be indexed under `name`. Hashes can collide, so the caller must
    /// check each job.
    ///
    /// `first` is the queue's lowest position. It supplies the high bits of each result, because the index stores only
    /// the low bits.
    pub(super) fn candidates(&self, name: impl Hash, first: u64) -> impl Iterator<Item = Slot> {
        let ((at, sought), base) = (self.entry(name, Slot::Offset(0)), Slot::Offset(first).serial());
        let entries = self
            .tables
            .get(at)
            .into_iter()
            .flat_map(move |table| table.iter_hash(entry_hash(sought)));
        entries
            .filter(move |entry| *entry & !SLOT_MASK == sought)
            .map(move |entry| Slot::from_serial(base.wrapping_add(entry.wrapping_sub(base) & SLOT_MASK)))
    }
}
