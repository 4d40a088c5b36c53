//! The records of a log entry as a reader sees them.
//!
//! An entry does not contain the offsets and the final Lamport times of its records. The reader computes them from the
//! entry's [`EntryNote`] in the index, with the same rules as [`crate::State::apply`].

mod directory;
mod outline;

use std::sync::Arc;

pub use self::{
    directory::TopicDirectory,
    outline::{Outline, Piece, Pieces},
};
use crate::{EntryNote, Position, next_lamport};
use wiber_protocol::{
    codec::DecodeError,
    entry::{Entry, EntryKind},
    ids::LogId,
    line::RecordView,
    record::{Batch, Record},
    upkeep::Copied,
};

/// A committed record with its offset, Lamport time and log position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub record: Record,
    pub offset: u64,
    pub lamport: u64,
    pub log_id: LogId,
}

impl Committed {
    /// Converts a copy of a record, made by log cleaning. Returns `None` for a delayed record, which has no offset yet.
    pub fn from_copy(copied: Copied) -> Option<Self> {
        (copied.offset > 0).then_some(Self {
            offset: copied.offset,
            lamport: copied.record.lamport,
            log_id: LogId {
                term: copied.term,
                index: copied.origin.log_index,
            },
            record: copied.record,
        })
    }

    /// Returns the record's fields as the line protocol shows them.
    pub fn view(&self) -> RecordView<'_> {
        RecordView {
            topic: &self.record.topic,
            id: &self.record.id,
            offset: self.offset,
            ts_us: self.record.ts_us,
            corrected_us: self.record.corrected_us,
            bound_us: self.record.synchronised.then_some(self.record.error_bound_us),
            logical_time: self.lamport,
            node: &self.record.node,
            log_index: self.log_id.index,
            headers: &self.record.headers,
            body: &self.record.body,
            binary_safe: self.record.binary_safe,
            extras: self.record.extras(),
        }
    }
}

/// Returns the accepted records of `topic` in one log entry, with their offsets and Lamport times.
pub fn decode_topic_records(
    entry: &Entry,
    position: &Position,
    topic: &str,
) -> Result<Vec<Committed>, DecodeError> {
    let outline = Outline::from_entry(entry, position, topic)?;
    (position.base_offset..)
        .map_while(|offset| outline.record(offset))
        .collect()
}

/// Returns the accepted records of a log entry. The callback `offset` gets each record's topic, in order. It returns
/// the record's offset, or `None` to skip the record.
pub fn decode_accepted_records(
    entry: &Entry,
    note: &EntryNote,
    mut offset: impl FnMut(&Arc<str>) -> Option<u64>,
) -> Result<Vec<Committed>, DecodeError> {
    if entry.kind != EntryKind::Records {
        return Ok(Vec::new());
    }
    let batch = Batch::decode_some(entry.payload(), |_| true)?;
    let mut lamport = note.lamport_before;
    let mut committed = Vec::new();
    for (ordinal, record) in (0_u32..).zip(batch.records) {
        if note.rejected.binary_search(&ordinal).is_ok() {
            continue;
        }
        lamport = next_lamport(lamport, record.lamport);
        if let Some(offset) = offset(&record.topic) {
            committed.push(Committed {
                record,
                offset,
                lamport,
                log_id: entry.log_id,
            });
        }
    }
    Ok(committed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wiber_protocol::{ids::GroupId, rpc::PublishOutcome};

    use super::*;
    use crate::{Change, FoundEntries, State};

    fn assert_pieces_contain(records: &[Committed], entry: &Entry, position: &Position, topic: &str) {
        let Some(pieces) = Outline::from_entry(entry, position, topic).unwrap().pieces() else {
            return;
        };
        for record in records {
            let piece = pieces.find(record.offset).unwrap();
            let mut bytes = entry.payload()[piece.bytes.clone()].to_vec();
            let outline = pieces
                .outline(piece, bytes.clone().into(), &position.note)
                .unwrap();
            assert_eq!(outline.record(record.offset), Some(Ok(record.clone())));
            *bytes.last_mut().unwrap() ^= 1;
            assert!(pieces.outline(piece, bytes.into(), &position.note).is_none());
        }
        assert!(pieces.find(position.base_offset - 1).is_none());
        assert!(pieces.find(position.base_offset + records.len() as u64).is_none());
    }

    proptest! {
        #[test]
        fn readers_work_out_the_same_offsets_and_lamport_times_as_apply(
            batches in proptest::collection::vec(
                proptest::collection::vec(("[ab]", "[a-z]", "x|y|z{2500}", 0_u64..40), 1..16), 1..12)
        ) {
            let mut state = State::default();
            let mut entries = Vec::new();
            let mut decided = Vec::new();
            for (index, batch) in (1_u64..).zip(batches) {
                let records: Vec<Record> = batch.into_iter().map(|(topic, id, body, lamport)| Record {
                    topic: topic.into(), id, client_id: true, node: "n1".into(), ts_us: 0, corrected_us: 0, error_bound_us: 0,
                    synchronised: false, lamport, headers: Vec::new(), body: body.into(), ..Record::default()
                }).collect();
                let log_id = LogId { term: 1, index };
                let batch = Batch { clock_ms: index, records };
                let applied = state.apply(log_id, 100, &Change::Records(batch.clone()));
                for (record, outcome) in batch.records.iter().zip(applied.outcomes) {
                    if let PublishOutcome::Published { offset, lamport } = outcome {
                        decided.push(Committed { record: record.clone(), offset, lamport, log_id });
                    }
                }
                entries.push(Entry::encode(GroupId(0), log_id, EntryKind::Records, (0, false), &batch.encode()));
            }
            for topic in ["a", "b"] {
                let FoundEntries::Positions(positions) = state.find_entries(topic, 1, 1000) else { unreachable!("no segment is saved") };
                let read: Vec<Committed> = positions.iter().flat_map(|position| {
                    let at = usize::try_from(position.note.log_index).expect("a small index") - 1;
                    let records = decode_topic_records(&entries[at], position, topic).expect("the entry is whole");
                    assert_pieces_contain(&records, &entries[at], position, topic);
                    let directory = TopicDirectory::from_entry(&entries[at], &position.note).unwrap();
                    assert_eq!(directory.records([(topic, position.base_offset)]).unwrap(), records);
                    let lamports = |records: Vec<Committed>| records.iter().map(|record| record.lamport).collect::<Vec<_>>();
                    assert_eq!(
                        lamports(directory.records([("b", 1), ("a", 1)]).unwrap()),
                        lamports(decode_accepted_records(&entries[at], &position.note, |_| Some(0)).unwrap())
                    );
                    records
                }).collect();
                let expected: Vec<Committed> =
                    decided.iter().filter(|committed| *committed.record.topic == *topic).cloned().collect();
                prop_assert_eq!(read, expected);
            }
        }
    }
}
