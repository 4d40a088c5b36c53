//! The frames of the node-to-node protocol on `port + 1000`. Every frame is sent with its length before it.
//!
//! ```text
//! frame  = version u8 (1) · flags u8 · kind u8 · group u32 · cluster u128 · from u64 · target u64
//!        · rpc_id u64 · lamport u64 · body (by kind)
//! flags  = bit 0: a response; bit 1: this RPC is traced
//! ```
//! A connection carries requests in one direction and their responses in the other. The responses to appends arrive in
//! the order of the appends. Other responses may overtake each other, so each one has the `rpc_id` of its request.
//!
//! A node rejects a request if `cluster` or `target` is not its own. Discovery and join requests are not checked, and
//! may leave both unset (0). `target` is a Raft id. A node with a new data folder has a new Raft id, and so rejects
//! requests for the old one.

mod body;
#[cfg(test)]
mod tests;
mod wire;

use bytes::{BufMut, Bytes, BytesMut};

pub use body::{
    AppendReply, AppendRequest, DiskReport, EntriesReply, FormedCluster, ForwardReply, ForwardRequest, Hello,
    HistoryReply, HistoryRequest, JoinReply, JoinRequest, LogMark, MAX_LOG_MARKS, MaxFormat, ProbeReply,
    ProbeRequest, PublishOutcome, ReadIndexReply, Request, Response, SnapshotChunk, TransferReply,
    TransferRequest, VoteReply, VoteRequest,
};

use crate::{
    codec::{DecodeError, Reader, Variants},
    event::{Leg, RpcKind},
    ids::{ClusterId, GroupId, RaftId},
};

const VERSION: u8 = 1;
/// The frame version that this program reads. A node closes the connection on any unknown frame. So a new frame raises
/// this number, and is sent only to a node whose [`Hello`] has announced it.
pub const FRAMES: u32 = 12;
const FLAG_RESPONSE: u8 = 1;
const FLAG_TRACED: u8 = 2;
const FLAG_NO_READERS: u8 = 4;
/// Maximum size of a frame, in bytes. An append with a single entry always fits, because nodes write
/// entries of a few MiB at most.
pub const MAX_FRAME_BYTES: usize = 32 << 20;

/// The fields that all frames have before their body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub group: GroupId,
    /// The sender's cluster, or `None` if the sender does not belong to one yet.
    pub cluster: Option<ClusterId>,
    pub from: RaftId,
    /// The Raft id of the receiver, or `None` if the sender does not know it yet.
    pub target: Option<RaftId>,
    /// The id of the RPC, which is unique in the cluster. The response has the id of its request.
    pub rpc_id: u64,
    /// The sender's Lamport time when it sent the frame.
    pub lamport: u64,
    /// Whether both nodes trace this RPC. The node that sends the request decides this.
    pub traced: bool,
    /// In the answer to an append: no client of the sender waits for new entries, so commit notices may come later.
    pub has_no_readers: bool,
}

/// The body of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Request(Request),
    Response(Response),
}

/// A frame of the node-to-node protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub header: Header,
    pub body: Body,
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        let (kind, response, size) = match &self.body {
            Body::Request(request) => (request.tag(), 0, request.size_hint()),
            Body::Response(response) => (response.tag(), FLAG_RESPONSE, 256),
        };
        let header = &self.header;
        let mut out = BytesMut::with_capacity(size + 64);
        out.put_u8(VERSION);
        let traced = if header.traced { FLAG_TRACED } else { 0 };
        let no_readers = if header.has_no_readers { FLAG_NO_READERS } else { 0 };
        out.put_u8(response | traced | no_readers);
        out.put_u8(kind);
        out.put_u32_le(header.group.0);
        out.put_u128_le(header.cluster.map_or(0, |id| id.0));
        out.put_u64_le(header.from.0);
        out.put_u64_le(header.target.map_or(0, |id| id.0));
        out.put_u64_le(header.rpc_id);
        out.put_u64_le(header.lamport);
        match &self.body {
            Body::Request(request) => request.put_fields(&mut out),
            Body::Response(response) => response.put_fields(&mut out),
        }
        out.freeze()
    }

    /// Decodes a frame. Entries and message bodies share the input's memory.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8("frame version")?;
        if version != VERSION {
            return Err(DecodeError::unknown("frame version", version));
        }
        let flags = reader.u8("frame flags")?;
        if flags & !(FLAG_RESPONSE | FLAG_TRACED | FLAG_NO_READERS) != 0 {
            return Err(DecodeError::unknown("frame flags", flags));
        }
        let kind = reader.u8("frame kind")?;
        let group = GroupId(reader.u32("frame group")?);
        let cluster = Some(ClusterId(reader.u128("frame cluster")?)).filter(|id| id.0 != 0);
        let from = RaftId(reader.u64("frame sender")?);
        let target = Some(RaftId(reader.u64("frame target")?)).filter(|id| id.0 != 0);
        let rpc_id = reader.u64("frame rpc id")?;
        let lamport = reader.u64("frame lamport")?;
        let body = if flags & FLAG_RESPONSE == 0 {
            Body::Request(Request::read_fields(kind, &mut reader)?)
        } else {
            Body::Response(Response::read_fields(kind, &mut reader)?)
        };
        reader.finish("frame")?;
        let traced = flags & FLAG_TRACED != 0;
        Ok(Self {
            header: Header {
                group,
                cluster,
                from,
                target,
                rpc_id,
                lamport,
                traced,
                has_no_readers: flags & FLAG_NO_READERS != 0,
            },
            body,
        })
    }

    /// Returns the kind of the RPC. Returns `None` for a refusal, because a refusal can answer a request of any kind.
    pub fn kind(&self) -> Option<RpcKind> {
        match &self.body {
            Body::Request(request) => Some(request.kind()),
            Body::Response(response) => response.kind(),
        }
    }

    pub fn leg(&self) -> Leg {
        match self.body {
            Body::Request(_) => Leg::Request,
            Body::Response(_) => Leg::Response,
        }
    }
}
