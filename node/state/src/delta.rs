//! The changes to the large parts of the state during one index segment. A snapshot has the same form: it is the delta
//! since the start of the log. So a checkpoint costs what changed, and the state is the sum of the deltas.
//!
//! ```text
//! delta = [2 · consumers · leader tasks · long ids] · expired option · count · { age }* · count · { chunk }* · count · { delayed record }* · topics bytes
//! topics = { name bytes · is_known flag · [topic] }*      sorted by name
//! ```
//!
//! The part in brackets needs log format 3. The byte 2 announces it, where the flag of `expired` would be.

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire, put_bytes, put_option, put_varint, unzigzag, zigzag},
    record::Origin,
};

use super::{
    Age, Ages, ChunkPlace, Consumer, Due, Key, LeaderTask, LeaderTaskName, LeaderTasks, Topic, Waiting,
    consumers,
    delayed::Name,
    ids::{LongId, LongIds},
    journal::{Changes, Journaled},
    topic::Since,
    topics::put_topic,
};

const WITH_CONSUMERS: u8 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Retention has deleted the records up to this log entry. The delta does not list the topics that this changed.
    pub(super) expired: Option<u64>,
    pub(super) ages: Vec<Age>,
    pub(super) chunks: Changes<u64, ChunkPlace>,
    pub(super) delayed: Changes<Name, Waiting>,
    pub(super) consumers: Changes<Key, Arc<Consumer>>,
    pub(super) leader_tasks: Changes<LeaderTaskName, LeaderTask>,
    pub(super) long_ids: Changes<LongId, u64>,
    pub(super) topics: Bytes,
}

wiber_protocol::wire! { Compact: struct Age { last_index, bytes, clock_ms, lamport } }

