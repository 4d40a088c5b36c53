//! Locates the records in a batch without decoding them. This saves work for readers that need only a few records.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    Record,
    form::{read_record, read_record_with, skip_to_plain_body},
    read_clock_and_count, read_head,
};
use crate::codec::{DecodeError, Reader, unzigzag};

/// An encoded batch, or a run of its records. The caller can decode each record separately.
pub struct Skimmed {
    bytes: Bytes,
    head: Head,
}

/// The header of a batch: its table of topic and node names, and the index of the wanted topic in that table.
#[derive(Clone)]
pub struct Head {
    names: Arc<[Arc<str>]>,
    topic: Option<usize>,
}

/// The location of one record that is still encoded in its batch.
pub struct Undecoded {
    /// The positions of the record's topic and node in [`Skimmed::names`].
    pub topic: usize,
    pub node: usize,
    /// See [`Record::lamport`].
    pub lamport: u64,
    /// See [`Record::corrected_us`].
    pub corrected_us: i64,
    /// The record's byte range in the batch.
    pub bytes: Range<usize>,
    /// Whether the record is quiet, or has both a sender and extras.
    pub may_concern_chat: bool,
    /// The size of the body, unless the record has extras or changes a group.
    plain_body_len: Option<usize>,
}

impl Undecoded {
    /// Decodes a record without its batch. The caller passes the names of the topic and the node, which only the batch
    /// stores.
    pub fn decode(bytes: Bytes, topic: Arc<str>, node: Arc<str>) -> Result<Record, DecodeError> {
        let reader = Reader::new(Reader::new(bytes).bytes("record")?);
        let mut record = read_record_with(reader, None, |reader| {
            reader.varint("record topic")?;
            reader.varint("record node")?;
            Ok((topic, node))
        })?;
        record.sender = None;
        Ok(record)
    }
}

impl Head {
    pub fn size_bytes(&self) -> usize {
        self.names.iter().map(|name| name.len() + 48).sum()
    }

