//! Encodes and decodes the blocks of a sorted file. A key is stored without the bytes that it shares with the previous one.

use bytes::{BufMut as _, Bytes, BytesMut};
use wiber_protocol::codec::{DecodeError, Reader, put_bytes, put_varint, put_varints};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlockPlace {
    pub position: u64,
    pub len: u32,
    pub checksum: u32,
}

impl BlockPlace {
    pub(super) fn end(self) -> u64 {
        self.position + u64::from(self.len)
    }
}

#[derive(Default)]
pub(super) struct BlockWriter {
    pub bytes: BytesMut,
    /// The key of the last row, which may be in the previous block.
    pub last_key: Vec<u8>,
}

impl BlockWriter {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        assert!(*self.last_key <= *key, "the keys of a sorted file must ascend");
        let previous = if self.bytes.is_empty() {
            &[][..]
        } else {
            &self.last_key
        };
        let shared = previous
            .iter()
            .zip(key)
            .take_while(|(old, new)| old == new)
            .count();
        put_varint(&mut self.bytes, shared as u64);
        put_bytes(&mut self.bytes, &key[shared..]);
        put_bytes(&mut self.bytes, value);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
    }

    pub(super) fn add_child(&mut self, last_key: &[u8], child: BlockPlace) {
        let mut value = BytesMut::new();
        put_varints(&mut value, &[child.position, child.len.into()]);
        value.put_u32_le(child.checksum);
        self.add(last_key, &value);
    }
}

/// A position in a block. It begins before the first row.
pub(super) struct BlockReader {
    reader: Reader,
    key: Vec<u8>,
    value: Bytes,
    has_row: bool,
}

impl BlockReader {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self {
            reader: Reader::new(bytes),
            key: Vec::new(),
            value: Bytes::new(),
            has_row: false,
        }
    }

    pub(super) fn has_row(&self) -> bool {
        self.has_row
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(super) fn value(&self) -> &Bytes {
        &self.value
    }

    /// Decodes the current value of a block of fences.
    pub(super) fn child(&self) -> Result<BlockPlace, DecodeError> {
        let mut reader = Reader::new(self.value.clone());
        Ok(BlockPlace {
            position: reader.varint("block position")?,
            len: reader.varint_u32("block length")?,
            checksum: reader.u32("block checksum")?,
        })
    }

    /// Moves to the next row. Returns false at the end of the block.
    pub(super) fn advance(&mut self) -> Result<bool, DecodeError> {
        self.advance_past(|_| false)
    }

    /// Moves to the first row for whose key `is_before` returns false, and stays if the current row is one. Returns false
    /// at the end of the block.
    pub(super) fn seek(&mut self, is_before: impl Fn(&[u8]) -> bool) -> Result<bool, DecodeError> {
        Ok(self.has_row && !is_before(&self.key) || self.advance_past(is_before)?)
    }

    fn advance_past(&mut self, is_before: impl Fn(&[u8]) -> bool) -> Result<bool, DecodeError> {
        self.has_row = false;
        while !self.has_row && self.reader.remaining() > 0 {
            self.key
                .truncate(self.reader.varint_u32("shared bytes")? as usize);
            let len = self.reader.count("key")?;
            self.reader.copy_to("key", len, &mut self.key)?;
            let len = self.reader.count("value")?;
            self.has_row = !is_before(&self.key);
            if self.has_row {
                self.value = self.reader.take("value", len)?;
            } else {
                self.reader.skip("value", len)?;
            }
        }
        Ok(self.has_row)
    }
}
