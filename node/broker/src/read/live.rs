//! Reads the still-needed records of all topics from a log entry, or from a chunk (an entry of records copied from
//! older entries). These functions block on disk reads, but never hold the state's lock during a read.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::{RwLock, RwLockReadGuard};
use wiber_protocol::{
    entry::Entry,
    record::Origin,
    upkeep::{Copied, Upkeep},
};
use wiber_state::{
    Change, ChunkPlace, Committed, EntryNote, EntryNoteLookup, SegmentContents, State, next_lamport,
};
use wiber_storage::{Log, StoredEntry};

use crate::{index::Index, replica::Replica};

/// The parts of a replica that a blocking read needs.
#[derive(Clone)]
pub(crate) struct LiveReader {
    pub state: Arc<RwLock<State>>,
    pub index: Arc<Index>,
    pub log: Log,
}

impl Replica {
    pub(crate) fn live_reader(&self) -> LiveReader {
        LiveReader {
            state: self.state.clone(),
            index: self.index.clone(),
            log: self.log.log().clone(),
        }
    }
}

impl LiveReader {
    /// Reads the entries from `first` up to `last`, until they reach `max_bytes`. Fails with `NotFound` if the first one
    /// is deleted.
    pub(crate) fn entries(&self, first: u64, last: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        decode(first, self.log.read(first, last + 1, max_bytes)?)
    }

    /// Like [`Self::entries`], but reads the entries at `indexes`, which must ascend. Returns at least the first entry.
    pub(crate) fn entries_at(&self, indexes: &[u64], max_bytes: usize) -> io::Result<Vec<Entry>> {
        decode(indexes[0], self.log.read_listed(indexes, max_bytes)?)
    }

    pub(crate) fn entry(&self, log_index: u64) -> io::Result<Entry> {
        Ok(self.entries(log_index, log_index, 1)?.swap_remove(0))
    }

    /// Returns the live records of a chunk, including delayed ones.
    pub(crate) fn live_records_in_chunk(&self, place: ChunkPlace) -> io::Result<Vec<Copied>> {
        let mut records = self.read_chunk_records(place)?;
        let state = self.state.read();
        records.retain(|copied| state.is_live(copied));
        Ok(records)
    }

    /// Returns the records in a chunk, which is a log entry of records copied from older entries. Leaves out records
    /// without an offset. Includes records that were deleted after they were copied.
    pub(super) fn messages_in_chunk(&self, place: ChunkPlace) -> io::Result<Vec<Committed>> {
        Ok(self
            .read_chunk_records(place)?
            .into_iter()
            .filter_map(Committed::from_copy)
            .collect())
    }

    fn read_chunk_records(&self, place: ChunkPlace) -> io::Result<Vec<Copied>> {
        match Change::decode(&self.entry(place.entry)?).map_err(invalid_data_error)? {
            Change::Upkeep(Upkeep::Chunk(chunk)) => Ok(chunk.records),
            _ => Err(invalid_data_error(format!(
                "log entry {} is not a chunk",
                place.entry
            ))),
        }
    }

    /// Looks up the data from which the record offsets of the log entry `log_index` are computed. The entry must be
    /// applied. Also returns the state, still locked.
    ///
    /// `contents` caches an index file. It is filled if it is `None` and the lookup needs the file.
    pub(crate) fn entry_note(
        &self,
        log_index: u64,
        contents: &mut Option<SegmentContents>,
    ) -> io::Result<(RwLockReadGuard<'_, State>, EntryNote)> {
        // Look up the entry in the index. If that needs an index file, release the state's lock to read the file. Then
        // repeat the lookup, because the state may have changed meanwhile.
        let (state, note) = loop {
            let state = self.state.read();
            if log_index < state.index.first_index() {
                return Err(entry_deleted_error(log_index));
            }
            match (state.entry_note(log_index), &*contents) {
                (EntryNoteLookup::IndexSegment(segment), None) => {
                    drop(state);
                    *contents = Some(self.index.contents_of(segment)?);
                }
                (EntryNoteLookup::IndexSegment(_), Some(contents)) => {
                    break (state, contents.tables.entry_note(log_index));
                }
                (EntryNoteLookup::Here(note), _) => break (state, Some(note)),
                (EntryNoteLookup::Beyond { .. }, _) => break (state, None),
            }
        };
        let note =
            note.ok_or_else(|| invalid_data_error(format!("the index lacks log entry {log_index}")))?;
        Ok((state, note))
    }

    /// Returns the records of `entry` that are still needed, including delayed ones. Returns none if `entry` holds only
    /// copies from older entries.
    ///
    /// The entry must already be applied. Fails with `NotFound` if it has been deleted since.
    pub(crate) fn live_records_in_entry(&self, entry: &Entry) -> io::Result<Vec<Copied>> {
        let Change::Records(batch) = Change::decode(entry).map_err(invalid_data_error)? else {
            return Ok(Vec::new());
        };
        let log_index = entry.log_id.index;
        let mut contents = None;
        let (state, note) = self.entry_note(log_index, &mut contents)?;
        let (mut lamport, mut next_offsets, mut live) = (note.lamport_before, BTreeMap::new(), Vec::new());
        for (ordinal, record) in (0_u32..).zip(batch.records) {
            let origin = Origin { log_index, ordinal };
            let mut copied = Copied {
                origin,
                term: entry.log_id.term,
                offset: 0,
                record,
            };
            if note.rejected.binary_search(&ordinal).is_err() {
                lamport = next_lamport(lamport, copied.record.lamport);
                let next = next_offsets.entry(copied.record.topic.clone());
                let next =
                    next.or_insert_with_key(|topic| state.base_offset(topic, log_index, contents.as_ref()));
                let Some(next) = next else { continue };
                (copied.offset, copied.record.lamport) = (*next, lamport);
                *next += 1;
            }
            if state.is_live(&copied) {
                live.push(copied);
            }
        }
        Ok(live)
    }
}

fn decode(first: u64, read: Vec<StoredEntry>) -> io::Result<Vec<Entry>> {
    if read.first().is_none_or(|entry| entry.index != first) {
        return Err(entry_deleted_error(first));
    }
    read.into_iter()
        .map(|stored| Entry::decode_stored(stored.bytes).map_err(invalid_data_error))
        .collect()
}

pub(crate) fn entry_deleted_error(log_index: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("log entry {log_index} is deleted"),
    )
}

pub(crate) fn invalid_data_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
