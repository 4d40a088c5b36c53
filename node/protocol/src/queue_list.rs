//! Lists all queues with their counts and health. The list comes from one node's local state, so it is available
//! without a majority.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::{
    job::JobStatus,
    jobs::Queue,
    progress::{Harm, Progress},
};

/// Maximum number of queues in one [`QueueList`].
pub const LISTED_QUEUES: usize = 100;

/// The number of jobs in each state. Each job counts once, so `retrying` does not include the sleeping jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueCounts {
    pub delayed: u64,
    pub waiting: u64,
    pub running: u64,
    pub retrying: u64,
    pub sleeping: u64,
    pub dead: u64,
    /// The number of done jobs. Like `cancelled` and `lost`, this includes the jobs that are no longer stored.
    pub done: u64,
    pub cancelled: u64,
    pub lost: u64,
}

impl QueueCounts {
    pub fn of(&self, state: JobStatus) -> u64 {
        let mut counts = *self;
        *counts.count_mut(state)
    }

    fn count_mut(&mut self, state: JobStatus) -> &mut u64 {
        match state {
            JobStatus::Delayed => &mut self.delayed,
            JobStatus::Waiting => &mut self.waiting,
            JobStatus::Running => &mut self.running,
            JobStatus::Retrying => &mut self.retrying,
            JobStatus::Sleeping => &mut self.sleeping,
            JobStatus::Dead => &mut self.dead,
            JobStatus::Done => &mut self.done,
            JobStatus::Cancelled => &mut self.cancelled,
            JobStatus::Lost => &mut self.lost,
        }
    }
}

/// One queue of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueRow {
    pub name: String,
    pub counts: QueueCounts,
    /// The number of connected workers. Clients that have recently pulled jobs count as one more worker, however many
    /// they are.
    pub workers: u64,
    pub paused: bool,
    /// Until when a `defer` holds back the whole queue, in milliseconds since the Unix epoch.
    pub deferred_until_ms: Option<i64>,
    pub progress: Progress,
}

impl QueueRow {
    /// Creates a row. If the node has reported no `progress`, the row's problems are derived from the queue's counts.
    pub fn new(queue: Queue, progress: Option<Progress>) -> Self {
        let (of, paused) = (queue.counts, queue.settings.paused);
        let is_held = paused || queue.deferred_until_ms.is_some();
        let harms = [
            (queue.workers == 0 && of.waiting > 0 && !is_held).then_some(Harm::NoWorker),
            (of.dead > 0).then_some(Harm::Dead),
        ];
        Self {
            counts: QueueCounts {
                delayed: queue.scheduled,
                waiting: of.waiting,
                running: of.running,
                retrying: of.retrying.saturating_sub(queue.sleeping),
                sleeping: queue.sleeping,
                dead: of.dead,
                done: of.done,
                cancelled: of.cancelled + queue.cancelled_delayed,
                lost: of.lost,
            },
            progress: progress.unwrap_or_else(|| Progress {
                harms: harms.into_iter().flatten().collect(),
                counts: of,
                sleeping: queue.sleeping,
                ..Progress::default()
            }),
            name: queue.name,
            workers: queue.workers,
            paused,
            deferred_until_ms: queue.deferred_until_ms,
        }
    }
}

/// The sums of all queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueTotals {
    pub count: u64,
    /// The number of queues that need an operator's attention.
    pub trouble_count: u64,
    pub paused_count: u64,
    pub jobs: QueueCounts,
    pub done_per_s: f64,
}

/// Selects the queues of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueQuery {
    /// A part of the queue's name, in any case of ASCII letters.
    pub filter: String,
    /// The number of matching queues to skip.
    pub from: u64,
}

/// A page of queues, with totals over all queues.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueList {
    pub all: QueueTotals,
    /// The number of queues that match the filter.
    pub matching: u64,
    /// Up to 100 of the matching queues, sorted by their worst problem and then by name. A queue whose name equals the
    /// filter comes first.
    pub queues: Vec<QueueRow>,
    /// Always true. The dashboard of the previous release shows the details of jobs only then.
    pub has_records: bool,
}

impl QueueList {
    /// Adds a queue. Add the queues in name order, then call [`Self::finish`].
    pub fn add(&mut self, row: QueueRow, query: &QueueQuery) {
        self.all.count += 1;
        self.all.trouble_count += u64::from(!row.progress.harms.is_empty());
        self.all.paused_count += u64::from(row.paused);
        self.all.done_per_s += row.progress.done_per_s;
        for &state in JobStatus::ALL {
            *self.all.jobs.count_mut(state) += row.counts.of(state);
        }
        if row
            .name
            .to_ascii_lowercase()
            .contains(&query.filter.to_ascii_lowercase())
        {
            self.matching += 1;
            self.queues.push(row);
        }
    }

    /// Sorts the queues and keeps the page that `query` requests. A queue whose name equals the filter comes first,
    /// then the queues with the worst problems.
    pub fn finish(&mut self, query: &QueueQuery) {
        self.queues
            .sort_by_cached_key(|row| (row.name != query.filter, Reverse(row.progress.rank().0)));
        let skipped = usize::try_from(query.from).unwrap_or(usize::MAX);
        self.queues = self.queues.drain(..).skip(skipped).take(LISTED_QUEUES).collect();
    }
}
