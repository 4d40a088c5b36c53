//! The progress of one consumer: which messages it delivers next, and which wait for an acknowledgement.
//!
//! A consumer group has a window of offsets. A consumer counts its pending messages instead, because any number of
//! records can lie between two that match its filters. All times are those of the replicated clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    group_report::{OffsetRange, PendingRecords},
    stream_op::{Ack, AckPolicy, ConsumerDefinition, ConsumerStart},
};

use super::{Selector, turns::Turns};
use crate::{Topic, topic::Work};

/// One plan visits at most this many records, so that it holds the lock of the state only briefly.
fn plan_steps() -> usize {
    if crate::mutant::has_tiny_steps() {
        8
    } else {
        16_384
    }
}

/// A plan takes no further message once its messages have this size.
const PLAN_BYTES: u64 = 2 << 20;
/// A consumer may have this many pending messages even if others have used up the room of the cluster.
const ASSURED_PENDING: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The log entry that created the consumer. It tells the consumer from a deleted one of the same name.
    pub id: u64,
    /// The log entry that last defined the consumer.
    pub revision: u64,
    /// The cluster time of the creation, in microseconds since the Unix epoch.
    pub created_us: i64,
    pub definition: Arc<ConsumerDefinition>,
    /// See [`ConsumerStart::newest_below`].
    pub newest_below: u64,
    /// The search for the next new message begins at this offset.
    pub next: u64,
    /// The number of deliveries, and the highest offset that was delivered.
    pub delivered: (u64, u64),
    /// The number of a delivery and an offset, up to which no message is pending.
    pub ack_floor: (u64, u64),
    /// The number of deliveries after a message's first.
    pub redeliveries: u64,
    /// The number of messages whose last attempt was not acknowledged.
    pub exhausted: u64,
    /// The cluster times of the last delivery and of the last acknowledgement. They decide nothing.
    pub delivered_us: Option<i64>,
    pub acknowledged_us: Option<i64>,
    /// When the consumer was last used.
    pub active_ms: u64,
    pub turns: Turns,
    /// The messages that wait for an acknowledgement, by offset.
    pub(super) pending: BTreeMap<u64, Pending>,
    /// [`Pending::due_ms`] and the offset of each pending message.
    by_due: BTreeSet<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pending {
    pub attempts: u64,
    /// The [`Grant::sequence`] of the first attempt.
    pub sequence: u64,
    /// When the message is delivered again.
    pub due_ms: u64,
}

/// A counted delivery of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub offset: u64,
    /// The delivery attempt, from 1.
    pub attempt: u64,
    /// The number of the delivery among all of the consumer, from 1.
    pub sequence: u64,
}

/// What a consumer would do next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The messages to deliver: redeliveries first, then new ones.
    pub offsets: Vec<u64>,
    /// The pending messages that are deleted or have had their last attempt.
    pub abandoned: Vec<u64>,
    /// The consumer has no new message below this offset.
    pub skip_to: u64,
    /// Whether the search stopped at [`plan_steps`]. The next plan continues it.
    pub is_unfinished: bool,
    /// Whether the search reached the end of the stream.
    pub is_at_end: bool,
    next: u64,
}

/// The result of a [`wiber_protocol::stream_op::DeliveryRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    pub receiver: u64,
    pub grants: Vec<Grant>,
    /// The offset and the attempts of each message whose last attempt was not acknowledged.
    pub exhausted: Vec<(u64, u64)>,
    /// [`Consumer::next`] after the delivery.
    pub next: u64,
}

impl Consumer {
    pub fn new(id: u64, created_us: i64, definition: Arc<ConsumerDefinition>, start: ConsumerStart) -> Self {
        let next = start.offset.max(1);
        Self {
            id,
            revision: id,
            created_us,
            definition,
            newest_below: start.newest_below,
            next,
            delivered: (0, next - 1),
            ack_floor: (0, next - 1),
            redeliveries: 0,
            exhausted: 0,
            delivered_us: None,
            acknowledged_us: None,
            active_ms: 0,
            turns: Turns::default(),
            pending: BTreeMap::new(),
            by_due: BTreeSet::new(),
        }
    }

