//! The JSON types that describe queues and the states of a group's jobs (`docs/jobs/work.md`).

mod code;

use serde::{Deserialize, Serialize};

pub use self::code::{Declarer, Difference};
use crate::{
    codec::Compact,
    settings::{GroupChanges, GroupPolicy, Retention, Share},
    wire,
    work::DEFAULT_BACKOFF_MS,
};

/// The name of the consumer group that every queue has.
pub const QUEUE_GROUP: &str = "workers";
/// The warning for an operator who rewinds a queue. A job's unique name normally prevents duplicates, but the cluster
/// forgets the name when the job ends. So ended jobs run again without that protection.
pub const REPLAY_WARNING: &str = "ended jobs that a move brings back have no unique names, so they can run beside other jobs of those names";
/// The prefix of results topics. The results of the jobs in the topic `t` are stored in `results.t`.
pub const RESULTS_PREFIX: &str = "results.";
/// `HEADER_JOB_GROUP` and `HEADER_JOB_OFFSET` identify the job that produced a result. The id alone is not enough:
/// another group, or an earlier job with the same id, can also have stored a result.
pub const HEADER_JOB_GROUP: &str = "job-group";
pub const HEADER_JOB_OFFSET: &str = "job-offset";
/// The header of a placeholder record for a result that could not be stored. Its value is the cause.
pub const HEADER_RESULT_ERROR: &str = "result-error";
/// The default and the maximum number of jobs in a [`JobList`].
pub const LISTED_JOBS: u64 = 100;
pub const MAX_LISTED_JOBS: u64 = 1_000;
/// Maximum number of offsets in one request to run or cancel jobs.
pub const MAX_NAMED_JOBS: usize = 10_000;
/// Maximum length of [`JobQuery::find`], in bytes.
pub const MAX_FIND_BYTES: usize = 256;
/// Maximum number of jobs that can be cancelled before a group has reached them. The group must remember each of them
/// until it gets there.
pub const MAX_CANCELLED_AHEAD: usize = 65_536;

/// The state of a job. Each record that a group selects is in exactly one state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job has had no attempt yet, or was requeued from the dead letters.
    #[default]
    Waiting,
    Running,
    /// The job has failed or was deferred, and waits for its next attempt.
    Retrying,
    /// The job was moved to the dead-letter topic, and has not been retried or dropped since.
    Dead,
    Done,
    /// The job was cancelled, purged, replaced by a newer message with the same key, or dropped from the dead letters.
    Cancelled,
    /// The job was deleted before it ended, because of a limit, its time to live, or the cluster's retention.
    Lost,
}

wire! { Compact: enum JobState [Waiting, Running, Retrying, Dead, Done, Cancelled, Lost] }

impl JobState {
    pub const ALL: [Self; 7] = [
        Self::Waiting,
        Self::Running,
        Self::Retrying,
        Self::Dead,
        Self::Done,
        Self::Cancelled,
        Self::Lost,
    ];

    pub fn word(self) -> &'static str {
        [
            "waiting",
            "running",
            "retrying",
            "dead",
            "done",
            "cancelled",
            "lost",
        ][self as usize]
    }
}

/// The number of a group's jobs in each state. `done`, `cancelled` and `lost` still count jobs whose records are deleted.
/// These three are reset when the group is moved or its filter changes, and are 0 before log format 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobCounts {
    pub waiting: u64,
    pub running: u64,
    pub retrying: u64,
    pub dead: u64,
    pub done: u64,
    /// The number of cancelled jobs. If the group has a filter, this count and `lost` can include records that the
    /// filter would have skipped.
    pub cancelled: u64,
    pub lost: u64,
}

impl JobCounts {
    /// Returns each state with its count.
    pub fn by_state(self) -> impl Iterator<Item = (JobState, u64)> {
        let counts = [
            self.waiting,
            self.running,
            self.retrying,
            self.dead,
            self.done,
            self.cancelled,
            self.lost,
        ];
        JobState::ALL.into_iter().zip(counts)
    }
}

/// Selects the jobs of a [`JobList`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobQuery {
    /// Only the jobs of this lane. Jobs whose records are deleted are left out.
    pub lane: Option<String>,
    /// `None` stands for all states.
    pub state: Option<JobState>,
    /// Only jobs with a higher offset.
    pub after: u64,
    /// If set, pages through the dead jobs in the order of the dead-letter topic, and ignores `state` and `after`. The
    /// page starts after this offset of that topic. For the next page, pass [`JobList::next_after`].
    ///
    /// This also finds jobs that died before log format 4.
    pub after_letter: Option<u64>,
    /// Only the jobs whose id, key, error or body contains this text, ignoring ASCII case. With this filter, a page can
    /// be short or empty even though more pages follow.
    pub find: Option<String>,
    /// Only the job with this offset.
    pub offset: Option<u64>,
    /// Up to [`MAX_LISTED_JOBS`]. The default is [`LISTED_JOBS`]; 0 asks for the counts alone.
    pub limit: Option<u64>,
}

/// The result of a search for the newest message with a given id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Whereabouts {
    /// The message was stored at this offset. The record may be deleted by now.
    Stored {
        offset: u64,
    },
    Delayed,
    /// The message was cancelled while it was delayed.
    Cancelled,
    /// The search stopped at its limit without finding the message. A further search can continue below this offset.
    Earlier {
        offset: u64,
    },
    /// The message was never published, or was deleted long ago.
    Unknown,
}

