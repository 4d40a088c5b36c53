//! Fills a page with selected records. They come from their original log entries, or from a *chunk*: a copy made by log
//! cleaning.
//!
//! A *piece* is a byte range of an entry that can be read and cached on its own.

mod located;

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use wiber_protocol::{
    codec::DecodeError,
    entry::{Entry, HEADER_BYTES},
    upkeep::SkimmedChunk,
};
use wiber_state::{ChunkPlace, FoundEntries, Outline, Piece, Position, Selection, State};
use wiber_storage::Log;

use super::{
    Committed, MAX_SEARCH_POSITIONS, READ_BYTES, collector::MatchCollector, entry_in_memory,
    invalid_data_error,
};
use crate::{
    applied::outlines::{EntryCache, Key},
    index::{Index, LocatorSet},
    read::live::LiveReader,
};

/// A read of at most this many records can load just the needed parts of a log entry. A larger read always loads whole
/// entries.
const FEW_RECORDS: usize = 16;

/// Where the next records of a page are.
pub(super) enum Source {
    Entries(FoundEntries),
    Chunk(ChunkPlace),
}

impl Source {
    /// Returns a log entry in the same index segment as the next record, or `None` if the state does not list one.
    fn near_entry(&self) -> Option<u64> {
        match self {
            Self::Chunk(place) => Some(place.entry),
            Self::Entries(FoundEntries::Positions(positions)) => {
                positions.first().map(|first| first.note.log_index)
            }
            Self::Entries(FoundEntries::InFile(range)) => Some(range.segment),
            Self::Entries(FoundEntries::Unlisted) => None,
        }
    }
}

/// A page of records that is being filled.
pub(super) struct Page {
    topic: Arc<str>,
    outlines: Arc<EntryCache>,
    pub unread: Selection,
    left_bytes: usize,
    pub records: Vec<Committed>,
    /// In a text search, collects the offsets of the matching records. `records` then stays empty.
    pub collector: Option<Box<MatchCollector>>,
    /// Set if the page may read single records. `None` if it must read whole entries, for example in a text search.
    pub index: Option<Arc<Index>>,
    /// Set if these locators lack the next record, and later ones may have it.
    pub unlocated: Option<Arc<LocatorSet>>,
}

