//! Converts the topics in the files of the first release to deltas. There, each checkpoint lists the end of every topic,
//! and each index segment lists its topics. A cluster in log format 1 still writes such snapshots, because nodes of the
//! first release may receive them.

use super::{
    Age, Checkpoint, Delta, RunRange, SegmentMeta, Topic,
    delta::put_topic,
    extent::{SegmentTopic, TopicEnd},
    topic::Since,
    weight::weight,
};
use bytes::{Bytes, BytesMut};
use wiber_protocol::codec::{DecodeError, Reader};

impl Delta {
    /// Converts the sections `checkpoint` and `topics` of an index segment, and fills in the segment's weight.
    pub fn of_old_segment(
        meta: &mut SegmentMeta,
        checkpoint: Bytes,
        topics: Bytes,
    ) -> Result<Self, DecodeError> {
        let (checkpoint, ends) = Checkpoint::read(&mut Reader::new(checkpoint))?;
        let ends = ends.unwrap_or_default();
        let (mut reader, mut out) = (Reader::new(topics), BytesMut::new());
        for _ in 0..reader.count("index segment topics")? {
            let name = reader.string("topic name")?;
            let records = SegmentTopic {
                base_offset: reader.varint("topic base offset")?,
                bytes: reader.varint_u32("topic bytes")?,
                runs: RunRange {
                    first: reader.varint_u32("first run")?,
                    count: reader.varint_u32("run count")?,
                },
            };
            let at = ends.binary_search_by(|end| (*end.name).cmp(&name));
            let at = at.map_err(|at| DecodeError::unknown("topic of an index segment", at as u64))?;
            let topic = Topic::of_format_1(&ends[at], Some((meta, &records)));
            meta.weight += weight(topic.records(), topic.bytes());
            put_topic(&mut out, &name, Some(&topic), Since::START);
        }
        reader.finish("index segment topics")?;
        Ok(Self::of_old(&checkpoint, meta.bytes, out))
    }

    /// Converts a snapshot, in which no topic has records.
    pub(super) fn of_old_snapshot(checkpoint: &Checkpoint, ends: &[TopicEnd]) -> Self {
        let mut out = BytesMut::new();
        for end in ends {
            put_topic(
                &mut out,
                &end.name,
                Some(&Topic::of_format_1(end, None)),
                Since::START,
            );
        }
        Self::of_old(checkpoint, 0, out)
    }

    fn of_old(checkpoint: &Checkpoint, bytes: u64, topics: BytesMut) -> Self {
        let age = checkpoint.applied.map(|last| Age {
            last_index: last.index,
            bytes,
            clock_ms: checkpoint.clock_ms,
            lamport: checkpoint.lamport,
        });
        Self {
            expired: checkpoint.cut.map(|cut| cut.index),
            ages: age.into_iter().collect(),
            topics: topics.freeze(),
            ..Self::default()
        }
    }
}
