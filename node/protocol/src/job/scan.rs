//! The extra information that a search with [`JobFilter::visits`](super::JobFilter::visits) returns besides its jobs.
//! With this information, a client can merge the searches of several queues by time.

use serde::{Deserialize, Serialize};

use super::JobRecord;

/// The progress of a search after one step. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobScan {
    /// The number of jobs that the queue has stored. It is an estimate while the queue has jobs from before log format 5.
    pub stored: u64,
    /// The number of jobs that this step has looked at.
    pub looked: u64,
    /// The time of the last job that this step has examined. No job that remains to be examined is newer.
    pub reached_ms: Option<i64>,
    /// The newest job whose id equals the search text: its time and its details. Set only in the first step.
    pub exact: Option<Box<(i64, JobRecord)>>,
    /// One item for each job on the page, with the job's position in the search.
    pub places: Vec<ScanPlace>,
}

/// Where a search has found a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPlace {
    /// When the job was enqueued, or when its delay has ended.
    pub at_ms: i64,
    /// A cursor. Pass it as `next` to start a search at this job.
    pub from: String,
    /// The number of jobs that the step has looked at before this one.
    pub looked: u64,
    pub matched: Option<JobMatch>,
}

/// The first match of a search text within a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobMatch {
    /// `data`, `key`, `name`, `unique`, `result`, `error` or `id`.
    pub field: String,
    /// About 40 bytes before the match. `…` marks a cut, as in `after`.
    pub before: String,
    /// The matching text, exactly as it appears in the job.
    pub text: String,
    pub after: String,
}
