//! Why a request has failed.

use super::Declined;
use crate::{codec::Compact, wire};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}")]
pub struct Failure {
    pub cause: Cause,
    /// The error as the line protocol gives it. It is for people; programs decide by `cause`.
    pub line: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    Declined(Declined),
    /// This node has done nothing. Another node, or a later attempt, may serve the request.
    Unavailable,
    /// The same, because the connection is revoked.
    Revoked,
    /// The change was not committed in time, and may still take effect.
    Unconfirmed,
    /// The nodes refuse the connection's login.
    Unauthorized,
    /// The login lacks a right.
    Forbidden,
    IdConflict,
    IdExpired,
    TooLarge {
        max_bytes: u64,
    },
    TooManyTopics {
        max: u64,
    },
    TopicFull,
    DiskFull,
    NoMemory,
    /// A limit of `cluster.yaml` is reached.
    ClusterLimit,
    /// The node lacks this request.
    Unsupported,
    /// Any other refusal that another attempt would get, too.
    Refused,
}

impl From<Declined> for Failure {
    fn from(cause: Declined) -> Self {
        Self {
            cause: Cause::Declined(cause),
            line: cause.line(),
        }
    }
}

wire! { Compact:
    struct Failure { cause, line }
    enum Cause {
        0 => Declined(cause), 1 => Unavailable, 2 => Revoked, 3 => Unconfirmed, 4 => Unauthorized, 5 => Forbidden,
        6 => IdConflict, 7 => IdExpired, 8 => TooLarge { max_bytes }, 9 => TooManyTopics { max }, 10 => TopicFull,
        11 => DiskFull, 12 => NoMemory, 13 => ClusterLimit, 14 => Unsupported, 15 => Refused,
    }
}
