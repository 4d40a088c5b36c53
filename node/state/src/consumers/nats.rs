//! The rules that only NATS consumers have: they give up messages without a dead letter, follow deletions, expire, and can
//! be reset.

use wiber_protocol::{
    jobs::JobState,
    life::LifeStepKind as Step,
    stream_op::{AckPolicy, ConsumerDefinition},
};

use super::{Consumer, Consumers, Env, Grant, Key, Kind, Source, dispatch::Context, pending::Pending};
use crate::topic::Work;

/// Maximum size of [`Consumer::kept`]. Beyond it, the oldest message counts as acknowledged.
const MAX_KEPT: usize = 65_536;
/// One entry gives up at most this many messages of a consumer.
const GIVEN_UP_AT_ONCE: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdvisoryKind {
    MaxDeliveries,
    Terminated,
    Naked,
    /// A sampled acknowledgement, which came after this many milliseconds.
    Acknowledged(u64),
}

impl Consumer {
    /// Counts the unacknowledged messages that were delivered more than once, also those that were given up since.
    pub fn redelivered_count(&self) -> usize {
        let given_up =
            if self.definition.ack_policy == AckPolicy::None || self.definition.max_deliveries() == Some(1) {
                0
            } else {
                self.kept.len()
            };
        given_up
            + self
                .pending
                .values()
                .filter(|pending| pending.attempts > 1)
                .count()
    }

    /// Gives the messages that are out the timeouts of the definition `new`, counted from the same starts.
    pub(super) fn move_timeouts(&mut self, new: &ConsumerDefinition, now_ms: u64) {
        if new.ack_timeouts_ms().eq(self.definition.ack_timeouts_ms()) {
            return;
        }
        let is_out = |pending: &Pending| pending.state() == JobState::Running && pending.due_ms > now_ms;
        let out = self.pending.iter().filter(|(_, pending)| is_out(pending));
        let moved = out.map(|(offset, pending)| {
            let [before_ms, after_ms] =
                [&*self.definition, new].map(|of| of.ack_timeout_ms(pending.attempts));
            (
                *offset,
                pending.due_ms.saturating_add(after_ms).saturating_sub(before_ms),
            )
        });
        for (offset, due_ms) in moved.collect::<Vec<_>>() {
            self.change(offset, |pending| pending.due_ms = due_ms);
        }
    }

    /// A NATS consumer does nothing at a timeout. So the history gets it with the next step of the message.
    pub(super) fn remember_timeout(&mut self, offset: u64, context: &Context<'_>) {
        let unanswered = self
            .pending
            .get(&offset)
            .filter(|pending| self.kind == Kind::Nats && pending.failure.is_none() && pending.delivery > 0);
        if let Some(due_ms) = unanswered.map(|pending| pending.due_ms)
            && let Some(step) = self.remember(Step::TimedOut, offset, context)
        {
            step.at_ms = step.at_ms.saturating_sub(context.now_ms.saturating_sub(due_ms));
        }
    }

    pub(crate) fn kept_count(&self) -> u64 {
        self.kept.len() as u64
    }

    pub(crate) fn keep(&mut self, offset: u64) {
        self.kept.insert(offset);
        if self.kept.len() > MAX_KEPT {
            self.kept.pop_first();
            self.count_forgotten();
        }
    }

    pub(crate) fn note_use(&mut self, now_ms: u64) {
        self.active_ms = self.active_ms.max(now_ms);
    }

    /// Returns when the consumer is deleted unless it is used. A worker that has pulled a message may use its whole timeout.
    pub(super) fn expiry_ms(&self) -> Option<u64> {
        let inactive_ms = self.definition.inactive_ms?;
        let last = self
            .by_due
            .last()
            .max(self.out_of_attempts.last())
            .filter(|_| self.has_receipts && !self.definition.is_push);
        Some(
            last.map_or(0, |(due_ms, _)| *due_ms)
                .max(self.active_ms)
                .saturating_add(inactive_ms),
        )
    }

