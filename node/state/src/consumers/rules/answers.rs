//! Turns a worker's answer into a change of the job's state. The answer carries a receipt, which proves that it belongs
//! to the job's current delivery.

use std::ops::RangeInclusive;

use wiber_protocol::{
    jobs::DeferScope,
    stream_op::Ack,
    work_op::{Expiry, NATS_ID_MODULUS, Receipt, Verdict},
};

use crate::consumers::{
    consumer::Consumer,
    context::{Context, RecordSource},
    job::{Failure, PendingJob, PendingPlace},
    key::Kind,
    transition::Transition,
};

impl Consumer {
    /// Returns the consumer id that is written into each receipt. The id changes when the consumer is created again or
    /// reset, so older receipts expire.
    pub fn receipt_id(&self) -> u64 {
        match self.kind {
            Kind::Group => self.id,
            Kind::Nats => (self.id + self.nats.resets) % NATS_ID_MODULUS,
        }
    }

    /// Checks that `receipt` belongs to the latest delivery of an open job. Otherwise returns why the receipt has
    /// expired.
    pub fn check_receipt(&self, receipt: Receipt) -> Result<(), Expiry> {
        if receipt.consumer != self.receipt_id() {
            return Err(Expiry::Remade);
        }
        match self.pending().get(&receipt.offset) {
            _ if !(1..=self.progress.delivered.0).contains(&receipt.delivery) => Err(Expiry::Foreign),
            Some(pending) if pending.is_cancelled() => Err(Expiry::Cancelled),
            Some(pending) if self.job_accepts_answer(pending) && pending.delivery == receipt.delivery => {
                Ok(())
            }
            Some(pending) if self.job_accepts_answer(pending) => Err(Expiry::Redelivered),
            _ => Err(Expiry::Done),
        }
    }

    pub(super) fn job_accepts_answer(&self, job: &PendingJob) -> bool {
        job.accepts_answer(self.format_rules.keeps_uncounted_attempt_receipts())
    }

    /// Applies a worker's answer to the job at `offset`. The caller has checked the receipt. Returns whether the job
    /// has ended.
    pub(crate) fn apply_verdict(&mut self, offset: u64, verdict: &Verdict, context: &Context<'_>) -> bool {
        let attempts = self.attempts(offset);
        let (ack, error) = match verdict {
            Verdict::Ack => (Ack::Done, &None),
            Verdict::Nack { delay_ms, error } => {
                let delay_ms = delay_ms.unwrap_or_else(|| self.backoff_ms(offset, attempts));
                (Ack::Retry(delay_ms), error)
            }
            Verdict::Defer { delay_ms, scope } => {
                self.defer(offset, *delay_ms, *scope, context);
                return false;
            }
            Verdict::Extend => (Ack::InProgress, &None),
            Verdict::Reject { error } => (Ack::Terminate, error),
            Verdict::Unsent => (Ack::Unsent(attempts), &None),
        };
        if let Some(error) = error {
            let is_kept = !self.format_rules.limits_error_bytes()
                || context.room.can_store_error(self.shared_limit_usage())
                || ack == Ack::Terminate
                || self.pending().is_exhausted(&self.pending()[&offset]);
            self.set_job_error(offset, is_kept.then_some(error), context);
        }
        let is_done = self.acknowledge(offset, ack, context);
        if let Some(error) = error {
            self.add_error_to_history(offset, error, context);
        }
        is_done
    }

    pub(crate) fn set_job_error(&mut self, offset: u64, error: Option<&str>, context: &Context<'_>) {
        if self
            .pending()
            .get(&offset)
            .is_some_and(|job| self.job_accepts_answer(job))
        {
            self.apply_transition(offset, Transition::Reported(error), context);
        }
    }

    /// Adds the worker's error text to the nack or rejection that was just recorded in the job's history.
    pub(crate) fn add_error_to_history(&mut self, offset: u64, error: &str, context: &Context<'_>) {
        (self.observers.history).add_error(
            offset,
            error,
            context.log_index,
            self.format_rules.limits_error_bytes(),
        );
    }

