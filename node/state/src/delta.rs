//! A *delta* holds the changes to the large parts of the state during one index segment. Saving a segment therefore
//! writes only what has changed, and adding up all deltas gives the state. A snapshot uses the same encoding, for the
//! changes since the start of the log. Below, `·` joins consecutive fields, `[x]` is optional, and `{ x }*` repeats.
//!
//! ```text
//! delta = [7 · rooms · app queues] · [5 · jobs] · [3 · schedules] · [2 · consumers · leader tasks · long ids] · expired option · count · { age }* · count · { chunk }* · count · { delayed record }* · topics bytes
//! topics = { name bytes · is_known flag · [topic] }*      sorted by name
//! ```
//!
//! The four optional parts of `delta` need log format 7, 5, 4 and 3 respectively. Each begins with a tag byte above 1, so
//! a decoder can tell it from the flag (0 or 1) that begins `expired`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire, put_bytes, put_option, put_varint, unzigzag, zigzag},
    record::Origin,
};

use super::{
    ChunkPlace, Consumer, DelayedEntry, DueTime, Key, LeaderTask, LeaderTaskName, LeaderTasks, ListedTopic,
    RetentionStep, RetentionSteps, ScheduleState, Topic, consumers,
    delayed::DelayedKey,
    ids::{LongId, LongIds},
    journal::{Changes, Journaled},
    mutant,
    topic::EncodingBaseline,
};
use crate::{
    chat::{
        app_queues::{AppQueueChanges, AppQueues},
        rooms::{RoomChanges, SavedRooms},
    },
    jobs::{JobChanges, SavedJobs},
    topics::saving::put_topic,
};

const ROOMS_TAG: u8 = 7;
const JOBS_TAG: u8 = 5;
const CONSUMERS_TAG: u8 = 2;
const SCHEDULES_TAG: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Retention has deleted the records up to this log index. `topics` does not list these deletions, so the code that
    /// loads the delta must repeat them.
    pub(super) expired: Option<u64>,
    pub(super) ages: Vec<RetentionStep>,
    pub(super) chunks: Changes<u64, ChunkPlace>,
    pub(super) delayed: Changes<DelayedKey, DelayedEntry>,
    pub(super) schedules: Changes<Arc<str>, ScheduleState>,
    pub(super) consumers: Changes<Key, Arc<Consumer>>,
    pub(super) leader_tasks: Changes<LeaderTaskName, LeaderTask>,
    pub(super) long_ids: Changes<LongId, u64>,
    pub(super) jobs: JobChanges,
    pub(super) rooms: RoomChanges,
    pub(super) app_queues: AppQueueChanges,
    pub(super) topics: Bytes,
}

wiber_protocol::wire! { Compact: struct RetentionStep { last_index, bytes, clock_ms, lamport } }

