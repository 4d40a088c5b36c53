//! A checkpoint: the small parts of the replicated state after a certain log entry. The large parts are saved as changes
//! ([`super::Delta`]).

use std::sync::Arc;

use super::{
    Consumer, ForgottenIds, Key, Restores, Revocations, extent::TopicEnd, journal::Changes,
    old_groups::Groups, streams::Streams, sweeps::Sweeps,
};
use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire, put_option, put_varint},
    ids::LogId,
    membership::Membership,
    put,
    revocation::REVOCATIONS_FORMAT,
    upkeep::{ClusterLimits, HISTORY_FORMAT, Policy, read_format},
};

const VERSION: u8 = 4;
/// The version of the checkpoint's encoding that includes the streams. It is used after the cluster's first stream is
/// created.
const VERSION_WITH_STREAMS: u8 = 6;
/// The version of the checkpoint's encoding in log format 3. It ends with two more fields: the streams, and the large
/// deletions in progress (sweeps).
const VERSION_WITH_SWEEPS: u8 = 7;
/// The version of the checkpoint's encoding from log format 4 on. It appends three fields to the previous version: the
/// log format, the policy and the imported streams. From log format 5 on, `max_ended_jobs`, the revocations and the
/// restores follow, and from log format 8 on, two fields about forgotten topics.
const VERSION_WITH_FORMAT: u8 = 8;
/// The version of the checkpoint's encoding that Wiber's first release used. It includes the last offset of every
/// topic.
const VERSION_WITH_TOPIC_ENDS: u8 = 3;

/// The replicated state after the log entry `applied`. [`super::State`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    pub applied: Option<LogId>,
    pub membership: (Option<LogId>, Membership),
    pub cut: Option<LogId>,
    pub lamport: u64,
    pub clock_ms: u64,
    pub record_count: u64,
    pub cut_entry: Option<u64>,
    pub erase_index: Option<u64>,
    /// The number of the log format, and the cluster's limits. `None` in log format 1.
    pub format: Option<(u32, ClusterLimits)>,
    /// The policy that the leader last wrote to the log. Before log format 4, this field has its default value.
    pub policy: Policy,
    /// The cluster's limit on the number of ended jobs that it keeps. `None` before log format 5.
    pub max_ended_jobs: Option<u64>,
    /// The topics that were deleted up to this time are forgotten early. `None` before log format 8.
    pub forget_until_ms: Option<u64>,
    pub forgot_early_index: Option<u64>,
    /// The index of the first log entry that is not cleaned yet. Cleaning copies the live records out of old entries.
    pub uncleaned: u64,
    pub copied_bytes: u64,
    /// The consumer groups of log formats 1 and 2. Empty from format 3 on.
    pub groups: Groups,
    pub producers: ForgottenIds,
    /// The revoked connections. Empty before log format 5.
    pub revocations: Revocations,
    pub restores: Restores,
    pub streams: Streams,
    /// The NATS consumers, in log format 2 only. Later formats save all consumers in the index segments instead.
    pub consumers: Changes<Key, Arc<Consumer>>,
    /// The large deletions that are in progress. `None` before log format 3.
    pub sweeps: Option<Sweeps>,
}

wiber_protocol::wire! { Compact: struct TopicEnd { name, high_watermark, last_log_index } }

impl Checkpoint {
    pub fn log_format(&self) -> u32 {
        self.format.map_or(1, |(number, _)| number)
    }