    /// Applies `ack` to the job at `offset`, without checking a receipt. Returns whether this answer has ended the job.
    pub(crate) fn acknowledge(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> bool {
        if self.kind == Kind::Nats {
            self.acknowledge_as_nats(offset, ack, context)
        } else {
            self.acknowledge_pending(offset, ack, context)
        }
    }

    pub(super) fn acknowledge_pending(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> bool {
        let Some(job) = self
            .pending()
            .get(&offset)
            .filter(|job| self.job_accepts_answer(job))
        else {
            return false;
        };
        let (now_ms, has_dead_letters) = (context.now_ms, self.definition.rules.has_dead_letters);
        let transition = match ack {
            Ack::Done => Transition::Acknowledged,
            Ack::Terminate if has_dead_letters => Transition::Rejected { due_ms: now_ms },
            Ack::Terminate => Transition::Terminated,
            // The job has no attempt left, so skip the backoff and make its dead letter due at once.
            Ack::Retry(_) if has_dead_letters && self.pending().is_exhausted(job) => {
                Transition::Nacked { due_ms: now_ms }
            }
            Ack::Retry(delay_ms) => Transition::Nacked {
                due_ms: now_ms.saturating_add(self.nack_delay_ms(job.attempts, delay_ms)),
            },
            Ack::InProgress => {
                let due_ms = self.attempt_deadline_ms(job.attempts, now_ms);
                // If the worker still has the job or has nacked it, extend only the worker's own copy of the deadline.
                // Do not touch `job.due_ms`: after a nack it is the end of the retry delay, which a late extension must
                // not overwrite.
                if job.place == PendingPlace::Held || (job.holder > 0 && job.failure == Some(Failure::Nacked))
                {
                    let (holder, delivery) = (job.holder, job.delivery);
                    self.holders.record_answer(holder, delivery, due_ms);
                    return false;
                }
                let is_late = matches!(job.failure, Some(Failure::Timeout | Failure::MemberLeft));
                if is_late
                    && job.holder > 0
                    && job.place != PendingPlace::Queued
                    && self.format_rules.revives_late_jobs()
                {
                    Transition::Revived { due_ms }
                } else {
                    Transition::Extended { due_ms }
                }
            }
            Ack::Unsent(attempt) if attempt == job.attempts => Transition::Unsent,
            Ack::Unsent(_) => return false,
        };
        self.apply_transition(offset, transition, context);
        transition.final_state().is_some()
    }

    fn defer(&mut self, offset: u64, delay_ms: u64, scope: DeferScope, context: &Context<'_>) {
        let Some(lane) = self.pending().get(&offset).map(|job| job.lane) else {
            return;
        };
        let due_ms = context.now_ms.saturating_add(delay_ms);
        self.apply_transition(offset, Transition::Deferred { due_ms }, context);
        // Without lanes, a request to defer the job's lane defers the whole consumer.
        let is_done =
            scope == DeferScope::Job || (scope == DeferScope::Lane && self.backlog.defer_lane(lane, due_ms));
        if !is_done {
            self.pace.deferred_until_ms = self.pace.deferred_until_ms.max(due_ms);
        }
    }

    /// Returns whether the consumer has delivered the record at `offset`, or has skipped it permanently.
    pub(crate) fn has_reached(&self, offset: u64, source: RecordSource<'_>) -> bool {
        self.attempts(offset) > 0
            || (offset <= self.progress.delivered.1 && !self.backlog.is_skipped_and_waiting(offset, source))
    }

    /// Acknowledges the delivered records among `offsets`.
    pub(crate) fn acknowledge_range(&mut self, offsets: &RangeInclusive<u64>, context: &Context<'_>) {
        let mut next = *offsets.start();
        while let Some((&offset, _)) = { self.pending().range(next..=*offsets.end()).next() } {
            self.acknowledge(offset, Ack::Done, context);
            next = offset + 1;
        }
    }
}
