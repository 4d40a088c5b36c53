//! What the answer of a worker does to a pending record.

use std::ops::{RangeBounds, RangeInclusive};

use wiber_protocol::{
    group_report::GroupEventKind as Event,
    jobs::JobState,
    life::LifeStepKind as Step,
    stream_op::{Ack, AckPolicy},
    work_op::{Expiry, NATS_ID_MODULUS, Receipt, Verdict},
};

use super::{
    Consumer, Failure, Kind, Source,
    dispatch::Context,
    pending::{Pending, Place},
};

impl Pending {
    /// Returns whether a worker can answer for the record. A late acknowledgement by offset must not undo a rejection, free
    /// a parked key or cancel a redrive.
    pub(super) fn is_open(&self) -> bool {
        let is_unseen = self.copy.is_some() && self.attempts == 0;
        self.place != Place::Parked && self.failure != Some(Failure::Rejected) && !is_unseen
    }
}

impl Consumer {
    /// Returns what a receipt says about the consumer's creation.
    pub fn receipt_id(&self) -> u64 {
        match self.kind {
            Kind::Group => self.id,
            Kind::Nats => (self.id + self.resets) % NATS_ID_MODULUS,
        }
    }

    /// Fails unless the receipt is current.
    pub fn check(&self, receipt: Receipt) -> Result<(), Expiry> {
        if receipt.consumer != self.receipt_id() {
            return Err(Expiry::Remade);
        }
        match self.pending.get(&receipt.offset) {
            _ if !(1..=self.delivered.0).contains(&receipt.delivery) => Err(Expiry::Foreign),
            Some(pending) if pending.is_cancelled() => Err(Expiry::Cancelled),
            Some(pending) if pending.is_open() && pending.delivery == receipt.delivery => Ok(()),
            Some(pending) if pending.is_open() => Err(Expiry::Redelivered),
            _ => Err(Expiry::Done),
        }
    }