    pub(crate) fn last_grant(&self, offset: u64) -> Option<Grant> {
        let pending = self.pending.get(&offset).filter(|pending| pending.is_open())?;
        Some(Grant {
            offset,
            attempt: pending.attempts,
            sequence: pending.delivery.max(pending.sequence),
        })
    }

    /// If the acknowledgement of a message is sampled, returns how long ago its timeout began.
    pub(crate) fn sample(&self, offset: u64, now_ms: u64) -> Option<u64> {
        let percent = Some(self.definition.rules.sample_percent).filter(|percent| *percent > 0)?;
        let pending = self
            .pending
            .get(&offset)
            .filter(|pending| pending.sequence % 100 * percent % 100 < percent)?;
        Some(
            self.timeout_ms(pending.attempts, now_ms)
                .saturating_sub(pending.due_ms),
        )
    }

    /// Moves the positions up to `first`, below which a purge has left nothing for the consumer. `floor` is the
    /// acknowledgement floor before the purge, with the number of the last purged delivery.
    pub(crate) fn follow_purge(&mut self, first: u64, floor: (u64, u64)) {
        if self.definition.by_key() || !self.locks.is_empty() || self.copies > 0 || self.lanes.is_some() {
            return;
        }
        self.skip_to(first);
        self.delivered.1 = self.delivered.1.max(first - 1);
        self.ack_floor = if self.pending.is_empty() {
            self.delivered
        } else {
            (floor.0, floor.1.max(first - 1))
        };
    }

    /// Returns the argument `floor` for [`Self::follow_purge`].
    pub(crate) fn floor_below(&self, first: u64, source: Source<'_>) -> (u64, u64) {
        const MOST_VISITS: usize = 64;
        let newest = self
            .pending
            .iter()
            .rev()
            .take(if self.ack_floor.1 < first { MOST_VISITS } else { 0 });
        let purged = newest
            .chain(self.pending.range(..first).next_back())
            .find(|(offset, _)| source.size_of(**offset, None).is_none());
        let purged = purged.map_or(0, |(_, pending)| pending.sequence);
        (self.ack_floor.0.max(purged), self.ack_floor.1)
    }

    /// Returns the unacknowledged messages below `offset`.
    pub(crate) fn open_below(&self, offset: u64) -> impl Iterator<Item = u64> {
        self.pending
            .range(..offset)
            .map(|(offset, _)| offset)
            .chain(self.kept.range(..offset))
            .copied()
    }

    /// Returns whether the consumer stops waiting for a message that is deleted. A running job keeps its key locked.
    fn ends_with_message(pending: &Pending) -> bool {
        pending.copy.is_none() && (pending.key.is_none() || pending.failure.is_some())
    }

    /// Returns whether the consumer has yet to follow the deletion of the message at `offset`.
    fn minds(&self, offset: u64) -> bool {
        self.kept.contains(&offset)
            || self.pending.get(&offset).is_some_and(|pending| {
                (self.kind == Kind::Nats && Self::ends_with_message(pending))
                    || (self.ledger.is_some() && Self::minds_deletion(pending))
            })
    }

    /// Returns the messages to forget when `offsets` and all below `start` are deleted, and a `None` for each other visit.
    pub(crate) fn lost(&self, start: u64, offsets: &[u64]) -> impl Iterator<Item = Option<u64>> {
        let deleted = self.open_below(start).chain(offsets.iter().copied());
        deleted.map(|offset| self.minds(offset).then_some(offset))
    }

    /// Follows the deletion of a message. Returns its last delivery if a NATS consumer no longer waits for it.
    pub(crate) fn follow_deletion(&mut self, offset: u64, source: Source<'_>) -> Option<Grant> {
        match self.pending.get(&offset) {
            Some(pending) if !Self::ends_with_message(pending) => {
                self.lose(&[offset], source);
                return None;
            }
            Some(pending) => {
                self.count_end(
                    offset,
                    pending
                        .fate
                        .unwrap_or_else(|| source.fate_of(offset, None))
                        .state(),
                );
            }
            None if self.kept.contains(&offset) => self.count_kept_end(offset, source.topic.fate_of(offset)),
            None => {}
        }
        self.forget(offset, source)
    }

