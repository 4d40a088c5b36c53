//! Counts and times the attempts of a consumer, so that a node can report the consumer's progress.
//!
//! These measurements are not saved, and no decision of `apply` depends on them. They cover only the entries that this
//! node has applied since it started.

use std::{collections::VecDeque, sync::Arc};

use wiber_protocol::{lanes::LaneRun, life::LifeStepKind as Step};

use crate::{
    consumers::job::{PendingJob, StepUse},
    paged::PagedMap,
};

/// Only a sample of attempts is timed: at most this many at once. A free slot goes to the next attempt that starts, so
/// long and short attempts are equally likely to be sampled.
const TIMING_SLOTS: usize = 4;
/// Maximum number of recent attempts that a consumer with lanes remembers. With many consumers the limit is lower,
/// because they share [`CLUSTER_RUN_BUDGET`] equally.
const MOST_RUNS: usize = 256;
const CLUSTER_RUN_BUDGET: usize = 16_384;

/// Sums over the attempts of a consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttemptTotals {
    pub started: u64,
    pub done: u64,
    /// The number of attempts that ended with the job going to sleep.
    pub slept: u64,
    pub failed: u64,
    /// The number of first attempts that failed. `timed_out` below counts all attempts that timed out, not only first
    /// ones.
    pub first_failed: u64,
    pub timed_out: u64,
    /// The number of attempts whose duration was measured. `timed_ms` is their total duration.
    pub timed: u64,
    pub timed_ms: u64,
}

#[derive(Clone, Debug)]
struct TimedAttempt {
    delivery: u64,
    lane: Arc<str>,
    start_ms: u64,
    /// `(end time, whether the attempt failed)`, once the attempt has ended.
    end: Option<(u64, bool)>,
}

#[derive(Clone, Debug, Default)]
struct Readings {
    attempts: AttemptTotals,
    newest_start: Option<(u64, u64)>,
    /// The attempts being timed, each as `(offset, delivery number, start time in milliseconds)`.
    timed: [Option<(u64, u64, u64)>; TIMING_SLOTS],
    /// The recent attempts of jobs that belong to a lane, sorted by delivery number.
    runs: VecDeque<TimedAttempt>,
}

/// The statistics about one consumer's attempts. They are allocated at the first delivery.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Option<Box<Readings>>);

/// Any two meters compare as equal. A meter's counts depend on when the node started, so they must not make the states
/// of two nodes differ.
impl PartialEq for Meter {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Meter {}

impl Meter {
    pub(crate) fn count_done(&mut self) {
        self.0.get_or_insert_default().attempts.done += 1;
    }

    pub(crate) fn count_sleep(&mut self) {
        self.0.get_or_insert_default().attempts.slept += 1;
    }

    /// Counts an attempt that has failed because its worker has left.
    pub(crate) fn count_crash(&mut self, attempt: u64) {
        let sums = &mut self.0.get_or_insert_default().attempts;
        (sums.failed, sums.first_failed) = (sums.failed + 1, sums.first_failed + u64::from(attempt == 1));
    }

    /// Updates the attempt counts and timings for `step`, an event of the job at `offset`. `date_ms` is the cluster
    /// time of the event. `lane` is the job's lane, or `None` if the consumer has no lanes.
    pub(crate) fn record_event(
        &mut self,
        step: Step,
        (offset, pending): (u64, &PendingJob),
        date_ms: u64,
        lane: Option<&Arc<str>>,
    ) {
        let (of, delivery) = (&mut **self.0.get_or_insert_default(), pending.delivery);
        let has_failed = match step {
            Step::Delivered => {
                of.attempts.started += 1;
                if pending.attempts == 1 && pending.copy.is_none() && pending.steps == StepUse::None {
                    of.newest_start = Some((offset, date_ms));
                }
                if let Some(free) = of
                    .timed
                    .iter_mut()
                    .find(|timed| timed.is_none_or(|of| of.0 == offset))
                {
                    *free = Some((offset, delivery, date_ms));
                }
                let (start_ms, end) = (date_ms, None);
                of.runs.extend(lane.cloned().map(|lane| TimedAttempt {
                    delivery,
                    lane,
                    start_ms,
                    end,
                }));
                return;
            }
            Step::Nacked | Step::Rejected | Step::TimedOut => true,
            // `MemberLeft` does not count as a failure here, because it also occurs when the cluster itself removes a
            // member. `count_crash` counts the real crashes.
            Step::MemberLeft | Step::Acknowledged | Step::Deferred | Step::Unsent => false,
            _ => return,
        };
        let sums = &mut of.attempts;
        sums.failed += u64::from(has_failed);
        sums.first_failed += u64::from(has_failed && pending.attempts == 1);
        sums.timed_out += u64::from(step == Step::TimedOut);
        let timed = of
            .timed
            .iter_mut()
            .find_map(|timed| timed.take_if(|of| of.1 == delivery));
        if let Some((.., start_ms)) =
            timed.filter(|_| !matches!(step, Step::Unsent | Step::TimedOut | Step::MemberLeft))
        {
            (sums.timed, sums.timed_ms) = (sums.timed + 1, sums.timed_ms + date_ms.saturating_sub(start_ms));
        }
        if let Ok(at) = of.runs.binary_search_by_key(&delivery, |run| run.delivery) {
            of.runs[at].end.get_or_insert((date_ms, has_failed));
        }
    }

    /// Drops the oldest remembered attempts, and stops timing jobs that are no longer pending.
    ///
    /// `consumers` is the number of consumers in the cluster. They share `CLUSTER_RUN_BUDGET` attempts equally, and
    /// none keeps more than `MOST_RUNS`.
    pub(crate) fn trim(&mut self, pending: &PagedMap<u64, PendingJob>, consumers: usize) {
        /// The number of deliveries between two checks for timed jobs that are no longer pending. The check is rare,
        /// because it costs a lookup for each timed job.
        const DELIVERIES_PER_CHECK: u64 = 64;
        let Some(of) = &mut self.0 else { return };
        let surplus = of
            .runs
            .len()
            .saturating_sub((CLUSTER_RUN_BUDGET / consumers.max(1)).min(MOST_RUNS));
        if surplus > 0 {
            of.runs.drain(..surplus);
            of.runs.shrink_to(2 * of.runs.len());
        }
        if of.attempts.started.is_multiple_of(DELIVERIES_PER_CHECK) || pending.is_empty() {
            for timed in &mut of.timed {
                timed.take_if(|(offset, ..)| !pending.contains_key(offset));
            }
        }
    }

    /// Returns the totals, and the `(offset, cluster time)` of the job that most recently began its first attempt.
    /// Returns `None` before the first delivery.
    pub(crate) fn read(&self) -> Option<(AttemptTotals, Option<(u64, u64)>)> {
        self.0.as_deref().map(|of| (of.attempts, of.newest_start))
    }

    /// Returns the recent attempts of jobs that belong to a lane, oldest first. An attempt without a recorded end is
    /// included only if `is_running` is true for its delivery number.
    pub(crate) fn recent_attempts(&self, is_running: impl Fn(u64) -> bool) -> Vec<LaneRun> {
        let runs = self.0.iter().flat_map(|of| &of.runs);
        runs.filter(|run| run.end.is_some() || is_running(run.delivery))
            .map(|run| LaneRun {
                lane: run.lane.to_string(),
                start_ms: run.start_ms.cast_signed(),
                end_ms: run.end.map(|(end_ms, _)| end_ms.cast_signed()),
                has_failed: run.end.is_some_and(|(_, has_failed)| has_failed),
            })
            .collect()
    }
}
