//! The encoding of a single record.

use std::{collections::HashMap, sync::Arc};

use bytes::{BufMut, BytesMut};

use super::{Extras, Record};
use crate::{
    chat::op::{HEADER_QUIET, HEADER_SENDER},
    codec::{DecodeError, Reader, put_bytes, put_varint, unzigzag, varint_len, zigzag},
    group_op::GroupOp,
    revocation::Sender,
};

/// The flag of a record whose id the client chose.
const FLAG_CLIENT_ID: u8 = 1;
/// The flag of a record whose `corrected_us` comes from a synchronised clock.
const FLAG_SYNCHRONISED: u8 = 2;
/// The flag of a record that was published with `PUBLISH`. Its message may contain any bytes.
const FLAG_BINARY_SAFE: u8 = 4;
/// The flag of a record whose field [`Record::expect`] is set.
const FLAG_EXPECT: u8 = 8;
/// The flag of a record that changes a consumer group.
const FLAG_GROUP_OP: u8 = 16;
/// The flag of a record with [`Extras`].
const FLAG_EXTRAS: u8 = 32;
/// The flag of a record with a [`Sender`] of its own.
const FLAG_SENDER: u8 = 64;
/// The flag of a record whose sender is the same as the previous record's.
const FLAG_SAME_SENDER: u8 = 128;

