//! The payload of [`crate::entry::EntryKind::Upkeep`]: the leader's decisions about limits, retention and cleaning.
//! These entries need log format 2.
//!
//! ```text
//! upkeep = step: u8 · by step:
//!          limits, format 3
//!                          topics: varint · tracked_records: varint · delayed_records: varint
//!          later format    format: u8 · limits
//!          policy          max_age_ms: option · max_bytes: option · max_message_bytes: varint
//!          max ended jobs  count: varint
//!          gap             gap_ms: varint
//!          expire, cut     last_index: varint
//!          erase, seal, cancel erase, free done, forget deleted
//!                          nothing
//!          compact         count: varint · { topic: bytes }*
//!          split           count: varint · { topic: bytes · created_index: varint · count: varint · { part }* }*
//!          chunk           first_index: varint · last_index: varint · count: varint · { place }* · batch
//! part   = first: varint · count: varint · bytes: varint · clock_ms: varint · address: varint
//! place  = log_index - first_index: varint · ordinal: varint · term: varint · offset: varint
//! ```
//! In the batch of a chunk, each record has its final Lamport time.

use std::{ffi::OsString, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};

pub use crate::chat::op::HISTORY_FORMAT;
use crate::{
    chat::op::OffsetRuns,
    codec::{Compact, DecodeError, Reader, Wire},
    entry::{Entry, EntryKind},
    put,
    record::{Batch, MAX_BODY_BYTES, Origin, Record, Skimmed},
};

const TAG_LIMITS: u8 = 0;
const TAG_EXPIRE: u8 = 1;
const TAG_CHUNK: u8 = 2;
const TAG_CUT: u8 = 3;
const TAG_FORMAT_3: u8 = 4;
const TAG_ERASE: u8 = 5;
const TAG_LATER_FORMAT: u8 = 6;
const TAG_POLICY: u8 = 12;
const TAG_SEAL: u8 = 16;
const TAG_CANCEL_ERASE: u8 = 17;
const TAG_FREE_DONE: u8 = 18;
const TAG_MAX_ENDED_JOBS: u8 = 19;
const TAG_GAP: u8 = 20;
const TAG_COMPACT: u8 = 21;
const TAG_SPLIT: u8 = 22;
const TAG_FORGET_DELETED: u8 = 23;
const TAG_DELETE_ORPHANS: u8 = 24;

/// The default of `limits.max_ended_jobs`.
pub const DEFAULT_MAX_ENDED_JOBS: u64 = 5_000_000;

/// The log format of new clusters.
pub const NEWEST_LOG_FORMAT: u32 = 8;
/// The log format of the previous release. Logs in older formats are replayed, and switched before anything is served.
pub const OLDEST_SERVED_FORMAT: u32 = 8;
const _: () = assert!(
    crate::settings::newest_format() <= NEWEST_LOG_FORMAT,
    "a setting has a newer log format: raise `NEWEST_LOG_FORMAT`"
);
/// The environment variable that caps a node's log format. The cluster cannot switch to a newer format while the cap is
/// set.
pub const PIN_VARIABLE: &str = "WIBER_MAX_LOG_FORMAT";

/// The error for a value of [`PIN_VARIABLE`] that this version cannot keep to.
#[derive(Debug, thiserror::Error)]
pub enum BadPin {
    #[error("{PIN_VARIABLE} must be the number of a log format, such as {OLDEST_SERVED_FORMAT}, not `{0}`")]
    NoFormat(String),
    #[error(
        "{PIN_VARIABLE} is {0}, but this version switches every cluster to log format {OLDEST_SERVED_FORMAT}, which \
         cannot be undone: take a backup with the old programs, and then remove the variable"
    )]
    TooOld(u32),
}

/// Parses the value of [`PIN_VARIABLE`]. An empty value pins nothing.
pub fn parse_pin(value: Option<OsString>) -> Result<Option<u32>, BadPin> {
    let text = value.unwrap_or_default().to_string_lossy().into_owned();
    match text.parse() {
        Ok(format @ OLDEST_SERVED_FORMAT..) => Ok(Some(format)),
        Ok(format @ 1..) => Err(BadPin::TooOld(format)),
        _ if text.is_empty() => Ok(None),
        _ => Err(BadPin::NoFormat(text)),
    }
}

/// The limits of a cluster. They are in the log, so that nodes of all versions refuse the same records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterLimits {
    pub topics: u64,
    /// Maximum number of stored records across all topics that use keys or a time to live. Each of these records costs
    /// memory.
    pub tracked_records: u64,
    pub delayed_records: u64,
}

