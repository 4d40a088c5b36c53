//! An immutable file of rows that are sorted by their keys. Keys and values are bytes.
//!
//! ```text
//! file    = { { leaf }* · fences }* · head · head_bytes: u32 · crc32c of head: u32
//! head    = label: bytes · fences
//! leaf    = a block with rows
//! fences  = a block with the last key of each child, and as its value: position · length · crc32c: u32
//! block   = { bytes shared with the previous key · rest of the key: bytes · value: bytes }*
//! ```
//!
//! Numbers without a type are varints. Only the head stays in memory, so a search reads two blocks. A block's checksum
//! is stored in its parent, and so also detects a block from another place or file.

mod block;
mod writer;

use std::{io, sync::Arc};

use bytes::{Buf as _, Bytes};
use wiber_protocol::codec::Reader;
use wiber_state::mutant::{self, Mutant};
use wiber_storage::DiskFile;

use self::block::{BlockPlace, BlockReader};
pub(super) use self::writer::SortedWriter;
use crate::index::{Damage, file::checksum_mismatch};

const TRAILER_BYTES: u32 = 8;

/// Where the bytes of a sorted file are.
#[derive(Clone)]
pub(super) enum Store {
    Memory(Bytes),
    File(Arc<dyn DiskFile>),
}

impl Store {
    fn size_bytes(&self) -> io::Result<u64> {
        match self {
            Self::Memory(bytes) => Ok(bytes.len() as u64),
            Self::File(file) => file.size_bytes(),
        }
    }

    fn read(&self, position: u64, len: u32) -> io::Result<Bytes> {
        match self {
            Self::Memory(bytes) => {
                let start = usize::try_from(position).map_err(io::Error::other)?;
                let part = bytes.get(start..start + len as usize);
                Ok(bytes.slice_ref(part.ok_or(io::ErrorKind::UnexpectedEof)?))
            }
            Self::File(file) => {
                let mut bytes = vec![0; len as usize];
                file.read_at(&mut bytes, position)?;
                Ok(bytes.into())
            }
        }
    }

    fn read_block(&self, place: BlockPlace) -> Result<Bytes, Damage> {
        let bytes = self.read(place.position, place.len)?;
        let found = crc32c::crc32c(&bytes);
        if found != place.checksum && !mutant::is_broken(Mutant::LocatorBlockUnchecked) {
            return Err(checksum_mismatch("block", place.checksum, found));
        }
        Ok(bytes)
    }
}

/// An open sorted file.
pub(super) struct SortedFile {
    store: Store,
    pub size_bytes: u64,
    /// The bytes that the writer has stored beside the rows.
    pub label: Bytes,
    head: BlockPlace,
    /// The last key and the place of each *section*: a block of fences with its leaves.
    sections: Vec<(Box<[u8]>, BlockPlace)>,
}

impl SortedFile {
    pub(super) fn open(store: Store) -> Result<Self, Damage> {
        let size_bytes = store.size_bytes()?;
        let too_short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let head_end = size_bytes
            .checked_sub(TRAILER_BYTES.into())
            .ok_or_else(too_short)?;
        let mut trailer = store.read(head_end, TRAILER_BYTES)?;
        let len = trailer.get_u32_le();
        let head = BlockPlace {
            position: head_end.checked_sub(len.into()).ok_or_else(too_short)?,
            len,
            checksum: trailer.get_u32_le(),
        };
        let mut reader = Reader::new(store.read_block(head)?);
        let label = Bytes::copy_from_slice(&reader.bytes("label")?);
        let mut fences = BlockReader::new(reader.rest());
        let mut sections = Vec::new();
        while fences.advance()? {
            sections.push((fences.key().into(), fences.child()?));
        }
        Ok(Self {
            store,
            size_bytes,
            label,
            head,
            sections,
        })
    }

    pub(super) fn section_count(&self) -> usize {
        self.sections.len()
    }

    /// Checks a section of `file`, which must have the same bytes as this one, without the page cache. The number after
    /// the last section stands for the head. Returns the number of checked bytes.
    pub(super) fn verify_section(&self, file: Arc<dyn DiskFile>, section: usize) -> Result<u64, Damage> {
        let end_of = |section: usize| self.sections.get(section).map(|(_, place)| place.end());
        let start = section.checked_sub(1).and_then(end_of).unwrap_or(0);
        let end = end_of(section).unwrap_or(self.size_bytes);
        file.forget_cached(start, end);
        let store = Store::File(file);
        match self.sections.get(section) {
            Some((_, place)) => {
                let mut fences = BlockReader::new(store.read_block(*place)?);
                while fences.advance()? {
                    store.read_block(fences.child()?)?;
                }
            }
            None if Self::open(store)?.head == self.head => {}
            None => return Err(io::Error::other("the file has been replaced").into()),
        }
        Ok(end - start)
    }
}

