//! Adds records to a page by the locators (`index/locators.rs`). Where they know a record's own bytes, only those are read
//! and checked.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use wiber_protocol::{ids::LogId, record::Undecoded};
use wiber_state::{
    Committed, EntryNoteLookup, Position,
    mutant::{self, Mutant},
};
use wiber_storage::FramePosition;

use super::Page;
use crate::{
    index::{FoundRows, LocatorSet, Row, Spot, TopicKey, WantedRows},
    read::{
        fetch::MAX_SEARCH_POSITIONS,
        live::{LiveReader, entry_deleted_error},
    },
};

/// Neighbouring records of one entry are loaded with a single read of up to this many bytes.
const SHARED_READ_BYTES: usize = 16 << 10;
/// A read searches at most this many of the newest sealed index segments that have no locator yet. For a record in an older
/// one, it waits for the locator.
const MAX_UNLOCATED_SEGMENTS: usize = 4;

impl Page {
    fn reads_spots(&self) -> bool {
        self.index.is_some()
    }

    /// Adds the next records if a locator knows their own bytes, and if the log entry `log_index` has a locator. Returns
    /// whether any records were added. Blocks the thread.
    pub(super) fn add_spots_near(&mut self, reader: &LiveReader, log_index: u64) -> bool {
        let locators = reader.index.locators.current();
        self.reads_spots()
            && locators.covers(log_index)
            && self.add_spots(reader, &self.find_rows(reader, &locators, log_index))
    }

    /// Adds the next records, whose place the state does not list. Blocks the thread.
    pub(super) fn add_unlisted(&mut self, reader: &LiveReader) -> io::Result<()> {
        let locators = reader.index.locators.current();
        let rows = self.find_unlisted_rows(reader, &locators);
        if self.reads_spots() && self.add_spots(reader, &rows) {
            self.add_further_spots(reader);
            return Ok(());
        }
        let Some(row) = rows.containing(self.unread.next_offset()) else {
            return self.add_unlocated(reader, locators);
        };
        let chunk = reader
            .state
            .read()
            .upkeep
            .chunks
            .chunk_covering(row.placed.address);
        match chunk {
            Some(chunk) => self.add_chunk_from_disk(reader, chunk),
            None if row.placed.are_copies() => Ok(()),
            None => {
                let positions = self.positions_from(reader, &rows, row)?;
                self.add_entries(reader, &self.unread.retain_selected_positions(positions))
            }
        }
    }

    /// Goes on with the next locators, as long as they know the records' own bytes. A search takes less time than handing
    /// the page to another thread and back. Blocks the thread.
    pub(super) fn add_further_spots(&mut self, reader: &LiveReader) {
        while !self.is_full() {
            let state = Some(reader.state.read()).filter(|state| state.is_readable());
            let Some(source) = state.and_then(|state| self.source(&state)) else {
                return;
            };
            let has_added = if let Some(log_index) = source.near_entry() {
                self.add_spots_near(reader, log_index)
            } else {
                let rows = self.find_unlisted_rows(reader, &reader.index.locators.current());
                self.add_spots(reader, &rows)
            };
            if !has_added {
                return;
            }
        }
    }

    fn find_unlisted_rows(&self, reader: &LiveReader, locators: &LocatorSet) -> FoundRows {
        let likely_entry = reader
            .state
            .read()
            .estimate_address(&self.topic, self.unread.next_offset());
        self.find_rows(reader, locators, likely_entry.unwrap_or(u64::MAX))
    }

    fn find_rows(&self, reader: &LiveReader, locators: &LocatorSet, likely_entry: u64) -> FoundRows {
        let created_index = self.unread.created_index.unwrap_or(0);
        let last_index =
            (reader.state.read().topics.get(&self.topic)).map_or(0, |topic| topic.last_log_index);
        let first = self.unread.next_offset();
        let wanted = WantedRows {
            topic: TopicKey::new(&self.topic, created_index),
            addresses: created_index..last_index + 1,
            offsets: first..first.saturating_add(self.unread.max_entries() as u64),
            likely_entry,
            limit: MAX_SEARCH_POSITIONS,
        };
        reader.index.find_rows(locators, &wanted)
    }

    /// Returns the log entries of `first` and of the following rows in the same index segment.
    fn positions_from(
        &self,
        reader: &LiveReader,
        rows: &FoundRows,
        first: &Row,
    ) -> io::Result<Vec<Position>> {
        let lookup = reader.state.read().entry_note(first.placed.entry);
        let tables = match lookup {
            EntryNoteLookup::IndexSegment(segment) => reader.index.tables_of(segment)?,
            _ => return Err(entry_deleted_error(first.placed.entry)),
        };
        let next_row = |row: &&Row| {
            let next = rows.containing(row.placed.offsets.end)?;
            (!(next.placed.are_copies() || self.reads_spots() && next.spot.is_some())).then_some(next)
        };
        let mut positions: Vec<Position> = std::iter::successors(Some(first), next_row)
            .map_while(|row| {
                Some(Position {
                    base_offset: row.base_offset,
                    note: tables.entry_note(row.placed.entry)?,
                })
            })
            .collect();
        positions.dedup_by_key(|position| position.note.log_index);
        if positions.is_empty() {
            return Err(entry_deleted_error(first.placed.entry));
        }
        Ok(positions)
    }

