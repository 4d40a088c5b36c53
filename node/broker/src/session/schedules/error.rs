//! The errors of requests about schedules.

use wiber_protocol::schedule::{MAX_SCHEDULES, MAX_SCHEDULES_BYTES};
use wiber_telemetry::audit::Outcome;

use super::super::{AccessError, WriteError};
use crate::cron::CronError;

/// Why a change of a schedule failed. After [`Self::Unknown`], the change might have taken effect. Every other error
/// guarantees that nothing changed.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The schedule's message fails the checks of an ordinary publish by this user.
    #[error(transparent)]
    Message(#[from] WriteError),
    #[error(transparent)]
    Cron(#[from] CronError),
    #[error("a cluster has at most {MAX_SCHEDULES} schedules, with {} MiB together: delete some", MAX_SCHEDULES_BYTES >> 20)]
    TooMany,
    /// No schedule has this name.
    #[error("no such schedule")]
    NoSchedule(String),
    #[error("several queues have a schedule {0}: name it as <queue>/{0}")]
    Ambiguous(String),
    /// No queue has this name.
    #[error("no such queue")]
    NoQueue(String),
    /// The queue refused the job of a manually requested run.
    #[error("{0}")]
    RunRefused(&'static str),
    #[error("{0}")]
    NeedsUpgrade(String),
    /// The request may succeed later, or at another node.
    #[error("{0}")]
    Unavailable(&'static str),
    #[error("the change was not confirmed in time")]
    Unknown,
}

pub(super) fn audit_outcome<T>(result: &Result<T, ScheduleError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done(None),
        Err(ScheduleError::Unknown) => Outcome::Unknown,
        Err(error) => Outcome::refused(error),
    }
}
