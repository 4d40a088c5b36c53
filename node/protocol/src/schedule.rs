//! Schedules, which publish a message at regular times (`docs/jobs/schedules.md`): their documents, and their records
//! in the log.
//!
//! The state machine uses no calendar and no time zone. The node that writes a record computes the next time, and puts
//! it into the record. All times are cluster times, in milliseconds since the Unix epoch.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    codec::Compact,
    job::{DEFAULT_KEEP_RESULT_MS, HEADER_JOB_NAME, HEADER_RESULT_TTL, JOBS_FORMAT, JobStatus},
};

/// The first log format with schedules.
pub const SCHEDULES_FORMAT: u32 = 4;
/// The first log format that guarantees that every node understands `L`, `W` and `#` in a cron expression.
pub const MOVING_DAYS_FORMAT: u32 = 5;
/// Maximum number of schedules in a cluster. A further one is refused.
pub const MAX_SCHEDULES: usize = 10_000;
/// Maximum total size of all schedules. It is limited because every node keeps them in memory. A declaration that would
/// exceed it is refused.
pub const MAX_SCHEDULES_BYTES: usize = 16 << 20;
/// Maximum length of a schedule's name, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum size of a schedule's message, in bytes.
pub const MAX_TEXT_BYTES: usize = 64 << 10;
/// A schedule remembers this many runs, and forgets older ones.
pub const KEPT_RUNS: usize = 10;
/// The shortest and the longest interval.
pub const EVERY_MS: RangeInclusive<u64> = 100..=366 * 86_400_000;
/// The time zone of a cron expression that specifies no zone.
pub const UTC: &str = "UTC";

/// What a schedule publishes, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Schedule {
    pub topic: String,
    pub times: Times,
    pub text: String,
    pub key: Option<String>,
    pub headers: BTreeMap<String, String>,
    pub overlap: Overlap,
}

/// When a schedule runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Times {
    /// By five cron fields, or six with the seconds first, in a time zone such as `Europe/Berlin`.
    Cron { expression: String, zone: String },
    /// At this interval in milliseconds, counted from the declaration.
    EveryMs(u64),
}

/// What happens to a run that is due while a consumer group has not finished the previous run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    #[default]
    Allow,
    Skip,
}

/// The outcome of a schedule's run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    Stored,
    Skipped,
    Refused,
}

/// A schedule with its last and its next run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ScheduleDetails {
    pub name: String,
    pub topic: String,
    pub cron: Option<String>,
    /// The time zone of `cron`.
    pub zone: Option<String>,
    pub every_ms: Option<u64>,
    /// The message. Like its key and its headers, it is hidden from a user who may not read the topic.
    pub text: Option<String>,
    pub key: Option<String>,
    pub headers: BTreeMap<String, String>,
    pub overlap: Overlap,
    /// When the next run is due, in milliseconds since the Unix epoch. For a paused schedule, when it would be due.
    pub next_run_ms: i64,
    /// When the last run was due.
    pub last_run_ms: Option<i64>,
    pub last_outcome: Option<RunOutcome>,
    /// Why the last run was refused.
    pub last_error: Option<String>,
    /// The offset of the newest run that was stored.
    pub last_offset: Option<u64>,
    /// The number of runs that were stored.
    pub stored: u64,
    /// The number of runs that were skipped, because a consumer group had not finished the previous run.
    pub skipped: u64,
    /// The number of runs whose message the topic refused.
    pub refused: u64,
    /// Present if the expression `cron` does something that its author cannot have intended. The text says what the
    /// expression does, and how to write it instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The name of the jobs that the schedule enqueues. Like `text`, it is hidden from a user who may not read the
    /// topic.
    pub job_name: Option<String>,
    #[serde(default)]
    pub paused: bool,
    /// Whether the last declaration came from a worker.
    #[serde(default)]
    pub declared: bool,
    /// Whether a worker has declared the schedule, but no connected worker declares it any more. An abandoned schedule
    /// still runs.
    #[serde(default)]
    pub abandoned: bool,
    /// The last ten runs since the switch to log format 5, newest first.
    #[serde(default)]
    pub runs: Vec<ScheduleRun>,
}

