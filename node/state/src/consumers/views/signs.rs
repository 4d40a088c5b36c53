//! What shows whether a consumer gets on, or needs a person.

use wiber_protocol::{jobs::JobState, progress::Harm};

use crate::consumers::{
    consumer::Consumer,
    job::Failure,
    key::Kind,
    parts::{observers::meter::Attempts, pending::Wait},
};

/// [`Consumer::signs`] looks at this many of the oldest pending records.
const OLDEST: usize = 256;

/// What shows how a consumer gets on. The times are those of the replicated clock, unless they say otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signs {
    pub attempts: Attempts,
    /// The offset and the cluster time of the newest first attempt.
    pub newest_start: Option<(u64, u64)>,
    /// The number and the offset of the oldest delivery that a worker has.
    pub oldest_delivery: Option<(u64, u64)>,
    /// The offset of one of the oldest jobs, and the most failed attempts among them.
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

    /// Returns the harms that are dismissed at a cluster time, and how many of the consumer's `lost` jobs are not.
    pub fn dismissed(&self, lost: u64, date_ms: u64) -> (Vec<Harm>, u64) {
        self.observers
            .dismissal
            .in_effect(lost, self.progress.exhausted, date_ms)
    }
}
