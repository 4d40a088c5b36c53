//! The failure of a request about a group or a consumer.

use wiber_protocol::{membership::Member, rpc::PublishOutcome};

use crate::{
    read::{ReadIndexError, fetch::FetchError, start::StartError},
    write::PublishResult,
};

/// Why a request about a group failed.
pub enum GroupRefusal {
    /// The client should turn to the leader, which has this address.
    Elsewhere(Member),
    NotLeader,
    NoRoom,
    /// The request may still take effect.
    Unknown,
    Unconfirmed(ReadIndexError),
    Start(StartError),
    /// Applying the request has refused it.
    Refused(PublishOutcome),
    /// This offset of the dead-letter topic has no dead letter of the group.
    NoDeadLetter(u64),
    /// The topic has begun at offset 1 again since the dead letter at this offset was written.
    OutdatedLetter(u64),
}

impl From<ReadIndexError> for GroupRefusal {
    fn from(error: ReadIndexError) -> Self {
        Self::Unconfirmed(error)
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
    pub(crate) fn unless_committed(result: PublishResult) -> Result<Vec<PublishOutcome>, Self> {
        match result {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => Ok(outcomes),
            PublishResult::NotLeader => Err(Self::NotLeader),
            PublishResult::Unreachable(leader) => Err(Self::Elsewhere(leader)),
            PublishResult::NoRoom => Err(Self::NoRoom),
            PublishResult::Unknown => Err(Self::Unknown),
        }
    }
}