/// The cluster's `retention` and `limits.max_message` settings. `apply` only asks whether there is any retention.
///
/// The log stores them for two cases: after a restore, and while the nodes cannot compare their configuration files.
/// The stored settings then stay in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Here and in the next field, `None` means no limit.
    pub max_age_ms: Option<u64>,
    pub max_bytes: Option<u64>,
    pub max_message_bytes: u64,
}

/// A decision of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// Sets the limits. The first such entry switches the log to format 2.
    Limits(ClusterLimits),
    /// Sets the limits, and switches the log to this format, which is at least 3.
    Format(u32, ClusterLimits),
    /// Sets the policy. Needs format 4.
    Policy(Policy),
    /// Sets `limits.max_ended_jobs`. Needs format 5.
    MaxEndedJobs(u64),
    /// Shortens every time-to-live and every delay by this many milliseconds. A restore appends this entry, to account
    /// for the time since the backup. Needs log format 5.
    Gap(u64),
    /// Applies the cluster's retention to the topics that have no settings of their own. Deletes their records that
    /// were first written at or before `last_index`, which is the end of an index segment.
    Expire {
        last_index: u64,
    },
    Chunk(Chunk),
    /// Ends an index segment and starts a new log file. Log cleaning then deletes the log up to this entry, no matter
    /// how many live records it must copy first. Needs format 3.
    Erase,
    /// Ends the cleaning that an [`Self::Erase`] has asked for. Needs format 4.
    CancelErase,
    /// Ends an index segment and a file of the log, so that a later [`Self::Cut`] can free everything up to here. Needs
    /// format 4.
    Seal,
    /// Deletes the done jobs that topics keep for `keep_done_ms`, because a disk is nearly full. Needs format 4.
    FreeDone,
    /// Deletes the log up to this entry, which is the end of an index segment. All live records of the deleted part
    /// have been copied to later chunks.
    Cut {
        last_index: u64,
    },
    /// Makes these topics from before format 8 forget where their records lie, and merges their spans. Needs format 8.
    Compact(Vec<Arc<str>>),
    /// Splits merged spans, so that limits can delete their records one part at a time. Needs format 8.
    Split(Vec<SpanSplit>),
    /// Forgets the topics that are deleted by now, because a member is short of memory. Needs format 8.
    ForgetDeleted,
    /// Deletes the edits and reactions of messages that are gone. Needs format 8.
    DeleteOrphans(Vec<OrphanStep>),
}

/// One step of deleting a topic's *orphans*: the edits and reactions whose targets are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanStep {
    pub topic: Arc<str>,
    /// The log entry that created the topic.
    pub created_index: u64,
    /// The log entry that began the round of this step.
    pub round: u64,
    pub offsets: OffsetRuns,
    /// After this step, the round has no orphan left whose target is below this offset.
    pub done_below: u64,
}

/// How to split the oldest span of a topic. A span describes records with consecutive offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanSplit {
    pub topic: Arc<str>,
    /// The log entry that created the topic.
    pub created_index: u64,
    /// The span's first parts, without gaps. Any rest stays merged.
    pub parts: Vec<SpanPart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanPart {
    pub first: u64,
    pub count: u32,
    pub bytes: u32,
    /// When the last record was stored, by the topic's clock.
    pub clock_ms: u64,
    /// The log entry to which the last record was first written.
    pub address: u64,
}

/// Copies of all live records that were first written to the log entries `first_index..=last_index`, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub first_index: u64,
    pub last_index: u64,
    pub records: Vec<Copied>,
}

/// A record in a [`Chunk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    pub origin: Origin,
    /// The term of the log entry in `origin`.
    pub term: u64,
    /// The offset, or 0 for a delayed record.
    pub offset: u64,
    /// The record. If `offset` is set, `record.lamport` is the record's final Lamport time.
    pub record: Record,
}

impl Default for ClusterLimits {
    fn default() -> Self {
        Self {
            topics: 2_000_000,
            tracked_records: 20_000_000,
            delayed_records: 1_000_000,
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            max_age_ms: None,
            max_bytes: None,
            max_message_bytes: MAX_BODY_BYTES as u64,
        }
    }
}

impl Policy {
    pub fn has_retention(&self) -> bool {
        self.max_age_ms.or(self.max_bytes).is_some()
    }
}

impl ClusterLimits {
    /// The limits of a log in format 1.
    pub const FORMAT_1: Self = Self {
        topics: 10_000,
        tracked_records: 0,
        delayed_records: 0,
    };
}

crate::wire! { Compact: struct ClusterLimits { topics, tracked_records, delayed_records } }
crate::wire! { Compact: struct Policy { max_age_ms, max_bytes, max_message_bytes } }
crate::wire! { Compact:
    struct OrphanStep { topic, created_index, round, offsets, done_below }
    struct SpanSplit { topic, created_index, parts }
    struct SpanPart { first, count, bytes, clock_ms, address }
}

