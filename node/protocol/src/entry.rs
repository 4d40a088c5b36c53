//! The encoding of a log entry. The leader encodes an entry once. The same bytes are sent to the followers, written
//! to every disk and cached in memory.
//!
//! ```text
//! 0  version u8      currently 1
//! 1  kind u8         see [`EntryKind`]
//! 2  flags u8        bit 0: the entry is traced
//! 3  reserved u8     zero
//! 4  group u32
//! 8  term u64        the term of the leader that created the entry
//! 16 index u64
//! 24 trace_id u64
//! 32 payload_len u32
//! 36 crc32c u32      over bytes 0..36 and the payload
//! 40 payload
//! ```
//! All integers are little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{
    codec::{DecodeError, Reader},
    ids::{GroupId, LogId},
};

/// The size of the header before the payload, in bytes.
pub const HEADER_BYTES: usize = 40;
/// Maximum size of an entry's payload, in bytes. A batch always fits: it is closed once it reaches 1 MiB, and its last
/// submission adds at most 13 MiB.
pub const MAX_PAYLOAD_BYTES: usize = 16 << 20;
const VERSION: u8 = 1;
const FLAG_TRACED: u8 = 1;

/// The kind of an entry, which determines its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// The first entry of a leader's term. It has no payload.
    Blank = 0,
    /// A batch of records, see [`crate::record`].
    Records = 1,
    /// A cluster membership, see [`crate::membership`].
    Membership = 2,
    /// A retention decision in log format 1, see [`Cut`].
    Cut = 3,
    /// A decision about limits, retention or log cleaning (compaction) in log format 2, see [`crate::upkeep`].
    Upkeep = 4,
}

/// The payload of a retention entry: every node deletes the records up to `last_index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The index of the last entry to delete. Nothing is deleted unless an index segment ends at exactly this entry.
    pub last_index: u64,
    /// The time of the replicated clock in milliseconds, as in [`crate::record::Batch`].
    pub clock_ms: u64,
}

impl Cut {
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(16);
        out.put_u64_le(self.last_index);
        out.put_u64_le(self.clock_ms);
        out.freeze()
    }

    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let cut = Self {
            last_index: reader.u64("cut index")?,
            clock_ms: reader.u64("cut clock")?,
        };
        reader.finish("cut")?;
        Ok(cut)
    }
}

/// An encoded log entry with its decoded header fields. Clones share the encoded bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    pub log_id: LogId,
    pub kind: EntryKind,
    /// The id that all trace events of this entry carry.
    pub trace_id: u64,
    pub traced: bool,
    bytes: Bytes,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:?}@{}.{} ({} bytes)",
            self.kind,
            self.log_id.term,
            self.log_id.index,
            self.bytes.len()
        )
    }
}

impl Entry {
    /// Encodes a new entry.
    ///
    /// # Panics
    /// If `payload` is longer than [`MAX_PAYLOAD_BYTES`]. The batcher closes batches well below this size.
    pub fn encode(
        group: GroupId,
        log_id: LogId,
        kind: EntryKind,
        trace: (u64, bool),
        payload: &[u8],
    ) -> Self {
        assert!(
            payload.len() <= MAX_PAYLOAD_BYTES,
            "entry payload of {} bytes",
            payload.len()
        );
        let (trace_id, traced) = trace;
        let mut out = BytesMut::with_capacity(HEADER_BYTES + payload.len());
        out.put_u8(VERSION);
        out.put_u8(kind as u8);
        out.put_u8(if traced { FLAG_TRACED } else { 0 });
        out.put_u8(0);
        out.put_u32_le(group.0);
        out.put_u64_le(log_id.term);
        out.put_u64_le(log_id.index);
        out.put_u64_le(trace_id);
        #[expect(clippy::cast_possible_truncation, reason = "bounded by MAX_PAYLOAD_BYTES")]
        out.put_u32_le(payload.len() as u32);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out), payload);
        out.put_u32_le(crc);
        out.put_slice(payload);
        Self {
            log_id,
            kind,
            trace_id,
            traced,
            bytes: out.freeze(),
        }
    }

    /// Decodes `bytes`, which must contain exactly one entry, and verifies the checksum.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let entry = Self::decode_stored(bytes)?;
        let (header, payload) = entry.bytes.split_at(HEADER_BYTES);
        let found = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER_BYTES - 4]), payload);
        if found != entry.checksum() {
            return Err(DecodeError::Checksum {
                what: "entry",
                expected: entry.checksum(),
                found,
            });
        }
        Ok(entry)
    }

    /// Decodes an entry from this node's log, without verifying the checksum. The checksum was verified before the
    /// entry was appended, and the log runs its own checks when it reads from its files.
    pub fn decode_stored(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let version = reader.u8("entry version")?;
        if version != VERSION {
            return Err(DecodeError::unknown("entry version", version));
        }
        let kind = match reader.u8("entry kind")? {
            0 => EntryKind::Blank,
            1 => EntryKind::Records,
            2 => EntryKind::Membership,
            3 => EntryKind::Cut,
            4 => EntryKind::Upkeep,
            other => return Err(DecodeError::unknown("entry kind", other)),
        };
        let flags = reader.u8("entry flags")?;
        if flags & !FLAG_TRACED != 0 {
            return Err(DecodeError::unknown("entry flags", flags));
        }
        reader.u8("entry reserved")?;
        reader.u32("entry group")?;
        let log_id = LogId {
            term: reader.u64("entry term")?,
            index: reader.u64("entry index")?,
        };
        let trace_id = reader.u64("entry trace id")?;
        let payload_len = reader.u32("entry payload length")? as usize;
        reader.u32("entry checksum")?;
        reader.take("entry payload", payload_len)?;
        reader.finish("entry")?;
        Ok(Self {
            log_id,
            kind,
            trace_id,
            traced: flags & FLAG_TRACED != 0,
            bytes,
        })
    }

    /// Returns the encoded entry, as it is stored and sent.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the payload without the header. It shares the entry's memory.
    pub fn payload(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// Returns the CRC-32C from the header.
    pub fn checksum(&self) -> u32 {
        (&self.bytes[HEADER_BYTES - 4..]).get_u32_le()
    }

    /// Returns the Raft group whose log contains the entry.
    pub fn group(&self) -> GroupId {
        GroupId(self.bytes.slice(4..8).get_u32_le())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_entry() -> Entry {
        Entry::encode(
            GroupId(7),
            LogId { term: 3, index: 41 },
            EntryKind::Records,
            (99, true),
            b"payload",
        )
    }

    #[test]
    fn an_entry_decodes_to_itself() {
        let entry = sample_entry();
        assert_eq!(Entry::decode(entry.bytes().clone()).as_ref(), Ok(&entry));
        assert_eq!(&entry.payload()[..], b"payload");
        assert_eq!(entry.group(), GroupId(7));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = sample_entry().bytes().to_vec();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(
                Entry::decode(Bytes::from(bad)).is_err(),
                "bit {bit} flipped unnoticed"
            );
        }
    }

    #[test]
    fn a_truncated_entry_is_refused() {
        let good = sample_entry();
        for len in 0..good.bytes().len() {
            assert!(
                Entry::decode(good.bytes().slice(..len)).is_err(),
                "{len} bytes were enough"
            );
        }
    }
}