impl Delta {
    /// Returns the approximate memory use in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.topics.len()
            + self.jobs.size_bytes()
            + self.rooms.size_bytes()
            + self.app_queues.size_bytes()
            + size_of_val(&*self.chunks)
            + size_of_val(&*self.delayed)
            + size_of_val(&*self.schedules)
            + size_of_val(&*self.leader_tasks)
            + size_of_val(&*self.long_ids)
            + consumers::size_bytes(&self.consumers)
    }

    /// Returns the size of the changes to topics and rooms. A chat repeats these changes for ever, in a log without cuts.
    pub fn repeated_bytes(&self) -> u64 {
        (self.topics.len() + self.rooms.size_bytes()) as u64
    }

    /// Returns where each topic's records are in the delta's own index segment, sorted by name.
    pub fn listed_topics(&self) -> Result<Arc<[ListedTopic]>, DecodeError> {
        let mut reader = Reader::new(self.topics.clone());
        let mut listed = Vec::new();
        while reader.remaining() > 0 {
            let name: Arc<str> = reader.get("topic name")?;
            let mut topic = Topic::new(0);
            if reader.flag("topic is known")?
                && let Some(range) = topic.read_changes(&mut reader)?
            {
                listed.push(ListedTopic {
                    name,
                    range,
                    last_offset: topic.high_watermark,
                });
            }
        }
        Ok(listed.into())
    }

    /// Writes the delta for a checkpoint in this log format.
    pub fn put(&self, out: &mut BytesMut, format: u32) {
        self.put_with_consumers(out, format, &self.consumers);
    }

    /// Like [`Self::put`], but writes `consumers` instead of `self.consumers`.
    pub(super) fn put_with_consumers(
        &self,
        out: &mut BytesMut,
        format: u32,
        consumers: &Changes<Key, Arc<Consumer>>,
    ) {
        if self.rooms != RoomChanges::default() || self.app_queues != AppQueueChanges::default() {
            wiber_protocol::put!(out, ROOMS_TAG, self.rooms, self.app_queues);
        }
        if self.jobs != JobChanges::default() {
            out.put_u8(JOBS_TAG);
            self.jobs.put(out);
        }
        if !self.schedules.is_empty() && !mutant::is_broken(mutant::Mutant::SchedulesNotInCheckpoint) {
            out.put_u8(SCHEDULES_TAG);
            self.schedules.put(out);
        }
        if !(consumers.is_empty() && self.leader_tasks.is_empty() && self.long_ids.is_empty()) {
            out.put_u8(CONSUMERS_TAG);
            consumers::put_changes(out, consumers, format);
            LeaderTasks::put_changes(out, &self.leader_tasks);
            LongIds::put_changes(out, &self.long_ids);
        }
        put_option(out, self.expired);
        self.ages.put(out);
        put_varint(out, self.chunks.len() as u64);
        for (last_index, chunk) in &self.chunks {
            put_varint(out, *last_index);
            put_option(out, chunk.map(|chunk| chunk.first_index));
            put_option(out, chunk.map(|chunk| chunk.entry));
        }
        put_varint(out, self.delayed.len() as u64);
        for ((topic, id), waiting) in &self.delayed {
            put_bytes(out, topic.as_bytes());
            put_bytes(out, id.as_bytes());
            put_waiting(out, *waiting);
        }
        put_bytes(out, &self.topics);
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (mut consumers, mut leader_tasks, mut long_ids) = Default::default();
        let (mut schedules, mut first) = (Vec::new(), reader.u8("expired index")?);
        let (mut rooms, mut app_queues, mut jobs) = Default::default();
        if first == ROOMS_TAG {
            (rooms, app_queues) = reader.get("rooms")?;
            first = reader.u8("expired index")?;
        }
        if first == JOBS_TAG {
            (jobs, first) = (reader.get("jobs")?, reader.u8("expired index")?);
        }
        if first == SCHEDULES_TAG {
            (schedules, first) = (reader.get("schedules")?, reader.u8("expired index")?);
        }
        let expired = match first {
            0 => None,
            1 => Some(reader.varint("expired index")?),
            CONSUMERS_TAG => {
                consumers = consumers::read_changes(reader)?;
                leader_tasks = LeaderTasks::read_changes(reader)?;
                long_ids = LongIds::read_changes(reader)?;
                reader.option("expired index")?
            }
            other => return Err(DecodeError::unknown("expired index", other)),
        };
        Ok(Self {
            schedules,
            consumers,
            leader_tasks,
            long_ids,
            expired,
            jobs,
            rooms,
            app_queues,
            ages: reader.get("ages")?,
            chunks: reader.list("chunks", |reader| {
                let last_index = reader.varint("chunk end")?;
                let place = reader.option("chunk start")?.zip(reader.option("chunk entry")?);
                Ok((
                    last_index,
                    place.map(|(first_index, entry)| ChunkPlace {
                        first_index,
                        last_index,
                        entry,
                    }),
                ))
            })?,
            delayed: reader.list("delayed records", |reader| {
                Ok((reader.get("delayed record")?, read_waiting(reader)?))
            })?,
            topics: reader.bytes("topics")?,
        })
    }
}

