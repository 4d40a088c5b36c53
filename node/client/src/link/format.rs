//! Caches the cluster's log format for one connection.
//!
//! An older node would misread the body of an `ENQUEUE` or a `DONE` as commands. So the client first sends `FORMAT`,
//! and delays the request until the answer arrives. If the format is too old, the client refuses the request without
//! sending it.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::{job::JOBS_FORMAT, line::JobReply};

/// The refusal of a request that needs log format 5.
pub(crate) const OLDER_FORMAT: &str = "ERR needs_upgrade this request needs log format 5; upgrade all nodes, and then run `wiber switch-format`";

/// How long the client remembers that the cluster's log format is too old for jobs (below 5). Only requests that can
/// fall back to older commands rely on this cache.
const OLDER_FORMAT_CACHE_TIME: Duration = Duration::from_secs(2);

/// How a request depends on log format 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FormatRequirement {
    Unused,
    /// The request has a fallback: after a refusal, the caller sends older commands instead.
    Preferred,
    /// The request has no fallback, so the user would see a refusal. The client therefore sends `FORMAT` again, instead
    /// of trusting a cached answer that the format is too old.
    Required,
}

#[derive(Clone, Copy)]
pub(super) enum KnownFormat {
    Unknown,
    /// The format was below 5 at this time.
    Older(Instant),
    HasJobs,
}

impl KnownFormat {
    pub(super) fn from_answer(line: &str) -> Self {
        match JobReply::parse(line) {
            Some(JobReply::Format(JOBS_FORMAT..)) => Self::HasJobs,
            Some(JobReply::Format(_)) => Self::Older(Instant::now()),
            _ if line == "ERR unknown" => Self::Older(Instant::now()),
            _ => Self::Unknown,
        }
    }

    /// Returns whether the cached format allows sending the request. Returns `None` if the client must send `FORMAT`
    /// first.
    pub(super) fn allows(self, verbs: FormatRequirement) -> Option<bool> {
        match (self, verbs) {
            (Self::HasJobs, _) | (_, FormatRequirement::Unused) => Some(true),
            (Self::Older(at), FormatRequirement::Preferred) if at.elapsed() < OLDER_FORMAT_CACHE_TIME => {
                Some(false)
            }
            _ => None,
        }
    }
}