/// One run of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ScheduleRun {
    /// When the run was due or was requested, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    pub outcome: RunOutcome,
    /// The id of a stored run.
    pub job_id: Option<String>,
    /// The number that distinguishes the run's job from others with the same id.
    pub serial: Option<u64>,
    /// The state of the run's job, even after the job's details are deleted. `null` if the topic is not a queue.
    pub state: Option<JobStatus>,
    /// Why the run was refused.
    pub error: Option<String>,
}

impl ScheduleRun {
    /// Creates a run without a job.
    pub fn new(at_ms: i64, outcome: RunOutcome) -> Self {
        Self {
            at_ms,
            outcome,
            job_id: None,
            serial: None,
            state: None,
            error: None,
        }
    }
}

/// Returns the id of a run's message: `<name>@<due_ms>` for a regular run, or `<name>@run<token>` for a run that a user
/// requested.
pub fn run_id(name: &str, due_ms: i64, token: Option<u64>) -> String {
    match token {
        Some(token) => format!("{name}@run{token}"),
        None => format!("{name}@{due_ms}"),
    }
}

/// Returns every possible split of `text` into `<queue>/<name>`. Both parts can contain slashes, so `a/b/c` yields
/// (`a`, `b/c`) and (`a/b`, `c`).
pub fn qualified_names(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices('/')
        .map(|(at, _)| (&text[..at], &text[at + 1..]))
}

/// A part of the list of schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SchedulePage {
    /// Sorted by name.
    pub schedules: Vec<ScheduleDetails>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

impl Schedule {
    /// Creates a schedule with an empty message.
    pub fn new(topic: impl Into<String>, times: Times) -> Self {
        Self {
            topic: topic.into(),
            times,
            text: String::new(),
            key: None,
            headers: BTreeMap::new(),
            overlap: Overlap::Allow,
        }
    }

    /// Creates a schedule such as `0 9 * * mon-fri` in `Europe/Berlin`, or in `UTC`.
    pub fn cron(topic: impl Into<String>, expression: impl Into<String>, zone: impl Into<String>) -> Self {
        let (expression, zone) = (expression.into(), zone.into());
        Self::new(topic, Times::Cron { expression, zone })
    }

    /// Creates a schedule whose first run is one `interval` after its declaration.
    pub fn every(topic: impl Into<String>, interval: Duration) -> Self {
        let ms = interval.as_nanos().div_ceil(1_000_000);
        Self::new(topic, Times::EveryMs(ms.try_into().unwrap_or(u64::MAX)))
    }

    /// Sets the message of each run.
    pub fn text(mut self, text: impl Into<String>) -> Self {
        self.text = text.into();
        self
    }

    /// Sets the key of each run.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header to each run.
    pub fn header(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(key.into(), value.into());
        self
    }

    /// Sets the name of each run's job.
    pub fn job_name(self, name: impl Into<String>) -> Self {
        self.header(HEADER_JOB_NAME, name)
    }

    /// Sets what happens to a run that is due while a consumer group has not finished the previous run.
    pub fn overlap(mut self, overlap: Overlap) -> Self {
        self.overlap = overlap;
        self
    }

    /// Returns the headers as a list of key-value pairs, as a record stores them.
    pub fn header_list(&self) -> Vec<(String, String)> {
        self.headers.clone().into_iter().collect()
    }

    /// Returns the headers for a job that this schedule adds: the schedule's own, plus a default `HEADER_RESULT_TTL` if
    /// it is missing, so that the job's result is kept.
    pub fn job_headers(&self) -> Vec<(String, String)> {
        let mut headers = self.header_list();
        if !self.headers.contains_key(HEADER_RESULT_TTL) {
            headers.push((HEADER_RESULT_TTL.to_owned(), DEFAULT_KEEP_RESULT_MS.to_string()));
        }
        headers
    }

