//! The rules that apply only to NATS consumers. They copy the behaviour of `nats-server`. Unlike a group, a NATS
//! consumer:
//!
//! - delivers only when a node asks, and does not track which client has a message;
//! - can be set to need no acknowledgements, or to let one acknowledgement cover all earlier messages;
//! - can stop retrying a message without writing a dead letter;
//! - forgets deleted messages at once;
//! - expires when unused, and can be reset.

use wiber_protocol::{
    jobs::JobState,
    life::LifeStepKind as Step,
    record::Record,
    stream_op::{Ack, AckPolicy, ConsumerDefinition, DeliveryRequest},
};

use super::choice::ChoiceLimits;
use crate::{
    consumers::{
        consumer::{Consumer, DeliveryGrant, Receiver},
        context::{Context, RecordSource},
        job::{Failure, PendingJob},
        key::Kind,
        parts::pending::WaitReason,
        transition::Transition,
    },
    topic::WorkBudget,
};

/// Maximum number of messages that a consumer stops redelivering (gives up) while one log entry is applied.
const MAX_GIVEN_UP_PER_ENTRY: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdvisoryKind {
    MaxDeliveries,
    Terminated,
    Naked,
    /// An acknowledgement that was picked as a sample, to be reported in a NATS advisory message. The value is how long
    /// the client took to acknowledge, in milliseconds.
    Acknowledged(u64),
}

/// The result of a [`wiber_protocol::stream_op::DeliveryRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    pub receiver: u64,
    pub grants: Vec<DeliveryGrant>,
    /// The id that the consumer's receipts carry, see [`Consumer::receipt_id`].
    pub receipt_id: u64,
    /// Whether the node must acknowledge the messages itself, once it has sent them. True if clients send no
    /// acknowledgements but the stream must keep each message until it is sent.
    pub awaits_sending: bool,
    /// `(offset, attempts)` for each message whose last attempt was not acknowledged. Used only before log format 3.
    pub exhausted: Vec<(u64, u64)>,
    /// [`Consumer::next_offset`] after the delivery.
    pub next: u64,
}

/// Methods that deliver messages to NATS clients and apply their answers.
impl Consumer {
    /// Chooses the messages for `request`, and delivers them to the node that submitted `record`.
    pub(crate) fn serve_delivery_request(
        &mut self,
        request: &DeliveryRequest,
        record: &Record,
        context: &mut Context<'_>,
    ) -> Delivery {
        let wanted = ChoiceLimits {
            weighs_filters: self.format_rules.charges_all_work(),
            ..ChoiceLimits::for_record_count(request.count, request.skip_to)
        };
        let mut grants = Vec::new();
        let chosen = self.choose_jobs(wanted, context, |consumer, offset, lane, context| {
            grants.push(consumer.deliver(offset, lane, Receiver::Node(&record.node), context));
            true
        });
        self.nats.turns.record_request(&record.node, !grants.is_empty());
        if !grants.is_empty() {
            self.nats.delivered_us = Some(record.corrected_us);
        }
        Delivery {
            grants,
            exhausted: chosen.exhausted,
            next: self.backlog.stored_position(),
            ..Delivery::default()
        }
    }

    /// Moves the consumer ahead to `offset`, because a node has found no new message before that offset. Does nothing
    /// if the consumer orders its messages by key, or sorts them into lanes (sub-queues).
    pub fn skip_to(&mut self, offset: u64) {
        self.backlog.move_to(self.backlog.max_skip_offset(offset));
    }

    /// Returns whether an answer also acknowledges all earlier messages.
    pub(crate) fn acks_earlier_messages(&self, ack: Ack) -> bool {
        self.definition.ack_policy == AckPolicy::All
            && (ack == Ack::Done || (ack == Ack::Terminate && self.format_rules.has_receipts()))
    }