/// The topic and node names of a batch, each listed once, in the order of their first use.
#[derive(Default)]
pub(super) struct NameTable<'a> {
    pub(super) all: Vec<&'a str>,
    refs: HashMap<&'a str, u64>,
    /// The previous record's topic and node, with their indexes. A record that repeats these names skips the hash
    /// lookup.
    topic: Option<(&'a str, u64)>,
    node: Option<(&'a str, u64)>,
}

impl<'a> NameTable<'a> {
    pub(super) fn topic_index(&mut self, name: &'a str) -> u64 {
        match self.topic {
            Some((last, found)) if last == name => found,
            _ => {
                let found = self.index_or_insert(name);
                self.topic = Some((name, found));
                found
            }
        }
    }

    pub(super) fn node_index(&mut self, name: &'a str) -> u64 {
        match self.node {
            Some((last, found)) if last == name => found,
            _ => {
                let found = self.index_or_insert(name);
                self.node = Some((name, found));
                found
            }
        }
    }

    fn index_or_insert(&mut self, name: &'a str) -> u64 {
        *self.refs.entry(name).or_insert_with(|| {
            self.all.push(name);
            self.all.len() as u64 - 1
        })
    }
}

/// Returns the size of the encoded record without its extras and its sender, in bytes.
fn record_len(record: &Record, topic: u64, node: u64) -> usize {
    let bytes_len = |text: &str| varint_len(text.len() as u64) + text.len();
    let headers: usize = record
        .headers
        .iter()
        .map(|(key, value)| bytes_len(key) + bytes_len(value))
        .sum();
    1 + varint_len(topic)
        + varint_len(node)
        + bytes_len(&record.id)
        + varint_len(record.ts_us.cast_unsigned())
        + varint_len(zigzag(record.corrected_us.wrapping_sub(record.ts_us)))
        + varint_len(record.error_bound_us)
        + varint_len(record.lamport)
        + varint_len(record.headers.len() as u64)
        + headers
        + record.expect.map_or(0, varint_len)
        + record.group_op.as_ref().map_or(0, |op| {
            let len = op.encoded_len();
            varint_len(len as u64) + len
        })
        + record.body.len()
}

/// Writes the length of a record, and then the record. `previous` is the sender of the record before it, and `extras` a
/// buffer to reuse.
pub(super) fn put_record(
    out: &mut BytesMut,
    record: &Record,
    (topic, node): (u64, u64),
    (sender, previous): (Option<Sender>, Option<Sender>),
    extras: &mut BytesMut,
    format: u32,
) {
    extras.clear();
    if let Some(fields) = &record.extras {
        fields.put(extras, format);
    }
    let mut flags = if extras.is_empty() { 0 } else { FLAG_EXTRAS };
    match sender {
        None => {}
        Some(_) if sender == previous => flags |= FLAG_SAME_SENDER,
        Some(sender) => {
            flags |= FLAG_SENDER;
            sender.put(extras);
        }
    }
    put_varint(out, (record_len(record, topic, node) + extras.len()) as u64);
    if record.client_id {
        flags |= FLAG_CLIENT_ID;
    }
    if record.synchronised {
        flags |= FLAG_SYNCHRONISED;
    }
    if record.binary_safe {
        flags |= FLAG_BINARY_SAFE;
    }
    if record.expect.is_some() {
        flags |= FLAG_EXPECT;
    }
    if record.group_op.is_some() {
        flags |= FLAG_GROUP_OP;
    }
    out.put_u8(flags);
    put_varint(out, topic);
    put_varint(out, node);
    put_bytes(out, record.id.as_bytes());
    put_varint(out, record.ts_us.cast_unsigned());
    put_varint(out, zigzag(record.corrected_us.wrapping_sub(record.ts_us)));
    put_varint(out, record.error_bound_us);
    put_varint(out, record.lamport);
    put_varint(out, record.headers.len() as u64);
    for (key, value) in &record.headers {
        put_bytes(out, key.as_bytes());
        put_bytes(out, value.as_bytes());
    }
    if let Some(expect) = record.expect {
        put_varint(out, expect);
    }
    if let Some(op) = &record.group_op {
        put_varint(out, op.encoded_len() as u64);
        op.put(out);
    }
    out.put_slice(extras);
    out.put_slice(&record.body);
}

/// Reads a record without its sender.
pub(super) fn read_record(reader: Reader, names: &[Arc<str>]) -> Result<Record, DecodeError> {
    let mut record = read_with_sender(reader, names, None)?;
    record.sender = None;
    Ok(record)
}

/// Reads a record with its sender. `previous` is the sender of the record before this one.
pub(super) fn read_with_sender(
    reader: Reader,
    names: &[Arc<str>],
    previous: Option<Sender>,
) -> Result<Record, DecodeError> {
    read_record_with(reader, previous, |reader| {
        let topic = read_name(reader, "record topic", names)?;
        Ok((topic, read_name(reader, "record node", names)?))
    })
}

/// Reads a record. `read_names` reads the references to its topic and its node.
pub(super) fn read_record_with(
    mut reader: Reader,
    previous: Option<Sender>,
    read_names: impl FnOnce(&mut Reader) -> Result<(Arc<str>, Arc<str>), DecodeError>,
) -> Result<Record, DecodeError> {
    let flags = reader.u8("record flags")?;
    if flags & FLAG_SENDER != 0 && flags & FLAG_SAME_SENDER != 0 {
        return Err(DecodeError::unknown("record flags", flags));
    }
    let (topic, node) = read_names(&mut reader)?;
    let id = reader.string("record id")?;
    let ts_us = reader.varint("record ts")?.cast_signed();
    let corrected_us = ts_us.wrapping_add(unzigzag(reader.varint("record corrected ts")?));
    let error_bound_us = reader.varint("record error bound")?;
    let lamport = reader.varint("record lamport")?;
    let header_count = reader.count("record headers")?;
    let mut headers = Vec::with_capacity(header_count.min(super::MAX_HEADERS));
    for _ in 0..header_count {
        headers.push((reader.string("header key")?, reader.string("header value")?));
    }
    let expect = (flags & FLAG_EXPECT != 0)
        .then(|| reader.varint("record expectation"))
        .transpose()?;
    let group_op = (flags & FLAG_GROUP_OP != 0)
        .then(|| GroupOp::decode(reader.bytes("group op")?))
        .transpose()?;
    let extras = (flags & FLAG_EXTRAS != 0)
        .then(|| Extras::read(&mut reader).map(Box::new))
        .transpose()?;
    let sender = if flags & FLAG_SENDER == 0 {
        previous.filter(|_| flags & FLAG_SAME_SENDER != 0)
    } else {
        Some(Sender::read(&mut reader)?)
    };
    let body = reader.rest();
    Ok(Record {
        topic,
        id,
        client_id: flags & FLAG_CLIENT_ID != 0,
        node,
        ts_us,
        corrected_us,
        error_bound_us,
        synchronised: flags & FLAG_SYNCHRONISED != 0,
        lamport,
        headers,
        binary_safe: flags & FLAG_BINARY_SAFE != 0,
        expect,
        group_op,
        extras,
        sender,
        body,
    })
}

/// What skimming learns of a record's headers and extras.
pub(super) struct Skipped {
    /// Whether the record has no extras and changes no group. Only then has the reader reached the body.
    pub is_plain: bool,
    /// See [`super::Undecoded::may_concern_chat`].
    pub may_concern_chat: bool,
}

/// Skips a record's headers, and all further fields before the body of a plain record.
#[inline]
pub(super) fn skip_to_plain_body(reader: &mut Reader, flags: u8) -> Result<Skipped, DecodeError> {
    let is_plain = flags & (FLAG_EXTRAS | FLAG_GROUP_OP) == 0;
    let mut may_concern_chat = false;
    for _ in 0..reader.count("record headers")? {
        let len = reader.count("header key")?;
        let is_named = |name: &str| len == name.len() && reader.starts_with(name.as_bytes());
        may_concern_chat |= is_named(HEADER_QUIET) || !is_plain && is_named(HEADER_SENDER);
        reader.skip("header key", len)?;
        let len = reader.count("header value")?;
        reader.skip("header value", len)?;
    }
    if is_plain && flags & FLAG_EXPECT != 0 {
        reader.varint("record expectation")?;
    }
    if is_plain && flags & FLAG_SENDER != 0 {
        Sender::read(reader)?;
    }
    Ok(Skipped {
        is_plain,
        may_concern_chat,
    })
}

fn read_name(reader: &mut Reader, what: &'static str, names: &[Arc<str>]) -> Result<Arc<str>, DecodeError> {
    let found = reader.varint(what)?;
    usize::try_from(found)
        .ok()
        .and_then(|index| names.get(index))
        .cloned()
        .ok_or(DecodeError::Unknown { what, found })
}
