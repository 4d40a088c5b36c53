//! Supports the older log formats. An entry of an older format is always applied by the rules of that format.
//!
//! In the files of Wiber's first release, each checkpoint lists the end of every topic, and each index segment lists
//! its topics. This module converts those lists to deltas. A cluster in log format 1 still writes its snapshots in the
//! first release's encoding, because the receiving node could be running that release.

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader},
    record::Record,
    rpc::PublishOutcome,
    upkeep::{ClusterLimits, DEFAULT_MAX_ENDED_JOBS},
};

use super::{
    Checkpoint, Delta, MAX_CONSUMERS, MAX_GROUPS, RetentionStep, RunRange, SegmentMeta, Snapshot, State,
    Topic,
    delta::DeltaSum,
    extent::{SegmentTopic, TopicEnd},
    topic::EncodingBaseline,
    weight::weight,
};
use crate::topics::saving::put_topic;

const LEGACY_MAX_CONSUMERS: usize = 1_000;
const LEGACY_MAX_STREAMS: usize = 1_000;

/// Refuses a record that a log in this format cannot store.
pub fn format_refusal(record: &Record, format: u32) -> Option<PublishOutcome> {
    let needed = record.log_format();
    (needed > format).then_some(PublishOutcome::NeedsFormat(needed))
}

impl State {
    /// Returns whether the log format is 2 or newer. The first release cannot read such a log.
    pub fn is_format_2(&self) -> bool {
        self.format.at_least(2)
    }

    pub fn log_format(&self) -> u32 {
        self.format.number
    }

    pub fn cluster_limits(&self) -> ClusterLimits {
        self.format.limits
    }

    /// Returns the maximum number of NATS consumers. From log format 3 on, groups count towards this limit too.
    pub fn max_consumers(&self) -> usize {
        if self.format.at_least(3) {
            MAX_CONSUMERS
        } else {
            LEGACY_MAX_CONSUMERS
        }
    }

    pub fn max_streams(&self) -> usize {
        if self.format.at_least(3) {
            crate::streams::MAX_STREAMS
        } else {
            LEGACY_MAX_STREAMS
        }
    }

    /// Returns how many ended jobs the cluster keeps at most. Each result in a topic `results.<queue>` counts as one
    /// job.
    pub fn max_ended_jobs(&self) -> u64 {
        self.upkeep.max_ended_jobs.unwrap_or(DEFAULT_MAX_ENDED_JOBS)
    }

    /// Returns the maximum number of groups.
    pub fn max_groups(&self) -> usize {
        if self.format.at_least(3) {
            MAX_CONSUMERS
        } else {
            MAX_GROUPS
        }
    }
}

impl Snapshot {
    /// Returns whether the snapshot has log format 2 or newer, which the first release cannot read.
    pub fn is_format_2(&self) -> bool {
        self.log_format() >= 2
    }

    pub fn log_format(&self) -> u32 {
        self.checkpoint.snapshot_format()
    }
}

impl Checkpoint {
    /// Returns the oldest log format whose snapshots can store this checkpoint.
    pub fn snapshot_format(&self) -> u32 {
        self.log_format()
            .max(if self.cut_entry.is_some() { 2 } else { 1 })
    }
}

impl DeltaSum {
    /// Returns the end of each topic. A snapshot in log format 1 stores only this list, not the topics' full changes.
    pub(super) fn into_topic_ends(mut self) -> Result<Vec<TopicEnd>, DecodeError> {
        let mut ends = Vec::new();
        while let Some((name, topic)) = self.next_topic()? {
            ends.push(TopicEnd {
                name,
                high_watermark: topic.high_watermark,
                last_log_index: topic.last_log_index,
            });
        }
        Ok(ends)
    }
}

impl Delta {
    /// Builds a delta from the sections `checkpoint` and `topics` of a segment file that the first release wrote. Also
    /// computes `meta.weight`.
    pub fn from_old_segment(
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
            let topic = Topic::from_format_1(&ends[at], Some((meta, &records)));
            meta.weight += weight(topic.records(), topic.bytes());
            put_topic(&mut out, &name, Some(&topic), EncodingBaseline::START);
        }
        reader.finish("index segment topics")?;
        Ok(Self::from_old_checkpoint(&checkpoint, meta.bytes, out))
    }

    /// Builds a delta from a snapshot of the first release. Such a snapshot has only the end of each topic.
    pub(super) fn from_old_snapshot(checkpoint: &Checkpoint, ends: &[TopicEnd]) -> Self {
        let mut out = BytesMut::new();
        for end in ends {
            put_topic(
                &mut out,
                &end.name,
                Some(&Topic::from_format_1(end, None)),
                EncodingBaseline::START,
            );
        }
        Self::from_old_checkpoint(checkpoint, 0, out)
    }

    fn from_old_checkpoint(checkpoint: &Checkpoint, bytes: u64, topics: BytesMut) -> Self {
        let age = checkpoint.applied.map(|last| RetentionStep {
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
