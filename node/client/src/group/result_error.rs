//! Why a wait for a job's result failed.

use crate::PublishError;

/// Why there is no result of a job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResultError {
    /// The job was not published, or it is unknown whether it was.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The wait has timed out. The job continues, and its result may still come. The text says what is known of the
    /// job.
    #[error("no result came in time: {0}")]
    TimedOut(String),
    /// The job is a dead letter. Contains the job's last error, if a worker reported an error.
    #[error("the job is dead{}", .0.as_ref().map_or_default(|error| format!(": {error}")))]
    Dead(Option<String>),
    /// The job was cancelled or purged, or its dead letter was dropped.
    #[error("the job was cancelled")]
    Cancelled,
    /// The job was deleted before it ended, by a limit, a time to live or the cluster's retention.
    #[error("the job was deleted before it was done")]
    Lost,
    /// No result is stored, and the group does not know the job.
    #[error(
        "the job has no result, and its group does not know it: it was deleted or skipped, or has ended long ago"
    )]
    NoSuchJob,
    /// The job is done, and no result is stored.
    #[error(
        "the job is done without a result: it has not asked for one, its worker stores none, or the result has expired or found no room"
    )]
    Missing,
    /// The job is done, but its result was not kept. The text gives the reason.
    #[error("the job is done without its result: {0}")]
    NotKept(String),
    /// The request is invalid, or the right to read the results is missing.
    #[error("{0}")]
    Rejected(String),
}

impl ResultError {
    pub(super) fn rejected(reason: &str) -> Self {
        Self::Rejected(reason.strip_prefix("ERR usage: ").unwrap_or(reason).to_owned())
    }
}
