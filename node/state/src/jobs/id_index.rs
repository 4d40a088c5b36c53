//! A compact hash index from a job's id to its *slot*, the position of its card. When a job's delay ends, its card
//! moves to another slot, so such jobs are also indexed by their serial.
//!
//! An entry has only eight bytes: a part of the hash, and the low bits of the slot. A lookup can therefore return false
//! matches, and the caller must compare each candidate with its card. The hashes differ between nodes, so decisions
//! must not depend on the order of the candidates.

use std::hash::{BuildHasher, Hash};

use hashbrown::{DefaultHashBuilder, HashTable};

use super::card::Slot;

/// The index is split into this many hash tables, so that resizing one table takes little time.
const TABLE_COUNT: usize = 256;
/// A hash table entry uses this many bits for the card's slot. One bit distinguishes `Slot::Delayed` from
/// `Slot::Offset`. The other 39 are enough for 2^39 jobs, counted from the queue's first card.
const SLOT_BITS: u32 = 40;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct IdIndex {
    hasher: DefaultHashBuilder,
    /// The shards of the index. They are allocated on first use.
    tables: Vec<HashTable<u64>>,
}

/// Returns the hash table's hash for `entry`. It depends only on the entry, so resizing a table reads no cards.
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

    /// Returns the slots whose entries match the hash of `name`. The caller must check the cards, because hashes can
    /// collide. An entry stores only the low bits of a slot, so the high bits are restored from `first`, the queue's
    /// lowest slot number.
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
