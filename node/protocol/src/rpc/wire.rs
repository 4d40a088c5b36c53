//! The encoding of the frame bodies. The `kind` in a frame's header says which request or response the body holds.
//!
//! A response normally has the same `kind` as its request. But a refusal has its own, and a heartbeat is answered like
//! an append.

use bytes::{BufMut, Bytes, BytesMut};

use super::body::{
    AppendReply, AppendRequest, DiskReport, EntriesReply, FormedCluster, ForwardReply, ForwardRequest, Hello,
    HistoryReply, HistoryRequest, JoinReply, JoinRequest, LogMark, MaxFormat, ProbeReply, ProbeRequest,
    PublishOutcome, ReadIndexReply, Request, Response, SnapshotChunk, TransferReply, TransferRequest,
    VoteReply, VoteRequest,
};
use crate::{
    codec::{Compact, DecodeError, Fixed, Reader, Wire},
    config::NetworkKind,
    ids::{ClusterId, LogId},
    wire, wire_with,
};

/// The encoding style for a log id that is written like an `Option`, but is always present.
struct AlwaysPresent;

/// The encoding style for bytes that have no length prefix and fill the rest of the frame.
struct Rest;

wire_with!(
    AlwaysPresent,
    LogId,
    |log_id, out| Wire::<Fixed>::put(&Some(*log_id), out),
    |reader, what| <Option<Self> as Wire<Fixed>>::read(reader, what)?.ok_or(DecodeError::unknown(what, 0_u8))
);
wire_with!(Rest, Bytes, |bytes, out| out.put_slice(bytes), |reader, what| {
    reader.take(what, reader.remaining())
});

wire! { Fixed:
    enum Request {
        1 => Probe(probe),
        2 => Join(join),
        3 => Append(append),
        4 => Vote(vote),
        5 => PreVote(vote),
        6 => Transfer(transfer),
        7 => Snapshot(chunk),
        8 => Forward(forward),
        9 => ReadIndex,
        10 => Heartbeat(append),
        11 => Hello(hello),
        12 => History(history),
        14 => Entries { from, to },
        15 => Grants { receiver },
        16 => FollowersRead { term },
        17 => Advance(forward),
        18 => Withdraw { receiver },
        19 => Cut { offset },
        24 => Configuration { known },
        31 => DiskReport { spends_reserve },
        33 => MissingBackups { continuous, file },
        34 => Found(formed),
        35 => ShortOfMemory,
        36 => IsLocated,
    }
    enum Response {
        1 => Probe(reply),
        2 => Join(reply),
        3 => Append(reply),
        4 => Vote(reply),
        5 => PreVote(reply),
        6 => Transfer(reply),
        7 => Snapshot(vote),
        8 => Forward(reply),
        9 => ReadIndex(reply),
        11 => Hello(hello),
        12 => History(reply),
        14 => Entries(reply),
        15 => Grants(grants as Compact),
        17 => Advance(is_done),
        19 => Cut(bytes),
        24 => Configuration(summary as Compact),
        31 => DiskReport(report),
        33 => MissingBackups,
        35 => ShortOfMemory,
        36 => IsLocated(is_located),
        255 => Refused(reason),
    }
    struct DiskReport { spare_bytes, log_bytes, capacity_bytes, copy_bytes, end_index }
    struct ProbeRequest { name, configured }
    struct ProbeReply { name, raft_id, formed, configured }
    struct FormedCluster { cluster_id, founding, awaited }
    struct JoinRequest { raft_id, member }
    enum JoinReply { 0 => Accepted(formed), 1 => NotLeader(leader), 2 => Refused(reason) }
    struct AppendRequest { vote, prev, leader_commit, entries }
    enum AppendReply { 0 => Stored(log_id), 1 => Conflict(log_id as AlwaysPresent), 2 => HigherVote(vote) }
    struct VoteRequest { vote, last, leadership_transfer }
    struct VoteReply { vote, last, granted }
    struct TransferRequest { from_leader, to, last }
    enum TransferReply { 0 => Accepted, 1 => VoteChanged { expected, actual }, 2 => LogNotFlushed { expected, actual } }
    struct SnapshotChunk { vote, last, membership_log_id, membership, total_bytes, offset, data }
    struct ForwardRequest { term, records as Rest }
    enum ForwardReply { 0 => Done(outcomes as Compact), 1 => NotLeader, 2 => Unknown(reason), 3 => NoRoom }
    enum ReadIndexReply { 0 => Ready(log_id as AlwaysPresent), 1 => NotLeader, 2 => Failed(reason) }
    struct HistoryRequest { at }
    struct HistoryReply { committed, marks }
    struct LogMark { log_id, from, hash, entry_crc }
    struct EntriesReply { leads, last, entries }
    struct MaxFormat { format, is_pinned }
}

wire! { Compact:
    enum PublishOutcome {
        0 => Published { offset, lamport },
        1 => Duplicate { offset },
        2 => Conflict,
        3 => OffsetMismatch { end },
        4 => TooManyTopics,
        5 => GroupChanged,
        6 => NoSuchGroup,
        7 => TooManyGroups,
        8 => OutOfGroupRange,
        9 => Expired,
        10 => TopicChanged { removed },
        11 => NoSuchTopic,
        12 => TopicExists,
        13 => DeleteDenied,
        14 => TopicBusy,
        15 => TopicFull,
        16 => KeyMismatch { offset },
        17 => TooManyTracked,
        18 => TooManyDelayed,
        19 => Delayed,
        20 => NotDelayed,
        21 => BatchRefused,
        22 => NeedsFormat[2],
        23 => Stream(refusal),
        24 => Sweeping { removed, log_index },
        25 => NeedsFormat[3],
        26 => Work(outcome),
        27 => NeedsFormat(format),
        28 => Schedule(outcome),
        29 => SenderRevoked,
        30 => Revoked,
        31 => Job(outcome),
        32 => Chat(outcome),
        33 => NoMemory,
    }
}

impl Request {
    pub(super) fn size_hint(&self) -> usize {
        match self {
            Self::Append(append) => append.entries.iter().map(|entry| entry.len() + 8).sum::<usize>() + 128,
            Self::Snapshot(chunk) => chunk.data.len() + 512,
            Self::Forward(forward) | Self::Advance(forward) => forward.records.len() + 16,
            _ => 256,
        }
    }
}

/// Releases before log format 4 end their hello after `network`. It is read, so that their refusal can name their format.
/// The reader ignores any fields that later versions append.
impl Wire<Fixed> for Hello {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.frames);
        out.put_u64_le(self.run);
        self.raft_id.put(out);
        self.cluster.unwrap_or_default().put(out);
        self.member.put(out);
        out.put_u8(match self.network {
            None => 0,
            Some(NetworkKind::Lan) => 1,
            Some(NetworkKind::Wan) => 2,
        });
        out.put_u32_le(self.frames);
        self.max_format.put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let frames = reader.u32(what)?;
        let mut hello = Self {
            frames,
            max_format: MaxFormat::of_frames(frames),
            run: reader.u64(what)?,
            raft_id: Wire::read(reader, what)?,
            cluster: Some(ClusterId::read(reader, what)?).filter(|id| id.0 != 0),
            member: Wire::read(reader, what)?,
            network: match reader.u8(what)? {
                1 => Some(NetworkKind::Lan),
                2 => Some(NetworkKind::Wan),
                _ => None,
            },
        };
        if reader.remaining() > 0 {
            (hello.frames, hello.max_format) = (reader.u32(what)?, MaxFormat::read(reader, what)?);
        }
        reader.skip(what, reader.remaining())?;
        Ok(hello)
    }
}
