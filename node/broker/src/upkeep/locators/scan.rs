//! Makes the locator of a range of log entries, by reading them. The entries must be applied and flushed, and lie in one
//! index segment. Blocks on disk I/O.

use std::{collections::BTreeMap, io, ops::Range};

use bytes::Bytes;
use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::LogId,
    record::{Skimmed, Undecoded},
    upkeep::{CopyPlace, Upkeep},
};
use wiber_state::{PlacedRecords, SegmentContents, Topic, mutant, next_lamport};
use wiber_storage::{FramePosition, StoredEntry};

use crate::{
    index::{ChatRows, Coverage, Locator, Row, Spot, TopicKey},
    read::live::{LiveReader, entry_deleted_error, invalid_data_error},
};

/// A topic is *dense* once a scan has found this many of its records, if they are at least 1/`DENSE_SHARE` of the scanned
/// bytes. Its readers load whole entries, which wastes little, so its records share rows.
/// Fewer records are enough if they are large, because their checksums would take long.
fn dense_records(encoded_bytes: u64) -> usize {
    if mutant::has_tiny_steps() {
        4
    } else if encoded_bytes < 512 << 10 {
        1_024
    } else {
        32
    }
}
const DENSE_SHARE: u64 = 64;
const READ_BYTES: usize = 1 << 20;

/// The rows of one topic that a scan has made so far.
struct TopicDraft {
    key: TopicKey,
    rows: Vec<Row>,
    encoded_bytes: u64,
    is_dense: bool,
    /// Whether the topic has untracked records. The state knows the sizes of all others.
    needs_sizes: bool,
}

/// A topic of the entry that is being scanned.
#[derive(Clone, Copy)]
struct EntryTopic {
    /// The position in [`Scan::drafts`].
    draft: usize,
    created_index: u64,
    base_offset: u64,
    next_offset: u64,
}

/// The batch of one log entry.
struct EntryBatch {
    place: FramePosition,
    batch: Skimmed,
    /// Where the batch begins in its entry.
    start: usize,
}

/// What the log does not store with a record.
#[derive(Clone, Copy)]
struct Numbering {
    offset: u64,
    base_offset: u64,
    origin: LogId,
    lamport: u64,
}

struct Scan<'a> {
    reader: &'a LiveReader,
    /// `None` until the index segment is sealed.
    contents: Option<SegmentContents>,
    topics: BTreeMap<TopicKey, usize>,
    drafts: Vec<TopicDraft>,
    chat_rows: ChatRows,
    /// The name of the node that received the previous record.
    node: Bytes,
    log_bytes: u64,
    has_copies: bool,
}

/// Makes a locator of the first of `entries`, about `max_bytes` of them. Stops before an entry that cannot be read, and
/// fails if that is the first one. The error is `NotFound` if the entry has been deleted.
pub(crate) fn locate(reader: &LiveReader, entries: Range<u64>, max_bytes: u64) -> io::Result<Locator> {
    let mut scan = Scan {
        reader,
        contents: None,
        topics: BTreeMap::new(),
        drafts: Vec::new(),
        chat_rows: ChatRows::default(),
        node: Bytes::new(),
        log_bytes: 0,
        has_copies: false,
    };
    let mut last = scan.add_entries(read(reader, entries.clone())?)?;
    while last.index + 1 < entries.end
        && scan.log_bytes < max_bytes
        // The next scan begins with the unreadable entry, and reports the error.
        && let Ok(stored) = read(reader, last.index + 1..entries.end)
    {
        last = scan.add_entries(stored)?;
    }
    let applied = reader.state.read().applied;
    let coverage = Coverage {
        first_index: entries.start,
        last_index: last.index,
        last_position: last.position,
        log_hash: reader.log.hash_at(last)?,
        applied: applied.ok_or_else(|| entry_deleted_error(last.index))?,
        log_bytes: scan.log_bytes,
        has_copies: scan.has_copies,
    };
    let topics = scan.topics.into_iter().map(|(key, draft)| {
        let mut rows = std::mem::take(&mut scan.drafts[draft].rows);
        rows.sort_by_key(|row| (row.placed.offsets.end, row.placed.address));
        (key, rows)
    });
    Ok(scan.chat_rows.into_locator(&coverage, topics))
}

/// Reads at least the first of `entries`, even if a later one is damaged.
fn read(reader: &LiveReader, entries: Range<u64>) -> io::Result<Vec<(FramePosition, StoredEntry)>> {
    let stored = (reader.log.read(entries.start, entries.end, READ_BYTES))
        .or_else(|_| reader.log.read(entries.start, entries.start + 1, 0))?;
    if stored.first().is_none_or(|first| first.index != entries.start) {
        return Err(entry_deleted_error(entries.start));
    }
    Ok(reader.log.places_of(&stored)?.into_iter().zip(stored).collect())
}

impl TopicDraft {
    fn add(&mut self, row: Row) {
        if !(self.is_dense && self.rows.last_mut().is_some_and(|last| last.try_join(&row))) {
            self.rows.push(row);
        }
    }

    fn make_dense(&mut self) {
        self.is_dense = true;
        for row in std::mem::take(&mut self.rows) {
            self.add(Row { spot: None, ..row });
        }
    }
}