/// A position in a sorted file. It only moves forward, and begins before the first row.
pub(super) struct Cursor {
    file: Arc<SortedFile>,
    next_section: usize,
    /// The current fence is that of the current leaf.
    fences: BlockReader,
    leaf: BlockReader,
}

impl Cursor {
    pub(super) fn new(file: Arc<SortedFile>) -> Self {
        Self {
            file,
            next_section: 0,
            fences: BlockReader::new(Bytes::new()),
            leaf: BlockReader::new(Bytes::new()),
        }
    }

    pub(super) fn key(&self) -> &[u8] {
        self.leaf.key()
    }

    pub(super) fn value(&self) -> &Bytes {
        self.leaf.value()
    }

    /// Moves to the next row. Returns false at the end of the file.
    pub(super) fn advance(&mut self) -> Result<bool, Damage> {
        Ok(self.leaf.advance()? || self.seek(|_| false)?)
    }

    /// Moves to the first row for whose key `is_before` returns false, and stays if the current row is one. Returns false
    /// at the end of the file.
    pub(super) fn seek(&mut self, is_before: impl Fn(&[u8]) -> bool) -> Result<bool, Damage> {
        if self.leaf.has_row() && !is_before(self.fences.key()) {
            return Ok(self.leaf.seek(&is_before)?);
        }
        self.leaf = BlockReader::new(Bytes::new());
        if !(self.fences.advance()? && self.fences.seek(&is_before)?) {
            let later = &self.file.sections[self.next_section..];
            self.next_section += later.partition_point(|(last_key, _)| is_before(last_key));
            let Some((_, place)) = self.file.sections.get(self.next_section) else {
                return Ok(false);
            };
            self.next_section += 1;
            self.fences = BlockReader::new(self.file.store.read_block(*place)?);
            self.fences.seek(&is_before)?;
        }
        self.leaf = BlockReader::new(self.file.store.read_block(self.fences.child()?)?);
        Ok(self.leaf.seek(&is_before)?)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn encode(rows: &BTreeMap<Vec<u8>, Vec<u8>>) -> Bytes {
        mutant::use_tiny_steps();
        let mut writer = SortedWriter::default();
        for (key, value) in rows {
            writer.add(key, value);
        }
        writer.finish(b"label")
    }

    fn read_all(bytes: Bytes) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Damage> {
        let mut cursor = Cursor::new(SortedFile::open(Store::Memory(bytes))?.into());
        let mut rows = BTreeMap::new();
        while cursor.advance()? {
            rows.insert(cursor.key().to_vec(), cursor.value().to_vec());
        }
        Ok(rows)
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..4, 0..8)
    }

    fn rows() -> impl Strategy<Value = BTreeMap<Vec<u8>, Vec<u8>>> {
        prop::collection::btree_map(key(), prop::collection::vec(any::<u8>(), 0..90), 0..400)
    }

    proptest! {
        #[test]
        fn a_cursor_finds_what_a_sorted_map_finds(rows in rows(), wanted in prop::collection::btree_set(key(), 0..30)) {
            let bytes = encode(&rows);
            prop_assert_eq!(&read_all(bytes.clone()).unwrap(), &rows);
            let mut cursor = Cursor::new(SortedFile::open(Store::Memory(bytes)).unwrap().into());
            for wanted in wanted {
                let is_found = cursor.seek(|key| *key < *wanted).unwrap();
                let found = is_found.then(|| (cursor.key(), &cursor.value()[..]));
                let expected = rows.range(wanted..).next().map(|(key, value)| (&key[..], &value[..]));
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn every_flipped_bit_and_every_truncation_is_noticed(rows in rows(), at in any::<prop::sample::Index>()) {
            let mut bytes = encode(&rows).to_vec();
            let at = at.index(bytes.len());
            prop_assert!(read_all(Bytes::copy_from_slice(&bytes[..at])).is_err());
            bytes[at] ^= 1;
            prop_assert!(read_all(bytes.into()).is_err());
        }
    }
}