impl Upkeep {
    /// Returns whether a log in this format can store [`Self::Gap`].
    pub fn can_store_gap(format: u32) -> bool {
        format >= crate::restore::RESTORE_FORMAT
    }

    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Limits(limits) => put!(&mut out, TAG_LIMITS, limits),
            Self::Format(3, limits) => put!(&mut out, TAG_FORMAT_3, limits),
            Self::Format(later, limits) => put!(&mut out, TAG_LATER_FORMAT, later, limits),
            Self::Policy(policy) => put!(&mut out, TAG_POLICY, policy),
            Self::Expire { last_index } => put!(&mut out, TAG_EXPIRE, last_index),
            Self::MaxEndedJobs(count) => put!(&mut out, TAG_MAX_ENDED_JOBS, count),
            Self::Gap(ms) => put!(&mut out, TAG_GAP, ms),
            Self::Erase => out.put_u8(TAG_ERASE),
            Self::CancelErase => out.put_u8(TAG_CANCEL_ERASE),
            Self::FreeDone => out.put_u8(TAG_FREE_DONE),
            Self::Seal => out.put_u8(TAG_SEAL),
            Self::Chunk(chunk) => {
                out.put_u8(TAG_CHUNK);
                chunk.put(&mut out);
            }
            Self::Cut { last_index } => put!(&mut out, TAG_CUT, last_index),
            Self::Compact(topics) => put!(&mut out, TAG_COMPACT, topics),
            Self::Split(splits) => put!(&mut out, TAG_SPLIT, splits),
            Self::ForgetDeleted => out.put_u8(TAG_FORGET_DELETED),
            Self::DeleteOrphans(steps) => put!(&mut out, TAG_DELETE_ORPHANS, steps),
        }
        out.freeze()
    }

    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let step = match reader.u8("upkeep step")? {
            TAG_LIMITS => Self::Limits(reader.get("limits")?),
            TAG_FORMAT_3 => Self::Format(3, reader.get("limits")?),
            TAG_LATER_FORMAT => Self::Format(read_format(&mut reader)?, reader.get("limits")?),
            TAG_POLICY => Self::Policy(reader.get("policy")?),
            TAG_EXPIRE => Self::Expire {
                last_index: reader.varint("expiry index")?,
            },
            TAG_CHUNK => return Chunk::read(reader).map(Self::Chunk),
            TAG_MAX_ENDED_JOBS => Self::MaxEndedJobs(reader.varint("limit of ended jobs")?),
            TAG_ERASE => Self::Erase,
            TAG_CANCEL_ERASE => Self::CancelErase,
            TAG_SEAL => Self::Seal,
            TAG_GAP => Self::Gap(reader.varint("gap")?),
            TAG_FREE_DONE => Self::FreeDone,
            TAG_COMPACT => Self::Compact(reader.get("topics")?),
            TAG_SPLIT => Self::Split(reader.get("splits")?),
            TAG_FORGET_DELETED => Self::ForgetDeleted,
            TAG_DELETE_ORPHANS => Self::DeleteOrphans(reader.get("orphans")?),
            TAG_CUT => Self::Cut {
                last_index: reader.varint("cut index")?,
            },
            other => return Err(DecodeError::unknown("upkeep step", other)),
        };
        reader.finish("upkeep")?;
        Ok(step)
    }

    /// Returns the oldest log format that can store this encoded upkeep entry.
    pub fn log_format(payload: &[u8]) -> u32 {
        match payload {
            [TAG_LATER_FORMAT, format, ..] => NEWEST_LOG_FORMAT.min((*format).into()),
            [
                TAG_COMPACT | TAG_SPLIT | TAG_FORGET_DELETED | TAG_DELETE_ORPHANS,
                ..,
            ] => HISTORY_FORMAT,
            [TAG_MAX_ENDED_JOBS | TAG_GAP, ..] => 5,
            [TAG_POLICY | TAG_SEAL | TAG_CANCEL_ERASE, ..] => 4,
            [TAG_FORMAT_3 | TAG_ERASE, ..] => 3,
            _ => 2,
        }
    }

    pub fn is_erase(payload: &[u8]) -> bool {
        payload == [TAG_ERASE]
    }

    pub fn is_seal(payload: &[u8]) -> bool {
        payload == [TAG_SEAL]
    }

    /// Returns whether the payload of an upkeep entry is a [`Chunk`], without decoding it.
    pub fn is_chunk(payload: &[u8]) -> bool {
        payload.first() == Some(&TAG_CHUNK)
    }
}