    /// Searches the entries that have no locator for the next record. Sets [`Page::unlocated`] in case that fails.
    fn add_unlocated(&mut self, reader: &LiveReader, locators: Arc<LocatorSet>) -> io::Result<()> {
        let (gaps, segments) = {
            let state = reader.state.read();
            let first_index = state
                .index
                .first_index()
                .max(self.unread.created_index.unwrap_or(0));
            let gaps = locators.gaps(first_index..state.next_index());
            let in_gaps = gaps.iter().rev().flat_map(|gap| {
                let last = state
                    .index
                    .segment_at(gap.end - 1)
                    .map_or(u64::MAX, |meta| meta.first_index);
                let segments = state.index.segments_from(gap.start).rev();
                segments.skip_while(move |meta| meta.first_index > last)
            });
            let newest = in_gaps.take(MAX_UNLOCATED_SEGMENTS);
            let segments: Vec<_> = newest.map(|meta| state.index.tables(meta.first_index)).collect();
            (gaps, segments)
        };
        let next = self.unread.next_offset();
        let limit = self.unread.max_entries().min(MAX_SEARCH_POSITIONS);
        for segment in segments {
            if let Some(positions) = reader
                .index
                .contents_of(segment)?
                .positions(&self.topic, next, limit)
            {
                self.add_entries(reader, &self.unread.retain_selected_positions(positions))?;
                break;
            }
        }
        let may_be_located_later =
            !gaps.is_empty() || !Arc::ptr_eq(&locators, &reader.index.locators.current());
        self.unlocated = may_be_located_later.then_some(locators);
        Ok(())
    }

    /// Adds records until the page is full, or the next one has no spot. Returns whether any records were added.
    ///
    /// Also stops at a record that cannot be read or has another checksum. The caller then reads its whole entry, which
    /// reports the cause, and starts a repair of the log.
    fn add_spots(&mut self, reader: &LiveReader, rows: &FoundRows) -> bool {
        let before = self.unread.next_offset();
        if !self.unread.has_at_most(1) {
            reader.log.prefetch(self.next_spots(rows));
        }
        while !self.is_full() && self.add_neighbours(reader, rows).is_some() {}
        self.unread.next_offset() > before
    }

    /// Returns the places of the next records that the page has room for.
    fn next_spots(&self, rows: &FoundRows) -> impl Iterator<Item = (FramePosition, Range<usize>)> {
        let mut left_bytes = self.left_bytes;
        self.unread.offsets().map_while(move |offset| {
            let row = rows.containing(offset).filter(|_| left_bytes > 0)?;
            let spot = row.spot.as_ref()?;
            left_bytes = left_bytes.saturating_sub(spot.bytes.len());
            let place = FramePosition {
                index: row.placed.entry,
                position: spot.position,
            };
            Some((place, spot.bytes.clone()))
        })
    }

    /// Adds the next record, and those that follow it closely in the same entry.
    fn add_neighbours(&mut self, reader: &LiveReader, rows: &FoundRows) -> Option<()> {
        let mut spots = self.unread.front()?.map_while(|offset| {
            let row = rows.containing(offset)?;
            Some((row, row.spot.as_ref()?))
        });
        let (first, first_spot) = spots.next()?;
        let start = first_spot.bytes.start;
        let mut shared = vec![(first, first_spot)];
        shared.extend(spots.take_while(|(row, spot)| {
            row.placed.entry == first.placed.entry
                && (start..=start + SHARED_READ_BYTES).contains(&spot.bytes.end)
        }));
        let place = FramePosition {
            index: first.placed.entry,
            position: first_spot.position,
        };
        let end = shared.last()?.1.bytes.end;
        let bytes = reader.log.read_unchecked_at(place, start..end).ok()?;
        for (row, spot) in shared {
            if !self.is_full() {
                let own = bytes.slice(spot.bytes.start - start..spot.bytes.end - start);
                self.add(self.decode(row, spot, own)?);
            }
        }
        Some(())
    }

    fn decode(&self, row: &Row, spot: &Spot, bytes: Bytes) -> Option<Committed> {
        if crc32c::crc32c(&bytes) != spot.checksum && !mutant::is_broken(Mutant::LocatedRecordUnchecked) {
            return None;
        }
        let record = Undecoded::decode(bytes, self.topic.clone(), spot.node_name()).ok()?;
        Some(Committed {
            offset: row.placed.offsets.start,
            lamport: record.lamport.wrapping_add(spot.lamport_gain),
            log_id: LogId {
                term: spot.term,
                index: row.placed.address,
            },
            record,
        })
    }
}
