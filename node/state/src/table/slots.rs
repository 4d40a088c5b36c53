//! A slab: stores values in numbered slots. Blocks with low numbers are filled first, and a block's memory is freed
//! when all its slots are empty.

use std::collections::BTreeSet;

const BLOCK_SLOTS: usize = 1_024;
const SLOT_IN_USE_MESSAGE: &str = "a slot stays in use while somebody has its number";

#[derive(Clone, Debug)]
pub(super) struct Slots<T> {
    blocks: Vec<Block<T>>,
    /// The numbers of the blocks that were once full and now have a free slot. The last block can have free slots even
    /// if it is not in this set.
    with_room: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
struct Block<T> {
    slots: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self {
            blocks: Vec::new(),
            with_room: BTreeSet::new(),
        }
    }
}

impl<T> Block<T> {
    const EMPTY: Self = Self {
        slots: Vec::new(),
        free: Vec::new(),
    };

    fn is_full(&self) -> bool {
        self.slots.len() == BLOCK_SLOTS && self.free.is_empty()
    }
}

fn block_and_slot(number: u32) -> (usize, usize) {
    (number as usize / BLOCK_SLOTS, number as usize % BLOCK_SLOTS)
}

impl<T> Slots<T> {
    pub(super) fn get(&self, number: u32) -> &T {
        let (block, slot) = block_and_slot(number);
        self.blocks[block].slots[slot]
            .as_ref()
            .expect(SLOT_IN_USE_MESSAGE)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> &mut T {
        let (block, slot) = block_and_slot(number);
        self.blocks[block].slots[slot]
            .as_mut()
            .expect(SLOT_IN_USE_MESSAGE)
    }

    pub(super) fn add(&mut self, value: T) -> u32 {
        if self.with_room.is_empty() && self.blocks.last().is_none_or(Block::is_full) {
            // Allocate exactly one block at first, because most tables never need a second.
            self.blocks.reserve_exact(self.blocks.is_empty().into());
            self.blocks.push(Block::EMPTY);
        }
        let at = self.with_room.first().copied().unwrap_or(self.blocks.len() - 1);
        let block = &mut self.blocks[at];
        let slot = block.free.pop().unwrap_or_else(|| {
            block.slots.push(None);
            block.slots.len() - 1
        });
        block.slots[slot] = Some(value);
        if block.is_full() {
            self.with_room.remove(&at);
        }
        u32::try_from(at * BLOCK_SLOTS + slot).expect("memory ends before the numbers do")
    }

    pub(super) fn remove(&mut self, number: u32) {
        let (at, slot) = block_and_slot(number);
        let block = &mut self.blocks[at];
        self.with_room.extend(block.is_full().then_some(at));
        block.slots[slot] = None;
        block.free.push(slot);
        if block.free.len() == block.slots.len() {
            *block = Block::EMPTY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_blocks_are_freed_and_used_again() {
        let mut slots = Slots::default();
        assert!((0..3_000).all(|value| slots.add(value) == value));
        (1..2_999).for_each(|number| slots.remove(number));
        assert_eq!(slots.blocks[1].slots.capacity(), 0);
        let numbers: Vec<_> = (0..4_000).map(|value| slots.add(value)).collect();
        assert!(numbers.iter().map(|number| *slots.get(*number)).eq(0..4_000));
        assert_eq!((numbers.iter().max(), slots.get(2_999)), (Some(&4_001), &2_999));
    }
}