    pub(super) fn acknowledge_as_nats(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> bool {
        if self.acks_earlier_messages(ack) {
            self.acknowledge_below(offset, context);
        }
        if let Some(has_ended) = self.acknowledge_kept(offset, ack, context) {
            return has_ended;
        }
        let Some(job) = self.pending().get(&offset) else {
            return false;
        };
        // Ignore a repeated nack, so that the message keeps its position among the due redeliveries.
        if ack == Ack::Retry(0) && job.failure == Some(Failure::Nacked) && job.due_ms <= context.now_ms {
            return false;
        }
        let delivery = job.delivery;
        let has_ended = self.acknowledge_pending(offset, ack, context);
        if has_ended && self.acks_earlier_messages(ack) && delivery > 0 {
            self.progress.ack_floor = (delivery, offset);
        }
        has_ended
    }

    /// Applies `ack` to a message that is no longer pending, but was never acknowledged. Returns `Some(true)` if the
    /// message has now ended, `Some(false)` if it is pending again, and `None` if the caller must handle `ack`.
    fn acknowledge_kept(&mut self, offset: u64, ack: Ack, context: &Context<'_>) -> Option<bool> {
        let (step, state) = match ack {
            Ack::Done => (Step::Acknowledged, JobState::Done),
            Ack::Terminate => (Step::Rejected, JobState::Cancelled),
            Ack::Unsent(attempt) => return self.requeue_unsent(offset, attempt, context).then_some(false),
            Ack::Retry(_) | Ack::InProgress => return None,
        };
        self.nats.release(offset).then(|| {
            self.add_history_event(step, offset, context);
            self.count_kept_end(offset, state);
            true
        })
    }

    /// Makes a message pending again after its node failed to send it. Returns false and does nothing, unless the
    /// message has used up its attempts or needs no acknowledgement.
    fn requeue_unsent(&mut self, offset: u64, attempt: u64, context: &Context<'_>) -> bool {
        let was_kept = self.nats.release(offset);
        if self.definition.ack_policy == AckPolicy::None {
            // A message that needs no acknowledgement is normally never pending. Make it pending now, or the consumer
            // would not deliver it again.
            if !self.pending().contains_key(&offset.max(1)) {
                self.uncount_done();
            }
            let job = PendingJob {
                sequence: self.progress.delivered.0.max(1),
                ..PendingJob::default()
            };
            self.insert_imported_job(offset.max(1), job);
            return true;
        }
        if was_kept {
            // The message had used up its attempts, but a node now reports that the last one was never sent. That
            // attempt must not count, so make the message pending again.
            self.progress.exhausted = self.progress.exhausted.saturating_sub(1);
            self.add_history_event(Step::Unsent, offset, context);
            self.requeue(offset, None, context);
            let job = PendingJob {
                attempts: attempt.saturating_sub(1),
                ..self.pending()[&offset].clone()
            };
            self.insert_imported_job(offset, job);
        }
        was_kept
    }

    /// Acknowledges all messages below `offset`, for the acknowledgement policy `all`. No key locks or lanes need an
    /// update, because a consumer with that policy has neither.
    fn acknowledge_below(&mut self, offset: u64, context: &Context<'_>) {
        for earlier in self.nats.release_below(offset) {
            self.count_kept_end(earlier, JobState::Done);
        }
        let pending = self.pending();
        let last = pending.range(..offset).next_back().map(|(last, _)| *last);
        if let Some(last) = last
            && !pending.needs_dead_letters()
            && pending.schedule_for(WaitReason::Letter).is_empty()
            && pending.range(..offset).nth(pending.len() / 2).is_some()
        {
            // This acknowledgement ends more than half of the pending messages, so rebuilding the lists is faster than
            // removing the messages one by one.
            let earlier: Vec<_> = pending.range(..last).map(|(earlier, _)| *earlier).collect();
            for earlier in earlier {
                self.count_end(earlier, JobState::Done);
            }
            self.forget_below(last);
        }
        while let Some((&earlier, _)) = self.pending().first().filter(|(first, _)| **first < offset) {
            self.apply_transition(earlier, Transition::Ended(JobState::Done), context);
        }
    }

    /// Returns how long to wait before a redelivery, after a client has nacked attempt number `attempts` and asked for
    /// `delay_ms`.
    ///
    /// A group uses `delay_ms` unchanged. A NATS consumer does what `nats-server` does: it adds the amount by which the
    /// `backoff` timeout has grown since the first attempt.
    pub(super) fn nack_delay_ms(&self, attempts: u64, delay_ms: u64) -> u64 {
        if delay_ms == 0 || !self.format_rules.has_receipts() {
            return delay_ms;
        }
        self.attempt_deadline_ms(attempts, delay_ms)
            .saturating_sub(self.attempt_deadline_ms(1, 0))
    }

    /// Recomputes the deadlines of the delivered messages with the timeouts of the definition `new`.
    pub(crate) fn recompute_deadlines(&mut self, new: &ConsumerDefinition, context: &Context<'_>) {
        if new.ack_timeouts_ms().eq(self.definition.ack_timeouts_ms()) {
            return;
        }
        let is_out =
            |pending: &PendingJob| pending.state() == JobState::Running && pending.due_ms > context.now_ms;
        let out = self.pending().iter().filter(|(_, pending)| is_out(pending));
        let moved = out.map(|(offset, pending)| {
            let [before_ms, after_ms] =
                [&*self.definition, new].map(|of| of.ack_timeout_ms(pending.attempts));
            (
                *offset,
                pending.due_ms.saturating_add(after_ms).saturating_sub(before_ms),
            )
        });
        for (offset, due_ms) in moved.collect::<Vec<_>>() {
            self.apply_transition(offset, Transition::Rescheduled { due_ms }, context);
        }
    }

    pub(crate) fn last_delivery(&self, offset: u64) -> Option<DeliveryGrant> {
        let pending = self
            .pending()
            .get(&offset)
            .filter(|pending| self.job_accepts_answer(pending))?;
        Some(DeliveryGrant {
            offset,
            attempt: pending.attempts,
            sequence: pending.delivery.max(pending.sequence),
        })
    }

    /// Returns how long the client took to acknowledge the message, in milliseconds, for an advisory. The time counts
    /// from the delivery or from the last extension of the deadline. Returns `None` if the message is not in the sample
    /// that `sample_percent` selects.
    pub(crate) fn sampled_ack_latency_ms(&self, offset: u64, now_ms: u64) -> Option<u64> {
        let percent = Some(self.definition.rules.sample_percent).filter(|percent| *percent > 0)?;
        let pending = self
            .pending()
            .get(&offset)
            .filter(|pending| pending.sequence % 100 * percent % 100 < percent)?;
        Some(
            self.attempt_deadline_ms(pending.attempts, now_ms)
                .saturating_sub(pending.due_ms),
        )
    }

    /// Returns the unacknowledged messages below `offset`.
    pub(crate) fn unacked_below(&self, offset: u64) -> impl Iterator<Item = u64> {
        self.pending()
            .range(..offset)
            .map(|(offset, _)| offset)
            .chain(self.nats.kept_offsets().range(..offset))
            .copied()
    }

    /// Counts the unacknowledged messages that were delivered more than once. This includes the messages that the
    /// consumer no longer retries.
    pub fn redelivered_count(&self) -> usize {
        let given_up =
            if self.definition.ack_policy == AckPolicy::None || self.definition.max_deliveries() == Some(1) {
                0
            } else {
                self.nats.kept_offsets().len()
            };
        given_up
            + self
                .pending()
                .values()
                .filter(|pending| pending.attempts > 1)
                .count()
    }
}

/// Methods for *kept* messages, which are neither pending nor acknowledged. There are two kinds: messages that the
/// consumer no longer retries, and messages that need no acknowledgement but have not been sent yet.
impl Consumer {
    pub(crate) fn kept_count(&self) -> u64 {
        self.nats.kept_offsets().len() as u64
    }

