//! Why an operation failed.

use serde::{Deserialize, Serialize};

/// The error of an operation on the cluster. Each variant has its own HTTP status and contains a sentence for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.detail())]
#[serde(tag = "kind", content = "detail", rename_all = "snake_case")]
pub enum ServiceError {
    /// 404: the configuration has no node with this name.
    UnknownNode(String),
    /// 403: the node was not started with the option that permits this operation, or the sender may not write there.
    Forbidden(String),
    /// 400: the action is impossible, for example because the node is not running or runs on another machine.
    WrongState(String),
    /// 409: the message id was already used for a different message, or it is too old.
    IdConflict(String),
    /// 409: the members cannot be changed in this way now, for example because a majority would be lost.
    MembersConflict(String),
    /// 422: the request itself is invalid.
    Invalid(String),
    /// 503: the operation failed, or its result is unknown. If a publish could have succeeded anyway, the error text
    /// says so.
    Unavailable(String),
    /// 507: the settings of the topic refuse further messages.
    TopicFull(String),
}

impl ServiceError {
    /// Returns the sentence that explains the error to the user.
    pub fn detail(&self) -> &str {
        match self {
            Self::UnknownNode(text)
            | Self::Forbidden(text)
            | Self::WrongState(text)
            | Self::IdConflict(text)
            | Self::MembersConflict(text)
            | Self::Invalid(text)
            | Self::TopicFull(text)
            | Self::Unavailable(text) => text,
        }
    }

    pub fn http_status(&self) -> u16 {
        match self {
            Self::UnknownNode(_) => 404,
            Self::Forbidden(_) => 403,
            Self::WrongState(_) => 400,
            Self::IdConflict(_) | Self::MembersConflict(_) => 409,
            Self::Invalid(_) => 422,
            Self::Unavailable(_) => 503,
            Self::TopicFull(_) => 507,
        }
    }
}
