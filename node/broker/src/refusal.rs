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
    /// No majority has confirmed that this node has all committed entries.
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
    /// Checking the user's rights needs up-to-date stream definitions. Without a leader, this node cannot confirm that
    /// its definitions are up to date.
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
    /// The request may still take effect.
    Unknown,
    Start(StartError),
    /// The request reached the log, and the state refused it with this outcome.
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
    /// Returns the outcomes of a submission, or why it has none.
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
