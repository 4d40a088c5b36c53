//! The types that describe the individual jobs of a queue. They are used from log format 5 on
//! (`docs/reference/jobs.md`).
//!
//! An id can be reused, and then refers to the newest job with that id. A *serial* is a number that identifies one job
//! of a queue permanently.

mod cause;
mod figures;
mod scan;
mod steps;
mod workers;

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};

pub use self::{cause::*, figures::*, scan::*, steps::*, workers::*};
use crate::jobs::JobState;

/// The first log format in which nodes keep the details of each job.
pub const JOBS_FORMAT: u32 = 5;
/// The first log format in which the guarantees for child jobs and unique names hold in combination with every other
/// feature.
pub const FLOWS_FORMAT: u32 = 6;

/// The header with a job's name.
pub const HEADER_JOB_NAME: &str = "job-name";
/// The header that passes a job's own attempt limit to the worker.
pub const HEADER_MAX_DELIVERIES: &str = "job-max-deliveries";
/// The header with which a producer asks for a job's result to be kept. Its value says for how long, in milliseconds.
pub const HEADER_RESULT_TTL: &str = "result-ttl-ms";
pub const DEFAULT_KEEP_RESULT_MS: u64 = 3_600_000;

/// Maximum length in bytes of a job name, a worker name, a unique name, a version, and an error kind.
pub const MAX_NAME_BYTES: usize = 256;
/// Maximum size of a job's error, in bytes. The middle of a longer error is cut out.
pub const MAX_JOB_ERROR_BYTES: usize = 16 << 10;
/// The highest priority. The lowest is its negative.
pub const MAX_PRIORITY: i8 = 2;
/// Maximum number of open waits on one connection. The node refuses any further wait.
pub const MAX_WAITS: usize = 65_536;
/// Maximum number of schedules that one worker declares.
pub const MAX_WORKER_SCHEDULES: usize = 64;

/// What an enqueue does if its unique name belongs to a job that has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnDuplicate {
    /// The new job is not stored. The answer identifies the existing job.
    #[default]
    Keep,
    /// The new job replaces the other job, which is cancelled. If the other job has already started, it continues, and
    /// the new job waits for its end.
    Replace,
}

/// The options that a job has in addition to those of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobOptions {
    pub name: Option<String>,
    /// From -2 to 2. Within a lane, higher priorities start first.
    pub priority: i8,
    /// The maximum number of attempts for this job. It overrides the queue's limit.
    pub max_deliveries: Option<u64>,
    pub unique: Option<String>,
    pub on_duplicate: OnDuplicate,
    /// Limits how long a unique job can be postponed by replacing it again and again. Each replacement is due at most
    /// this long after the first job was enqueued.
    pub max_delay_ms: Option<u64>,
    /// How long the result is kept. The default is the job's header `result-ttl-ms`, or else an hour. With 0, no result is
    /// kept.
    pub keep_result_ms: Option<u64>,
    /// If true, a duplicate id fails the whole batch, with the same answer as for a plain message. Cannot be combined
    /// with `unique`.
    pub is_sole: bool,
    /// If true, the job can replace only delayed jobs of the same user, even if the user has the right `manage`.
    pub only_own: bool,
}

/// The answer to an enqueue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Enqueued {
    /// For a duplicate, this is the id of the job that was kept.
    pub id: String,
    /// Whether nothing was stored, because the id or the unique name belongs to another job.
    pub duplicate: bool,
    /// The number that distinguishes this job from others with the same id. Absent if the cluster keeps no details of
    /// the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<u64>,
}

/// How long a worker has to report another worker's crash. The cluster asks for this report when a job dies because its
/// worker crashed. It asks up to `CRASH_OFFERS` times. Both values are part of log format 5.
pub const CRASH_CLAIM_MS: u64 = 60_000;
pub const CRASH_OFFERS: u64 = 3;

/// Names one job of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobRef {
    pub id: String,
    /// The job's serial number, which tells apart jobs with the same id. `None` selects the newest job with the id.
    pub serial: Option<u64>,
}

/// The state of a job, as its details show it. Unlike [`JobState`], it includes delayed and sleeping jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JobStatus {
    /// The job waits until it is due, or until another job with the same unique name has ended.
    Delayed,
    #[default]
    Waiting,
    Running,
    Retrying,
    /// The job waits for a signal, a time or its children, and occupies no worker.
    Sleeping,
    Dead,
    Done,
    Cancelled,
    Lost,
}

crate::wire! { crate::codec::Compact: enum JobStatus [Delayed, Waiting, Running, Retrying, Sleeping, Dead, Done, Cancelled, Lost] }

