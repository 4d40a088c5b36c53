//! A block of a recording: a snapshot and the changes after it. Jumping to a point in the recording decodes one block,
//! so the block size limits the cost of a jump.

use std::{fmt, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{IgnoredAny, SeqAccess, Visitor, value::SeqAccessDeserializer},
    ser::SerializeSeq as _,
};
use wiber_protocol::event::{RpcMessage, TraceEvent};

use super::{
    MomentKind,
    file::{BlockEntry, checksum, deflate},
    limits,
};
use crate::{invariants::InvariantsReport, live::codec::PageFrame};

/// A block of the recording is full when the JSON of its changes reaches this size. The block's snapshot is not
/// counted; with a full trace, it adds about 300 KB.
const FULL_BLOCK_BYTES: usize = 400_000;

/// One frame in a block.
#[derive(Serialize, Deserialize)]
pub(super) struct FrameLine {
    /// The snapshot or the change, without its trace events.
    pub feed: PageFrame,
    #[serde(
        serialize_with = "serialize_as_rows",
        deserialize_with = "deserialize_from_rows"
    )]
    pub trace: Vec<TraceEvent>,
    /// The results of the invariant checks. Only present with a snapshot, or if they have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<InvariantsReport>,
}

fn serialize_as_rows<S: Serializer>(events: &[TraceEvent], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(events.iter().map(Row))
}

/// Serialises a trace event as an array of its fields. This halves the text that a seek must parse. Serde reads the
/// array by position, so a new field of [`TraceEvent`] must come last and have a default.
struct Row<'a>(&'a TraceEvent);

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let TraceEvent {
            node,
            seq,
            epoch,
            lamport,
            ts_us,
            corrected_us,
            kind,
            peer,
            rpc,
            term,
            log_index,
            records,
            detail,
            topic,
            offset,
            first_index,
            record_lamports,
            ballot,
        } = self.0;
        let rpc = &rpc.as_ref().map(|RpcMessage { kind, id, leg }| (kind, id, leg));
        let mut row = serializer.serialize_seq(None)?;
        macro_rules! put {
            ($($field:ident)*) => { $(row.serialize_element($field)?;)* };
        }
        put!(node seq epoch lamport ts_us corrected_us kind peer rpc term);
        put!(log_index records detail topic offset first_index record_lamports ballot);
        row.end()
    }
}

fn deserialize_from_rows<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<TraceEvent>, D::Error> {
    let rows = Vec::<ReadRow>::deserialize(deserializer)?;
    Ok(rows.into_iter().map(|row| row.0).collect())
}

/// Deserialises a [`Row`]. Ignores extra fields at the end, because a newer gateway can add fields. The wasm build also
/// ignores the ballot.
struct ReadRow(TraceEvent);

impl<'de> Deserialize<'de> for ReadRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = ReadRow;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the fields of a trace event")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<ReadRow, A::Error> {
        let event = TraceEvent::deserialize(SeqAccessDeserializer::new(&mut fields))?;
        while fields.next_element::<IgnoredAny>()?.is_some() {}
        Ok(ReadRow(event))
    }
}

/// The information about one frame that is stored in the file's head.
#[derive(Clone, Default)]
pub(super) struct FrameSummary {
    pub at_ms: i64,
    pub moment: Option<(MomentKind, String)>,
    pub is_thinned: bool,
    pub follows_gap: bool,
}

/// The block that is being written.
#[derive(Default)]
pub(super) struct OpenBlock {
    json: Vec<u8>,
    snapshot_bytes: usize,
    pub frames: Vec<FrameSummary>,
}

impl OpenBlock {
    pub(super) fn push(&mut self, line: &FrameLine, summary: FrameSummary) {
        serde_json::to_writer(&mut self.json, line).expect("a frame has no maps");
        self.json.push(b'\n');
        if self.frames.is_empty() {
            self.snapshot_bytes = self.json.len();
        }
        self.frames.push(summary);
    }

    pub(super) fn is_full(&self) -> bool {
        self.frames.len() >= limits::MAX_BLOCK_FRAMES
            || self.json.len() >= self.snapshot_bytes + FULL_BLOCK_BYTES
    }

    pub(super) fn clear(&mut self) {
        self.json.clear();
        self.frames.clear();
    }

    pub(super) fn compress(&self) -> Block {
        let bytes: Arc<[u8]> = deflate(&self.json).into();
        Block {
            entry: BlockEntry {
                frames: self.frames.len(),
                bytes: bytes.len(),
                checksum: checksum(&bytes),
            },
            bytes,
            frames: self.frames.clone(),
        }
    }
}

/// A compressed block.
pub(super) struct Block {
    pub entry: BlockEntry,
    pub bytes: Arc<[u8]>,
    pub frames: Vec<FrameSummary>,
}

impl Block {
    pub(super) fn end_ms(&self) -> i64 {
        self.frames.last().expect("a block begins with a snapshot").at_ms
    }
}
