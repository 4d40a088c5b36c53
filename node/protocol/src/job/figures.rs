//! Counts and durations for each job name over the last day (`docs/operate/monitoring.md`). Dates are milliseconds
//! since the Unix epoch.
//!
//! The state machine (`apply`) uses the constants of this file, so they are part of log format 5.

use serde::{Deserialize, Serialize};

/// `(bucket length in milliseconds, number of buckets)` for each series of statistics: ten minutes, an hour and a day.
pub const FIGURE_SERIES: [(u64, u64); 3] = [(10_000, 60), (120_000, 30), (1_800_000, 48)];
/// Maximum number of job names that get their own row in a queue's statistics. Further names share one row. New names
/// also go to that row once the cluster has `MAX_NAMES` rows in total.
pub const MAX_NAMES_OF_QUEUE: usize = 64;
pub const MAX_NAMES: usize = 256;
/// Maximum number of rows of job statistics in the cluster. At this limit, additional queues get no statistics.
pub const MAX_FIGURE_ROWS: usize = 320;
/// A queue remembers this many changes of its workers' version, and forgets older ones.
pub const MAX_VERSION_MARKS: usize = 24;

/// The figures of the queues that have run jobs within a day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Figures {
    pub at_ms: i64,
    /// Whether the node could not confirm that its data is up to date, for example because it reaches no majority.
    pub stale: bool,
    /// Whether the cluster has reached its limit of 320 rows, so that busy queues may be missing.
    pub full: bool,
    /// Sorted by name.
    pub queues: Vec<QueueFigures>,
    /// If more queues follow, the value of `after` for the next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_after: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct QueueFigures {
    pub queue: String,
    pub names: Vec<NameFigures>,
    /// The changes of version within the day, oldest first.
    pub marks: Vec<VersionMark>,
}

/// The figures of the jobs with one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct NameFigures {
    /// `null` for the jobs without a name, and if `others` is true.
    pub name: Option<String>,
    /// Whether this row sums up the names that did not get a row of their own.
    pub others: bool,
    /// Three series: the last ten minutes in 10-second buckets, the last hour in 2-minute buckets, and the last day in
    /// 30-minute buckets. Each series is sorted by time, reaches up to now, and leaves out empty buckets.
    pub series: [Vec<Bucket>; 3],
}

/// The job statistics for the period that begins at `at_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Bucket {
    pub at_ms: i64,
    /// The jobs that were done.
    pub done: u64,
    /// The attempts that have failed, timed out or lost their worker.
    pub failed: u64,
    /// For the attempts that have begun: the time since their job was due.
    pub waited: Durations,
    /// The durations of the attempts that ended with a result, an error, a sleep or a timeout, counted from their
    /// delivery.
    pub ran: Durations,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Durations {
    pub count: u64,
    pub sum_ms: u64,
    pub max_ms: u64,
}

/// A deploy or a rollback of a queue's workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct VersionMark {
    pub at_ms: i64,
    /// The workers' new version, truncated to 64 bytes.
    pub version: String,
    /// `null` for the first version that the queue has seen.
    pub previous: Option<String>,
}

crate::wire! { crate::codec::Compact:
    struct Bucket { at_ms, done, failed, waited, ran }
    struct Durations { count, sum_ms, max_ms }
}

impl Bucket {
    /// Adds the figures of `other` to this bucket. Leaves `at_ms` unchanged.
    pub fn merge(&mut self, other: &Self) {
        self.done += other.done;
        self.failed += other.failed;
        self.waited.merge(other.waited);
        self.ran.merge(other.ran);
    }
}

impl Durations {
    pub fn single(ms: u64) -> Self {
        Self {
            count: 1,
            sum_ms: ms,
            max_ms: ms,
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.sum_ms = self.sum_ms.saturating_add(other.sum_ms);
        self.max_ms = self.max_ms.max(other.max_ms);
    }

    pub fn mean_ms(self) -> Option<u64> {
        self.sum_ms.checked_div(self.count)
    }
}
