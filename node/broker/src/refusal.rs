//! The reasons why the node refuses a request. Each port turns them into the errors of its own protocol.

use wiber_protocol::{membership::Member, rpc::PublishOutcome};

use crate::{
    read::{ReadIndexError, fetch::FetchError, start::StartError},
    rights::Forbidden,
    write::PublishResult,
};

/// Why a node cannot answer a request now. Another node may be able to answer it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error("this node has not loaded its log yet, or is not in a cluster")]
    NotLoaded,
    /// The node is out of service. The text says why.
    #[error("{0}")]
    OutOfService(String),
    #[error("this node reaches no leader with a majority")]
    NoLeader,
    /// This node could not get a majority to confirm that it has all committed entries.
    #[error(transparent)]
    Unconfirmed(#[from] ReadIndexError),
}

/// Why a session rejected a request before processing it.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The rights check needs up-to-date stream definitions, but no leader is known to confirm that this node's
    /// definitions are current.
    #[error("no leader is known")]
    NotLeader,
}

impl From<ReadIndexError> for AccessError {
    fn from(error: ReadIndexError) -> Self {
        Self::Unavailable(error.into())
    }
}

/// Why a request about a group failed.
pub enum GroupRefusal {
    Access(AccessError),
    /// The client should send the request to this member, which is the leader.
    Elsewhere(Member),
    NotLeader,
    NoRoom,
    /// The outcome is unknown: the request might still take effect.
    Unknown,
    Start(StartError),
    /// The request was written to the log, but was refused when its entry was applied. Contains the outcome.
    Refused(PublishOutcome),
    /// The dead-letter topic has no dead letter of this group at the given offset.
    NoDeadLetter(u64),
    /// The topic was recreated after the dead letter at this offset was written.
    OutdatedLetter(u64),
}

impl<E: Into<AccessError>> From<E> for GroupRefusal {
    fn from(error: E) -> Self {
        Self::Access(error.into())
    }
}

impl From<StartError> for GroupRefusal {
    fn from(error: StartError) -> Self {
        Self::Start(error)
    }
}

impl From<FetchError> for GroupRefusal {
    fn from(error: FetchError) -> Self {
        Self::Start(error.into())
    }
}

impl GroupRefusal {
    /// Returns the outcomes of a committed submission. Converts any other `result` into a refusal.
    pub(crate) fn committed_outcomes(result: PublishResult) -> Result<Vec<PublishOutcome>, Self> {
        match result {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => Ok(outcomes),
            PublishResult::NotLeader => Err(Self::NotLeader),
            PublishResult::Unreachable(leader) => Err(Self::Elsewhere(leader)),
            PublishResult::NoRoom => Err(Self::NoRoom),
            PublishResult::Unknown => Err(Self::Unknown),
        }
    }
}