impl JobStatus {
    pub const ALL: &[Self] = &[
        Self::Delayed,
        Self::Waiting,
        Self::Running,
        Self::Retrying,
        Self::Sleeping,
        Self::Dead,
        Self::Done,
        Self::Cancelled,
        Self::Lost,
    ];

    pub fn word(self) -> &'static str {
        let own = if self == Self::Sleeping {
            "sleeping"
        } else {
            "delayed"
        };
        self.state().map_or(own, JobState::word)
    }

    pub fn named(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|status| status.word() == word)
    }

    /// Converts this status to a `JobState`. Returns `None` for a delayed or sleeping job.
    pub fn state(self) -> Option<JobState> {
        JobState::ALL.into_iter().find(|state| Self::from(*state) == self)
    }

    /// Returns whether the job is dead, done, cancelled or lost.
    pub fn has_ended(self) -> bool {
        self >= Self::Dead
    }
}

impl From<JobState> for JobStatus {
    fn from(state: JobState) -> Self {
        match state {
            JobState::Waiting => Self::Waiting,
            JobState::Running => Self::Running,
            JobState::Retrying => Self::Retrying,
            JobState::Dead => Self::Dead,
            JobState::Done => Self::Done,
            JobState::Cancelled => Self::Cancelled,
            JobState::Lost => Self::Lost,
        }
    }
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttemptOutcome {
    Done,
    Failed,
    /// The worker has rejected the job, so that it gets no further attempt.
    Rejected,
    /// The worker has postponed the job, so the attempt does not count.
    Deferred,
    TimedOut,
    /// The worker's connection has ended, or its node was lost.
    WorkerLost,
    /// The job was cancelled or deleted while it ran.
    Stopped,
    /// The job has gone to sleep, so the attempt does not count.
    Slept,
    /// The handler has listed different child jobs than in an earlier run, which makes the job dead.
    OtherChildren,
}

crate::wire! { crate::codec::Compact: enum AttemptOutcome [Done, Failed, Rejected, Deferred, TimedOut, WorkerLost, Stopped, Slept, OtherChildren] }

/// One run of a job. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Attempt {
    /// The attempt's number as the worker saw it, starting at 1. After a deferral, the next attempt has the same
    /// number. When a dead job is retried, the numbering starts again.
    pub attempt: u64,
    /// The worker's name. For a worker without a name, its address or the word `pull`.
    pub worker: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_version: Option<String>,
    /// The worker's machine, if the worker has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_host: Option<String>,
    pub started_ms: i64,
    /// When the attempt ended. Like `outcome`, this is `null` while the attempt runs.
    pub ended_ms: Option<i64>,
    pub outcome: Option<AttemptOutcome>,
    pub error: Option<String>,
    /// The kind of the error, if the worker has named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_kind: Option<String>,
}

/// All that the cluster knows of a job. Times are milliseconds since the Unix epoch.
///
/// Lists show a shortened form. `error` is only the line with the cause. `error`, `text` and `result` are cut to 200
/// characters. Binary values and the errors of the attempts are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobRecord {
    pub id: String,
    /// The number that distinguishes this job from others with the same id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<u64>,
    pub name: Option<String>,
    /// The job's key. Like `text`, this is `null` once the job's data has been deleted.
    pub key: Option<String>,
    /// The job's data, if it is text.
    pub text: Option<String>,
    /// The job's data, if it is binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    pub state: JobStatus,
    /// The first attempt and the last ten, oldest first.
    pub attempts: Vec<Attempt>,
    /// The result of a done job, if the result is text.
    pub result: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
    /// The content type of the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_type: Option<String>,
    /// Why a done job has no result. If both the result and this field are absent, the handler returned nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_missing: Option<String>,
    /// The last error of a job that is not done.
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_kind: Option<String>,
    /// The id of the job that has replaced this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// Whether the job's cancellation asks its worker to kill the handler's process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kill_requested: bool,
    /// The offset in the queue's topic. A delayed job has none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique: Option<String>,
    /// The user who has enqueued the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enqueued_ms: Option<i64>,
    /// When a delayed or retrying job is due, or when a sleeping job's wait times out. Absent while the job waits for
    /// another job with the same unique name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<JobProgress>,
    /// The step in which the job is sleeping: a wait, or a join (a wait for child jobs).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleeps_in: Option<JobStep>,
    /// The job's steps without their values. In a list of jobs, this field and all fields after it are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<JobStep>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentJob>,
    /// The headers that the job's producer has added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Whether the job's producer has asked for no result to be kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_no_result: bool,
    /// Why a job with steps makes no progress, for example because the queue of its children has no worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_up: Option<String>,
    /// The id of the dead job that blocks this job's key. Set only in a job's outline (its short summary).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked_by: Option<String>,
}

