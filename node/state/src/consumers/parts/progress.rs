//! How far a consumer has come, in the terms that NATS clients see. The number of deliveries also numbers the receipts.

use wiber_protocol::{codec::Compact, wire};

use crate::consumers::{job::Pending, transition::Transition};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of deliveries, and the highest offset that was delivered.
    pub delivered: (u64, u64),
    /// The number of a delivery and an offset, up to which no message is pending.
    pub ack_floor: (u64, u64),
    /// The number of deliveries after a message's first.
    pub redeliveries: u64,
    /// The number of messages whose last attempt was not acknowledged.
    pub exhausted: u64,
}

wire! { Compact: struct Progress { delivered, ack_floor, redeliveries, exhausted } }

impl Progress {
    /// Numbers the deliveries from 1 again. The first new job has this offset.
    pub(crate) fn begin_at(&mut self, offset: u64) {
        (self.delivered, self.ack_floor) = ((0, offset - 1), (0, offset - 1));
    }

    pub(crate) fn next_delivery(&self) -> u64 {
        self.delivered.0 + 1
    }

    /// Counts the delivery that `job` has just had.
    pub(crate) fn count_delivery(&mut self, offset: u64, job: &Pending) {
        self.delivered.0 += 1;
        self.redeliveries += u64::from(job.attempts > 1);
        // A redriven job says nothing about the position.
        if job.copy.is_none() {
            self.reach(offset);
        }
    }

    /// Notes that the records up to `offset` are delivered or deleted.
    pub(crate) fn reach(&mut self, offset: u64) {
        self.delivered.1 = self.delivered.1.max(offset);
    }

    /// Learns of a transition of `job`, before it is carried out.
    pub(crate) fn note(&mut self, transition: Transition<'_>, job: &Pending) {
        match transition {
            Transition::Dead { .. } | Transition::GivenUp => self.exhausted += 1,
            // A NATS consumer has no holders, and counts like `nats-server`.
            Transition::Unsent if job.holder > 0 && job.attempts > 1 => {
                self.redeliveries = self.redeliveries.saturating_sub(1);
            }
            _ => {}
        }
    }

    /// Moves the floor after the job at `offset` has ended. `first` is the oldest job that is still pending, and `passed` the
    /// oldest that waits behind the search.
    pub(crate) fn move_floor(&mut self, offset: u64, first: Option<(u64, &Pending)>, passed: Option<u64>) {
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
