//! Collects the figures that show whether a consumer makes progress or needs an operator.

use std::collections::BTreeSet;

use wiber_protocol::{jobs::JobState, progress::Harm};

use crate::{
    Topics,
    consumers::{
        consumer::Consumer,
        job::{Failure, PendingJob, PendingPlace},
        key::{Key, Kind},
        parts::{observers::meter::AttemptTotals, pending::WaitReason},
    },
};

/// [`Consumer::progress_figures`] looks at this many of the oldest pending records.
const SAMPLED_OLDEST_RECORDS: usize = 256;

/// The figures of a consumer's progress. Times are by the replicated clock, unless a field says otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProgressFigures {
    pub attempts: AttemptTotals,
    /// The job that most recently started its first attempt: `(offset, cluster time of the start)`.
    pub newest_start: Option<(u64, u64)>,
    /// `(delivery number, offset)` of the oldest delivery that is still at a worker.
    pub oldest_delivery: Option<(u64, u64)>,
    /// `(offset, failed attempts)` of the job that has failed most often. Only a sample of the pending jobs is
    /// searched.
    pub most_failed: Option<(u64, u64)>,
    pub next_attempt_ms: Option<u64>,
}

impl Consumer {
    /// Collects the consumer's figures. Returns `None` if it has no pending job, and has done nothing since the node
    /// started.
    pub fn progress_figures(&self, now_ms: u64) -> Option<ProgressFigures> {
        let readings = self.observers.meter.read();
        if readings.is_none() && self.pending().is_empty() {
            return None;
        }
        let oldest = || self.pending().iter().take(SAMPLED_OLDEST_RECORDS);
        let held = self
            .holders
            .iter()
            .filter_map(|(_, of)| of.held.first_key_value());
        let sent =
            oldest().filter(|(_, of)| self.kind == Kind::Nats && of.is_at_worker() && of.due_ms > now_ms);
        let failures = self
            .sample_awake_jobs()
            .filter_map(|(offset, of)| match of.state() {
                JobState::Running => Some((offset, of.attempts.checked_sub(1)?)),
                JobState::Retrying if of.failure != Some(Failure::Deferred) => Some((offset, of.attempts)),
                _ => None,
            });
        let [retries, isolated, with_steps] =
            [WaitReason::Retry, WaitReason::Alone, WaitReason::KnowingWorker]
                .map(|wait| self.pending().schedule_for(wait));
        let mut due = with_steps
            .first()
            .into_iter()
            .chain(retries.iter().take(SAMPLED_OLDEST_RECORDS))
            .chain(isolated.first());
        let retry = due.find(|(due_ms, offset)| *due_ms <= now_ms || !self.pending()[offset].is_at_worker());
        Some(ProgressFigures {
            attempts: readings.map_or_default(|(attempts, _)| attempts),
            newest_start: readings.and_then(|(_, newest_start)| newest_start),
            oldest_delivery: (held.map(|(delivery, held)| (*delivery, held.offset)))
                .chain(sent.map(|(offset, of)| (of.delivery, *offset)))
                .min(),
            most_failed: failures.min_by_key(|(_, failures)| std::cmp::Reverse(*failures)),
            next_attempt_ms: retry.map(|(due_ms, _)| self.deferred_until_ms(*due_ms).unwrap_or(*due_ms)),
        })
    }

    /// Returns a sample of the pending jobs that are not sleeping, possibly with duplicates.
    ///
    /// Normally the sample is the oldest jobs. If the queue has sleeping jobs, all of the oldest could be asleep. The
    /// sample then also includes some jobs that are running, waiting for a retry, or parked.
    fn sample_awake_jobs(&self) -> impl Iterator<Item = (u64, &PendingJob)> {
        let (pending, more) = (
            self.pending(),
            if self.sleeping_count() > 0 {
                SAMPLED_OLDEST_RECORDS
            } else {
                0
            },
        );
        let held = self
            .holders
            .iter()
            .flat_map(|(_, of)| of.held.values())
            .map(|held| held.offset);
        let retries = [WaitReason::Retry, WaitReason::KnowingWorker]
            .into_iter()
            .flat_map(move |wait| pending.schedule_for(wait).iter().take(more))
            .map(|(_, offset)| *offset);
        let offsets = held
            .take(more)
            .chain(retries)
            .chain(pending.parked().iter().copied().take(more));
        let oldest = pending
            .iter()
            .take(SAMPLED_OLDEST_RECORDS)
            .map(|(offset, of)| (*offset, of));
        oldest
            .chain(offsets.filter_map(|offset| Some((offset, pending.get(&offset)?))))
            .filter(|(_, of)| !of.is_asleep())
    }

    /// Estimates how many of the `waiting` jobs are blocked because a sleeping job has locked their key. Also returns
    /// the offset of the oldest unfinished job that is neither asleep nor blocked in this way.
    pub fn estimate_blocked_by_sleepers(
        &self,
        key: &Key,
        topics: &Topics,
        waiting: u64,
    ) -> (u64, Option<u64>) {
        let (queued, active): (Vec<_>, Vec<_>) = self
            .sample_awake_jobs()
            .partition(|(_, of)| of.place == PendingPlace::Queued);
        let awake_keys: BTreeSet<_> = active.iter().filter_map(|(_, of)| of.key.as_deref()).collect();
        let sleeps = |key: &str| !awake_keys.contains(key);
        let undelivered = waiting.saturating_sub(self.pending().tally().count_in_state(JobState::Waiting));
        let (blocked, first) = self
            .backlog
            .estimate_blocked(self.source(key, topics), undelivered, sleeps);
        let queued = queued
            .iter()
            .filter(|(_, of)| of.key.as_deref().is_some_and(sleeps));
        let open = active
            .iter()
            .filter(|(_, of)| of.place != PendingPlace::Parked)
            .map(|(offset, _)| *offset);
        (
            waiting.min(blocked + queued.count() as u64),
            open.chain(first).min(),
        )
    }

    /// Applies an operator's dismissal of warnings at the cluster time `date_ms`. Returns the warnings that are still
    /// hidden, and the number of jobs lost since the dismissal.
    pub fn dismissed_warnings(&self, lost: u64, date_ms: u64) -> (Vec<Harm>, u64) {
        self.observers
            .dismissal
            .still_dismissed(lost, self.progress.exhausted, date_ms)
    }
}
