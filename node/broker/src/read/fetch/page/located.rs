//! Adds records to a page without reading their whole log entry. Locators (`index/locators.rs`) say where each record
//! lies, so only the record's own bytes are read and checked.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use wiber_protocol::{codec::DecodeError, record::Undecoded};
use wiber_state::{
    Committed, FoundEntries,
    mutant::{self, Mutant},
};

use super::Page;
use crate::{
    index::{Damage, Locator, Row, TopicHash},
    read::live::LiveReader,
};

/// Neighbouring records of one entry are loaded with a single read of up to this many bytes.
const SHARED_READ_BYTES: usize = 16 << 10;

impl Page {
    /// Adds records to the page by using locators, which list where each record lies inside a log entry. Stops when the
    /// page is full, or no locator lists the next record. Returns whether any records were added. Blocks the thread.
    ///
    /// If a read fails, the locator or the log is damaged. The locator is then discarded, and the caller reads the
    /// whole entry instead. If the log is damaged, the caller's read starts the repair.
    pub(super) fn add_located(&mut self, reader: &LiveReader) -> bool {
        let first = self.records.len();
        while !self.is_full()
            && let Some((locator, created_index)) = self.next_locator(reader).zip(self.unread.created_index)
        {
            let before = self.records.len();
            if let Err(damage) = self.add_rows(reader, &locator, locator.hash(&self.topic, created_index)) {
                reader.index.discard_locator(&locator, &damage);
            }
            if self.records.len() == before {
                break;
            }
        }
        self.records.len() > first
    }

    fn next_locator(&self, reader: &LiveReader) -> Option<Arc<Locator>> {
        let (locators, state) = (&self.index.as_ref()?.locators, reader.state.read());
        let log_index = match state.chunk_of_next(&self.topic, &self.unread) {
            Some(chunk) => chunk.entry,
            None => match state.find_entries(&self.topic, self.unread.next_offset(), 1) {
                FoundEntries::Positions(positions) => {
                    return locators.covering(positions.first()?.note.log_index);
                }
                FoundEntries::InFile(range) => range.segment,
            },
        };
        let locator = locators.covering(log_index);
        if locator.is_none() {
            locators.is_missed.store(true, Relaxed);
        }
        locator
    }

    fn add_rows(
        &mut self,
        reader: &LiveReader,
        locator: &Arc<Locator>,
        topic: TopicHash,
    ) -> Result<(), Damage> {
        let rows = reader.index.locate(locator, topic, self.unread.next_offset())?;
        while !self.is_full()
            && let Some(offsets) = self.unread.front()
            && let Ok(at) = rows.binary_search_by_key(&offsets.start, |row| row.offset)
        {
            let (place, start) = (rows[at].place, rows[at].bytes.start);
            let neighbours = rows[at..].iter().zip(offsets).take_while(|(row, offset)| {
                (row.offset, row.place) == (*offset, place) && row.bytes.end <= start + SHARED_READ_BYTES
            });
            let shared = &rows[at..at + neighbours.count().max(1)];
            let end = shared[shared.len() - 1].bytes.end;
            let bytes = reader.log.read_unchecked_at(place, start..end)?;
            for row in shared {
                if !self.is_full() {
                    let own = bytes.slice(row.bytes.start - start..row.bytes.end - start);
                    self.add(self.decode(locator, topic, row, own)?);
                }
            }
        }
        Ok(())
    }

    fn decode(
        &self,
        locator: &Locator,
        topic: TopicHash,
        row: &Row,
        bytes: Bytes,
    ) -> Result<Committed, Damage> {
        if topic.checksum(&bytes) != row.checksum && !mutant::is_broken(Mutant::LocatedRecordUnchecked) {
            let text = format!("a record in log entry {} has another checksum", row.place.index);
            return Err(io::Error::other(text).into());
        }
        let node =
            (locator.nodes.get(row.node)).ok_or_else(|| DecodeError::unknown("node", row.node as u64))?;
        let record = Undecoded::decode(bytes, self.topic.clone(), node.clone())?;
        Ok(Committed {
            offset: row.offset,
            lamport: record.lamport.wrapping_add(row.lamport_gain),
            log_id: row.origin,
            record,
        })
    }
}
