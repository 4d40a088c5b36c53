//! Why a node refuses the request of another node. The other node gets the text, and writes it to its log.

use std::io;

use wiber_protocol::rpc::Response;

use crate::raft::EngineError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this node is still starting")]
    Starting,
    #[error("this node is stopping")]
    Stopping,
    #[error("this request is handled elsewhere")]
    Misdirected,
    #[error("the disk is full")]
    DiskFull,
    #[error("this node lacks a committed entry")]
    LacksEntry,
    #[error("this node knows another leader of this term")]
    SecondLeader,
    #[error("this node has committed another entry {0}")]
    OtherEntry(u64),
    /// The two nodes' committed logs differ, or have not been compared yet. The text gives the details.
    #[error("{0}")]
    History(String),
    #[error("the first chunk of the snapshot is missing")]
    NoFirstChunk,
    #[error("a chunk of the snapshot is missing")]
    MissingChunk,
    #[error("the snapshot is too large")]
    LargeSnapshot,
    #[error("the snapshot was damaged on its way: {0}")]
    DamagedSnapshot(wiber_protocol::codec::DecodeError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Log(#[from] io::Error),
}

impl From<Refusal> for Response {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}