impl Page {
    pub(super) fn new(topic: &str, unread: Selection, max_bytes: usize, outlines: Arc<EntryCache>) -> Self {
        Self {
            topic: topic.into(),
            outlines,
            unread,
            left_bytes: max_bytes.max(1),
            records: Vec::new(),
            collector: None,
            index: None,
            unlocated: None,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.unread.is_empty() || self.left_bytes == 0
    }

    /// Guesses whether other readers will soon want the other records in `source`. Returns true if both of these hold:
    ///
    /// - This page needs at most `FEW_RECORDS` more records.
    /// - `source` is a chunk (records copied by log cleaning), or lies near a cached entry.
    pub(super) fn expects_nearby_reads(&self, source: &Source) -> bool {
        self.unread.has_at_most(FEW_RECORDS)
            && (matches!(source, Source::Chunk(_))
                || self
                    .outlines
                    .cached_entry_for(&self.topic, &self.unread)
                    .is_some())
    }

    /// Returns where in the log the next unread record is. Returns `None` if the topic is gone or was recreated.
    pub(super) fn source(&self, state: &State) -> Option<Source> {
        if Some(state.topics.get(&self.topic)?.created_index) != self.unread.created_index {
            return None;
        }
        Some(match state.chunk_of_next(&self.topic, &self.unread) {
            Some(chunk) => Source::Chunk(chunk),
            None => Source::Entries(state.find_selected(&self.topic, &self.unread, MAX_SEARCH_POSITIONS)),
        })
    }

    /// Returns whether the next record is still stored.
    pub(super) fn is_next_stored(&self, state: &State) -> bool {
        let topic = state.topics.get(&self.topic).zip(self.unread.created_index);
        topic.is_some_and(|(topic, created_index)| topic.is_stored(self.unread.next_offset(), created_index))
    }

    /// Adds the records of log entries that are in memory. Returns the part of `source` that must be read from files.
    pub(super) fn add_from_memory(&mut self, log: &Log, source: Source) -> io::Result<Option<Source>> {
        let mut positions = match source {
            Source::Entries(FoundEntries::Positions(positions)) => positions,
            source => return Ok((self.add_from_cache(&source)? == 0).then_some(source)),
        };
        for (taken, position) in positions.iter().enumerate() {
            if self.is_full() {
                break;
            }
            let index = position.note.log_index;
            if self.add_by_cached_layout(position, &|range| {
                entry_in_memory(log, index)?
                    .get(range)
                    .map(Bytes::copy_from_slice)
            })? {
                continue;
            }
            let entry = entry_in_memory(log, index)
                .map(Entry::decode_stored)
                .transpose()
                .map_err(invalid_data_error)?;
            let Some(entry) = entry.filter(|entry| !self.prefers_locator(entry)) else {
                return Ok(Some(Source::Entries(FoundEntries::Positions(
                    positions.split_off(taken),
                ))));
            };
            if let Some(directory) = self
                .outlines
                .directory(&entry, &position.note)
                .map_err(invalid_data_error)?
            {
                let topic = self.topic.clone();
                self.add_each(|offset| directory.record(&topic, position.base_offset, offset))?;
            } else {
                self.add_entry(&entry, position)?;
            }
        }
        Ok(None)
    }

    /// Returns whether it is faster to look the records up in a locator (a file of record positions) than to search
    /// `entry` in memory.
    fn prefers_locator(&self, entry: &Entry) -> bool {
        let has_rows = |index: &Arc<Index>| index.locators.current().covers(entry.log_id.index);
        self.outlines.lacks_directory(entry) && self.index.as_ref().is_some_and(has_rows)
    }

    /// Adds records from a cached entry or chunk. Returns how many records were added.
    fn add_from_cache(&mut self, source: &Source) -> io::Result<usize> {
        if let Source::Chunk(place) = source {
            let kept = self.outlines.chunks.get(&(place.entry, self.topic.clone(), None));
            kept.map_or(Ok(0), |chunk| self.add_chunk(&chunk))
        } else {
            let kept = self.outlines.cached_entry_for(&self.topic, &self.unread);
            kept.map_or(Ok(0), |outline| self.add_outline(&outline))
        }
    }

    fn add_chunk(&mut self, chunk: &SkimmedChunk) -> io::Result<usize> {
        let created_index = self.unread.created_index;
        self.add_each(|offset| {
            let mut copies = chunk
                .places_from(offset)
                .iter()
                .take_while(|copy| copy.offset == offset);
            let copy = copies.find(|copy| Some(copy.origin.log_index) >= created_index)?;
            chunk.record(copy).map(Committed::from_copy).transpose()
        })
    }

    /// Reads records from disk into the page, blocking the thread. Fails with `NotFound` if that part of the log has
    /// been deleted in the meantime.
    pub(super) fn add_from_disk(&mut self, reader: &LiveReader, source: Source) -> io::Result<()> {
        if (source.near_entry()).is_some_and(|log_index| self.add_spots_near(reader, log_index)) {
            self.add_further_spots(reader);
            return Ok(());
        }
        match source {
            Source::Chunk(place) => self.add_chunk_from_disk(reader, place),
            Source::Entries(FoundEntries::Unlisted) => self.add_unlisted(reader),
            Source::Entries(FoundEntries::Positions(positions)) => self.add_entries(reader, &positions),
            Source::Entries(FoundEntries::InFile(range)) => {
                let tables = reader.index.tables(range.segment)?;
                let limit = self.unread.max_entries().min(MAX_SEARCH_POSITIONS);
                let positions =
                    tables.positions(range.runs, range.base_offset, self.unread.next_offset(), limit);
                self.add_entries(reader, &self.unread.retain_selected_positions(positions))
            }
        }
    }

    fn add_chunk_from_disk(&mut self, reader: &LiveReader, place: ChunkPlace) -> io::Result<()> {
        if self.add_from_cache(&Source::Chunk(place))? > 0 {
            return Ok(());
        }
        let chunk =
            SkimmedChunk::new(&reader.entry(place.entry)?, &self.topic).map_err(invalid_data_error)?;
        if self.add_chunk(&chunk)? < chunk.places_from(1).len() {
            self.outlines
                .put_chunk((place.entry, self.topic.clone(), None), chunk);
        }
        Ok(())
    }

    fn add_entries(&mut self, reader: &LiveReader, mut positions: &[Position]) -> io::Result<()> {
        while let [first, rest @ ..] = positions
            && !self.is_full()
        {
            if self.add_by_cached_layout(first, &|range| {
                reader.log.read_unchecked(first.note.log_index, range)
            })? {
                positions = rest;
                continue;
            }
            let indexes: Vec<u64> = positions.iter().map(|position| position.note.log_index).collect();
            let entries = reader.entries_at(&indexes, self.left_bytes.saturating_mul(2).min(READ_BYTES))?;
            for (at, (entry, position)) in entries.iter().zip(positions).enumerate() {
                if !self.skip_entry_without_match(entry, positions.get(at + 1)) {
                    self.add_entry(entry, position)?;
                }
            }
            positions = &positions[entries.len()..];
        }
        Ok(())
    }

    /// Speeds up a text search by skipping `entry` if its bytes do not contain the text. Returns whether it was
    /// skipped.
    ///
    /// `next` is the position of the following entry, where reading continues. Without `next`, nothing is skipped.
    fn skip_entry_without_match(&mut self, entry: &Entry, next: Option<&Position>) -> bool {
        let Some((collector, next)) = self.collector.as_mut().zip(next) else {
            return false;
        };
        if collector.needle.find(&entry.payload()).is_some() {
            return false;
        }
        while self
            .unread
            .front()
            .is_some_and(|offsets| offsets.start < next.base_offset)
        {
            self.unread.advance(next.base_offset);
        }
        true
    }

    fn add_entry(&mut self, entry: &Entry, position: &Position) -> io::Result<()> {
        if !self.is_full() {
            let outline = Outline::from_entry(entry, position, &self.topic).map_err(invalid_data_error)?;
            if self.add_outline(&outline)? < outline.count() {
                let start = (&self.unread, position.base_offset);
                self.outlines
                    .put_entry(self.cache_key(position, None), start, outline);
            }
        }
        Ok(())
    }

    fn cache_key(&self, position: &Position, piece: Option<u64>) -> Key {
        (position.note.log_index, self.topic.clone(), piece)
    }

    /// Adds records from an entry whose layout is cached. Calls `read` to load only the byte ranges (pieces) that are
    /// needed.
    ///
    /// Returns false if the caller must read the whole entry instead. This also happens if a piece is unreadable or
    /// damaged, so that the full read reports the error and starts the repair.
    fn add_by_cached_layout(
        &mut self,
        position: &Position,
        read: &dyn Fn(Range<usize>) -> Option<Bytes>,
    ) -> io::Result<bool> {
        let whole = self.cache_key(position, None);
        if let Some(outline) = self.outlines.records.get(&whole) {
            return self.add_outline(&outline).map(|_| true);
        }
        let Some(pieces) = self
            .outlines
            .places
            .get(&whole)
            .filter(|_| self.unread.has_at_most(FEW_RECORDS))
        else {
            return Ok(false);
        };
        let mut has_read = false;
        while !self.is_full()
            && let Some(piece) = pieces.find(self.unread.next_offset())
        {
            let key = self.cache_key(position, Some(piece.base_offset));
            if let Some(outline) = self.outlines.records.get(&key) {
                self.add_outline(&outline)?;
                continue;
            }
            // If the reader seems to read sequentially, return false: the caller then reads the whole entry instead of
            // single pieces. The signs are a second read from disk, or a read that starts right after a cached piece.
            let is_kept = |piece: &Piece| {
                self.outlines
                    .records
                    .get(&self.cache_key(position, Some(piece.base_offset)))
                    .is_some()
            };
            if has_read || pieces.find(self.unread.next_offset() - 1).is_some_and(is_kept) {
                return Ok(false);
            }
            has_read = true;
            let bytes = read(HEADER_BYTES + piece.bytes.start..HEADER_BYTES + piece.bytes.end);
            let Some(outline) = bytes.and_then(|bytes| pieces.outline(piece, bytes, &position.note)) else {
                return Ok(false);
            };
            self.add_outline(&outline)?;
            self.outlines.put(key, outline);
        }
        Ok(true)
    }

    fn add_outline(&mut self, outline: &Outline) -> io::Result<usize> {
        self.add_each(|offset| outline.record(offset))
    }

    /// Adds selected records until the page is full or `record_at` returns `None`. Returns how many were added.
    fn add_each(
        &mut self,
        record_at: impl Fn(u64) -> Option<Result<Committed, DecodeError>>,
    ) -> io::Result<usize> {
        let mut count = 0;
        while !self.is_full()
            && let Some(record) = record_at(self.unread.next_offset())
        {
            self.add(record.map_err(invalid_data_error)?);
            count += 1;
        }
        Ok(count)
    }

    fn add(&mut self, committed: Committed) {
        self.unread.advance(committed.offset + 1);
        if let Some(collector) = &mut self.collector {
            collector.add(committed.offset, &committed.record);
        } else {
            self.left_bytes = self.left_bytes.saturating_sub(committed.record.size_bytes());
            self.records.push(committed);
        }
    }
}
