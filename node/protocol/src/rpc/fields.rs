//! The encoding of fields that several frame bodies share.

use bytes::{BufMut, BytesMut};

use super::body::{FormedCluster, Hello, LogMark, MaxFormat, PublishOutcome, VoteReply, VoteRequest};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    config::NetworkKind,
    ids::{ClusterId, LogId, RaftId, Vote},
    membership::{Member, Membership},
    stream_op::StreamRefusal,
};

pub(super) fn put_log_id(out: &mut BytesMut, log_id: Option<LogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id {
        out.put_u64_le(log_id.term);
        out.put_u64_le(log_id.index);
    }
}

pub(super) fn read_log_id(reader: &mut Reader) -> Result<Option<LogId>, DecodeError> {
    if !reader.flag("log id")? {
        return Ok(None);
    }
    Ok(Some(LogId {
        term: reader.u64("term")?,
        index: reader.u64("index")?,
    }))
}

pub(super) fn put_vote(out: &mut BytesMut, vote: Vote) {
    out.put_u64_le(vote.term);
    out.put_u64_le(vote.voted_for.0);
    out.put_u8(u8::from(vote.committed));
}

pub(super) fn read_vote(reader: &mut Reader) -> Result<Vote, DecodeError> {
    Ok(Vote {
        term: reader.u64("vote term")?,
        voted_for: RaftId(reader.u64("voted for")?),
        committed: reader.flag("vote committed")?,
    })
}

pub(super) fn read_vote_request(reader: &mut Reader) -> Result<VoteRequest, DecodeError> {
    Ok(VoteRequest {
        vote: read_vote(reader)?,
        last: read_log_id(reader)?,
        leadership_transfer: reader.flag("leadership transfer")?,
    })
}

pub(super) fn read_vote_reply(reader: &mut Reader) -> Result<VoteReply, DecodeError> {
    Ok(VoteReply {
        vote: read_vote(reader)?,
        last: read_log_id(reader)?,
        granted: reader.flag("granted")?,
    })
}

pub(super) fn put_member(out: &mut BytesMut, member: &Member) {
    put_bytes(out, member.name.as_bytes());
    put_bytes(out, member.host.as_bytes());
    out.put_u16_le(member.port);
}

pub(super) fn read_member(reader: &mut Reader) -> Result<Member, DecodeError> {
    Ok(Member {
        name: reader.string("member name")?,
        host: reader.string("member host")?,
        port: reader.u16("member port")?,
    })
}

pub(super) fn put_members(out: &mut BytesMut, members: &[Member]) {
    put_varint(out, members.len() as u64);
    for member in members {
        put_member(out, member);
    }
}

pub(super) fn read_members(reader: &mut Reader) -> Result<Vec<Member>, DecodeError> {
    reader.list("members", read_member)
}

pub(super) fn put_formed(out: &mut BytesMut, formed: &FormedCluster) {
    out.put_u128_le(formed.cluster_id.0);
    formed.founding.put(out);
    put_members(out, &formed.awaited);
}

pub(super) fn read_formed(reader: &mut Reader) -> Result<FormedCluster, DecodeError> {
    Ok(FormedCluster {
        cluster_id: ClusterId(reader.u128("cluster id")?),
        founding: Membership::read(reader)?,
        awaited: read_members(reader)?,
    })
}

/// Versions before log format 4 read only up to `network`, and conclude the format from the first field. So a pinned node
/// lowers that field, and says at the end which frames it really reads.
pub(super) fn put_hello(out: &mut BytesMut, hello: &Hello) {
    out.put_u32_le(hello.frames.min(hello.max_format.frames()));
    out.put_u64_le(hello.run);
    out.put_u64_le(hello.raft_id.0);
    out.put_u128_le(hello.cluster.map_or(0, |id| id.0));
    put_member(out, &hello.member);
    out.put_u8(match hello.network {
        None => 0,
        Some(NetworkKind::Lan) => 1,
        Some(NetworkKind::Wan) => 2,
    });
    out.put_u32_le(hello.frames);
    out.put_u32_le(hello.max_format.format);
    out.put_u8(hello.max_format.is_pinned.into());
}

/// Reads a [`Hello`] and ignores the fields that a later version has added at its end.
pub(super) fn read_hello(reader: &mut Reader) -> Result<Hello, DecodeError> {
    let frames = reader.u32("hello frames")?;
    let mut hello = Hello {
        frames,
        max_format: MaxFormat::of_frames(frames),
        run: reader.u64("hello run")?,
        raft_id: RaftId(reader.u64("hello raft id")?),
        cluster: Some(ClusterId(reader.u128("hello cluster")?)).filter(|id| id.0 != 0),
        member: read_member(reader)?,
        network: match reader.u8("hello network")? {
            1 => Some(NetworkKind::Lan),
            2 => Some(NetworkKind::Wan),
            _ => None,
        },
    };
    if reader.remaining() > 0 {
        hello.frames = reader.u32("hello frames")?;
        hello.max_format.format = reader.u32("hello log format")?;
        hello.max_format.is_pinned = reader.flag("hello pin")?;
    }
    reader.take("hello rest", reader.remaining())?;
    Ok(hello)
}

pub(super) fn read_mark(reader: &mut Reader) -> Result<Option<LogMark>, DecodeError> {
    let Some(log_id) = read_log_id(reader)? else {
        return Ok(None);
    };
    Ok(Some(LogMark {
        log_id,
        from: reader.u64("log mark start")?,
        hash: reader.u64("log mark hash")?,
        entry_crc: if reader.flag("log mark entry")? {
            Some(reader.u32("log mark checksum")?)
        } else {
            None
        },
    }))
}

