//! The answer to a search in all queues.

use serde::{Deserialize, Serialize};
use wiber_protocol::job::{JobMatch, JobRecord};

/// One step of a search. `exact` and `jobs` have only what this step has found. The other fields describe the whole search so far.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobSearch {
    /// For each queue, the newest job whose id equals the search text. These jobs are returned at once, whatever their age,
    /// and are not repeated in `jobs`.
    pub exact: Vec<FoundJob>,
    /// The jobs found, newest first. Continuing the search finds only older jobs.
    pub jobs: Vec<FoundJob>,
    /// The cursor for continuing the search, valid only on this gateway. `null` once the search is complete. An answer
    /// without jobs can still have a cursor.
    pub next: Option<String>,
    /// The number of jobs that the search has looked at.
    pub looked: u64,
    /// The total number of jobs in those queues that the search has reached so far.
    pub stored: u64,
    /// The search has looked at all jobs since this time, in milliseconds since the Unix epoch. `null` if that is not known yet.
    pub back_to_ms: Option<i64>,
    /// The number of queues, including those that could not be searched.
    pub queues: u64,
    /// The number of queues that could not be searched to their end.
    pub unsearched_count: u64,
    /// The first 20 queues that could not be searched to their end.
    pub unsearched: Vec<Unsearched>,
}

/// A job with its queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FoundJob {
    pub queue: String,
    /// The time by which the jobs are sorted: when the job was enqueued, or when its delay has ended.
    pub at_ms: i64,
    pub job: JobRecord,
    /// Where the search text occurs in the job. `null` for the jobs in `exact`, for a search without a text, and for the
    /// role `look`.
    pub matched: Option<JobMatch>,
}

/// A queue that could not be searched.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Unsearched {
    pub queue: String,
    /// A whole sentence.
    pub reason: String,
}
