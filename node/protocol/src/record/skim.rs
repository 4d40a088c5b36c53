//! Finds the records of a batch without decoding them, for readers that need few.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{Record, form::read_record, read_head};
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
        skimmed.visit(Reader::new(bytes), visit).map(|_| skimmed)
    }
}

impl Skimmed {
    /// Calls `visit` for each record: with its [`Record::lamport`], and with its place in `bytes` if it belongs to `topic`.
    pub fn new(
        bytes: Bytes,
        topic: &str,
        visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let (_, names) = read_head(&mut reader)?;
        let topic = names.iter().position(|name| **name == *topic).map(|at| at as u64);
        let count = reader.count("batch records")?;
        let skimmed = Self {
            bytes,
            head: Head {
                names: names.into(),
                topic,
            },
        };
        match skimmed.visit(reader, visit)? {
            found if found == count => Ok(skimmed),
            found => Err(DecodeError::unknown("number of batch records", found as u64)),
        }
    }

    /// Returns the number of records.
    fn visit(
        &self,
        mut reader: Reader,
        mut visit: impl FnMut(u64, Option<Range<usize>>),
    ) -> Result<usize, DecodeError> {
        let mut count = 0;
        while reader.remaining() > 0 {
            count += 1;
            let position = self.bytes.len() - reader.remaining();
            let len = reader.count("record")?;
            let behind = reader.remaining() - len;
            reader.u8("record flags")?;
            let is_wanted = Some(reader.varint("record topic")?) == self.head.topic;
            reader.varint("record node")?;
            let id = reader.count("record id")?;
            reader.skip("record id", id)?;
            for what in ["record ts", "record corrected ts", "record error bound"] {
                reader.varint(what)?;
            }
            visit(
                reader.varint("record lamport")?,
                is_wanted.then_some(position..self.bytes.len() - behind),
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
