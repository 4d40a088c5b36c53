//! Why a call has failed.

use wiber_protocol::{
    chat::calls::{Cause, Declined},
    line::LineError,
    rpc::PublishOutcome,
    upkeep::ClusterLimits,
};

use super::hidden::NotStored;
use crate::{
    read::fetch::FetchError,
    session::{AccessError, ReadError, RecordNames, WriteError},
    write::PublishResult,
};

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Declined(#[from] Declined),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("the id {0} belongs to another message")]
    IdConflict(String),
    /// A record has failed in one of the ways of a publish.
    #[error("the record was not stored")]
    Unstored(Box<(RecordNames, PublishResult)>),
    #[error(transparent)]
    Other(NotStored),
}

impl From<NotStored> for CallError {
    fn from(error: NotStored) -> Self {
        match error {
            NotStored::Read(error) => error.into(),
            NotStored::NoParticipant => Declined::Denied.into(),
            error => Self::Other(error),
        }
    }
}

impl<E: Into<ReadError>> From<E> for CallError {
    fn from(error: E) -> Self {
        match error.into() {
            ReadError::Fetch(FetchError::OutOfRange { .. }) => Declined::LostPosition.into(),
            error => Self::Other(error.into()),
        }
    }
}

impl CallError {
    pub fn cause(&self, limits: impl FnOnce() -> ClusterLimits) -> Cause {
        match self {
            Self::Declined(cause) => Cause::Declined(*cause),
            Self::IdConflict(_) => Cause::IdConflict,
            Self::Write(WriteError::Access(AccessError::Forbidden(_)))
            | Self::Other(NotStored::Read(ReadError::Access(AccessError::Forbidden(_)))) => Cause::Forbidden,
            Self::Write(WriteError::Access(_) | WriteError::Unreadable(_) | WriteError::UnreadableJob(_))
            | Self::Other(NotStored::Read(_)) => Cause::Unavailable,
            Self::Write(WriteError::TooLarge { max_bytes }) => Cause::TooLarge {
                max_bytes: *max_bytes as u64,
            },
            Self::Write(WriteError::Invalid(LineError::Unknown)) => Cause::Unsupported,
            Self::Write(_) | Self::Other(NotStored::Refused(_) | NotStored::NoParticipant) => Cause::Refused,
            Self::Other(NotStored::NoRoom) => Cause::DiskFull,
            Self::Other(NotStored::AtLimit(_)) => Cause::ClusterLimit,
            Self::Other(NotStored::NoMemory(_)) => Cause::NoMemory,
            Self::Other(NotStored::Unconfirmed) => Cause::Unconfirmed,
            Self::Unstored(unstored) => match &unstored.1 {
                PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => {
                    cause_of(outcomes[0], limits)
                }
                PublishResult::NoRoom | PublishResult::NotLeader | PublishResult::Unreachable(_) => {
                    Cause::Unavailable
                }
                PublishResult::Unknown => Cause::Unconfirmed,
            },
        }
    }
}

fn cause_of(outcome: PublishOutcome, limits: impl FnOnce() -> ClusterLimits) -> Cause {
    match outcome {
        PublishOutcome::Conflict => Cause::IdConflict,
        PublishOutcome::Expired => Cause::IdExpired,
        PublishOutcome::TopicFull => Cause::TopicFull,
        PublishOutcome::TooManyTopics => Cause::TooManyTopics { max: limits().topics },
        PublishOutcome::TooManyTracked => Cause::ClusterLimit,
        PublishOutcome::NoMemory => Cause::NoMemory,
        PublishOutcome::SenderRevoked => Cause::Revoked,
        PublishOutcome::NeedsFormat(_) | PublishOutcome::TopicBusy => Cause::Unavailable,
        PublishOutcome::Stream(_) => Cause::Refused,
        _ => Cause::Unconfirmed,
    }
}
