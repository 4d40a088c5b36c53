//! Records, and the batches that store them in the log.
//!
//! A batch is the payload of an [`crate::entry::EntryKind::Records`] entry and may contain records of several topics.
//! It lists every topic and node name once, and the records refer to the names by index.
//!
//! Each field is written as `name: type`:
//!
//! ```text
//! batch  = version: u8 (1) · clock_ms: u64
//!        · name_count: varint · { name: bytes }*
//!        · record_count: varint · { record: bytes }*
//! record = flags: u8 · topic: ref · node: ref · id: bytes
//!        · ts_us: varint · correction_us: zigzag varint · error_bound_us: varint · lamport: varint
//!        · header_count: varint · { key: bytes, value: bytes }*
//!        · [expect: varint] · [group_op: bytes] · [extras] · [sender] · body: the rest
//! ```
//! `correction_us` is the corrected time minus `ts_us`. A field in brackets is present if its flag is set. The type
//! `bytes` is a length as a varint, and then that many bytes. The type `ref` is the index of a name, as a varint. Consecutive records
//! with the same sender share it: only the first one has the field, and the others have a flag.

mod extras;
mod form;
mod skim;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::extras::{Delay, Extras, MAX_KEY_BYTES, Origin};
use self::form::{NameTable, put_record, read_record, read_with_sender};
pub use self::skim::{Head, Skimmed, Undecoded};
use crate::{
    chat::update::ChatRole,
    codec::{DecodeError, Reader, put_bytes, put_varint},
    group_op::{GroupAction, GroupOp},
    revocation::{REVOCATIONS_FORMAT, Sender},
    stream_op::import::Imported,
};

const VERSION: u8 = 1;
/// Maximum length of a topic name, in bytes.
pub const MAX_TOPIC_BYTES: usize = 249;
/// Maximum length of a message id, in bytes.
pub const MAX_ID_BYTES: usize = 256;
/// Maximum size of a message body, in bytes, unless `limits.max_message` in the configuration sets another one.
pub const MAX_BODY_BYTES: usize = 1 << 20;
/// The highest `limits.max_message`.
pub const LARGEST_BODY_BYTES: usize = 8 << 20;
/// Maximum number of headers of a message.
pub const MAX_HEADERS: usize = 32;
/// Maximum length of a header's key, in bytes.
pub const MAX_HEADER_KEY_BYTES: usize = 64;
/// Maximum total size of a message's header keys and values, in bytes.
pub const MAX_HEADERS_BYTES: usize = 8 << 10;

/// A published record as it is stored in the log. Its offset and its final Lamport time are not stored: every node
/// computes them when it applies the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The record's topic. Records of one batch that have the same topic share the memory of its name.
    pub topic: Arc<str>,
    pub id: String,
    /// Whether the client chose `id`. The cluster remembers such ids for a while, to detect duplicates.
    pub client_id: bool,
    /// The name of the node that received the record from its publisher.
    pub node: Arc<str>,
    /// The receiving node's own clock, in microseconds since the Unix epoch.
    pub ts_us: i64,
    /// The receiving node's estimate of cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    /// The error bound of `corrected_us` in microseconds. It is valid only if `synchronised` is true.
    pub error_bound_us: u64,
    pub synchronised: bool,
    /// The receiving node's Lamport time when the record arrived. The record's final Lamport time is at least this
    /// value.
    pub lamport: u64,
    /// The headers in the publisher's order. Every key is unique.
    pub headers: Vec<(String, String)>,
    /// Whether the record was published with `PUBLISH`, which accepts any bytes as a message.
    pub binary_safe: bool,
    /// If set, the record is stored only if the topic's newest record has this offset. 0 means that the topic has no
    /// records.
    pub expect: Option<u64>,
    /// A change to a consumer group.
    pub group_op: Option<GroupOp>,
    /// The key, the time to live and other fields. A record that has any of them needs log format 2.
    pub extras: Option<Box<Extras>>,
    /// The client connection that sent the record, if the connection has a name. It lets the cluster refuse records
    /// from revoked connections. Only [`Batch::encode_for`] writes this field (from log format 5 on), and only
    /// [`Batch::decode`] reads it.
    pub sender: Option<Sender>,
    pub body: Bytes,
}

