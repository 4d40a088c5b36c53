//! Finds the records of a batch without decoding them, for readers that need few.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{Record, form::read_record, read_counted_head, read_head};
use crate::codec::{DecodeError, Reader};

/// An encoded batch, or some of its records. They can be decoded one by one.
pub struct Skimmed {
    bytes: Bytes,
    head: Head,
}

/// What a reader of one topic needs from the start of a batch.
#[derive(Clone)]
pub struct Head {
    names: Arc<[Arc<str>]>,
    topic: Option<u64>,
}

impl Head {
    pub fn size_bytes(&self) -> usize {
        self.names.iter().map(|name| name.len() + 48).sum()
    }

    /// Like [`Skimmed::new`], for consecutive records of the batch.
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
            .visit(Reader::new(bytes), self.only_own(visit))
            .map(|_| skimmed)
    }

    /// Turns a visitor of one topic into one for [`Skimmed::visit`].
    fn only_own(
        &self,
        mut visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> impl FnMut(u64, u64, Range<usize>) {
        move |lamport, topic, place| visit(lamport, (Some(topic) == self.topic).then_some(place))
    }
}

impl Skimmed {
    /// Calls `visit` for each record: with its [`Record::lamport`], and with its place in `bytes` if it belongs to `topic`.
    pub fn new(
        bytes: Bytes,
        topic: &str,
        visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> Result<Self, DecodeError> {
        let (skimmed, reader) = Self::begin(bytes, Some(topic))?;
        skimmed.visit_all(reader, skimmed.head.only_own(visit))?;
        Ok(skimmed)
    }

    /// Calls `visit` for each record: with its [`Record::lamport`], its topic, and its position in `bytes`.
    pub fn of_all_topics(
        bytes: Bytes,
        mut visit: impl FnMut(u64, &Arc<str>, usize),
    ) -> Result<Self, DecodeError> {
        let (skimmed, reader) = Self::begin(bytes, None)?;
        let mut unknown = None;
        skimmed.visit_all(reader, |lamport, topic, place| {
            match usize::try_from(topic)
                .ok()
                .and_then(|at| skimmed.head.names.get(at))
            {
                Some(topic) => visit(lamport, topic, place.start),
                None => unknown = Some(DecodeError::unknown("record topic", topic)),
            }
        })?;
        unknown.map_or(Ok(skimmed), Err)
    }

    /// Returns the number of topics and nodes that a batch names.
    pub fn count_names(bytes: Bytes) -> Result<usize, DecodeError> {
        Ok(read_counted_head(&mut Reader::new(bytes))?.1)
    }

    /// Also returns a reader behind the head.
    fn begin(bytes: Bytes, topic: Option<&str>) -> Result<(Self, Reader), DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let (_, names) = read_head(&mut reader)?;
        let head = Head {
            topic: topic
                .and_then(|topic| names.iter().position(|name| **name == *topic))
                .map(|at| at as u64),
            names: names.into(),
        };
        Ok((Self { bytes, head }, reader))
    }

    fn visit_all(
        &self,
        mut reader: Reader,
        visit: impl FnMut(u64, u64, Range<usize>),
    ) -> Result<(), DecodeError> {
        let count = reader.count("batch records")?;
        match self.visit(reader, visit)? {
            found if found == count => Ok(()),
            found => Err(DecodeError::unknown("number of batch records", found as u64)),
        }
    }

    /// Calls `visit` with the Lamport time, the number of the topic and the place of each record. Returns their count.
    fn visit(
        &self,
        mut reader: Reader,
        mut visit: impl FnMut(u64, u64, Range<usize>),
    ) -> Result<usize, DecodeError> {
        let mut count = 0;
        while reader.remaining() > 0 {
            count += 1;
            let position = self.bytes.len() - reader.remaining();
            let len = reader.count("record")?;
            let behind = reader.remaining() - len;
            reader.u8("record flags")?;
            let topic = reader.varint("record topic")?;
            reader.varint("record node")?;
            let id = reader.count("record id")?;
            reader.skip("record id", id)?;
            for what in ["record ts", "record corrected ts", "record error bound"] {
                reader.varint(what)?;
            }
            visit(
                reader.varint("record lamport")?,
                topic,
                position..self.bytes.len() - behind,
            );
            reader.skip(
                "record",
                reader.remaining().checked_sub(behind).unwrap_or(usize::MAX),
            )?;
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

    /// Copies the batch, so that it keeps no larger buffer alive. Returns the size of its memory.
    pub fn detach(&mut self) -> usize {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
        self.bytes.len() + self.head.size_bytes()
    }
}