    /// Like [`Skimmed::new`], but for a part of a batch: `bytes` contains a run of its records, and `self` is its
    /// header.
    pub fn skim(
        &self,
        bytes: Bytes,
        visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> Result<Skimmed, DecodeError> {
        let skimmed = Skimmed {
            bytes: bytes.clone(),
            head: self.clone(),
        };
        skimmed
            .visit(Reader::new(bytes), self.single_topic_visitor(visit))
            .map(|_| skimmed)
    }

    /// Wraps `visit` for [`Skimmed::visit`]. The wrapper passes on each record's Lamport time, and also its byte range
    /// if the record belongs to this head's topic.
    fn single_topic_visitor(
        &self,
        mut visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> impl FnMut(Undecoded) {
        move |record| {
            visit(
                record.lamport,
                (Some(record.topic) == self.topic).then_some(record.bytes),
            );
        }
    }
}

impl Skimmed {
    /// Skims a batch and calls `visit` for each record. The arguments are the record's [`Record::lamport`] and its
    /// range in `bytes`. The range is `None` for records outside `topic`.
    pub fn new(
        bytes: Bytes,
        topic: &str,
        visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> Result<Self, DecodeError> {
        let (skimmed, reader) = Self::read_batch_head(bytes, Some(topic))?;
        skimmed.visit_all(reader, skimmed.head.single_topic_visitor(visit))?;
        Ok(skimmed)
    }

    /// Calls `visit` for each record: with its [`Record::lamport`], its topic, and its position in `bytes`.
    pub fn of_all_topics(
        bytes: Bytes,
        mut visit: impl FnMut(u64, &Arc<str>, usize),
    ) -> Result<Self, DecodeError> {
        let (skimmed, reader) = Self::read_batch_head(bytes, None)?;
        skimmed.visit_all(reader, |record| {
            visit(record.lamport, &skimmed.names()[record.topic], record.bytes.start);
        })?;
        Ok(skimmed)
    }

    /// Skims a batch, and returns it with all its records, undecoded.
    pub fn with_records(bytes: Bytes) -> Result<(Self, Vec<Undecoded>), DecodeError> {
        let (skimmed, reader) = Self::read_batch_head(bytes, None)?;
        let count = reader.clone().count("batch records")?;
        let mut records = Vec::with_capacity(count.min(1024));
        skimmed.visit_all(reader, |record| records.push(record))?;
        Ok((skimmed, records))
    }

    /// Returns the topics and nodes that the batch names.
    pub fn names(&self) -> &[Arc<str>] {
        &self.head.names
    }

    fn read_name(&self, reader: &mut Reader, what: &'static str) -> Result<usize, DecodeError> {
        let found = reader.varint(what)?;
        let known = usize::try_from(found).ok().filter(|at| *at < self.names().len());
        known.ok_or(DecodeError::Unknown { what, found })
    }

    /// Returns the number of topics and nodes that a batch names.
    pub fn count_names(bytes: Bytes) -> Result<usize, DecodeError> {
        Ok(read_clock_and_count(&mut Reader::new(bytes))?.1)
    }

    /// Reads the head of a batch. Returns the batch, and a reader positioned after the head.
    fn read_batch_head(bytes: Bytes, topic: Option<&str>) -> Result<(Self, Reader), DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let (_, names) = read_head(&mut reader)?;
        let head = Head {
            topic: topic.and_then(|topic| names.iter().position(|name| **name == *topic)),
            names: names.into(),
        };
        Ok((Self { bytes, head }, reader))
    }

    fn visit_all(&self, mut reader: Reader, visit: impl FnMut(Undecoded)) -> Result<(), DecodeError> {
        let count = reader.count("batch records")?;
        match self.visit(reader, visit)? {
            found if found == count => Ok(()),
            found => Err(DecodeError::unknown("number of batch records", found as u64)),
        }
    }

    /// Calls `visit` for each record. Returns their count.
    fn visit(&self, mut reader: Reader, mut visit: impl FnMut(Undecoded)) -> Result<usize, DecodeError> {
        let mut count = 0;
        while reader.remaining() > 0 {
            count += 1;
            let position = self.bytes.len() - reader.remaining();
            let len = reader.count("record")?;
            let behind = reader.remaining() - len;
            let flags = reader.u8("record flags")?;
            let topic = self.read_name(&mut reader, "record topic")?;
            let node = self.read_name(&mut reader, "record node")?;
            let id = reader.count("record id")?;
            reader.skip("record id", id)?;
            let ts_us = reader.varint("record ts")?.cast_signed();
            let corrected_us = ts_us.wrapping_add(unzigzag(reader.varint("record corrected ts")?));
            reader.varint("record error bound")?;
            let lamport = reader.varint("record lamport")?;
            let skipped = skip_to_plain_body(&mut reader, flags)?;
            let rest = reader.remaining().checked_sub(behind).unwrap_or(usize::MAX);
            reader.skip("record", rest)?;
            visit(Undecoded {
                topic,
                node,
                corrected_us,
                lamport,
                bytes: position..self.bytes.len() - behind,
                may_concern_chat: skipped.may_concern_chat,
                plain_body_len: skipped.is_plain.then_some(rest),
            });
        }
        Ok(count)
    }

    pub fn head(&self) -> &Head {
        &self.head
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn record(&self, position: usize) -> Result<Record, DecodeError> {
        let mut reader = Reader::new(self.bytes.clone());
        reader.skip("record", position)?;
        read_record(Reader::new(reader.bytes("record")?), &self.head.names)
    }

    /// Returns [`Record::stored_bytes`] of a record of this batch. Decodes the record only if it has extras.
    pub fn stored_bytes(&self, record: &Undecoded) -> Result<usize, DecodeError> {
        match record.plain_body_len {
            Some(len) => Ok(len),
            None => Ok(self.record(record.bytes.start)?.stored_bytes()),
        }
    }

    /// Copies the batch's bytes, so that the larger buffer they were sliced from can be freed. Returns the batch's
    /// memory use in bytes.
    pub fn detach(&mut self) -> usize {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
        self.bytes.len() + self.head.size_bytes()
    }
}