    /// Applies the verdict of a current receipt. Returns whether the record is done.
    pub(super) fn apply_verdict(&mut self, offset: u64, verdict: &Verdict, context: &Context<'_>) -> bool {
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
            let is_kept = !context.is_format_4
                || context.room.has_place_for_error(self.load())
                || ack == Ack::Terminate
                || self.is_exhausted(&self.pending[&offset]);
            self.note_error(offset, is_kept.then_some(error));
        }
        let is_done = self.acknowledge(offset, ack, context);
        if let Some(error) = error {
            self.remember_error(offset, error, context);
        }
        is_done
    }

    pub(crate) fn note_error(&mut self, offset: u64, error: Option<&str>) {
        if self.pending.get(&offset).is_some_and(Pending::is_open) {
            self.amend(offset, |pending| pending.error = error.map(Into::into));
        }
    }

    /// Returns whether an answer also acknowledges all earlier messages.
    pub(crate) fn covers_earlier(&self, ack: Ack) -> bool {
        self.definition.ack_policy == AckPolicy::All
            && (ack == Ack::Done || (ack == Ack::Terminate && self.has_receipts))
    }

    /// Applies an answer by offset. Returns whether the record was pending and is done now.
    pub(crate) fn acknowledge(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> bool {
        let (source, now_ms) = (context.source, context.now_ms);
        if self.covers_earlier(ack) {
            self.finish_below(offset, source);
        }
        if let Some(is_done) = self.acknowledge_sent(offset, ack, context) {
            return is_done;
        }
        let Some(pending) = self.pending.get(&offset).filter(|pending| pending.is_open()) else {
            return false;
        };
        let Pending {
            attempts,
            holder,
            delivery,
            place,
            failure,
            due_ms,
            ..
        } = *pending;
        let has_dead_letters = self.definition.rules.has_dead_letters;
        let (is_last, timeout_ms) = (
            has_dead_letters && self.is_exhausted(pending),
            self.timeout_ms(attempts, now_ms),
        );
        if !matches!(ack, Ack::Unsent(_)) {
            self.holders.note_answer(holder, delivery, timeout_ms);
        }
        let step = match ack {
            Ack::Done => Some(Step::Acknowledged),
            Ack::Terminate => Some(Step::Rejected),
            Ack::Retry(_) if failure != Some(Failure::Nacked) => Some(Step::Nacked),
            Ack::Unsent(attempt) if attempt == attempts => Some(Step::Unsent),
            _ => None,
        };
        if let Some(step) = step {
            self.remember(step, offset, context);
        }
        match ack {
            Ack::Terminate if has_dead_letters => self.fail(offset, Failure::Rejected, now_ms),
            Ack::Done | Ack::Terminate => {
                self.end(offset, Self::state_after(ack), source);
                if self.covers_earlier(ack) && delivery > 0 {
                    self.ack_floor = (delivery, offset);
                }
                return true;
            }
            // A repeated nack keeps the message's place.
            Ack::Retry(0)
                if self.kind == Kind::Nats && failure == Some(Failure::Nacked) && due_ms <= now_ms => {}
            Ack::Retry(mut delay_ms) => {
                if self.has_receipts && delay_ms > 0 {
                    // As in `nats-server`, the delay takes the place of only the first timeout in a `backoff`.
                    delay_ms = self
                        .timeout_ms(attempts, delay_ms)
                        .saturating_sub(self.timeout_ms(1, 0));
                }
                self.fail(
                    offset,
                    Failure::Nacked,
                    now_ms.saturating_add(if is_last { 0 } else { delay_ms }),
                );
                if self.kind == Kind::Group {
                    self.note(context.date_ms, Event::Nacked, [holder, 0], offset);
                }
            }
            // An extension that was overtaken by the nack must not change its delay.
            Ack::InProgress
                if place == Place::Held || (self.kind == Kind::Group && failure == Some(Failure::Nacked)) => {
            }
            Ack::InProgress => self.change(offset, |pending| pending.due_ms = timeout_ms),
            Ack::Unsent(attempt) if attempt == attempts => self.undo_delivery(offset),
            Ack::Unsent(_) => {}
        }
        false
    }

    /// Like [`Self::acknowledge`], for a message of a NATS consumer that is no longer pending. `None` for any other.
    fn acknowledge_sent(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> Option<bool> {
        let source = context.source;
        if matches!(ack, Ack::Done | Ack::Terminate) && self.kept.remove(&offset) {
            let step = if ack == Ack::Done {
                Step::Acknowledged
            } else {
                Step::Rejected
            };
            self.remember(step, offset, context);
            self.count_kept_end(offset, Self::state_after(ack));
            return Some(true);
        }
        if let Ack::Unsent(attempt) = ack
            && self.kept.remove(&offset)
            && self.definition.ack_policy != AckPolicy::None
        {
            // The last attempt has timed out before its node could return it.
            self.exhausted = self.exhausted.saturating_sub(1);
            self.remember(Step::Unsent, offset, context);
            self.requeue(offset, None, source);
            self.change(offset, |pending| pending.attempts = attempt.saturating_sub(1));
            return Some(false);
        }
        if matches!(ack, Ack::Unsent(_)) && self.definition.ack_policy == AckPolicy::None {
            // The message is pending until it is sent. Otherwise the consumer would skip it.
            if self.take(offset.max(1)).is_none() {
                self.uncount_done();
            }
            self.put(
                offset.max(1),
                Pending {
                    sequence: self.delivered.0.max(1),
                    ..Pending::default()
                },
            );
            return Some(false);
        }
        None
    }

    /// Returns the state of a job after its last answer, if that makes no dead letter.
    fn state_after(ack: Ack) -> JobState {
        if ack == Ack::Done {
            JobState::Done
        } else {
            JobState::Cancelled
        }
    }

    /// Acknowledges the delivered records among `offsets`.
    pub(super) fn acknowledge_range(&mut self, offsets: &RangeInclusive<u64>, context: &Context<'_>) {
        let mut next = *offsets.start();
        while let Some(offset) = self.first_pending(next..=*offsets.end()) {
            self.acknowledge(offset, Ack::Done, context);
            next = offset + 1;
        }
    }

    fn first_pending(&self, offsets: impl RangeBounds<u64>) -> Option<u64> {
        self.pending.range(offsets).next().map(|(offset, _)| *offset)
    }

    /// Ends a delivery whose worker is alive, so the record is no longer suspected of a crash.
    fn fail(&mut self, offset: u64, failure: Failure, due_ms: u64) {
        let failure = self.has_receipts.then_some(failure);
        self.change(offset, |pending| {
            (pending.failure, pending.due_ms, pending.losses) = (failure, due_ms, 0);
        });
    }

    /// Takes back a delivery that reached no worker.
    pub(super) fn undo_delivery(&mut self, offset: u64) {
        let Some(&Pending { attempts, holder, .. }) = self.pending.get(&offset) else {
            return;
        };
        self.change(offset, |pending| {
            (pending.attempts, pending.delivery, pending.due_ms) = (attempts.saturating_sub(1), 0, 0);
        });
        if self.kind == Kind::Group {
            self.redeliveries = self.redeliveries.saturating_sub((attempts > 1).into());
            self.holders.edit(holder, |holder| {
                holder.remaining = holder.remaining.saturating_add(holder.max_in_flight.min(1));
            });
        }
    }

    /// Stops waiting for the messages below `offset`. With the policy `all`, a consumer has no rules.
    fn finish_below(&mut self, offset: u64, source: Source<'_>) {
        let later = self.kept.split_off(&offset);
        for earlier in std::mem::replace(&mut self.kept, later) {
            self.count_kept_end(earlier, JobState::Done);
        }
        let last = self.pending.range(..offset).next_back().map(|(last, _)| *last);
        if let Some(last) = last
            && self.copies == 0
            && self.out_of_attempts.is_empty()
            && self.pending.range(..offset).nth(self.pending.len() / 2).is_some()
        {
            // Building the index of the rest is quicker than removing the others from it.
            for (earlier, _) in self.pending.clone().range(..last) {
                self.count_end(*earlier, JobState::Done);
            }
            self.reindex(last, |_| {});
        }
        while let Some(earlier) = self.first_pending(..offset) {
            self.end(earlier, JobState::Done, source);
        }
    }
}