    /// Returns the size that counts towards [`MAX_SCHEDULES_BYTES`]. It is at least the encoded size of the schedule,
    /// including its name and counters.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 256;
        let of_times = match &self.times {
            Times::Cron { expression, zone } => expression.len() + zone.len(),
            Times::EveryMs(_) => 0,
        };
        let headers = self.headers.iter().flat_map(|(key, value)| [key, value]);
        let texts = headers.chain(&self.key).chain([&self.topic, &self.text]);
        OVERHEAD_BYTES + of_times + texts.map(|text| text.len() + 3).sum::<usize>()
    }
}

impl Overlap {
    /// The name of each variant in commands and documents.
    pub const WORDS: [(&str, Self); 2] = [("allow", Self::Allow), ("skip", Self::Skip)];

    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize].0
    }
}

/// A change to a schedule. Its record belongs to the schedule's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleOp {
    pub name: Arc<str>,
    pub action: ScheduleAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleAction {
    /// Creates or replaces the schedule. If the schedule exists and its times do not change, `plan` is ignored.
    Set {
        schedule: Arc<Schedule>,
        plan: Plan,
        /// The schedule's topic before this change, if the schedule exists. It can differ from the record's topic. The
        /// user has the rights for both.
        old_topic: Option<String>,
    },
    Delete,
    /// Publishes this record as the message of the run that is due. Refused if the schedule has changed since
    /// `revision`.
    Run {
        revision: u64,
        plan: Plan,
    },
    /// Like `Run`, but publishes no message and only replaces the [`Plan`], the time of the next run.
    Move {
        revision: u64,
        plan: Plan,
    },
    /// Like `Set`, but the schedule's name is scoped to its queue. So it does not replace schedules with the same name
    /// in other topics.
    SetInQueue {
        schedule: Arc<Schedule>,
        plan: Plan,
        by_worker: bool,
    },
    Pause,
    /// Ends a pause, and sets the time of the next run.
    Resume {
        revision: u64,
        plan: Plan,
    },
    /// The record is the message of an extra run. The time of the next regular run does not change.
    RunNow {
        token: u64,
    },
}

/// The next run of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Runs that were due at or before this time no longer need to be published.
    pub after_ms: i64,
    pub next_ms: i64,
}

/// The result of a [`ScheduleOp`] that has stored no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleOutcome {
    Changed,
    /// The run was skipped, because a consumer group has not finished the previous run.
    Skipped,
    /// The schedule has changed since the record was made. Nothing was done.
    Outdated,
    /// The cluster has reached [`MAX_SCHEDULES`] or [`MAX_SCHEDULES_BYTES`].
    TooMany,
}

impl ScheduleOp {
    /// Returns whether the record is a message.
    pub fn is_run(&self) -> bool {
        matches!(
            self.action,
            ScheduleAction::Run { .. } | ScheduleAction::RunNow { .. }
        )
    }

    /// Returns the oldest log format that has this change.
    pub fn log_format(&self) -> u32 {
        use ScheduleAction::{Delete, Move, Pause, Resume, Run, RunNow, Set, SetInQueue};
        match self.action {
            Set { .. } | Delete | Run { .. } | Move { .. } => SCHEDULES_FORMAT,
            SetInQueue { .. } | Pause | Resume { .. } | RunNow { .. } => JOBS_FORMAT,
        }
    }
}

crate::wire! { Compact:
    struct Schedule { topic, times, text, key, headers, overlap }
    enum Times { 0 => Cron { expression, zone }, 1 => EveryMs(interval) }
    enum Overlap [Allow, Skip]
    struct ScheduleOp { name, action }
    enum ScheduleAction {
        0 => Set { schedule, plan, old_topic },
        1 => Delete,
        2 => Run { revision, plan },
        3 => Move { revision, plan },
        4 => SetInQueue { schedule, plan, by_worker },
        5 => Pause,
        6 => Resume { revision, plan },
        7 => RunNow { token },
    }
    struct Plan { after_ms, next_ms }
    enum ScheduleOutcome [Changed, Skipped, Outdated, TooMany]
}