/// Selects jobs of a queue. A job must meet all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobFilter {
    pub state: Option<JobStatus>,
    pub name: Option<String>,
    pub key: Option<String>,
    /// Selects only jobs in this lane.
    pub lane: Option<String>,
    /// Selects only retrying or dead jobs whose error is of this kind. The kinds are listed in the gateway's count of
    /// errors.
    pub kind: Option<String>,
    /// Selects only jobs with exactly this unique name. Ended jobs are included only if `state` selects them
    /// explicitly.
    pub unique: Option<String>,
    /// Selects only jobs whose id, name, key, data, result or error contains this text, ignoring ASCII case.
    pub find: Option<String>,
    /// Selects only jobs that were enqueued at this time or later, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// Selects only jobs that were enqueued at this time or earlier. A dead job must also have died by then.
    pub until_ms: Option<u64>,
    /// The cursor for paging: pass the `next` field of the previous answer to continue the search.
    pub next: Option<String>,
    /// The maximum number of jobs to examine; at least one is always examined. If set, the answer has a [`JobPage::scan`].
    pub visits: Option<u64>,
}

/// Some jobs of a queue, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobPage {
    pub jobs: Vec<JobRecord>,
    /// The cursor with which to continue the search. It is `null` only if the search has reached the oldest job, so a
    /// page can be empty and have a `next`.
    pub next: Option<String>,
    /// How far the search has got. Present only if the filter sets `visits`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(skip))]
    pub scan: Option<JobScan>,
}

/// An operator's action on jobs: retry or cancel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steering {
    /// Runs a delayed or retrying job immediately, or runs a dead job again.
    Retry,
    Cancel,
}

/// The answer to a request that retries or cancels jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Steered {
    /// The number of jobs that were retried or cancelled.
    pub count: u64,
    /// The number of dead jobs that were not retried, because other jobs have their unique names.
    pub skipped: u64,
    /// For a request that names one job: its state afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<JobStatus>,
    /// Set if a request with a filter has not yet covered all jobs. Pass it in the next request to continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The description that a worker sends to identify itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerInfo {
    pub name: String,
    pub version: Option<String>,
    /// The name of the worker's machine.
    pub host: Option<String>,
    /// The names of the queue's schedules that the worker declares.
    pub schedules: Vec<String>,
    /// Whether the worker supports steps, so that it skips the steps whose values are already stored. A job with stored
    /// steps is delivered only to workers that set this flag.
    pub knows_steps: bool,
}

/// A node's answer to a worker that has identified itself with [`WorkerInfo`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerTerms {
    pub name: String,
    /// The cluster's maximum message size. The worker uses it to refuse an oversized message early, while the handler
    /// is still running.
    pub max_message_bytes: u64,
}

/// Shortens an error to the size that the cluster keeps for a job. Keeps the start and the end, and marks the cut.
pub fn kept_error(error: &str) -> String {
    const CUT_MARK_BYTES: usize = 64;
    const KEPT_HALF_BYTES: usize = (MAX_JOB_ERROR_BYTES - CUT_MARK_BYTES) / 2;
    if error.len() <= MAX_JOB_ERROR_BYTES {
        return error.to_owned();
    }
    let (cut, rest) = (
        error.floor_char_boundary(KEPT_HALF_BYTES),
        error.ceil_char_boundary(error.len() - KEPT_HALF_BYTES),
    );
    format!(
        "{}\n[… {} bytes left out …]\n{}",
        &error[..cut],
        rest - cut,
        &error[rest..]
    )
}

/// Returns how long to keep the result of a job, from its `result-ttl-ms` header. Returns `None` if the header is
/// missing, and the default if its value is 0 or invalid.
pub fn keep_result_ms(headers: &[(String, String)]) -> Option<u64> {
    let (_, value) = headers.iter().find(|(name, _)| name == HEADER_RESULT_TTL)?;
    Some(
        value
            .parse()
            .ok()
            .filter(|ms| *ms > 0)
            .unwrap_or(DEFAULT_KEEP_RESULT_MS),
    )
}

/// Converts a job's data or result to the pair (text, Base64) for a [`JobRecord`]. Exactly one of the two is set. Uses
/// Base64 for invalid UTF-8, and for a large text with many control characters, which JSON would expand to six bytes
/// each.
#[doc(hidden)]
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    const LARGEST_JSON_BYTES: usize = 11 << 20;
    let json_bytes = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        ..0x20 => 6,
        _ => 1,
    };
    let fits = 6 * bytes.len() <= LARGEST_JSON_BYTES
        || bytes.iter().map(json_bytes).sum::<usize>() <= LARGEST_JSON_BYTES;
    match str::from_utf8(bytes) {
        Ok(text) if fits => (Some(text.to_owned()), None),
        _ => (None, Some(BASE64.encode(bytes))),
    }
}
