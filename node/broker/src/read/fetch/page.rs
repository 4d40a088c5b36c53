//! Fills a page with selected records, from their original log entries or from a chunk.

use std::{io, sync::Arc};

use wiber_protocol::entry::Entry;
use wiber_state::{ChunkPlace, Found, Outline, Position, Selection, State};
use wiber_storage::Log;

use super::{Committed, POSITIONS, READ_BYTES, damaged, hot};
use crate::{applied::outlines::Outlines, read::live::LiveReader};

/// Where the next records of a page are.
pub(super) enum Source {
    Entries(Found),
    Chunk(ChunkPlace),
}

/// A page of records that is being filled.
pub(super) struct Page {
    topic: Arc<str>,
    outlines: Arc<Outlines>,
    pub unread: Selection,
    left_bytes: usize,
    pub records: Vec<Committed>,
}

impl Page {
    pub(super) fn new(topic: &str, unread: Selection, max_bytes: usize, outlines: Arc<Outlines>) -> Self {
        Self {
            topic: topic.into(),
            outlines,
            unread,
            left_bytes: max_bytes.max(1),
            records: Vec::new(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.unread.is_empty() || self.left_bytes == 0
    }

    /// Looks up the next record. Returns `None` if the topic's offsets have begun at 1 again.
    pub(super) fn source(&self, state: &State) -> Option<Source> {
        if Some(state.topics.get(&self.topic)?.created_index) != self.unread.created_index {
            return None;
        }
        Some(match state.chunk_of_next(&self.topic, &self.unread) {
            Some(chunk) => Source::Chunk(chunk),
            None => Source::Entries(state.find_selected(&self.topic, &self.unread, POSITIONS)),
        })
    }

    /// Returns whether the next record is still stored.
    pub(super) fn is_next_stored(&self, state: &State) -> bool {
        let topic = state.topics.get(&self.topic).zip(self.unread.created_index);
        topic.is_some_and(|(topic, created_index)| topic.holds(self.unread.next_offset(), created_index))
    }

    /// Adds the records of log entries that are in memory. Returns the part of `source` that must be read from files.
    pub(super) fn add_hot(&mut self, log: &Log, source: Source) -> io::Result<Option<Source>> {
        let Source::Entries(Found::Positions(mut positions)) = source else {
            return Ok(Some(source));
        };
        for (taken, position) in positions.iter().enumerate() {
            if self.is_full() {
                break;
            }
            if self.add_kept(position)? {
                continue;
            }
            let Some(bytes) = hot(log, position.note.log_index) else {
                return Ok(Some(Source::Entries(Found::Positions(
                    positions.split_off(taken),
                ))));
            };
            self.add_entry(&Entry::decode_stored(bytes).map_err(damaged)?, position)?;
        }
        Ok(None)
    }

    /// Adds records from files. Blocks. Fails with `NotFound` if the log was cut there in the meantime.
    pub(super) fn add_cold(&mut self, reader: &LiveReader, source: Source) -> io::Result<()> {
        match source {
            Source::Chunk(place) => {
                let mut records = reader.messages_in_chunk(place)?;
                records.retain(|committed| {
                    *committed.record.topic == *self.topic
                        && Some(committed.log_id.index) >= self.unread.created_index
                });
                self.add(records);
                Ok(())
            }
            Source::Entries(Found::Positions(positions)) => self.add_entries(reader, &positions),
            Source::Entries(Found::InFile(range)) => {
                let tables = reader.index.tables(range.segment)?;
                let limit = self.unread.max_entries().min(POSITIONS);
                let positions =
                    tables.positions(range.runs, range.base_offset, self.unread.next_offset(), limit);
                self.add_entries(reader, &self.unread.narrow(positions))
            }
        }
    }

    fn add_entries(&mut self, reader: &LiveReader, mut positions: &[Position]) -> io::Result<()> {
        while let [first, rest @ ..] = positions
            && !self.is_full()
        {
            if self.add_kept(first)? {
                positions = rest;
                continue;
            }
            let indexes: Vec<u64> = positions.iter().map(|position| position.note.log_index).collect();
            let entries = reader.listed(&indexes, self.left_bytes.saturating_mul(2).min(READ_BYTES))?;
            for (entry, position) in entries.iter().zip(positions) {
                self.add_entry(entry, position)?;
            }
            positions = &positions[entries.len()..];
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: &Entry, position: &Position) -> io::Result<()> {
        if !self.is_full() {
            let outline = Outline::of(entry, position, &self.topic).map_err(damaged)?;
            if self.add_outline(&outline)? < outline.count() {
                self.outlines
                    .put((position.note.log_index, self.topic.clone()), outline);
            }
        }
        Ok(())
    }

    /// Returns whether the entry was kept from an earlier read.
    fn add_kept(&mut self, position: &Position) -> io::Result<bool> {
        let kept = self.outlines.get(&(position.note.log_index, self.topic.clone()));
        kept.map_or(Ok(false), |outline| self.add_outline(&outline).map(|_| true))
    }

    /// Returns the number of added records.
    fn add_outline(&mut self, outline: &Outline) -> io::Result<usize> {
        let before = self.records.len();
        while !self.is_full()
            && let Some(record) = outline.record(self.unread.next_offset())
        {
            self.add([record.map_err(damaged)?]);
        }
        Ok(self.records.len() - before)
    }

    /// Takes a record only if it is the next selected one, so a missing record is never passed.
    fn add(&mut self, records: impl IntoIterator<Item = Committed>) {
        for committed in records {
            if committed.offset == self.unread.next_offset() && !self.is_full() {
                self.left_bytes = self.left_bytes.saturating_sub(committed.record.size_bytes());
                self.unread.advance(committed.offset + 1);
                self.records.push(committed);
            }
        }
    }
}
