//! Collects the figures that show whether a consumer makes progress or needs an operator.

use wiber_protocol::{jobs::JobState, progress::Harm};

use crate::consumers::{
    consumer::Consumer,
    job::Failure,
    key::Kind,
    parts::{observers::meter::Attempts, pending::Wait},
};

/// [`Consumer::signs`] looks at this many of the oldest pending records.
const OLDEST: usize = 256;

/// The figures of a consumer's progress. Times are by the replicated clock, unless a field says otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signs {
    pub attempts: Attempts,
    /// The offset and the cluster time of the newest first attempt.
    pub newest_start: Option<(u64, u64)>,
    /// The number and the offset of the oldest delivery that a worker has.
    pub oldest_delivery: Option<(u64, u64)>,
    /// Among the oldest pending jobs, the offset of the job with the most failed attempts, and their number.
    pub most_failed: Option<(u64, u64)>,
    pub next_attempt_ms: Option<u64>,
}

impl Consumer {
    /// Returns `None` if the consumer has nothing pending, and has done nothing since the node's start.
    pub fn signs(&self, now_ms: u64) -> Option<Signs> {
        let readings = self.observers.meter.read();
        if readings.is_none() && self.pending().is_empty() {
            return None;
        }
        let oldest = || self.pending().iter().take(OLDEST);
        let held = self
            .holders
            .iter()
            .filter_map(|(_, of)| of.held.first_key_value());
        let sent =
            oldest().filter(|(_, of)| self.kind == Kind::Nats && of.is_at_worker() && of.due_ms > now_ms);
        let failures = oldest().filter_map(|(offset, of)| match of.state() {
            JobState::Running => Some((*offset, of.attempts.checked_sub(1)?)),
            JobState::Retrying if of.failure != Some(Failure::Deferred) => Some((*offset, of.attempts)),
            _ => None,
        });
        let [retries, isolated] = [Wait::Retry, Wait::Alone].map(|wait| self.pending().waiting(wait));
        let mut due = retries.iter().take(OLDEST).chain(isolated.first());
        let retry = due.find(|(due_ms, offset)| *due_ms <= now_ms || !self.pending()[offset].is_at_worker());
        Some(Signs {
            attempts: readings.map(|(attempts, _)| attempts).unwrap_or_default(),
            newest_start: readings.and_then(|(_, newest_start)| newest_start),
            oldest_delivery: (held.map(|(delivery, held)| (*delivery, held.offset)))
                .chain(sent.map(|(offset, of)| (of.delivery, *offset)))
                .min(),
            most_failed: failures.min_by_key(|(_, failures)| std::cmp::Reverse(*failures)),
            next_attempt_ms: retry.map(|(due_ms, _)| self.deferred_until_ms(*due_ms).unwrap_or(*due_ms)),
        })
    }

    /// Returns the harms that are still dismissed at the cluster time `date_ms`, and the number of lost jobs that are not
    /// dismissed.
    pub fn dismissed(&self, lost: u64, date_ms: u64) -> (Vec<Harm>, u64) {
        self.observers
            .dismissal
            .in_effect(lost, self.progress.exhausted, date_ms)
    }
}
