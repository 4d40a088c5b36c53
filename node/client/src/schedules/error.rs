//! The errors of requests about schedules.

use wiber_protocol::line::{LineError, Reply, ScheduleReply, WorkRefusal};

use crate::{Refusal, refusal::is_from_old_node};

/// Why a request about schedules failed. The request had no effect, except possibly after [`Self::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// No schedule has this name.
    #[error("there is no such schedule")]
    NoSuchSchedule,
    /// No queue has this name.
    #[error("there is no such queue; declare it first")]
    NoSuchQueue,
    /// The queue refused the job of a requested run. The text says why.
    #[error("{0}")]
    RunRefused(String),
    /// The request is invalid. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// The schedule would exceed the cluster's limits for schedules. The text names the limits.
    #[error("{0}")]
    TooMany(String),
    /// A member of the cluster is too old for schedules, or is pinned to an older log format.
    #[error("{0}")]
    NeedsUpgrade(String),
    /// Access was denied.
    #[error("{0}")]
    Rejected(String),
    /// The change may have been made, or may still be made. It is safe to repeat it.
    #[error("it is not known whether the schedule was changed: {0}")]
    Unknown(String),
    /// The deadline passed. The text lists each node's error.
    #[error("no node could serve the schedules: {0}")]
    Unavailable(String),
}

impl From<LineError> for ScheduleError {
    fn from(error: LineError) -> Self {
        Self::Invalid(error.to_string().replace("ERR usage: ", ""))
    }
}

impl ScheduleError {
    /// Returns the error for a definite refusal.
    pub(super) fn from_refusal_line(line: &str) -> Option<Self> {
        Some(match (ScheduleReply::parse(line), WorkRefusal::parse(line)) {
            (Some(ScheduleReply::NoSchedule(_)), _) => Self::NoSuchSchedule,
            (Some(ScheduleReply::BadSchedule(cause)), _) => Self::Invalid(cause),
            (Some(ScheduleReply::TooMany(cause)), _) => Self::TooMany(cause),
            (Some(ScheduleReply::RunRefused(cause)), _) => Self::RunRefused(cause),
            _ if matches!(Reply::parse(line), Some(Reply::NoSuchGroup { .. })) => Self::NoSuchQueue,
            (_, Some((WorkRefusal::NeedsUpgrade, cause))) => Self::NeedsUpgrade(cause.to_owned()),
            _ if is_from_old_node(line) => Self::NeedsUpgrade(Refusal::Unsupported.to_string()),
            _ if let Some(max) = line.strip_prefix("ERR too_large ") => {
                Self::Invalid(format!("a message of this cluster has at most {max} bytes"))
            }
            _ if matches!(Reply::parse(line), Some(Reply::Refused { .. })) => Self::Rejected(line.to_owned()),
            _ => return None,
        })
    }
}