    pub(crate) fn keep_unacked(&mut self, offset: u64) {
        // The list of unacknowledged messages is limited, so `keep` can evict the oldest. Count that message as lost.
        // With `AckPolicy::None`, do not: it was already counted as done when it was delivered.
        if self.nats.keep(offset)
            && self.definition.ack_policy != AckPolicy::None
            && let Some(ledger) = &mut self.ledger
        {
            ledger.count_forgotten();
        }
    }

    /// Returns when the consumer must next abandon a message that has no attempts left. Returns `None` for a group, and
    /// for a NATS consumer that writes dead letters.
    pub(crate) fn give_up_ms(&self) -> Option<u64> {
        let gives_up = self.kind == Kind::Nats && !self.definition.rules.has_dead_letters;
        self.pending()
            .earliest_due_ms(WaitReason::Letter)
            .filter(|_| gives_up)
    }

    /// Abandons the messages whose last attempt has ended. Returns the last delivery of each.
    pub(crate) fn give_up_exhausted(&mut self, context: &Context<'_>) -> Vec<DeliveryGrant> {
        if self.definition.rules.has_dead_letters && self.format_rules.waits_for_dead_letter() {
            return Vec::new();
        }
        let due: Vec<_> = self
            .pending()
            .due_offsets(WaitReason::Letter, context.now_ms)
            .take(MAX_GIVEN_UP_PER_ENTRY)
            .collect();
        let mut grants = Vec::new();
        for offset in due {
            grants.extend(self.end_pending_message(offset, Transition::GivenUp, context));
            self.keep_unacked(offset);
        }
        self.mark_active(context.now_ms);
        grants
    }