impl Delta {
    /// Returns the approximate memory use in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.topics.len()
            + size_of_val(&*self.chunks)
            + size_of_val(&*self.delayed)
            + size_of_val(&*self.leader_tasks)
            + size_of_val(&*self.long_ids)
            + consumers::size_bytes(&self.consumers)
    }

    /// Writes the delta for a checkpoint in this log format.
    pub fn put(&self, out: &mut BytesMut, format: u32) {
        if !(self.consumers.is_empty() && self.leader_tasks.is_empty() && self.long_ids.is_empty()) {
            out.put_u8(WITH_CONSUMERS);
            consumers::put_changes(out, &self.consumers, format);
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
        let expired = match reader.u8("expired index")? {
            0 => None,
            1 => Some(reader.varint("expired index")?),
            WITH_CONSUMERS => {
                consumers = consumers::read_changes(reader)?;
                leader_tasks = LeaderTasks::read_changes(reader)?;
                long_ids = LongIds::read_changes(reader)?;
                reader.option("expired index")?
            }
            other => return Err(DecodeError::unknown("expired index", other)),
        };
        Ok(Self {
            consumers,
            leader_tasks,
            long_ids,
            expired,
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

fn put_waiting(out: &mut BytesMut, waiting: Option<Waiting>) {
    let Some(waiting) = waiting else {
        return out.put_u8(0);
    };
    let (clock, due) = match waiting.due {
        Due::ClockMs(ms) => (1, ms),
        Due::ClusterUs(us) => (2, zigzag(us)),
    };
    out.put_u8(clock);
    put_varint(out, due);
    waiting.origin.put(out);
    put_varint(out, waiting.bytes);
    out.put_u64_le(waiting.content);
}

fn read_waiting(reader: &mut Reader) -> Result<Option<Waiting>, DecodeError> {
    let due = match reader.u8("delay clock")? {
        0 => return Ok(None),
        1 => Due::ClockMs(reader.varint("due time")?),
        2 => Due::ClusterUs(unzigzag(reader.varint("due time")?)),
        other => return Err(DecodeError::unknown("delay clock", other)),
    };
    Ok(Some(Waiting {
        due,
        origin: Origin::read(reader, "delayed record")?,
        bytes: reader.varint("delayed bytes")?,
        content: reader.u64("delayed content")?,
    }))
}

/// The sum of several deltas. The topics are decoded one at a time, so that a snapshot never needs all in memory.
pub(super) struct Sum {
    pub ages: Ages,
    pub chunks: Journaled<u64, ChunkPlace>,
    pub delayed: Journaled<Name, Waiting>,
    pub leader_tasks: Journaled<LeaderTaskName, LeaderTask>,
    pub long_ids: Journaled<LongId, u64>,
    pub consumers: Journaled<Key, Arc<Consumer>>,
    cut: Option<u64>,
    readers: Vec<Reader>,
    /// The name of the next topic of each delta, and the delta's position.
    next: BinaryHeap<Reverse<(String, usize)>>,
}

impl Sum {
    /// Adds up `deltas`, oldest first. The log is deleted up to the entry `cut`.
    pub(super) fn of(deltas: &[Delta], cut: Option<u64>) -> Result<Self, DecodeError> {
        let mut ages = Ages::default();
        for delta in deltas {
            ages.kept.extend(&delta.ages);
            if let Some(last_index) = delta.expired {
                ages.expire(last_index);
            }
        }
        let mut sum = Self {
            ages,
            chunks: Journaled::replay(deltas.iter().flat_map(|delta| &delta.chunks)),
            delayed: Journaled::replay(deltas.iter().flat_map(|delta| &delta.delayed)),
            consumers: Journaled::replay(deltas.iter().flat_map(|delta| &delta.consumers)),
            leader_tasks: Journaled::replay(deltas.iter().flat_map(|delta| &delta.leader_tasks)),
            long_ids: Journaled::replay(deltas.iter().flat_map(|delta| &delta.long_ids)),
            cut,
            readers: deltas
                .iter()
                .map(|delta| Reader::new(delta.topics.clone()))
                .collect(),
            next: BinaryHeap::new(),
        };
        (0..deltas.len()).try_for_each(|at| sum.read_name(at))?;
        Ok(sum)
    }

    fn read_name(&mut self, at: usize) -> Result<(), DecodeError> {
        if self.readers[at].remaining() > 0 {
            self.next
                .push(Reverse((self.readers[at].string("topic name")?, at)));
        }
        Ok(())
    }

    /// Returns the next topic by name.
    pub(super) fn next_topic(&mut self) -> Result<Option<(Arc<str>, Topic)>, DecodeError> {
        let mut known = None;
        while let Some(Reverse((name, at))) = self.next.pop() {
            let reader = &mut self.readers[at];
            let before = reader.remaining();
            if reader.flag("topic is known")? {
                known.get_or_insert_with(|| Topic::new(0)).read_changes(reader)?;
            } else {
                known = None;
            }
            if reader.remaining() < before / 2 {
                // A copy of the rest frees the delta, so that a large topic is not in memory twice.
                *reader = Reader::new(Bytes::copy_from_slice(&reader.clone().rest()));
            }
            self.read_name(at)?;
            let is_last = self.next.peek().is_none_or(|Reverse((next, _))| *next != name);
            if is_last && let Some(mut topic) = known.take() {
                if let Some(last_index) = self.ages.expired_index() {
                    topic.expire_up_to(last_index);
                }
                if let Some(cut) = self.cut {
                    topic.forget_places(cut);
                }
                return Ok(Some((name.into(), topic)));
            }
        }
        Ok(None)
    }

    pub(super) fn into_delta(mut self) -> Result<Delta, DecodeError> {
        let mut topics = BytesMut::new();
        while let Some((name, topic)) = self.next_topic()? {
            put_topic(&mut topics, &name, Some(&topic), Since::START);
        }
        Ok(Delta {
            expired: self.ages.expired_index(),
            ages: self.ages.all(),
            chunks: self.chunks.whole(),
            delayed: self.delayed.whole(),
            leader_tasks: self.leader_tasks.whole(),
            long_ids: self.long_ids.whole(),
            consumers: self.consumers.whole(),
            topics: topics.freeze(),
        })
    }
}