    /// Stops waiting for a message. Returns its last delivery if it was pending.
    fn forget(&mut self, offset: u64, source: Source<'_>) -> Option<Grant> {
        let grant = self.last_grant(offset);
        if let Some(pending) = self
            .pending
            .get(&offset)
            .filter(|_| self.has_receipts && !self.definition.is_push)
        {
            // Its worker may still use the whole timeout.
            self.note_use(pending.due_ms);
        }
        self.kept.remove(&offset);
        self.finish(offset, source);
        grant
    }

    /// Stops waiting for the records from the offset `first` on that are deleted. If `work` is used up before the end,
    /// returns the offset at which to go on.
    pub(crate) fn forget_deleted(&mut self, source: Source<'_>, first: u64, work: &mut Work) -> Option<u64> {
        let mut next = first;
        loop {
            let pending = self.pending.range(next..).next().map(|(offset, _)| offset);
            let offset = *pending.into_iter().chain(self.kept.range(next..).next()).min()?;
            if !work.take(2 * Work::SEARCH) {
                return Some(offset);
            }
            if self.minds(offset) && source.topic.next_stored(offset) != Some(offset) {
                self.follow_deletion(offset, source);
            }
            next = offset + 1;
        }
    }

    /// Notes that a node has found no new message below `offset`. With order by key or lanes, only `apply` may pass messages.
    pub fn skip_to(&mut self, offset: u64) {
        if !self.definition.by_key() && self.locks.is_empty() && self.lanes.is_none() {
            self.next = self.next.max(self.before_cancelled(offset));
        }
    }

    /// Goes on at `offset`, and numbers the deliveries from 1 again. The caller must forget the pending messages.
    pub fn reset(&mut self, revision: u64, offset: u64) {
        let position = (0, offset.max(1) - 1);
        (self.revision, self.resets, self.next) = (revision, self.resets + 1, position.1 + 1);
        (
            self.delivered,
            self.ack_floor,
            self.delivered_us,
            self.acknowledged_us,
        ) = (position, position, None, None);
    }

    /// Resets a replicated consumer. The messages below `offset` that it has given up stay unacknowledged.
    pub(crate) fn restart(&mut self, offset: u64, context: &Context<'_>) {
        self.keep_cancelled_from(offset, context.source);
        self.reset(context.log_index, offset);
        self.kept.split_off(&self.next);
        self.seek(self.next, context.source);
        self.note_use(context.now_ms);
    }

    /// Returns when the last attempt of a message ends that gets no dead letter.
    pub(super) fn give_up_ms(&self) -> Option<u64> {
        let first = self
            .out_of_attempts
            .first()
            .filter(|_| self.kind == Kind::Nats && !self.definition.rules.has_dead_letters);
        first.map(|(due_ms, _)| *due_ms)
    }
}

impl Consumers {
    /// Gives up the messages whose last attempt has ended. Adds them to `given_up`, and returns their number.
    pub(super) fn give_up(&mut self, key: &Key, env: Env<'_>, given_up: &mut Vec<(Key, Grant)>) -> u64 {
        let before = given_up.len();
        self.edit(key, env, |consumer, context| {
            let due = consumer.due_letters(context.now_ms).take(GIVEN_UP_AT_ONCE);
            for offset in due.map(|letter| letter.offset).collect::<Vec<_>>() {
                consumer.remember_timeout(offset, context);
                consumer.remember(Step::DeadLettered, offset, context);
                given_up.extend(
                    consumer
                        .forget(offset, context.source)
                        .map(|grant| (key.clone(), grant)),
                );
                consumer.keep(offset);
                consumer.exhausted += 1;
            }
            consumer.note_use(context.now_ms);
        });
        (given_up.len() - before) as u64
    }
}
