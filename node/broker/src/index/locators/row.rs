//! The rows of a locator, and their encoding.
//!
//! ```text
//! key   = topic name · 0: u8 · created_index: sortable · last offset: sortable · address: sortable
//! value = entry - address · count · last offset - first offset · first offset - base offset · bytes · time_ms · [spot]
//! spot  = position · start · length · lamport_gain · term · crc32c: u32 · node name
//! ```
//!
//! A *sortable* number is its length and its significant bytes, the highest first. Other numbers are varints. A topic's
//! offsets and addresses rise together, so its rows can be searched by either.

use std::{ops::Range, sync::Arc};

use bytes::{BufMut as _, Bytes, BytesMut};
use wiber_protocol::codec::{DecodeError, Reader, put_varints, unzigzag, zigzag};
use wiber_state::PlacedRecords;

/// The offsets of a row lie closer together than this. So a search by offset knows where to stop.
pub(crate) const MAX_ROW_OFFSETS: u64 = 256;

/// The keys of chat rows begin with this byte, which no text has.
pub(super) const CHAT_KEY_BYTE: u8 = 0xff;

pub(super) fn is_chat_key(key: &[u8]) -> bool {
    key.first() == Some(&CHAT_KEY_BYTE)
}

/// Says in which log entry some records of a topic lie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub placed: PlacedRecords,
    /// The offset of the topic's first record in the entry. For copies, the row's own first offset.
    pub base_offset: u64,
    /// When the last record was published, by cluster time.
    pub time_ms: i64,
    /// Set if the row has one record that can be read without the rest of its entry.
    pub spot: Option<Spot>,
}

/// The bytes of one record, and what a reader needs to know besides them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    /// The position of the entry in its file.
    pub position: u64,
    /// The record's range within the entry.
    pub bytes: Range<usize>,
    pub checksum: u32,
    /// Add this to the Lamport time that is encoded in the record to get the record's final Lamport time.
    pub lamport_gain: u64,
    /// The term of the entry to which the record was first written.
    pub term: u64,
    /// The name of the node that received the record.
    pub node: Bytes,
}

/// The start of all keys of one topic. A deleted topic of the same name has other keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicKey(pub(super) Vec<u8>);

/// A decoded key.
pub(super) struct Key<'a> {
    pub name: &'a [u8],
    pub created_index: u64,
    /// The bytes of the [`TopicKey`].
    pub topic: &'a [u8],
    pub last_offset: u64,
    pub address: u64,
}

fn put_sortable(out: &mut Vec<u8>, number: u64) {
    let significant = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    out.push(u8::try_from(significant.len()).expect("a number has eight bytes"));
    out.extend_from_slice(significant);
}

fn take_sortable(bytes: &mut &[u8]) -> Option<u64> {
    let len = *bytes.split_off_first()?;
    let significant = bytes.split_off(..usize::from(len))?;
    Some((significant.iter()).fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

impl TopicKey {
    pub(crate) fn new(name: &str, created_index: u64) -> Self {
        let mut key = Vec::with_capacity(name.len() + 10);
        key.extend_from_slice(name.as_bytes());
        key.push(0);
        put_sortable(&mut key, created_index);
        Self(key)
    }

    /// Returns the lowest key of the rows that end at or after `offset`.
    pub(super) fn at_offset(&self, offset: u64) -> Vec<u8> {
        let mut key = self.0.clone();
        put_sortable(&mut key, offset);
        key
    }
}

impl<'a> Key<'a> {
    pub(super) fn decode(key: &'a [u8]) -> Result<Self, DecodeError> {
        let decode = || {
            let (name, rest) = key.split_at(memchr::memchr(0, key)?);
            let mut rest = &rest[1..];
            let created_index = take_sortable(&mut rest)?;
            Some(Self {
                name,
                created_index,
                topic: &key[..key.len() - rest.len()],
                last_offset: take_sortable(&mut rest)?,
                address: take_sortable(&mut rest)?,
            })
        };
        decode().ok_or_else(|| DecodeError::unknown("length of a locator's key", key.len() as u64))
    }
}

impl Row {
    /// Replaces the contents of `key` and `value` with this row.
    pub(super) fn encode(&self, topic: &TopicKey, key: &mut Vec<u8>, value: &mut BytesMut) {
        let placed = &self.placed;
        let last_offset = placed.offsets.end - 1;
        key.clone_from(&topic.0);
        put_sortable(key, last_offset);
        put_sortable(key, placed.address);
        value.clear();
        let numbers = [
            placed.entry - placed.address,
            placed.count,
            last_offset - placed.offsets.start,
            placed.offsets.start - self.base_offset,
            placed.bytes,
            zigzag(self.time_ms),
        ];
        put_varints(value, &numbers);
        if let Some(spot) = &self.spot {
            let numbers = [
                spot.position,
                spot.bytes.start as u64,
                spot.bytes.len() as u64,
                spot.lamport_gain,
                spot.term,
            ];
            put_varints(value, &numbers);
            value.put_u32_le(spot.checksum);
            value.put_slice(&spot.node);
        }
    }

    pub(super) fn decode(key: &Key<'_>, value: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(value);
        let entry = key.address.wrapping_add(reader.varint("entry")?);
        let count = reader.varint("count")?;
        let first_offset = key.last_offset.wrapping_sub(reader.varint("first offset")?);
        let base_offset = first_offset.wrapping_sub(reader.varint("base offset")?);
        Ok(Self {
            placed: PlacedRecords {
                offsets: first_offset..key.last_offset + 1,
                count,
                bytes: reader.varint("bytes")?,
                address: key.address,
                entry,
            },
            base_offset,
            time_ms: unzigzag(reader.varint("time")?),
            spot: (reader.remaining() > 0)
                .then(|| Spot::decode(reader))
                .transpose()?,
        })
    }

    /// Adds the records of the topic's next row, and returns whether one row can hold both. The result has no spot.
    pub(crate) fn try_join(&mut self, next: &Self) -> bool {
        let placed = &mut self.placed;
        let fits = placed.entry == next.placed.entry
            && (1..=MAX_ROW_OFFSETS).contains(&next.placed.offsets.end.saturating_sub(placed.offsets.start))
            && placed.offsets.end <= next.placed.offsets.start;
        if fits {
            placed.offsets.end = next.placed.offsets.end;
            placed.count += next.placed.count;
            placed.bytes += next.placed.bytes;
            placed.address = next.placed.address;
            self.time_ms = next.time_ms;
            self.spot = None;
        }
        fits
    }
}

impl Spot {
    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        let position = reader.varint("position")?;
        let start = reader.varint_u32("start")? as usize;
        Ok(Self {
            position,
            bytes: start..start + reader.varint_u32("length")? as usize,
            lamport_gain: reader.varint("Lamport time")?,
            term: reader.varint("term")?,
            checksum: reader.u32("checksum")?,
            node: reader.rest(),
        })
    }

    pub(crate) fn node_name(&self) -> Arc<str> {
        String::from_utf8_lossy(&self.node).into()
    }
}