impl Scan<'_> {
    /// Returns the place of the last entry.
    fn add_entries(&mut self, entries: Vec<(FramePosition, StoredEntry)>) -> io::Result<FramePosition> {
        let mut last = FramePosition::default();
        for (place, stored) in entries {
            self.log_bytes += stored.bytes.len() as u64;
            self.add_entry(
                &Entry::decode_stored(stored.bytes).map_err(invalid_data_error)?,
                place,
            )?;
            last = place;
        }
        Ok(last)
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
            None => self.add_originals(&placed, &records, entry.log_id),
        }
    }

    fn entry_topic(&mut self, name: &str, topic: &Topic, base_offset: u64) -> EntryTopic {
        let draft = self.topics.entry(TopicKey::new(name, topic.created_index));
        let draft = *draft.or_insert_with_key(|key| {
            self.drafts.push(TopicDraft {
                key: key.clone(),
                rows: Vec::with_capacity(1),
                encoded_bytes: 0,
                // A queue loads whole entries for its deliveries.
                is_dense: topic.deletes_done(),
                needs_sizes: false,
            });
            self.drafts.len() - 1
        });
        self.drafts[draft].needs_sizes = topic.has_spans();
        EntryTopic {
            draft,
            created_index: topic.created_index,
            base_offset,
            next_offset: base_offset,
        }
    }

    fn add_copies(
        &mut self,
        placed: &EntryBatch,
        records: &[Undecoded],
        copies: &[CopyPlace],
    ) -> io::Result<()> {
        // Skip a chunk that `apply` has refused as outdated, or that a later one has replaced.
        let chunk_of = |copy: &CopyPlace| {
            self.reader
                .state
                .read()
                .upkeep
                .chunks
                .chunk_covering(copy.origin.log_index)
        };
        if copies
            .first()
            .and_then(chunk_of)
            .is_none_or(|chunk| chunk.entry != placed.place.index)
        {
            return Ok(());
        }
        self.has_copies = true;
        let mut topics = vec![None; placed.batch.names().len()];
        for (record, copy) in records.iter().zip(copies).filter(|(_, copy)| copy.offset > 0) {
            let topic = *topics[record.topic].get_or_insert_with(|| {
                let name = &placed.batch.names()[record.topic];
                let state = self.reader.state.read();
                Some(self.entry_topic(name, state.topics.get(name)?, 0))
            });
            if let Some(topic) = topic.filter(|topic| topic.created_index <= copy.origin.log_index) {
                let numbering = Numbering {
                    offset: copy.offset,
                    base_offset: copy.offset,
                    origin: LogId {
                        term: copy.term,
                        index: copy.origin.log_index,
                    },
                    lamport: record.lamport,
                };
                self.add(placed, record, topic.draft, numbering)?;
            }
        }
        Ok(())
    }

    /// Adds newly published records. Computes their offsets and Lamport times in the same way as `apply`.
    fn add_originals(&mut self, placed: &EntryBatch, records: &[Undecoded], origin: LogId) -> io::Result<()> {
        let (state, note) = self.reader.entry_note(origin.index, &mut self.contents)?;
        let mut accepted = (0_u32..).zip(records).collect::<Vec<_>>();
        accepted.retain(|(ordinal, _)| note.rejected.binary_search(ordinal).is_err());
        let mut topics = vec![None; placed.batch.names().len()];
        for (_, record) in &accepted {
            topics[record.topic].get_or_insert_with(|| {
                let name = &placed.batch.names()[record.topic];
                let topic = state.topics.get(name)?;
                let base_offset = topic.base_offset(name, origin.index, self.contents.as_ref())?;
                Some(self.entry_topic(name, topic, base_offset))
            });
        }
        drop(state);
        let mut lamport = note.lamport_before;
        for (_, record) in accepted {
            lamport = next_lamport(lamport, record.lamport);
            if let Some(Some(topic)) = &mut topics[record.topic] {
                let numbering = Numbering {
                    offset: topic.next_offset,
                    base_offset: topic.base_offset,
                    origin,
                    lamport,
                };
                self.add(placed, record, topic.draft, numbering)?;
                topic.next_offset += 1;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        placed: &EntryBatch,
        record: &Undecoded,
        draft: usize,
        numbering: Numbering,
    ) -> io::Result<()> {
        let (batch, draft) = (&placed.batch, &mut self.drafts[draft]);
        draft.encoded_bytes += record.bytes.len() as u64;
        if !draft.is_dense
            && draft.rows.len() >= dense_records(draft.encoded_bytes)
            && draft.encoded_bytes * DENSE_SHARE >= self.log_bytes
        {
            draft.make_dense();
        }
        let spot = (!draft.is_dense).then(|| {
            let node = batch.names()[record.node].as_bytes();
            if self.node != node {
                self.node = Bytes::copy_from_slice(node);
            }
            Spot {
                position: placed.place.position,
                bytes: placed.start + record.bytes.start..placed.start + record.bytes.end,
                checksum: crc32c::crc32c(&batch.bytes()[record.bytes.clone()]),
                lamport_gain: numbering.lamport.wrapping_sub(record.lamport),
                term: numbering.origin.term,
                node: self.node.clone(),
            }
        });
        let bytes = if record.may_concern_chat {
            let decoded = batch.record(record.bytes.start).map_err(invalid_data_error)?;
            self.chat_rows
                .add(&draft.key, &decoded, numbering.offset, placed.place.index);
            Some(Ok(decoded.stored_bytes()))
        } else {
            (draft.needs_sizes).then(|| batch.stored_bytes(record))
        };
        draft.add(Row {
            placed: PlacedRecords {
                offsets: numbering.offset..numbering.offset + 1,
                count: 1,
                bytes: bytes.transpose().map_err(invalid_data_error)?.unwrap_or(0) as u64,
                address: numbering.origin.index,
                entry: placed.place.index,
            },
            base_offset: numbering.base_offset,
            time_ms: record.corrected_us / 1_000,
            spot,
        });
        Ok(())
    }
}