    pub fn selector<'a>(&'a self, stream: &'a str) -> Selector<'a> {
        Selector {
            stream,
            filters: &self.definition.filters,
            newest_below: self.newest_below,
        }
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    pub fn oldest_pending(&self) -> Option<u64> {
        self.pending.keys().next().copied()
    }

    /// Describes the oldest pending messages, in at most `max` ranges.
    pub fn pending_ranges(&self, now_ms: u64, max: usize) -> Vec<PendingRecords> {
        let (mut ranges, mut previous) = (Vec::<PendingRecords>::new(), None);
        for (&offset, pending) in &self.pending {
            let continues = previous == Some((offset - 1, pending.attempts, pending.due_ms));
            previous = Some((offset, pending.attempts, pending.due_ms));
            if let Some(range) = ranges.last_mut().filter(|_| continues) {
                range.offsets.last = offset;
            } else if ranges.len() == max {
                break;
            } else {
                ranges.push(PendingRecords {
                    offsets: OffsetRange::single(offset),
                    delivery: pending.attempts.try_into().unwrap_or(u32::MAX),
                    member: None,
                    remaining_ms: pending.due_ms.saturating_sub(now_ms),
                    has_failed: pending.due_ms <= now_ms && !self.is_exhausted(offset),
                });
            }
        }
        ranges
    }

    /// Counts the pending messages that were delivered more than once.
    pub fn redelivered_count(&self) -> usize {
        self.pending
            .values()
            .filter(|pending| pending.attempts > 1)
            .count()
    }

    /// Returns how often the message at `offset` was delivered, or 0 if it is not pending.
    pub fn attempts(&self, offset: u64) -> u64 {
        self.pending.get(&offset).map_or(0, |pending| pending.attempts)
    }

    /// Returns when the next pending message is delivered again.
    pub fn due_ms(&self) -> Option<u64> {
        self.by_due.first().map(|(due_ms, _)| *due_ms)
    }

    /// Returns when the consumer is deleted unless it is used.
    pub(super) fn expiry_ms(&self) -> Option<u64> {
        Some(self.active_ms.saturating_add(self.definition.inactive_ms?))
    }

    /// Replaces the definition. Records that the old filters skipped since the last delivery are searched again.
    pub fn redefine(&mut self, revision: u64, definition: Arc<ConsumerDefinition>) {
        (self.revision, self.definition, self.next) = (revision, definition, self.delivered.1 + 1);
    }

    /// Chooses up to `count` messages. New ones are searched from `skip_to` on, and at most `room` of them may become
    /// pending.
    pub fn plan(
        &self,
        (stream, topic): (&str, &Topic),
        now_ms: u64,
        count: u64,
        skip_to: u64,
        room: u64,
    ) -> Plan {
        let next = self.next.max(skip_to);
        let mut plan = Plan {
            skip_to: next,
            next,
            ..Plan::default()
        };
        let mut bytes = 0;
        let due = self.by_due.iter().take_while(|(due_ms, _)| *due_ms <= now_ms);
        for &(_, offset) in due.take(plan_steps()) {
            match topic.size_of(offset).filter(|_| !self.is_exhausted(offset)) {
                None => plan.abandoned.push(offset),
                Some(_) if plan.offsets.len() as u64 >= count || bytes >= PLAN_BYTES => return plan,
                Some(size) => {
                    plan.offsets.push(offset);
                    bytes += size;
                }
            }
        }
        let redeliveries = plan.offsets.len();
        let mut left = count - redeliveries as u64;
        if self.definition.ack_policy != AckPolicy::None {
            let pending = self.pending_count() - plan.abandoned.len() as u64;
            left = left
                .min(self.definition.max_pending.saturating_sub(pending))
                .min(room.max(ASSURED_PENDING.saturating_sub(pending)));
        }
        for (step, (offset, size)) in self.selector(stream).scan(topic, next).enumerate() {
            plan.is_unfinished = step == plan_steps();
            if left == 0 || bytes >= PLAN_BYTES || plan.is_unfinished {
                break;
            }
            plan.next = offset + 1;
            if let Some(size) = size {
                plan.offsets.push(offset);
                (left, bytes) = (left - 1, bytes + size);
            }
        }
        plan.is_at_end = topic.next_stored(plan.next).is_none();
        plan.skip_to = plan.offsets.get(redeliveries).copied().unwrap_or(plan.next);
        plan
    }

    /// Carries out a plan that was made for the current state.
    pub(super) fn deliver(&mut self, plan: &Plan, now_ms: u64) -> Delivery {
        let exhausted = plan.abandoned.iter().filter(|offset| self.is_exhausted(**offset));
        let exhausted: Vec<_> = exhausted
            .map(|offset| (*offset, self.attempts(*offset)))
            .collect();
        self.exhausted += exhausted.len() as u64;
        for offset in &plan.abandoned {
            self.finish(*offset);
        }
        let grants = plan
            .offsets
            .iter()
            .map(|offset| self.grant(*offset, now_ms))
            .collect();
        self.next = plan.next;
        Delivery {
            receiver: 0,
            grants,
            exhausted,
            next: self.next,
        }
    }

    /// Counts a delivery of the message at `offset`.
    pub fn grant(&mut self, offset: u64, now_ms: u64) -> Grant {
        let (sequence, attempt) = (self.delivered.0 + 1, self.attempts(offset) + 1);
        self.delivered = (sequence, self.delivered.1.max(offset));
        self.next = self.next.max(offset + 1);
        self.redeliveries += u64::from(attempt > 1);
        if self.definition.ack_policy == AckPolicy::None {
            self.finish(offset);
            self.ack_floor = self.delivered;
        } else {
            let pending = Pending {
                attempts: attempt,
                sequence: self
                    .pending
                    .get(&offset)
                    .map_or(sequence, |pending| pending.sequence),
                due_ms: self.timeout_ms(attempt, now_ms),
            };
            self.set_pending(offset, pending);
        }
        Grant {
            offset,
            attempt,
            sequence,
        }
    }

    /// Applies an answer. Returns whether the message at `offset` was pending and is done now.
    pub(super) fn acknowledge(&mut self, offset: u64, ack: Ack, now_ms: u64) -> bool {
        if ack == Ack::Done && self.definition.ack_policy == AckPolicy::All {
            self.finish_below(offset);
        }
        if matches!(ack, Ack::Unsent(_)) && self.definition.ack_policy == AckPolicy::None {
            // The message is pending until it is sent. Otherwise the consumer would skip it.
            let (attempts, sequence, due_ms) = (0, self.delivered.0.max(1), 0);
            self.set_pending(
                offset.max(1),
                Pending {
                    attempts,
                    sequence,
                    due_ms,
                },
            );
            return false;
        }
        let Some(mut pending) = self.pending.get(&offset).copied() else {
            return false;
        };
        pending.due_ms = match ack {
            Ack::Done | Ack::Terminate => {
                self.finish(offset);
                return true;
            }
            Ack::Retry(delay_ms) => now_ms.saturating_add(delay_ms),
            Ack::InProgress => self.timeout_ms(pending.attempts, now_ms),
            Ack::Unsent(attempt) if attempt == pending.attempts => {
                pending.attempts = attempt.saturating_sub(1);
                0
            }
            Ack::Unsent(_) => return false,
        };
        self.set_pending(offset, pending);
        false
    }

    /// Stops waiting for the messages from the offset `first` on that the topic no longer has. If `work` is used up before
    /// the end, returns the offset at which to go on.
    pub(super) fn forget_deleted(&mut self, topic: &Topic, first: u64, work: &mut Work) -> Option<u64> {
        let mut next = first;
        while let Some((&offset, _)) = self.pending.range(next..).next() {
            if !work.take(2 * Work::SEARCH) {
                return Some(offset);
            }
            if topic.next_stored(offset) != Some(offset) {
                self.finish(offset);
            }
            next = offset + 1;
        }
        None
    }

    /// Stops waiting for the messages below `offset`.
    fn finish_below(&mut self, offset: u64) {
        let earlier = self.pending.range(..offset);
        if let Some((&last, _)) = earlier.clone().next_back()
            && earlier.clone().nth(self.pending.len() / 2).is_some()
        {
            // Building the index of the rest is quicker than removing the others from it.
            self.pending = self.pending.split_off(&last);
            let rest = self.pending.iter();
            self.by_due = rest.map(|(offset, pending)| (pending.due_ms, *offset)).collect();
        }
        while let Some((&earlier, _)) = self.pending.range(..offset).next() {
            self.finish(earlier);
        }
    }

    pub(super) fn set_pending(&mut self, offset: u64, pending: Pending) {
        if let Some(old) = self.pending.insert(offset, pending) {
            self.by_due.remove(&(old.due_ms, offset));
        }
        self.by_due.insert((pending.due_ms, offset));
    }

    /// Stops waiting for the message at `offset`.
    pub(super) fn finish(&mut self, offset: u64) {
        let Some(pending) = self.pending.remove(&offset) else {
            return;
        };
        self.by_due.remove(&(pending.due_ms, offset));
        match self.pending.first_key_value() {
            Some((first, _)) if *first < offset => {}
            Some((first, pending)) => self.ack_floor = (pending.sequence - 1, first - 1),
            None => self.ack_floor = self.delivered,
        }
    }

    fn is_exhausted(&self, offset: u64) -> bool {
        self.definition
            .max_deliveries
            .is_some_and(|max| self.attempts(offset) >= max)
    }

    /// Returns when a delivery attempt that begins now times out.
    fn timeout_ms(&self, attempt: u64, now_ms: u64) -> u64 {
        let timeouts = (1..=attempt.max(1)).zip(&self.definition.ack_timeouts_ms);
        now_ms.saturating_add(timeouts.last().map_or(0, |(_, timeout_ms)| *timeout_ms))
    }
}
