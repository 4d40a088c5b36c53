//! Buffers, in a temporary file, the records that a restore might need. A backup is read only once, and can be too
//! large for memory.
//!
//! The file consists of *blocks*: a few records of one topic from one log entry. Only after the whole backup is read is
//! it known which records still exist. The blocks that hold those records are then indexed.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufWriter, Write as _},
    os::unix::fs::FileExt as _,
    sync::Arc,
};

use anyhow::{Context as _, bail};
use bytes::Buf as _;
use wiber_protocol::{
    job_op::NOTES_TOPIC,
    record::Record,
    upkeep::{Chunk, Copied, Upkeep},
};
use wiber_state::{Address, State};

/// The size limit of a block. Delayed messages and the jobs' results, errors and step values are read out of order, so
/// their blocks use `SMALL_BLOCK_BYTES` instead.
const BLOCK_BYTES: usize = 64 << 10;
const SMALL_BLOCK_BYTES: usize = 1 << 10;
const RECORD_OVERHEAD_BYTES: usize = 64;
/// A block begins with the index of its entry and with its length.
const HEAD_BYTES: usize = 16;

pub(super) struct Spool {
    file: BufWriter<File>,
    /// For each topic, maps the address of a block's first live record to the block's position in the file.
    index: BTreeMap<Arc<str>, BTreeMap<Address, u64>>,
    /// The position of the block that was read last, and its live records.
    cached: Option<(u64, Vec<Copied>)>,
}

fn address(copied: &Copied) -> Address {
    if copied.offset > 0 {
        Address::Offset(copied.offset)
    } else {
        Address::Delayed(copied.origin)
    }
}

fn write_error_text() -> String {
    format!(
        "cannot write a temporary file in {}; set TMPDIR to a folder with enough room",
        std::env::temp_dir().display()
    )
}

impl Spool {
    /// Creates the spool. Its file has no name, so not even a crash leaves it behind.
    pub(super) fn new() -> anyhow::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile().with_context(write_error_text)?);
        Ok(Self {
            file,
            index: BTreeMap::new(),
            cached: None,
        })
    }

    /// Adds the records of a log entry.
    pub(super) fn add(&mut self, entry: u64, mut all: Vec<Copied>) -> anyhow::Result<()> {
        let kind = |of: &Copied| (of.record.topic.clone(), of.offset == 0);
        all.sort_by_key(kind);
        let mut all = all.into_iter().peekable();
        while let Some(own) = all.peek().map(kind) {
            let most = if own.1 || *own.0 == *NOTES_TOPIC {
                SMALL_BLOCK_BYTES
            } else {
                BLOCK_BYTES
            };
            let (mut records, mut bytes) = (Vec::new(), 0);
            while let Some(copied) = all.next_if(|next| bytes < most && kind(next) == own) {
                bytes += RECORD_OVERHEAD_BYTES + copied.record.size_bytes();
                records.push(copied);
            }
            let block = Upkeep::Chunk(Chunk {
                records,
                ..Chunk::default()
            })
            .encode();
            for part in [
                &entry.to_le_bytes()[..],
                &(block.len() as u64).to_le_bytes(),
                &block,
            ] {
                self.file.write_all(part).with_context(write_error_text)?;
            }
        }
        Ok(())
    }

    /// Flushes the file, and indexes each block that contains a record that is live in `state`. Call it after the last
    /// `add`.
    pub(super) fn build_index(&mut self, state: &State) -> anyhow::Result<()> {
        self.file.flush().with_context(write_error_text)?;
        let (mut position, end) = (0, self.file.get_ref().metadata()?.len());
        while position < end {
            let (records, next) = self.read(position, state)?;
            if let Some(first) = records.first() {
                self.index
                    .entry(first.record.topic.clone())
                    .or_default()
                    .insert(address(first), position);
            }
            position = next;
        }
        Ok(())
    }

    /// Reads a block, and returns `(records that are still stored, position of the next block)`. Leaves out a record if
    /// log cleaning has put a newer copy of it into a later log entry.
    fn read(&self, position: u64, state: &State) -> anyhow::Result<(Vec<Copied>, u64)> {
        let (file, mut head, start) = (self.file.get_ref(), [0; HEAD_BYTES], position + HEAD_BYTES as u64);
        file.read_exact_at(&mut head, position)?;
        let (entry, length) = ((&head[..]).get_u64_le(), (&head[8..]).get_u64_le());
        let mut block = vec![0; length.try_into()?];
        file.read_exact_at(&mut block, start)?;
        let Upkeep::Chunk(Chunk { mut records, .. }) = Upkeep::decode(block.into())? else {
            bail!("the temporary file is damaged")
        };
        let home = |index| {
            state
                .upkeep
                .chunks
                .chunk_covering(index)
                .map_or(index, |chunk| chunk.entry)
        };
        records.retain(|copied| state.is_live(copied) && home(copied.origin.log_index) == entry);
        Ok((records, start + length))
    }

    pub(super) fn load(&mut self, topic: &str, wanted: Address, state: &State) -> anyhow::Result<Record> {
        let missing = || format!("it lacks a record of {topic} ({wanted:?})");
        let (_, &position) = self
            .index
            .get(topic)
            .and_then(|blocks| blocks.range(..=wanted).next_back())
            .with_context(missing)?;
        let block = match self.cached.take().filter(|(known, _)| *known == position) {
            Some(block) => block,
            None => (position, self.read(position, state)?.0),
        };
        let (_, records) = self.cached.insert(block);
        let at = records
            .binary_search_by_key(&wanted, address)
            .ok()
            .with_context(missing)?;
        Ok(records[at].record.clone())
    }
}