    /// Returns the offsets, from `first` on, of the messages that a NATS consumer has stopped retrying without writing
    /// a dead letter.
    pub fn given_up_offsets(&self, first: u64) -> impl Iterator<Item = u64> {
        let are_dead = self.definition.ack_policy != AckPolicy::None;
        self.nats
            .kept_offsets()
            .range(first..)
            .copied()
            .take_while(move |_| are_dead)
    }

    /// Returns the number of messages that a NATS consumer has given up without a dead letter.
    pub(super) fn given_up_count(&self) -> u64 {
        if self.definition.ack_policy == AckPolicy::None {
            0
        } else {
            self.kept_count()
        }
    }

    /// Requeues or drops a message that the consumer has stopped retrying. Returns `false` if `offset` is not in
    /// [`Self::given_up_offsets`].
    pub(super) fn redrive_or_drop_given_up(
        &mut self,
        offset: u64,
        redrives: bool,
        context: &Context<'_>,
    ) -> bool {
        if self.given_up_offsets(offset).next() != Some(offset) {
            return false;
        }
        self.nats.release(offset);
        if redrives {
            self.requeue(offset, None, context);
            self.add_history_event(Step::Redriven, offset, context);
        } else {
            self.count_kept_end(offset, JobState::Cancelled);
        }
        true
    }

    /// Counts a message as ended with `state`. Use this for a message that is no longer pending, but was never
    /// acknowledged.
    ///
    /// With `AckPolicy::None`, `state` is ignored: the message was counted as done when it was delivered, and stays so.
    fn count_kept_end(&mut self, offset: u64, state: JobState) {
        if self.definition.ack_policy == AckPolicy::None {
            self.uncount_done();
            self.count_end(offset, JobState::Done);
        } else {
            self.count_end(offset, state);
        }
    }

    fn uncount_done(&mut self) {
        if let Some(ledger) = &mut self.ledger {
            ledger.uncount_done();
        }
    }
}

/// Methods that handle deleted messages, resets of the consumer, and its expiry.
impl Consumer {
    /// Advances the consumer to the offset `first`, because a purge has deleted all its messages below that offset.
    /// `floor` comes from `ack_floor_after_purge`.
    pub(crate) fn advance_past_purge(&mut self, first: u64, floor: (u64, u64)) {
        if self.backlog.uses_locks_or_lanes() || self.pending().needs_dead_letters() {
            return;
        }
        self.skip_to(first);
        self.progress.advance_delivered_to(first - 1);
        self.progress.ack_floor = if self.pending().is_empty() {
            self.progress.delivered
        } else {
            (floor.0, floor.1.max(first - 1))
        };
    }

    /// Returns the position up to which messages count as acknowledged after a purge, as `(delivery number, offset)`.
    /// Pass it to [`Self::advance_past_purge`].
    ///
    /// If pending messages were purged, the delivery number rises to that of the newest of them.
    pub(crate) fn ack_floor_after_purge(&self, first: u64, source: RecordSource<'_>) -> (u64, u64) {
        const MOST_VISITS: usize = 64;
        let newest = self
            .pending()
            .iter()
            .rev()
            .take(if self.progress.ack_floor.1 < first {
                MOST_VISITS
            } else {
                0
            });
        let purged = newest
            .chain(self.pending().range(..first).next_back())
            .find(|(offset, _)| source.record_size(**offset, None).is_none());
        let purged = purged.map_or(0, |(_, pending)| pending.sequence);
        (self.progress.ack_floor.0.max(purged), self.progress.ack_floor.1)
    }

    /// Returns whether a delivered job ends as soon as its message is deleted. It does, except in two cases:
    ///
    /// - A copy of the message exists as a dead letter.
    /// - The job has a key and is still running, so the key must stay locked.
    fn ends_with_message(pending: &PendingJob) -> bool {
        pending.copy.is_none() && (pending.key.is_none() || pending.failure.is_some())
    }

    /// Returns whether deleting the message at `offset` requires a change of this consumer.
    fn is_affected_by_deletion(&self, offset: u64) -> bool {
        self.nats.kept_offsets().contains(&offset)
            || self.pending().get(&offset).is_some_and(|pending| {
                (self.kind == Kind::Nats && Self::ends_with_message(pending))
                    || (self.format_rules.counts_jobs() && pending.is_affected_by_deletion())
            })
    }

