//! The documents about the steps, the progress and the children of a job (`docs/jobs/steps.md`).
//!
//! The state machine (`apply`) enforces the limits in this file, so they are part of log format 5.

use serde::{Deserialize, Serialize};

use super::JobStatus;

/// Maximum number of steps of one job. Each wait for a signal or for child jobs counts as a step.
pub const MAX_STEPS: usize = 1_000;
/// Maximum number of early signals that one job stores. A signal is early if it arrives before the job waits for it.
pub const MAX_EARLY_SIGNALS: usize = 100;
pub const MAX_SIGNAL_BYTES: usize = 256 << 10;
/// Maximum total size of one job's step values and signals. It is limited because a worker can read all of them.
pub const MAX_STEP_BYTES: u64 = 64 << 20;
/// Maximum timeout of a wait: ten years.
pub const MAX_WAIT_MS: u64 = 3_650 * 86_400_000;
/// Maximum number of child jobs that a parent can start in one call.
pub const MAX_CHILDREN: u64 = 1_000_000;
/// A job has at most this many levels of children below it.
pub const MAX_LEVELS: u8 = 8;
/// Maximum number of sleeping jobs in the whole cluster.
///
/// The limits `MAX_OPEN_STEPS` and `MAX_OPEN_CHILDREN` are cluster-wide too. They count only what belongs to unfinished
/// or dead jobs.
pub const MAX_SLEEPERS: u64 = 2_000_000;
pub const MAX_OPEN_STEPS: u64 = 20_000_000;
pub const MAX_OPEN_CHILDREN: u64 = 5_000_000;
/// A progress report gets its own commit only if at least this much time has passed since the previous report.
pub const PROGRESS_PERIOD_MS: u64 = 1_000;

/// The kind of a step. A step is identified by its kind together with its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepKind {
    /// A function whose value is stored.
    #[default]
    Step,
    /// The step waits for a signal that has the step's name.
    Wait,
    Join,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepState {
    /// The step's outcome is stored permanently. For a wait, this means that its signal has arrived.
    #[default]
    Done,
    /// A wait has ended without a signal.
    TimedOut,
    /// The handler has begun to wait for the signal or the child jobs, and has not continued past that point.
    Open,
    /// The signal has arrived before the handler began to wait for it.
    Early,
}

/// One step of a job. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobStep {
    pub name: String,
    pub kind: StepKind,
    pub state: StepState,
    pub started_ms: i64,
    /// When the step ended. A wait for child jobs ends when the last child ends. A wait for a signal ends when the
    /// signal arrives or the wait times out. Any later wait for a free worker is not included.
    pub ended_ms: Option<i64>,
    /// The step's value or the signal's data, if it is text. A job's details list its steps without their values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The children of a join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<ChildCounts>,
}

/// Some steps of a job with their values, in the order in which they were stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StepPage {
    pub steps: Vec<JobStep>,
    /// If more steps follow, the value of `from` for the next request.
    pub next: Option<u64>,
}

/// The counts of the child jobs that a parent started in one call. `open` counts those that have not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChildCounts {
    pub total: u64,
    pub open: u64,
    pub done: u64,
    pub dead: u64,
    pub cancelled: u64,
    pub lost: u64,
}

crate::wire! { crate::codec::Compact: struct ChildCounts { total, open, done, dead, cancelled, lost } }

/// One of the child jobs that a parent job waits for. If the child was purged, or the user is not allowed to read it,
/// only its position and its state are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChildJob {
    /// The child's position in the list that the parent gave, from 0.
    pub position: u64,
    pub state: JobStatus,
    pub queue: Option<String>,
    pub id: Option<String>,
    pub serial: Option<u64>,
    pub name: Option<String>,
    /// This field and the following ones come from the details of the child job.
    pub result: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_missing: Option<String>,
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_kind: Option<String>,
    /// The line of `error` that says why the child has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_cause: Option<String>,
}

/// One page of the child jobs that a parent started in one call, ordered by position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChildPage {
    pub counts: ChildCounts,
    pub children: Vec<ChildJob>,
    /// The value of `from` for the next page, if there could be more children. Even an empty page can have a `next`.
    pub next: Option<u64>,
    /// Whether these children are still owed a retry, because their parent was retried. If they now make the parent
    /// fail, the cluster reruns the failed children, and the parent does not become dead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retry_due: bool,
}

/// The parent of a child job. `join` names the parent's step that waits for the child, and `position` is the child's
/// place among that step's children.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ParentJob {
    pub queue: String,
    pub id: String,
    pub serial: u64,
    pub join: String,
    pub position: u64,
}

/// How far a job has come, as its handler has last reported.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobProgress {
    /// From 0 to 1. Six decimal places are stored.
    pub fraction: f64,
    /// Up to 256 bytes.
    #[serde(default)]
    pub text: Option<String>,
}

/// `Eq` is sound despite the float field, because a fraction of `NaN` is refused.
impl Eq for JobProgress {}

/// The answer when a handler stores a step, waits for a signal, sends a part of its list of child jobs, or reports
/// progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Stepped {
    /// The request has taken effect, and the handler goes on.
    Stored,
    /// The step already had an outcome, so nothing was stored. The handler continues with the stored outcome.
    Known,
    /// The job is now asleep, and this delivery is over. The worker must end the handler, and must send no further
    /// answer for the job.
    Sleeping,
    /// The progress was not stored, because the previous report is less than a second old.
    TooSoon,
    /// The job will go to sleep once its handler has ended. Until then, its receipt stays valid. Only a request with
    /// `--stay` gets this answer.
    Leaving,
}

crate::wire! { crate::codec::Compact: enum Stepped [Stored, Known, Sleeping, TooSoon, Leaving] }

/// Names the job whose steps or children a request reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepsOf {
    /// The job that was delivered with this receipt. The request is refused if the receipt has expired.
    Receipt(String),
    Job(super::JobRef),
}

/// Selects children of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChildQuery {
    /// The name of the join.
    pub join: String,
    pub state: Option<JobStatus>,
    /// The first position.
    pub from: u64,
    /// Maximum number of children to return, from 1 to 1,000. The default is 1,000.
    pub limit: Option<u64>,
}

/// A signal to a job. The job can already be waiting for the signal, or begin to wait later.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobSignal {
    pub name: String,
    pub data: bytes::Bytes,
    pub content_type: Option<String>,
}