fn put_waiting(out: &mut BytesMut, waiting: Option<DelayedEntry>) {
    let Some(waiting) = waiting else {
        return out.put_u8(0);
    };
    let (clock, due) = match waiting.due {
        DueTime::ClockMs(ms) => (1, ms),
        DueTime::ClusterUs(us) => (2, zigzag(us)),
    };
    out.put_u8(clock);
    put_varint(out, due);
    waiting.origin.put(out);
    put_varint(out, waiting.bytes);
    out.put_u64_le(waiting.content);
}

fn read_waiting(reader: &mut Reader) -> Result<Option<DelayedEntry>, DecodeError> {
    let due = match reader.u8("delay clock")? {
        0 => return Ok(None),
        1 => DueTime::ClockMs(reader.varint("due time")?),
        2 => DueTime::ClusterUs(unzigzag(reader.varint("due time")?)),
        other => return Err(DecodeError::unknown("delay clock", other)),
    };
    Ok(Some(DelayedEntry {
        due,
        origin: Origin::read(reader, "delayed record")?,
        bytes: reader.varint("delayed bytes")?,
        content: reader.u64("delayed content")?,
    }))
}

/// Says what the caller will build from a `DeltaSum`. This decides whether the sum keeps its topics decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SumPurpose {
    /// The caller builds a `State`, so all topics are kept decoded.
    State,
    /// The caller builds a snapshot, so the topics stay encoded and are decoded one at a time.
    #[default]
    Snapshot,
}

type NamedTopic = (Arc<str>, Box<Topic>);

/// Accumulates several deltas, each with one index segment's changes to the state.
#[derive(Default)]
pub(super) struct DeltaSum {
    pub ages: RetentionSteps,
    pub jobs: SavedJobs,
    pub rooms: SavedRooms,
    pub app_queues: AppQueues,
    pub chunks: Journaled<u64, ChunkPlace>,
    pub delayed: Journaled<DelayedKey, DelayedEntry>,
    pub schedules: Journaled<Arc<str>, ScheduleState>,
    pub leader_tasks: Journaled<LeaderTaskName, LeaderTask>,
    pub long_ids: Journaled<LongId, u64>,
    pub consumers: Journaled<Key, Arc<Consumer>>,
    /// The log is deleted up to this entry.
    pub cut: Option<u64>,
    purpose: SumPurpose,
    /// The decoded topics, by name. Used only with [`SumPurpose::State`].
    decoded: BTreeMap<Arc<str>, Box<Topic>>,
    /// One reader for each delta, with the encoded topics that are still to be read.
    readers: Vec<Reader>,
    /// A heap of `(name of the reader's next topic, index in readers)`, with one entry for each reader. It yields the
    /// smallest name first.
    next: BinaryHeap<Reverse<(String, usize)>>,
    /// Sizes of encoded topics: `merged_bytes` counts only `readers[0]`, and `unread_bytes` counts all `readers`.
    merged_bytes: usize,
    unread_bytes: usize,
}

impl DeltaSum {
    pub(super) fn new(purpose: SumPurpose) -> Self {
        Self {
            purpose,
            ..Self::default()
        }
    }

    /// Adds the next delta.
    pub(super) fn add(&mut self, delta: Delta) -> Result<(), DecodeError> {
        // Merge the earlier deltas now and then, to free the rows that later deltas have replaced.
        //
        // Merge before applying the deletions in `delta.expired`. Otherwise the merge could delete the records of a
        // topic that the same `delta` exempts from retention.
        let slack_bytes = if mutant::has_tiny_steps() { 0 } else { 4 << 20 };
        if self.readers.len() > 1 && self.unread_bytes > self.merged_bytes / 2 * 3 + slack_bytes {
            let merged = self.take_topics()?;
            self.push_reader(merged)?;
        }
        self.ages.kept.extend(&delta.ages);
        if let Some(last_index) = delta.expired {
            self.ages.expire(last_index);
        }
        self.jobs.add(delta.jobs);
        self.rooms.add(delta.rooms);
        self.app_queues.add(delta.app_queues);
        self.chunks.replay(delta.chunks);
        self.delayed.replay(delta.delayed);
        self.schedules.replay(delta.schedules);
        self.consumers.replay(delta.consumers);
        self.leader_tasks.replay(delta.leader_tasks);
        self.long_ids.replay(delta.long_ids);
        if self.purpose == SumPurpose::State {
            let mut reader = Reader::new(delta.topics);
            while reader.remaining() > 0 {
                let name: Arc<str> = reader.string("topic name")?.into();
                if reader.flag("topic is known")? {
                    let topic = self.decoded.entry(name).or_insert_with(|| Topic::new(0).into());
                    read_topic(&mut reader, topic)?;
                } else {
                    self.decoded.remove(&name);
                }
            }
            return Ok(());
        }
        // Copy the bytes, because a slice would keep the whole file in memory.
        self.push_reader(Bytes::copy_from_slice(&delta.topics))
    }

