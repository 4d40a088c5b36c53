//! Why a request about a job queue failed.

use wiber_protocol::line::{LineError, Reply, WorkRefusal};

use crate::{BatchError, PublishError, Refusal, attempts::GaveUp, refusal::is_from_old_node};

/// Why a call of a [`crate::Group`] failed. The call had no effect, except possibly after [`Self::Unknown`] and
/// [`WorkRefusal::OtherChildren`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WorkError {
    /// The receipt is no longer valid. The text says why.
    #[error("the receipt has expired: {0}")]
    ReceiptExpired(String),
    /// The job was cancelled, so the worker's answer does not change its outcome. The answer still frees the job's key
    /// for the next job, unless it only extends the deadline.
    #[error("the job was cancelled")]
    Cancelled,
    /// The group does not exist, or was deleted.
    #[error("there is no such group")]
    NoSuchGroup,
    /// The cluster has the maximum number of groups.
    #[error("there are {0} groups and consumers already: delete some")]
    TooManyGroups(u64),
    /// The queue cannot be created, because it needs a new topic and the cluster already has the maximum number of
    /// topics.
    #[error("too_many_topics: there are {0} already; delete some or raise the limit")]
    TooManyTopics(u64),
    /// The cluster has refused the request for this reason, which the text explains.
    #[error("{1}")]
    Refused(WorkRefusal, String),
    /// One of the messages sent with a job's completion or step was refused or is a duplicate. The receipt stays valid.
    #[error(transparent)]
    Message(#[from] BatchError),
    /// The request is invalid, or access was denied.
    #[error("{}", .0.strip_prefix("ERR usage: ").unwrap_or(.0))]
    Rejected(String),
    /// The request may have taken effect, or may still do so. The text lists each node's error.
    #[error("it is not known whether the change was made: {0}")]
    Unknown(String),
    /// The deadline passed. The text lists each node's error.
    #[error("no node could serve the request: {0}")]
    Unavailable(String),
}

impl WorkError {
    /// Converts an error that remains after the client has tried to fix a refused job completion (for example, by
    /// declaring a missing queue).
    ///
    /// An outage becomes `Unavailable` rather than `Message`, because a `Message` error can use up one of the job's
    /// attempts.
    pub(super) fn from_failed_remedy(refused: BatchError) -> Self {
        match refused.error {
            PublishError::Unavailable(reason) | PublishError::Unknown(reason) => Self::Unavailable(reason),
            _ => Self::Message(refused),
        }
    }

    /// Whether this error means that the delivery has ended, so that its receipt is no longer valid.
    pub(super) fn ends_receipt(&self) -> bool {
        matches!(self, Self::ReceiptExpired(_) | Self::Cancelled)
    }

    /// Parses a definite refusal into an error. Returns `None` for any other line.
    pub(crate) fn from_refusal_line(line: &str) -> Option<Self> {
        // The command cannot be malformed, because the client validates it before sending.
        if is_from_old_node(line) || line.starts_with("ERR usage: ") {
            return Some(Self::Refused(
                WorkRefusal::NeedsUpgrade,
                Refusal::Unsupported.to_string(),
            ));
        }
        Some(match (WorkRefusal::parse(line), Reply::parse(line)?) {
            (Some((WorkRefusal::ReceiptExpired, cause)), _) => Self::ReceiptExpired(cause.to_owned()),
            (Some((WorkRefusal::Cancelled, _)), _) => Self::Cancelled,
            (Some((refusal, cause)), _) => Self::Refused(refusal, cause.to_owned()),
            (_, Reply::NoSuchGroup { .. }) => Self::NoSuchGroup,
            (_, Reply::TooManyGroups { max }) => Self::TooManyGroups(max),
            (_, Reply::TooManyTopics { max }) => Self::TooManyTopics(max),
            (_, Reply::OffsetOutOfRange { start, .. }) => Self::Rejected(format!(
                "the group cannot start there: the offsets below {start} are deleted"
            )),
            // Return `None`, so that the request is retried: another node may be able to read the records.
            (_, Reply::Refused { text }) if text.starts_with("cannot_read") => return None,
            (_, Reply::Refused { .. }) => Self::Rejected(line.to_owned()),
            _ => return None,
        })
    }
}

impl From<GaveUp> for WorkError {
    fn from(why: GaveUp) -> Self {
        match why {
            GaveUp::Denied(reason) => Self::Rejected(reason),
            GaveUp::Unknown(reason) => Self::Unknown(reason),
            GaveUp::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<LineError> for WorkError {
    fn from(error: LineError) -> Self {
        Self::Rejected(error.to_string())
    }
}