pub(super) fn put_outcome(out: &mut BytesMut, outcome: PublishOutcome) {
    match outcome {
        PublishOutcome::Published { offset, lamport } => {
            out.put_u8(0);
            put_varint(out, offset);
            put_varint(out, lamport);
        }
        PublishOutcome::Duplicate { offset } => {
            out.put_u8(1);
            put_varint(out, offset);
        }
        PublishOutcome::Conflict => out.put_u8(2),
        PublishOutcome::OffsetMismatch { end } => {
            out.put_u8(3);
            put_varint(out, end);
        }
        PublishOutcome::TooManyTopics => out.put_u8(4),
        PublishOutcome::GroupChanged => out.put_u8(5),
        PublishOutcome::NoSuchGroup => out.put_u8(6),
        PublishOutcome::TooManyGroups => out.put_u8(7),
        PublishOutcome::OutOfGroupRange => out.put_u8(8),
        PublishOutcome::Expired => out.put_u8(9),
        PublishOutcome::TopicChanged { removed } => {
            out.put_u8(10);
            put_varint(out, removed);
        }
        PublishOutcome::NoSuchTopic => out.put_u8(11),
        PublishOutcome::TopicExists => out.put_u8(12),
        PublishOutcome::DeleteDenied => out.put_u8(13),
        PublishOutcome::TopicBusy => out.put_u8(14),
        PublishOutcome::TopicFull => out.put_u8(15),
        PublishOutcome::KeyMismatch { offset } => {
            out.put_u8(16);
            put_varint(out, offset);
        }
        PublishOutcome::TooManyTracked => out.put_u8(17),
        PublishOutcome::TooManyDelayed => out.put_u8(18),
        PublishOutcome::Delayed => out.put_u8(19),
        PublishOutcome::NotDelayed => out.put_u8(20),
        PublishOutcome::BatchRefused => out.put_u8(21),
        PublishOutcome::NeedsFormat(2) => out.put_u8(22),
        PublishOutcome::Stream(refusal) => out.put_slice(&[23, refusal as u8]),
        PublishOutcome::NeedsFormat(3) => out.put_u8(25),
        PublishOutcome::NeedsFormat(later) => {
            out.put_u8(27);
            put_varint(out, later.into());
        }
        PublishOutcome::Work(outcome) => {
            out.put_u8(26);
            outcome.put(out);
        }
        PublishOutcome::Sweeping { removed, log_index } => {
            out.put_u8(24);
            put_varint(out, removed);
            put_varint(out, log_index);
        }
    }
}

pub(super) fn read_outcome(reader: &mut Reader) -> Result<PublishOutcome, DecodeError> {
    Ok(match reader.u8("outcome")? {
        0 => PublishOutcome::Published {
            offset: reader.varint("offset")?,
            lamport: reader.varint("lamport")?,
        },
        1 => PublishOutcome::Duplicate {
            offset: reader.varint("offset")?,
        },
        2 => PublishOutcome::Conflict,
        3 => PublishOutcome::OffsetMismatch {
            end: reader.varint("topic end")?,
        },
        4 => PublishOutcome::TooManyTopics,
        5 => PublishOutcome::GroupChanged,
        6 => PublishOutcome::NoSuchGroup,
        7 => PublishOutcome::TooManyGroups,
        8 => PublishOutcome::OutOfGroupRange,
        9 => PublishOutcome::Expired,
        10 => PublishOutcome::TopicChanged {
            removed: reader.varint("removed")?,
        },
        11 => PublishOutcome::NoSuchTopic,
        12 => PublishOutcome::TopicExists,
        13 => PublishOutcome::DeleteDenied,
        14 => PublishOutcome::TopicBusy,
        15 => PublishOutcome::TopicFull,
        16 => PublishOutcome::KeyMismatch {
            offset: reader.varint("offset")?,
        },
        17 => PublishOutcome::TooManyTracked,
        18 => PublishOutcome::TooManyDelayed,
        19 => PublishOutcome::Delayed,
        20 => PublishOutcome::NotDelayed,
        21 => PublishOutcome::BatchRefused,
        22 => PublishOutcome::NeedsFormat(2),
        23 => PublishOutcome::Stream(StreamRefusal::read(reader)?),
        24 => PublishOutcome::Sweeping {
            removed: reader.varint("removed")?,
            log_index: reader.varint("sweep entry")?,
        },
        25 => PublishOutcome::NeedsFormat(3),
        26 => PublishOutcome::Work(crate::work_op::WorkOutcome::read(reader)?),
        27 => PublishOutcome::NeedsFormat(reader.varint_u32("log format")?),
        other => return Err(DecodeError::unknown("outcome", other)),
    })
}

pub(super) fn put_grants(out: &mut BytesMut, grants: Option<&[(u64, u64)]>) {
    out.put_u8(u8::from(grants.is_some()));
    let Some(grants) = grants else { return };
    put_varint(out, grants.len() as u64);
    for (offset, attempt) in grants {
        put_varint(out, *offset);
        put_varint(out, *attempt);
    }
}

pub(super) fn read_grants(reader: &mut Reader) -> Result<Option<Vec<(u64, u64)>>, DecodeError> {
    let grant = |reader: &mut Reader| {
        Ok((
            reader.varint("granted offset")?,
            reader.varint("granted attempt")?,
        ))
    };
    let is_known = reader.flag("known grants")?;
    is_known.then(|| reader.list("grants", grant)).transpose()
}
