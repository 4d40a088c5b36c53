//! Finds the slot of a card by its id, or by the serial that it had while it was delayed.
//!
//! An entry has eight bytes: a part of the hash, and the low bits of the slot. So a hit is only a candidate, which the caller
//! compares with the card. The hashes differ between nodes, so no decision may depend on the order of the candidates.

use std::hash::{BuildHasher, Hash};

use hashbrown::{DefaultHashBuilder, HashTable};

use super::card::Slot;

/// There are many tables, so that growing one takes only a moment.
const TABLES: usize = 256;
/// This is enough for 2^39 jobs after a register's first one.
const SLOT_BITS: u32 = 40;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct Finder {
    hasher: DefaultHashBuilder,
    /// Empty before the first entry.
    tables: Vec<HashTable<u64>>,
}

/// Returns the hash by which a table places an entry. It needs no card, so a table can grow by itself.
fn placing(entry: u64) -> u64 {
    (entry >> SLOT_BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Finder {
    /// Returns the table and the entry for a name and a slot.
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
        self.tables.resize_with(TABLES, HashTable::new);
        let (at, entry) = self.entry(name, slot);
        let table = &mut self.tables[at];
        if adds {
            table.insert_unique(placing(entry), entry, |entry| placing(*entry));
        } else if let Ok(found) = table.find_entry(placing(entry), |known| *known == entry) {
            found.remove();
            if table.capacity() > 8 * table.len().max(8) {
                table.shrink_to_fit(|entry| placing(*entry));
            }
        }
    }

    /// Returns the slots that may have this name. The numbers of all slots of its register begin at `first`.
    pub(super) fn candidates(&self, name: impl Hash, first: u64) -> impl Iterator<Item = Slot> {
        let ((at, sought), base) = (self.entry(name, Slot::Offset(0)), Slot::Offset(first).serial());
        let entries = self
            .tables
            .get(at)
            .into_iter()
            .flat_map(move |table| table.iter_hash(placing(sought)));
        entries
            .filter(move |entry| *entry & !SLOT_MASK == sought)
            .map(move |entry| Slot::of_serial(base.wrapping_add(entry.wrapping_sub(base) & SLOT_MASK)))
    }
}
