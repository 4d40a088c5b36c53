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
    /// The time and the details of the newest job whose id equals the search text. Set only on the first page of a
    /// search.
    pub exact: Option<Box<(i64, JobRecord)>>,
    /// One item for each job on the page, with the job's position in the search.
    pub places: Vec<ScanPlace>,
}

/// Where a search has found a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPlace {
    /// When the job was enqueued. For a delayed job, when its delay ended.
    pub at_ms: i64,
    /// A cursor. Pass it as `next` to start a search at this job.
    pub from: String,
    /// How many jobs the search examined for this page before it reached this job.
    pub looked: u64,
    pub matched: Option<JobMatch>,
}

/// The first match of a search text within a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobMatch {
    /// `data`, `key`, `name`, `unique`, `result`, `error` or `id`.
    pub field: String,
    /// About 40 bytes of text before the match. Here and in `after`, `…` shows where the text was shortened.
    pub before: String,
    /// The matching text, exactly as it appears in the job.
    pub text: String,
    pub after: String,
}
