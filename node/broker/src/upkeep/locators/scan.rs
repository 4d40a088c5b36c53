//! Builds a *locator*: an index of where each topic's records are in a range of log entries. The entries must be
//! applied and flushed. Works step by step, with blocking disk I/O.

use std::{collections::HashMap, io, ops::RangeInclusive};

use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::LogId,
    record::{Skimmed, Undecoded},
    upkeep::{CopyPlace, Upkeep},
};
use wiber_state::{State, Tables, Topic, next_lamport};
use wiber_storage::FramePosition;

use crate::{
    index::{LocatorDraft, Row, TopicHash},
    read::live::{LiveReader, entry_deleted_error, invalid_data_error},
};

/// A topic is *dense* if it has more than this many bytes in an index segment. The index of record positions (the
/// locator) leaves such topics out. Their readers load whole entries, which wastes little, because much of the data is
/// theirs.
pub(super) const DENSE_BYTES: usize = 1 << 20;
const STEP_BYTES: usize = 1 << 20;

pub(super) struct Scan {
    reader: LiveReader,
    next_index: u64,
    /// The last log index of each sealed index segment among the entries.
    segment_ends: Vec<u64>,
    /// The tables of the index segment that is being scanned. `None` until that segment is sealed.
    tables: Option<Tables>,
    draft: LocatorDraft,
    /// The number of bytes scanned so far in this segment for each topic, keyed by the topic's tag.
    topic_bytes: HashMap<u32, usize>,
    dense_tags: Vec<u32>,
}

/// The batch of one log entry.
struct EntryBatch {
    place: FramePosition,
    batch: Skimmed,
    /// Where the batch begins in its entry.
    start: usize,
}

/// Returns the topic `name`, or `None` if it is a queue. A queue loads whole log entries for its deliveries, so the
/// positions of its records need no index.
fn non_queue_topic<'a>(state: &'a State, name: &str) -> Option<&'a Topic> {
    state.topics.get(name).filter(|topic| !topic.deletes_done())
}

impl Scan {
    /// Starts a scan of `entries`, which are sealed index segments or a part of the growing one. If this function or a
    /// later step fails with `NotFound`, the entries have been deleted.
    pub(super) fn new(reader: LiveReader, entries: RangeInclusive<u64>) -> io::Result<Self> {
        let segment_ends = (reader.state.read().index.segments())
            .map(|meta| meta.last.index)
            .filter(|end| entries.contains(end))
            .collect();
        let (first, last) = entries.into_inner();
        let place = reader.log.places_of(&reader.log.read(last, last + 1, 0)?)?.pop();
        let last = place.ok_or_else(|| entry_deleted_error(last))?;
        Ok(Self {
            draft: LocatorDraft::new(first, last, reader.log.hash_at(last)?),
            reader,
            next_index: first,
            segment_ends,
            tables: None,
            topic_bytes: HashMap::new(),
            dense_tags: Vec::new(),
        })
    }

    /// Scans the next few log entries. After the last entry, saves the resulting index (the locator) and returns
    /// `None`.
    pub(super) fn step(mut self) -> io::Result<Option<Self>> {
        let end = self.draft.locator.last.index + 1;
        let stored = self.reader.log.read(self.next_index, end, STEP_BYTES)?;
        if stored.first().is_none_or(|first| first.index != self.next_index) {
            return Err(entry_deleted_error(self.next_index));
        }
        for (place, stored) in self.reader.log.places_of(&stored)?.into_iter().zip(stored) {
            self.add_entry(
                &Entry::decode_stored(stored.bytes).map_err(invalid_data_error)?,
                place,
            )?;
            if self.segment_ends.binary_search(&self.next_index).is_ok() {
                self.end_segment();
            }
            self.next_index += 1;
        }
        if self.next_index < end {
            return Ok(Some(self));
        }
        self.end_segment();
        self.reader.index.save_locator(self.draft).map(|()| None)
    }

    fn end_segment(&mut self) {
        self.dense_tags.sort_unstable();
        self.draft.end_segment(&self.dense_tags);
        self.dense_tags.clear();
        self.topic_bytes.clear();
        self.tables = None;
    }