    /// Returns how many milliseconds cluster time is ahead of the replicated state's own clock. Returns `None` before
    /// log format 3.
    pub fn cluster_time_lead_ms(&self) -> Option<i64> {
        Some(self.streams.time.date_ms(self.applied?.term, 0).cast_signed()).filter(|ms| *ms > 0)
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256);
        self.encode_into(&mut out, None);
        out.freeze()
    }

    /// Encodes the checkpoint. If `ends` is given, uses the old encoding that the first release can read.
    pub(super) fn encode_into(&self, out: &mut BytesMut, ends: Option<&[TopicEnd]>) {
        let version = match ends {
            Some(_) => VERSION_WITH_TOPIC_ENDS,
            None if self.log_format() > 3 => VERSION_WITH_FORMAT,
            None if self.sweeps.is_some() => VERSION_WITH_SWEEPS,
            None if self.streams.streams_revision > 0 => VERSION_WITH_STREAMS,
            None => VERSION,
        };
        out.put_u8(version);
        put!(out, self.applied, self.membership.0);
        self.membership.1.put(out);
        put!(out, self.cut, self.lamport, self.clock_ms, self.record_count);
        if let Some(ends) = ends {
            put!(out, ends.to_vec());
        } else {
            let limits = self.format.map(|(_, limits)| limits);
            put!(out, self.cut_entry, self.uncleaned, self.copied_bytes, limits);
        }
        self.groups.put(out);
        self.producers.encode(out);
        if version >= VERSION_WITH_STREAMS {
            self.streams.put(&self.consumers, out);
        }
        if let Some(sweeps) = &self.sweeps {
            sweeps.put(out);
            self.streams.put_format_3_fields(out);
            put_option(out, self.erase_index);
        }
        if version == VERSION_WITH_FORMAT {
            put_varint(out, self.log_format().into());
            put!(out, self.policy, self.streams.copies);
        }
        if self.log_format() >= REVOCATIONS_FORMAT {
            put_option(out, self.max_ended_jobs);
            self.revocations.put(out);
            if crate::mutant::is_broken(crate::mutant::Mutant::RestoresNotInCheckpoint) {
                put!(out, Restores::default());
            } else {
                put!(out, self.restores);
            }
        }
        if self.log_format() >= HISTORY_FORMAT {
            put_option(out, self.forget_until_ms);
            put_option(out, self.forgot_early_index);
        }
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let (checkpoint, _) = Self::read(&mut reader)?;
        reader.finish("checkpoint")?;
        Ok(checkpoint)
    }

    pub(super) fn read(reader: &mut Reader) -> Result<(Self, Option<Vec<TopicEnd>>), DecodeError> {
        let version = reader.u8("checkpoint version")?;
        if !matches!(
            version,
            VERSION_WITH_TOPIC_ENDS | VERSION | VERSION_WITH_STREAMS..=VERSION_WITH_FORMAT
        ) {
            return Err(DecodeError::unknown("checkpoint version", version));
        }
        let applied = reader.get("applied position")?;
        let set_by = reader.get("membership position")?;
        let mut checkpoint = Self {
            applied,
            membership: (set_by, Membership::read(reader, "membership")?),
            cut: reader.get("retention cut")?,
            lamport: reader.varint("checkpoint lamport")?,
            clock_ms: reader.varint("checkpoint clock")?,
            record_count: reader.varint("checkpoint records")?,
            ..Self::default()
        };
        let (mut ends, mut number, mut limits) = (None, 2, None);
        if version == VERSION_WITH_TOPIC_ENDS {
            ends = Some(reader.get("checkpoint topics")?);
        } else {
            checkpoint.cut_entry = reader.option("cut entry")?;
            checkpoint.uncleaned = reader.varint("first uncleaned entry")?;
            checkpoint.copied_bytes = reader.varint("copied bytes")?;
            limits = reader.get("limits")?;
        }
        checkpoint.groups = Groups::read(reader)?;
        checkpoint.producers = ForgottenIds::read(reader)?;
        if version >= VERSION_WITH_STREAMS {
            checkpoint.streams = Streams::read(reader, &mut checkpoint.consumers)?;
        }
        if version >= VERSION_WITH_SWEEPS {
            checkpoint.sweeps = Some(Sweeps::read(reader)?);
            checkpoint.streams.read_format_3_fields(reader)?;
            checkpoint.erase_index = reader.option("erased entry")?;
            number = if version == VERSION_WITH_FORMAT {
                read_format(reader)?
            } else {
                3
            };
        }
        if version == VERSION_WITH_FORMAT {
            checkpoint.policy = reader.get("policy")?;
            checkpoint.streams.copies = reader.get("copied streams")?;
        }
        if number >= REVOCATIONS_FORMAT {
            checkpoint.max_ended_jobs = reader.option("limit of ended jobs")?;
            checkpoint.revocations = Revocations::read(reader)?;
            checkpoint.restores = reader.get("restores")?;
        }
        if number >= HISTORY_FORMAT {
            checkpoint.forget_until_ms = reader.option("time of forgotten topics")?;
            checkpoint.forgot_early_index = reader.option("entry of forgotten topics")?;
        }
        checkpoint.format = limits.map(|limits| (number, limits));
        Ok((checkpoint, ends))
    }
}