    /// Finds the messages that this consumer must forget after a deletion of `offsets` and of all records below
    /// `start`.
    ///
    /// Yields one item per offset checked, so that the caller can count the work. The item is `None` if there is
    /// nothing to forget.
    pub(crate) fn find_deleted_messages(
        &self,
        start: u64,
        offsets: &[u64],
    ) -> impl Iterator<Item = Option<u64>> {
        let deleted = self.unacked_below(start).chain(offsets.iter().copied());
        deleted.map(|offset| self.is_affected_by_deletion(offset).then_some(offset))
    }

    /// Updates the consumer after the message at `offset` was deleted. If that ends a pending message, returns its last
    /// delivery.
    pub(crate) fn apply_message_deletion(
        &mut self,
        offset: u64,
        context: &Context<'_>,
    ) -> Option<DeliveryGrant> {
        let Some(fate) = self.deletion_reason(offset, context.source) else {
            if self.nats.release(offset) {
                self.count_kept_end(offset, context.source.topic.deleted_job_state(offset));
            }
            return None;
        };
        if Self::ends_with_message(&self.pending()[&offset]) {
            return self.end_pending_message(offset, Transition::Ended(fate.state()), context);
        }
        self.end_deleted_jobs(&[offset], context);
        None
    }

    /// Stops waiting for a pending message, and returns its last delivery.
    fn end_pending_message(
        &mut self,
        offset: u64,
        end: Transition<'_>,
        context: &Context<'_>,
    ) -> Option<DeliveryGrant> {
        let grant = self.last_delivery(offset);
        if self.format_rules.has_receipts() && !self.definition.is_push {
            // The worker could be busy with the message until its deadline, so count the consumer as in use until then.
            self.mark_active(self.pending().get(&offset).map_or(0, |job| job.due_ms));
        }
        self.nats.release(offset);
        self.apply_transition(offset, end, context);
        grant
    }

    /// Makes the consumer forget the messages that were deleted from the stream. Checks the offsets from `first` on. If
    /// the budget `work` runs out, returns the offset at which to continue.
    pub(crate) fn forget_deleted(
        &mut self,
        first: u64,
        work: &mut WorkBudget,
        context: &Context<'_>,
    ) -> Option<u64> {
        let mut next = first;
        loop {
            let pending = self.pending().range(next..).next().map(|(offset, _)| offset);
            let offset = *pending
                .into_iter()
                .chain(self.nats.kept_offsets().range(next..).next())
                .min()?;
            if !work.try_spend(2 * WorkBudget::SEARCH_COST) {
                return Some(offset);
            }
            if self.is_affected_by_deletion(offset)
                && context.source.topic.next_stored(offset) != Some(offset)
            {
                self.apply_message_deletion(offset, context);
            }
            next = offset + 1;
        }
    }

    /// Moves the consumer to `offset`, and restarts its delivery numbers at 1. The caller must remove the pending
    /// messages.
    pub fn reset(&mut self, revision: u64, offset: u64) {
        (self.revision, self.nats.resets) = (revision, self.nats.resets + 1);
        (self.nats.delivered_us, self.nats.acknowledged_us) = (None, None);
        self.backlog.move_to(offset.max(1));
        self.progress.begin_at(offset.max(1));
    }

    /// Resets a replicated consumer to `offset`. Messages before `offset` that ran out of retries stay unacknowledged.
    pub(crate) fn restart(&mut self, offset: u64, context: &Context<'_>) {
        self.backlog.prune_cancelled(offset, context.source);
        self.reset(context.log_index, offset);
        self.nats.release_from(self.backlog.stored_position());
        self.seek(self.backlog.stored_position(), context);
        self.mark_active(context.now_ms);
    }

    pub(crate) fn mark_active(&mut self, now_ms: u64) {
        self.active_ms = self.active_ms.max(now_ms);
    }

    /// Returns when the consumer will be deleted for inactivity. A pull consumer counts as active until the deadlines
    /// of all its pending messages have passed.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        let inactive_ms = self.definition.inactive_ms?;
        let lasts = [WaitReason::Retry, WaitReason::Letter, WaitReason::Deadline]
            .map(|wait| self.pending().latest_due_ms(wait));
        let last_ms = lasts.into_iter().flatten().max();
        let last_ms = last_ms.filter(|_| self.format_rules.has_receipts() && !self.definition.is_push);
        Some(
            last_ms
                .unwrap_or(0)
                .max(self.active_ms)
                .saturating_add(inactive_ms),
        )
    }
}