    fn add_entry(&mut self, entry: &Entry, place: FramePosition) -> io::Result<()> {
        let (copies, bytes) = match entry.kind {
            EntryKind::Records => (None, entry.payload()),
            EntryKind::Upkeep if Upkeep::is_chunk(&entry.payload()) => {
                let (copies, bytes) = CopyPlace::of_chunk(entry).map_err(invalid_data_error)?;
                (Some(copies), bytes)
            }
            _ => return Ok(()),
        };
        let start = entry.bytes().len() - bytes.len();
        let (batch, records) = Skimmed::with_records(bytes).map_err(invalid_data_error)?;
        let placed = EntryBatch { place, batch, start };
        match copies {
            Some(copies) => self.add_copies(&placed, &records, &copies),
            None => self.add_originals(&placed, &records, entry.log_id)?,
        }
        Ok(())
    }

    fn add_copies(&mut self, placed: &EntryBatch, records: &[Undecoded], copies: &[CopyPlace]) {
        let mut topics = vec![None; placed.batch.names().len()];
        for (record, copy) in records.iter().zip(copies).filter(|(_, copy)| copy.offset > 0) {
            let topic = topics[record.topic].get_or_insert_with(|| {
                let name = &placed.batch.names()[record.topic];
                let created_index = non_queue_topic(&self.reader.state.read(), name)?.created_index;
                Some((self.draft.locator.hash(name, created_index), created_index))
            });
            let origin = LogId {
                term: copy.term,
                index: copy.origin.log_index,
            };
            if let Some((hash, _)) = topic.filter(|(_, created_index)| *created_index <= origin.index) {
                self.add(placed, record, (hash, copy.offset), (origin, record.lamport));
            }
        }
    }

    /// Adds newly published records (not copies made by log cleaning) to the index being built. Computes their offsets
    /// and Lamport times in the same way as `apply`.
    fn add_originals(&mut self, placed: &EntryBatch, records: &[Undecoded], origin: LogId) -> io::Result<()> {
        let (state, note) = self.reader.entry_note(origin.index, &mut self.tables)?;
        let mut accepted = (0_u32..).zip(records).collect::<Vec<_>>();
        accepted.retain(|(ordinal, _)| note.rejected.binary_search(ordinal).is_err());
        let mut topics = vec![None; placed.batch.names().len()];
        for (_, record) in &accepted {
            topics[record.topic].get_or_insert_with(|| {
                let name = &placed.batch.names()[record.topic];
                let topic = non_queue_topic(&state, name)?;
                let offset = topic.base_offset(origin.index, self.tables.as_ref())?;
                Some((self.draft.locator.hash(name, topic.created_index), offset))
            });
        }
        drop(state);
        let mut lamport = note.lamport_before;
        for (_, record) in accepted {
            lamport = next_lamport(lamport, record.lamport);
            if let Some(Some((hash, offset))) = &mut topics[record.topic] {
                self.add(placed, record, (*hash, *offset), (origin, lamport));
                *offset += 1;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        placed: &EntryBatch,
        record: &Undecoded,
        (topic, offset): (TopicHash, u64),
        (origin, lamport): (LogId, u64),
    ) {
        let topic_bytes = self.topic_bytes.entry(topic.tag).or_default();
        if *topic_bytes > DENSE_BYTES {
            return;
        }
        // Cap the size that is counted for a record. Otherwise one large record, such as an attachment, could push its
        // topic over `DENSE_BYTES`, which would leave the topic out of the index.
        *topic_bytes += record.bytes.len().min(DENSE_BYTES / 256);
        if *topic_bytes > DENSE_BYTES {
            self.dense_tags.push(topic.tag);
        }
        let row = Row {
            offset,
            place: placed.place,
            bytes: placed.start + record.bytes.start..placed.start + record.bytes.end,
            checksum: topic.checksum(&placed.batch.bytes()[record.bytes.clone()]),
            lamport_gain: lamport.wrapping_sub(record.lamport),
            origin,
            node: self.draft.node_number(&placed.batch.names()[record.node]),
        };
        self.draft.add(topic, &row);
    }
}
