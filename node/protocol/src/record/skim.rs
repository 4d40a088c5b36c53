//! Finds the records of a batch without decoding them, for readers that need few.

use std::sync::Arc;

use bytes::Bytes;

use super::{Record, form::read_record, read_head};
use crate::codec::{DecodeError, Reader};

/// An encoded batch whose records can be decoded one by one.
pub struct Skimmed {
    bytes: Bytes,
    names: Vec<Arc<str>>,
}

impl Skimmed {
    /// Calls `visit` for each record: with its [`Record::lamport`], and with its position if it belongs to `topic`.
    pub fn new(
        bytes: Bytes,
        topic: &str,
        mut visit: impl FnMut(u64, Option<usize>),
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let (_, names) = read_head(&mut reader)?;
        let wanted = names.iter().position(|name| **name == *topic).map(|at| at as u64);
        for _ in 0..reader.count("batch records")? {
            let position = bytes.len() - reader.remaining();
            let len = reader.count("record")?;
            let behind = reader.remaining() - len;
            reader.u8("record flags")?;
            let is_wanted = Some(reader.varint("record topic")?) == wanted;
            reader.varint("record node")?;
            let id = reader.count("record id")?;
            reader.skip("record id", id)?;
            for what in ["record ts", "record corrected ts", "record error bound"] {
                reader.varint(what)?;
            }
            visit(reader.varint("record lamport")?, is_wanted.then_some(position));
            reader.skip(
                "record",
                reader.remaining().checked_sub(behind).unwrap_or(usize::MAX),
            )?;
        }
        reader.finish("batch").map(|()| Self { bytes, names })
    }

    pub fn record(&self, position: usize) -> Result<Record, DecodeError> {
        let mut reader = Reader::new(self.bytes.clone());
        reader.skip("record", position)?;
        read_record(Reader::new(reader.bytes("record")?), &self.names)
    }

    /// Copies the batch, so that it keeps no larger buffer alive. Returns the size of its memory.
    pub fn detach(&mut self) -> usize {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
        self.bytes.len() + self.names.iter().map(|name| name.len() + 48).sum::<usize>()
    }
}