    fn push_reader(&mut self, topics: Bytes) -> Result<(), DecodeError> {
        if self.readers.is_empty() {
            (self.merged_bytes, self.unread_bytes) = (topics.len(), 0);
        }
        self.unread_bytes += topics.len();
        self.readers.push(Reader::new(topics));
        self.read_name(self.readers.len() - 1)
    }

    fn read_name(&mut self, at: usize) -> Result<(), DecodeError> {
        if self.readers[at].remaining() > 0 {
            self.next
                .push(Reverse((self.readers[at].string("topic name")?, at)));
        }
        Ok(())
    }

    /// Removes and returns the next topic in the order of names, with the changes of all deltas applied.
    pub(super) fn next_topic(&mut self) -> Result<Option<NamedTopic>, DecodeError> {
        let mut found = self.decoded.pop_first();
        let mut known: Option<Box<Topic>> = None;
        while found.is_none()
            && let Some(Reverse((name, at))) = self.next.pop()
        {
            let reader = &mut self.readers[at];
            if reader.flag("topic is known")? {
                read_topic(reader, known.get_or_insert_with(|| Topic::new(0).into()))?;
            } else {
                known = None;
            }
            self.read_name(at)?;
            if self.next.peek().is_none_or(|Reverse((next, _))| *next != name) {
                found = known.take().map(|topic| (name.into(), topic));
            }
        }
        Ok(found.map(|(name, mut topic)| {
            if let Some(last_index) = self.ages.expired_index() {
                topic.expire_up_to(last_index);
            }
            if let Some(cut) = self.cut {
                topic.drop_obsolete_locations(cut);
            }
            (name, topic)
        }))
    }

    /// Merges the topics of all deltas added so far. Returns the merged topics in the encoding of a delta's `topics`
    /// field.
    fn take_topics(&mut self) -> Result<Bytes, DecodeError> {
        // Unused capacity takes no memory, whereas growing would copy the buffer.
        let mut topics = BytesMut::with_capacity(self.unread_bytes);
        while let Some((name, topic)) = self.next_topic()? {
            put_topic(&mut topics, &name, Some(&topic), EncodingBaseline::START);
        }
        self.readers.clear();
        Ok(topics.freeze())
    }

    pub(super) fn into_delta(mut self) -> Result<Delta, DecodeError> {
        Ok(Delta {
            topics: self.take_topics()?,
            expired: self.ages.expired_index(),
            ages: self.ages.steps_for_snapshot(),
            jobs: self.jobs.all_as_changes(),
            rooms: self.rooms.all_as_changes(),
            app_queues: self.app_queues.all_as_changes(),
            chunks: self.chunks.all_as_changes(),
            delayed: self.delayed.all_as_changes(),
            schedules: self.schedules.all_as_changes(),
            leader_tasks: self.leader_tasks.all_as_changes(),
            long_ids: self.long_ids.all_as_changes(),
            consumers: self.consumers.all_as_changes(),
        })
    }
}

/// Reads the changes to one topic and applies them to `topic`. The caller has already read the name and the flag.
fn read_topic(reader: &mut Reader, topic: &mut Topic) -> Result<(), DecodeError> {
    let before = reader.remaining();
    topic.read_changes(reader)?;
    if reader.remaining() < before / 2 {
        // Copy the unread bytes and free the delta's buffer, so that a large topic is not in memory twice.
        *reader = Reader::new(Bytes::copy_from_slice(&reader.clone().rest()));
    }
    Ok(())
}