impl Record {
    /// Returns the extras, which are empty if the record has none.
    pub fn extras(&self) -> &Extras {
        self.extras.as_deref().unwrap_or(Extras::NONE)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the approximate size of the record in bytes. Numbers and the names of the topic and node are not
    /// counted.
    pub fn size_bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(key, value)| key.len() + value.len());
        let group_op = self.group_op.as_ref().map_or(0, GroupOp::encoded_len);
        self.body.len() + self.id.len() + headers.sum::<usize>() + group_op + self.extras().size_bytes()
    }

    /// Returns the size that counts towards a topic's `max_bytes`, normally the body's size. For a NATS message,
    /// returns the size as `nats-server` counts it: the body plus the subject, the header block and a fixed overhead.
    pub fn stored_bytes(&self) -> usize {
        const MESSAGE_OVERHEAD_BYTES: usize = 30;
        const HEADER_BLOCK_OVERHEAD_BYTES: usize = 4;
        let extras = self.extras();
        let Some(message) = &extras.stream_message else {
            return self.body.len();
        };
        let lines = self
            .headers
            .iter()
            .map(|(key, value)| key.len() + value.len() + ": \r\n".len());
        let headers = match &message.header_block {
            Some(block) => HEADER_BLOCK_OVERHEAD_BYTES + block.len(),
            None if self.headers.is_empty() => 0,
            None => HEADER_BLOCK_OVERHEAD_BYTES + "NATS/1.0\r\n\r\n".len() + lines.sum::<usize>(),
        };
        MESSAGE_OVERHEAD_BYTES + extras.key.as_ref().map_or(0, String::len) + headers + self.body.len()
    }

    /// Returns when the record arrived in this cluster, in cluster time. The log is roughly sorted by this time. An
    /// imported or restored message arrives later than it was originally published.
    pub fn arrived_us(&self) -> i64 {
        match (&self.extras().restored, self.extras().imported()) {
            (Some(restored), _) => restored.arrived_us,
            (_, Some(Imported::Message { age_ms })) => self
                .corrected_us
                .saturating_add_unsigned(age_ms.saturating_mul(1_000)),
            _ if let Some(&ChatRole::Imported { arrived_us, .. }) = self.extras().chat_role.as_deref() => {
                arrived_us
            }
            _ => self.corrected_us,
        }
    }

    /// Returns the oldest log format that can store the record.
    pub fn log_format(&self) -> u32 {
        let of_size = if self.body.len() > MAX_BODY_BYTES { 4 } else { 1 };
        self.extras.as_deref().map_or(1, Extras::log_format).max(of_size)
    }

    /// Returns false if the record only changes a consumer group or a topic. Such a record has no offset, and readers
    /// do not receive it.
    pub fn is_message(&self) -> bool {
        !self.extras().is_change()
            && self
                .group_op
                .as_ref()
                .is_none_or(|op| matches!(op.action, GroupAction::DeadLetter { .. }))
    }
}

/// The records of a log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The replicated clock, in milliseconds. All nodes use it to decide which old records and message ids to delete.
    /// It follows the leader's monotonic clock.
    pub clock_ms: u64,
    pub records: Vec<Record>,
}

impl Batch {
    /// Encodes each record in the oldest log format that can store it.
    pub fn encode(&self) -> Bytes {
        self.encode_for(0)
    }

    /// Encodes the records for a log whose format is `format` or newer.
    pub fn encode_for(&self, format: u32) -> Bytes {
        let mut names = NameTable::default();
        let mut size = 64;
        let mut refs = Vec::with_capacity(self.records.len());
        for record in &self.records {
            refs.push((names.topic_index(&record.topic), names.node_index(&record.node)));
            size += 48
                + if record.is_message() {
                    record.size_bytes()
                } else {
                    16
                };
        }
        let mut out = BytesMut::with_capacity(size);
        out.put_u8(VERSION);
        out.put_u64_le(self.clock_ms);
        put_varint(&mut out, names.all.len() as u64);
        for name in &names.all {
            put_bytes(&mut out, name.as_bytes());
        }
        put_varint(&mut out, self.records.len() as u64);
        let (mut extras, mut previous) = (BytesMut::new(), None);
        for (record, refs) in self.records.iter().zip(refs) {
            let sender = record.sender.filter(|_| format >= REVOCATIONS_FORMAT);
            put_record(&mut out, record, refs, (sender, previous), &mut extras, format);
            previous = sender;
        }
        out.freeze()
    }

    /// Decodes a batch. The message bodies share the input's memory.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut previous = None;
        Self::decode_with(
            bytes,
            |_| true,
            |reader, names| {
                let record = read_with_sender(reader, names, previous)?;
                previous = record.sender;
                Ok(record)
            },
        )
    }

    /// Decodes only the records whose position in the batch passes `is_wanted`. Their `sender` is left `None`.
    pub fn decode_some(bytes: Bytes, is_wanted: impl Fn(u32) -> bool) -> Result<Self, DecodeError> {
        Self::decode_with(bytes, is_wanted, read_record)
    }

    fn decode_with(
        bytes: Bytes,
        is_wanted: impl Fn(u32) -> bool,
        mut read: impl FnMut(Reader, &[Arc<str>]) -> Result<Record, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (clock_ms, names) = read_head(&mut reader)?;
        let count = reader.count("batch records")?;
        let mut records = Vec::with_capacity(count);
        for ordinal in (0_u32..).take(count) {
            let record = reader.bytes("record")?;
            if is_wanted(ordinal) {
                records.push(read(Reader::new(record), &names)?);
            }
        }
        reader.finish("batch")?;
        Ok(Self { clock_ms, records })
    }

    /// Returns the number of records in an encoded batch without decoding the records.
    pub fn count(bytes: Bytes) -> Result<u64, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8("batch version")?;
        reader.u64("batch clock")?;
        for _ in 0..reader.count("batch names")? {
            reader.bytes("batch name")?;
        }
        reader.varint("batch records")
    }
}

/// Reads the clock and the names of a batch.
fn read_head(reader: &mut Reader) -> Result<(u64, Vec<Arc<str>>), DecodeError> {
    let (clock_ms, count) = read_clock_and_count(reader)?;
    let mut names = Vec::new();
    for _ in 0..count {
        names.push(reader.text_as("batch name")?);
    }
    Ok((clock_ms, names))
}

/// Returns a batch's clock and the number of its names.
fn read_clock_and_count(reader: &mut Reader) -> Result<(u64, usize), DecodeError> {
    let version = reader.u8("batch version")?;
    if version != VERSION {
        return Err(DecodeError::unknown("batch version", version));
    }
    Ok((reader.u64("batch clock")?, reader.count("batch names")?))
}
