//! The delivery counters and the acknowledgement floor of a consumer, as NATS clients see them. The delivery count also
//! gives each delivery the number that identifies it in an acknowledgement.

use wiber_protocol::{codec::Compact, wire};

use crate::consumers::{job::PendingJob, transition::Transition};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of deliveries, and the highest offset that was delivered.
    pub delivered: (u64, u64),
    /// The acknowledgement floor: `(delivery number, offset)`. No message at or below the floor is pending.
    pub ack_floor: (u64, u64),
    /// The number of deliveries that were not a message's first attempt.
    pub redeliveries: u64,
    /// The number of messages that have used up all their attempts without an acknowledgement.
    pub exhausted: u64,
}

wire! { Compact: struct Progress { delivered, ack_floor, redeliveries, exhausted } }

impl Progress {
    /// Resets the progress, so that the next delivery has the number 1 and the consumer starts at `offset`.
    pub(crate) fn begin_at(&mut self, offset: u64) {
        (self.delivered, self.ack_floor) = ((0, offset - 1), (0, offset - 1));
    }

    pub(crate) fn next_delivery(&self) -> u64 {
        self.delivered.0 + 1
    }

    /// Counts a delivery of `job`. `job.attempts` must already include this delivery.
    pub(crate) fn count_delivery(&mut self, offset: u64, job: &PendingJob) {
        self.delivered.0 += 1;
        self.redeliveries += u64::from(job.attempts > 1);
        // A redriven job is delivered out of order, so it does not advance the highest delivered offset.
        if job.copy.is_none() {
            self.advance_delivered_to(offset);
        }
    }

    /// Raises the highest delivered offset to `offset`, unless it is higher already. Deleted records count as delivered
    /// here.
    pub(crate) fn advance_delivered_to(&mut self, offset: u64) {
        self.delivered.1 = self.delivered.1.max(offset);
    }

    /// Updates the counters for `transition`. Call it before `job` is changed.
    pub(crate) fn record_transition(&mut self, transition: Transition<'_>, job: &PendingJob) {
        match transition {
            Transition::Dead { .. } | Transition::GivenUp => self.exhausted += 1,
            // Take back the count of a redelivery that was never sent. For a NATS consumer (`holder` is 0), keep it, as
            // `nats-server` does.
            Transition::Unsent if job.holder > 0 && job.attempts > 1 => {
                self.redeliveries = self.redeliveries.saturating_sub(1);
            }
            _ => {}
        }
    }

    /// Advances the acknowledgement floor after the job at `offset` has ended. The floor stays below every unfinished
    /// job.
    ///
    /// `first` is the oldest pending job. Jobs that were skipped and not yet delivered are unfinished too. None of them
    /// has an offset below `passed`.
    pub(crate) fn advance_ack_floor(
        &mut self,
        offset: u64,
        first: Option<(u64, &PendingJob)>,
        passed: Option<u64>,
    ) {
        match first {
            Some((first, _)) if first < offset => {}
            Some((first, job)) => self.ack_floor = (job.sequence - 1, first - 1),
            None => self.ack_floor = self.delivered,
        }
        if let Some(passed) = passed {
            self.ack_floor.1 = self.ack_floor.1.min(passed.saturating_sub(1));
        }
    }
}