/// Reads a log format number, which must be 4 or higher. Fails if this program does not know the format.
pub fn read_format(reader: &mut Reader) -> Result<u32, DecodeError> {
    match reader.u8("log format")?.into() {
        format @ 4..=NEWEST_LOG_FORMAT => Ok(format),
        other => Err(DecodeError::unknown("log format", other)),
    }
}

impl Chunk {
    fn put(self, out: &mut BytesMut) {
        put!(out, self.first_index, self.last_index, self.records.len() as u64);
        for copied in &self.records {
            let mut origin = copied.origin;
            origin.log_index = origin.log_index.wrapping_sub(self.first_index);
            put!(out, origin, copied.term, copied.offset);
        }
        let records = self.records.into_iter().map(|copied| copied.record).collect();
        out.put_slice(&Batch { clock_ms: 0, records }.encode());
    }

    fn read(mut reader: Reader) -> Result<Self, DecodeError> {
        let (first_index, last_index, places) = read_places(&mut reader)?;
        let records = Batch::decode(reader.rest())?.records;
        check_count(&places, records.len())?;
        Ok(Self {
            first_index,
            last_index,
            records: places
                .iter()
                .zip(records)
                .map(|(place, record)| place.with_record(record))
                .collect(),
        })
    }
}

/// Where a copied record came from: a [`Copied`] without the decoded record.
pub struct CopyPlace {
    pub origin: Origin,
    pub term: u64,
    pub offset: u64,
    position: usize,
}

impl CopyPlace {
    /// Splits a log entry with copied records into two parts: a list of each record's origin, term and offset; and the
    /// encoded records.
    pub fn of_chunk(entry: &Entry) -> Result<(Vec<Self>, Bytes), DecodeError> {
        let mut reader = Reader::new(entry.payload());
        if entry.kind != EntryKind::Upkeep || reader.u8("upkeep step")? != TAG_CHUNK {
            return Err(DecodeError::unknown("log index of a chunk", entry.log_id.index));
        }
        let (.., places) = read_places(&mut reader)?;
        Ok((places, reader.rest()))
    }

    fn with_record(&self, record: Record) -> Copied {
        Copied {
            origin: self.origin,
            term: self.term,
            offset: self.offset,
            record,
        }
    }
}

/// Reads the origin, term and offset of each record copied into a chunk. Also returns the first and the last log index
/// of the chunk.
fn read_places(reader: &mut Reader) -> Result<(u64, u64, Vec<CopyPlace>), DecodeError> {
    let first_index = reader.varint("chunk start")?;
    let last_index = reader.varint("chunk end")?;
    let places = reader.list("chunk records", |reader| {
        let mut origin = Origin::read(reader, "origin")?;
        origin.log_index = origin.log_index.wrapping_add(first_index);
        Ok(CopyPlace {
            origin,
            term: reader.varint("origin term")?,
            offset: reader.varint("copied offset")?,
            position: 0,
        })
    })?;
    Ok((first_index, last_index, places))
}

fn check_count(places: &[CopyPlace], records: usize) -> Result<(), DecodeError> {
    if places.len() == records {
        Ok(())
    } else {
        Err(DecodeError::unknown("number of chunk records", records as u64))
    }
}

/// The records of one topic in a [`Chunk`]. Each is decoded only when it is needed.
pub struct SkimmedChunk {
    batch: Skimmed,
    /// Sorted by offset.
    places: Vec<CopyPlace>,
}

impl SkimmedChunk {
    pub fn new(entry: &Entry, topic: &str) -> Result<Self, DecodeError> {
        let (places, batch) = CopyPlace::of_chunk(entry)?;
        let mut positions = Vec::with_capacity(places.len());
        let batch = Skimmed::new(batch, topic, |_, bytes| {
            positions.push(bytes.map(|bytes| bytes.start));
        })?;
        check_count(&places, positions.len())?;
        let of_topic = |(place, position): (_, Option<usize>)| {
            Some(CopyPlace {
                position: position?,
                ..place
            })
        };
        let mut places: Vec<_> = places.into_iter().zip(positions).filter_map(of_topic).collect();
        places.sort_by_key(|place| place.offset);
        Ok(Self { batch, places })
    }

    /// Returns the places of the records with this `offset` or a higher one.
    pub fn places_from(&self, offset: u64) -> &[CopyPlace] {
        &self.places[self.places.partition_point(|place| place.offset < offset)..]
    }

    /// See [`Skimmed::detach`].
    pub fn detach(&mut self) -> usize {
        self.places.shrink_to_fit();
        self.batch.detach() + size_of_val(&self.places[..])
    }

    pub fn record(&self, place: &CopyPlace) -> Result<Copied, DecodeError> {
        self.batch
            .record(place.position)
            .map(|record| place.with_record(record))
    }
}
