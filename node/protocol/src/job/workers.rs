//! The list of the queues' workers, with the jobs that they run. Times are milliseconds since the Unix epoch.

use serde::{Deserialize, Serialize};

/// A worker list describes at most this many group memberships and pulls, and only counts the others.
pub const MAX_LISTED_WORKERS: usize = 1_000;
/// Maximum number of running jobs in one list of workers, counted over all workers together.
pub const MAX_LISTED_RUNNING: usize = 2_000;

/// The workers that are connected, or have pulled jobs and not answered yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct WorkerList {
    pub at_ms: i64,
    /// Whether the node could not confirm that its data is up to date, for example because it reaches no majority.
    pub stale: bool,
    /// Sorted by name.
    pub workers: Vec<ListedWorker>,
    /// How many group memberships and pulls were left out, because the list covers only the first 1,000.
    /// Ask for one queue or one worker to see them.
    pub left_out: u64,
}

/// One worker. Group memberships and pulls count as the same worker if they have the same name, host and version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListedWorker {
    /// The worker's name. A worker without one is listed under its address, or as `pull`. A job's attempts name their
    /// workers in the same way.
    pub name: String,
    /// `null` unless the worker has reported it. The same holds for `version`.
    pub host: Option<String>,
    pub version: Option<String>,
    /// When the worker's oldest group membership or pull began.
    pub since_ms: i64,
    /// Sorted by name.
    pub queues: Vec<WorkerQueue>,
    /// The running jobs, oldest first. A long list is cut, so it may have fewer jobs than the queues' `running` counts. A
    /// job is listed only if the user may read its queue.
    pub jobs: Vec<RunningJob>,
}

/// What a worker does for one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct WorkerQueue {
    pub queue: String,
    /// How many jobs the worker takes at once. It is 0 while the worker takes no more jobs, and `null` if the worker
    /// uses pulls.
    pub capacity: Option<u64>,
    pub running: u64,
    /// Whether a job has timed out since the worker's last answer.
    pub silent: bool,
}

/// A job that a worker has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RunningJob {
    pub queue: String,
    pub offset: u64,
    /// The job's id. `null` if the job was published before its topic became a queue, or before log format 5.
    pub id: Option<String>,
    pub serial: Option<u64>,
    pub name: Option<String>,
    /// The number of the attempt, from 1.
    pub attempt: u64,
    /// `null` if the attempt began before log format 5.
    pub started_ms: Option<i64>,
}