/// Some jobs of a group, sorted by offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobList {
    /// The counts of all jobs, not only the listed ones.
    pub counts: JobCounts,
    /// The jobs. Done, cancelled and lost jobs are included only while the group still remembers them.
    pub jobs: Vec<ListedJob>,
    /// If more jobs may follow, the value of `after` for the next request.
    pub next_after: Option<u64>,
    /// Whether the group is paused.
    pub paused: bool,
    /// Until when a `defer` holds back the whole group, in milliseconds since the Unix epoch.
    pub deferred_until_ms: Option<i64>,
}

/// One job of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListedJob {
    pub offset: u64,
    pub state: JobState,
    /// The job's id. Like `key` and `error`, this is `null` once the record is deleted.
    pub id: Option<String>,
    pub key: Option<String>,
    /// The number of attempts so far.
    pub attempt: u64,
    /// The last error that a worker has reported.
    pub error: Option<String>,
    /// The line of the job's full error text that names the cause. Absent if `error`, which can be truncated, already
    /// says as much.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// When a retrying job is due, in milliseconds since the Unix epoch.
    pub next_attempt_ms: Option<i64>,
    /// The worker of a running job: its address if known, or else the node that it is connected to. The text `pull`
    /// means that the worker pulled the job.
    pub worker: Option<String>,
    /// For a dead job, the offset of its dead letter.
    pub dead_offset: Option<u64>,
    /// How the last attempt of a retrying or dead job has ended: `nack`, `reject`, `ack_timeout`, `member_left`,
    /// `not_acknowledged` or `deferred`.
    #[serde(default)]
    pub reason: Option<String>,
    /// The first 200 characters of the body, with `…` if it is longer. `(binary)` stands for a body that is not text.
    #[serde(default)]
    pub preview: Option<String>,
    /// When the record was published, or has become a dead letter, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub at_ms: Option<i64>,
    /// The job's own limit of attempts, if it has one in place of the queue's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u64>,
    /// True if the job is listed as retrying only because it is asleep, for example while it waits for its child jobs.
    /// It has not failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sleeping: bool,
}

/// Selects the retrying jobs that should run now instead of waiting for their next attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobsToRun {
    /// All retrying jobs. This also ends a `defer` of the whole group.
    All,
    Offsets(Vec<u64>),
}

/// The jobs to cancel.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobsToCancel {
    Offsets(Vec<u64>),
    Key(String),
}

/// Which other jobs are held back together with a deferred job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DeferScope {
    /// Only the deferred job itself.
    #[default]
    Job,
    /// All of the group's jobs that have not started yet.
    Group,
    /// The jobs in the same lane (sub-queue). In a group without lanes, this means all jobs.
    Lane,
}

wire! { Compact: enum DeferScope [Job, Group, Lane] }

impl DeferScope {
    pub const ALL: [(&str, Self); 3] = [("job", Self::Job), ("lane", Self::Lane), ("group", Self::Group)];
}

/// A queue: a topic and its group [`QUEUE_GROUP`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Queue {
    pub name: String,
    pub counts: JobCounts,
    /// The number of delayed jobs.
    pub scheduled: u64,
    /// The number of connected workers. If any workers have recently pulled jobs, they add just 1 to this number.
    pub workers: u64,
    /// The retention mode of the queue's topic. Done jobs are deleted only if this is `done`.
    pub retention: Retention,
    pub keep_done_ms: u64,
    #[serde(flatten)]
    pub settings: GroupPolicy,
    /// Whether this declaration has created the queue.
    #[serde(default)]
    pub created: bool,
    /// A notice for the user, in either of two cases. The queue has taken over an existing topic, which keeps done
    /// jobs. Or a deleted queue of the same name has left dead jobs behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
    /// The time until which a `defer` holds back the whole queue, in milliseconds since the Unix epoch. Absent if the
    /// queue is not held back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_until_ms: Option<i64>,
    /// How long ended jobs are really kept, in milliseconds. Present only while a limit or a full disk deletes them early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_ms: Option<u64>,
    /// How many of the jobs counted as retrying have not failed, but are asleep, for example while they wait for their
    /// child jobs.
    #[serde(default)]
    pub sleeping: u64,
    /// The number of jobs that were cancelled or replaced while they were delayed, from log format 5 on. They are not
    /// included in `counts`.
    #[serde(default)]
    pub cancelled_delayed: u64,
    /// The settings whose current values differ from those that a program declared in its code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differs: Vec<Difference>,
}

impl Queue {
    /// Returns whether the queue already has the settings in `changes`, so that declaring them would change nothing.
    pub fn has_settings(&self, changes: &QueueChanges) -> bool {
        let keeps_as_long = self.retention != Retention::Done
            || changes.keep_done_ms.is_none_or(|ms| ms == self.keep_done_ms);
        keeps_as_long && self.settings.clone().with(&changes.group.values()) == self.settings
    }
}

/// New settings for a queue. For a setting that is `None`, an existing queue keeps its value, and a new queue uses the
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueChanges {
    pub group: GroupChanges,
    /// How long done jobs are kept. Ignored if the queue's topic already exists without `retention: done`.
    pub keep_done_ms: Option<u64>,
}

wire! { Compact: struct QueueChanges { group, keep_done_ms } }

/// Returns the default settings for a new queue's group. Every node uses them when it applies the log, so they are a
/// fixed part of log format 4.
pub fn queue_defaults() -> GroupPolicy {
    GroupPolicy {
        max_deliveries: 10,
        backoff_ms: DEFAULT_BACKOFF_MS.to_vec(),
        jitter: Share::QUARTER,
        backoff_crashes_from: Some(3),
        ..GroupPolicy::DEFAULT
    }
}
