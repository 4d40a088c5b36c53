//! Encodes a sorted file. The caller takes the output in parts, so that a file of any size needs little memory.

use bytes::{BufMut as _, Bytes, BytesMut};
use wiber_protocol::codec::put_bytes;
use wiber_state::mutant;

use super::block::{BlockPlace, BlockWriter};

/// A leaf ends when it has reached this size. A block of fences ends at `FENCES_PER_LEAF` times that size, so that the head
/// has about 1/5,000 of the file's size.
fn leaf_bytes() -> usize {
    if mutant::has_tiny_steps() { 64 } else { 1_024 }
}
const FENCES_PER_LEAF: usize = 4;

#[derive(Default)]
pub(in crate::index::locators) struct SortedWriter {
    output: Output,
    leaf: BlockWriter,
    fences: BlockWriter,
    sections: BlockWriter,
}

#[derive(Default)]
struct Output {
    /// The position of `bytes` in the file.
    position: u64,
    bytes: BytesMut,
}

impl Output {
    fn append(&mut self, block: &[u8]) -> BlockPlace {
        let place = BlockPlace {
            position: self.position + self.bytes.len() as u64,
            len: u32::try_from(block.len()).expect("a block is far smaller than 4 GiB"),
            checksum: crc32c::crc32c(block),
        };
        self.bytes.put_slice(block);
        place
    }

    fn end_block(&mut self, block: &mut BlockWriter, parent: &mut BlockWriter) {
        if !block.bytes.is_empty() {
            parent.add_child(&block.last_key, self.append(&block.bytes));
            block.bytes.clear();
        }
    }
}

impl SortedWriter {
    /// Adds a row. Its key must not be below the previous one.
    pub(in crate::index::locators) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.leaf.add(key, value);
        if self.leaf.bytes.len() >= leaf_bytes() {
            self.output.end_block(&mut self.leaf, &mut self.fences);
        }
        if self.fences.bytes.len() >= FENCES_PER_LEAF * leaf_bytes() {
            self.output.end_block(&mut self.fences, &mut self.sections);
        }
    }

    /// Returns the position in the file of the next bytes that [`Self::take`] or [`Self::finish`] returns.
    pub(in crate::index::locators) fn position(&self) -> u64 {
        self.output.position
    }

    /// Removes and returns the complete blocks.
    pub(in crate::index::locators) fn take(&mut self) -> Bytes {
        self.output.position += self.output.bytes.len() as u64;
        std::mem::take(&mut self.output.bytes).freeze()
    }

    /// Returns the rest of the file.
    pub(in crate::index::locators) fn finish(mut self, label: &[u8]) -> Bytes {
        self.output.end_block(&mut self.leaf, &mut self.fences);
        self.output.end_block(&mut self.fences, &mut self.sections);
        let mut head = BytesMut::new();
        put_bytes(&mut head, label);
        head.put_slice(&self.sections.bytes);
        let head = self.output.append(&head);
        self.output.bytes.put_u32_le(head.len);
        self.output.bytes.put_u32_le(head.checksum);
        self.take()
    }
}
