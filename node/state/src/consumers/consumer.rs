//! The progress of one consumer: where its search for new records stands, and which records are pending.
//!
//! The bound is on the number of pending records, so one stuck record stops no other. All times are those of the
//! replicated clock.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, LazyLock},
};

use wiber_protocol::{
    group_events::Events,
    jobs::JobState,
    stream_op::{AckPolicy, ConsumerDefinition, ConsumerStart},
};

use super::{
    Failure, Key, Kind, Selector,
    answered::Answered,
    history::History,
    holders::Holders,
    lanes::{LaneId, Lanes},
    ledger::Ledger,
    letters::Marks,
    locks::Locks,
    meter::Meter,
    pending::{Fate, Pending, Place, Tally},
    turns::Turns,
};
use crate::{
    Invariant, Topic, Topics, mutant,
    paged::{Paged, PagedSet},
};

/// A record whose member was lost this often goes alone.
pub(super) const LOSSES_TO_ISOLATE: u8 = 2;

/// Offsets, each behind the time at which it is due.
pub(super) type Schedule = PagedSet<(u64, u64)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumer {
    /// Tells the consumer from a deleted one of the same name. For a NATS consumer, the log entry that created it.
    pub id: u64,
    pub kind: Kind,
    /// The log entry that last defined the consumer.
    pub revision: u64,
    /// How often a NATS consumer was reset.
    pub resets: u64,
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
    /// When a NATS consumer was last used, and when a group was last pulled.
    pub active_ms: u64,
    pub turns: Turns,

    /// Whether the log has format 3. Before that, a consumer has none of the state below the pending records, and these
    /// have only the fields that format 2 stores.
    pub(super) has_receipts: bool,
    /// The records that are not done, by offset. Only [`Self::take`] and [`Self::put`] may change the list.
    pub(super) pending: Paged<u64, Pending>,
    pub(super) tally: Tally,
    /// The waiting records that any holder may get.
    pub(super) by_due: Schedule,
    /// The waiting records that must go alone.
    pub(super) isolated: Schedule,
    /// The waiting records that have had their last attempt.
    pub(super) out_of_attempts: Schedule,
    /// The waiting records with a [`Pending::fate`].
    pub(super) fated: Schedule,
    /// The number of pending records with a [`Pending::copy`].
    pub(super) copies: u64,
    pub(super) parked: BTreeSet<u64>,
    /// The messages of a NATS consumer that are neither pending nor acknowledged: those that it has given up, and see
    /// [`Delivery::awaits_sending`].
    pub(super) kept: BTreeSet<u64>,
    pub(super) locks: Locks,
    pub(super) marks: Marks,
    pub(super) holders: Holders,
    /// When the group must dispatch again even if nothing else happens.
    pub(super) wake_ms: Option<u64>,
    /// Whether the last dispatch left a member with free capacity.
    pub(super) has_capacity: bool,
    /// Whether the group waits for a record that matches its filter, see `idle.rs`.
    pub(super) is_idle: bool,
    /// A rising number, and the first and last offset, of the latest ranges that were deleted before their delivery.
    pub(super) skips: VecDeque<[u64; 3]>,
    pub(super) events: Events,
    pub(super) history: History,
    pub(super) answered: Answered,
    pub(super) meter: Meter,
    /// `None` before log format 4.
    pub(super) ledger: Option<Box<Ledger>>,
    /// `None` without lanes and limits.
    pub(super) lanes: Option<Box<Lanes>>,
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

/// The result of a [`wiber_protocol::stream_op::DeliveryRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    pub receiver: u64,
    pub grants: Vec<Grant>,
    /// See [`Consumer::receipt_id`].
    pub receipt_id: u64,
    /// Whether the stream keeps the messages until the node acknowledges them, because no client will.
    pub awaits_sending: bool,
    /// Before log format 3: the offset and the attempts of each message whose last attempt was not acknowledged.
    pub exhausted: Vec<(u64, u64)>,
    /// [`Consumer::next`] after the delivery.
    pub next: u64,
}

/// The records that a consumer can deliver.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub name: &'a str,
    pub topic: &'a Topic,
    /// The dead-letter topic, if pending records have copies there.
    pub dead: Option<&'a Topic>,
}

impl<'a> Source<'a> {
    pub(crate) fn of(topics: &'a Topics, key: &'a Key, consumer: &Consumer) -> Self {
        static UNKNOWN: LazyLock<Topic> = LazyLock::new(|| Topic::new(0));
        let dead = (consumer.copies > 0).then(|| topics.get(&key.dead_topic()));
        Self {
            name: &key.topic,
            topic: topics.get(&key.topic).unwrap_or(&UNKNOWN),
            dead: dead
                .flatten()
                .filter(|dead| dead.created_index == consumer.marks.scope),
        }
    }

    /// Returns the size of a record, or `None` if neither the record nor its copy is stored.
    pub(super) fn size_of(self, offset: u64, copy: Option<u64>) -> Option<u64> {
        self.topic.size_of(offset).or_else(|| self.dead?.size_of(copy?))
    }

    /// Returns what the deletion of a record, and of its copy, makes of its job.
    pub(super) fn fate_of(self, offset: u64, copy: Option<u64>) -> Fate {
        let state = match copy {
            Some(copy) => self.dead.map_or(JobState::Cancelled, |dead| dead.fate_of(copy)),
            None => self.topic.fate_of(offset),
        };
        if state == JobState::Lost {
            Fate::Lost
        } else {
            Fate::Purged
        }
    }

    pub(super) fn key_of(self, offset: u64, copy: Option<u64>) -> Option<&'a Arc<str>> {
        let key = |topic: &'a Topic, offset| topic.table()?.get(offset)?.key;
        key(self.topic, offset).or_else(|| key(self.dead?, copy?))
    }
}

impl Consumer {
    /// Creates a NATS consumer with the state of log format 2.
    pub fn new(id: u64, created_us: i64, definition: Arc<ConsumerDefinition>, start: ConsumerStart) -> Self {
        let next = start.offset.max(1);
        Self {
            id,
            kind: Kind::Nats,
            revision: id,

            created_us,
            definition,
            newest_below: start.newest_below,
            next,
            delivered: (0, next - 1),
            ack_floor: (0, next - 1),
            ..Self::default()
        }
    }

    pub fn selector<'a>(&'a self, stream: &'a str) -> Selector<'a> {
        Selector {
            filters: &self.definition.filters,
            ..self.selector_without_filters(stream)
        }
    }

    pub(super) fn selector_without_filters<'a>(&self, stream: &'a str) -> Selector<'a> {
        Selector {
            newest_below: self.newest_below,
            needs_key: self.kind == Kind::Group,
            ..Selector::of(stream, &[])
        }
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    /// Returns how often the message at `offset` was delivered, or 0 if it is not pending.
    pub fn attempts(&self, offset: u64) -> u64 {
        self.pending.get(&offset).map_or(0, |pending| pending.attempts)
    }

    /// Returns the offset of the dead letter that stands for a redriven record.
    pub fn copy_of(&self, offset: u64) -> Option<u64> {
        self.pending.get(&offset)?.copy
    }

    /// Returns when the next pending record can be delivered again or times out.
    pub fn due_ms(&self) -> Option<u64> {
        let firsts = [self.by_due.first(), self.isolated.first()];
        let due_ms = firsts.into_iter().flatten().map(|(due_ms, _)| *due_ms).min();
        let due_ms = due_ms.filter(|_| !self.definition.settings.paused)?;
        Some(self.deferred_until_ms(due_ms).unwrap_or(due_ms))
    }

    /// Returns when the passing of time can next let a record be delivered.
    pub fn chance_ms(&self, now_ms: u64) -> Option<u64> {
        match self.lanes {
            None => self.deferred_until_ms(now_ms).or(self.due_ms()),
            // A record that is due waits for a limit.
            Some(_) => self.later_ms(now_ms),
        }
    }

    /// Returns the next time after `now_ms` at which a record is due, a deferral ends or a rate allows more.
    pub(super) fn later_ms(&self, now_ms: u64) -> Option<u64> {
        let later = |of: &Schedule| of.range((now_ms + 1, 0)..).next().map(|(due_ms, _)| *due_ms);
        let times = [
            self.deferred_until_ms(now_ms),
            later(&self.by_due),
            later(&self.isolated),
            self.lanes_open_ms(now_ms),
        ];
        times.into_iter().flatten().min()
    }

    /// Replaces the definition. Before log format 3, a consumer searches the records again that its old filters skipped
    /// since the last delivery.
    pub fn redefine(&mut self, revision: u64, definition: Arc<ConsumerDefinition>) {
        if !self.has_receipts {
            self.next = self.delivered.1 + 1;
        }
        let offsets: Vec<_> = self.concerned_by(&definition).collect();
        let unlisted = |offset| Some((offset, self.unlist(offset)?));
        let concerned: Vec<_> = offsets.into_iter().filter_map(unlisted).collect();
        (self.revision, self.definition) = (revision, definition);
        for (offset, pending) in concerned {
            self.put(offset, pending);
        }
    }

    /// Returns the pending records that are exhausted by only one of the present and the `new` definition.
    pub(super) fn concerned_by(&self, new: &ConsumerDefinition) -> impl Iterator<Item = u64> {
        let [new, old] = [new, &self.definition].map(|of| of.max_deliveries().unwrap_or(u64::MAX));
        let all = self.pending.iter().take(if new == old { 0 } else { usize::MAX });
        all.filter(move |(_, pending)| (new.min(old)..new.max(old)).contains(&pending.attempts))
            .map(|(offset, _)| *offset)
    }

    /// Builds the lists of the pending records from the offset `first` on again, changing each, and forgets the earlier ones.
    pub(super) fn reindex(&mut self, first: u64, change: impl Fn(&mut Pending)) {
        (self.by_due, self.isolated, self.out_of_attempts, self.fated) = Default::default();
        (self.copies, self.parked, self.tally) = Default::default();
        if let Some(lanes) = &mut self.lanes {
            lanes.forget_pending();
        }
        for (offset, pending) in std::mem::take(&mut self.pending).range(first..) {
            let mut pending = pending.clone();
            change(&mut pending);
            self.put(*offset, pending);
        }
    }

    /// Counts a delivery of the record at `offset`.
    pub fn grant(&mut self, offset: u64, now_ms: u64) -> Grant {
        self.grant_in(0, offset, now_ms)
    }

    pub(super) fn grant_in(&mut self, lane: LaneId, offset: u64, now_ms: u64) -> Grant {
        let (grant, pending) = self.count_delivery(offset, lane, now_ms);
        if self.definition.ack_policy == AckPolicy::None {
            self.ack_floor = self.delivered;
            self.count_end(offset, JobState::Done);
        } else {
            let due_ms = self.timeout_ms(grant.attempt, now_ms);
            self.put(offset, Pending { due_ms, ..pending });
        }
        grant
    }

    /// Counts a delivery. The caller must put the record back. A record that is not pending yet gets this `lane`.
    pub(super) fn count_delivery(&mut self, offset: u64, lane: LaneId, now_ms: u64) -> (Grant, Pending) {
        let sequence = self.delivered.0 + 1;
        let mut pending = self.take(offset).unwrap_or_else(|| Pending {
            sequence,
            lane,
            ..Pending::default()
        });
        self.note_start(pending.lane, now_ms);
        (pending.attempts, pending.failure) = (pending.attempts + 1, None);
        pending.delivery = if self.has_receipts { sequence } else { 0 };
        self.delivered.0 = sequence;
        // A redriven record says nothing about the search.
        if pending.copy.is_none() {
            self.delivered.1 = self.delivered.1.max(offset);
            self.next = self.next.max(offset + 1);
        }
        self.redeliveries += u64::from(pending.attempts > 1);
        (
            Grant {
                offset,
                attempt: pending.attempts,
                sequence,
            },
            pending,
        )
    }

    /// Removes a pending record from its place. Its key stays locked.
    pub(super) fn take(&mut self, offset: u64) -> Option<Pending> {
        let mut pending = self.unlist(offset)?;
        if pending.place == Place::Held {
            pending.due_ms = self.holders.release(pending.holder, pending.delivery);
        }
        if matches!(pending.place, Place::Held | Place::Due) {
            pending.place = Place::Waiting;
        }
        Some(pending)
    }

    /// The inverse of [`Self::put`].
    fn unlist(&mut self, offset: u64) -> Option<Pending> {
        let pending = self.pending.remove(&offset)?;
        self.copies -= u64::from(pending.copy.is_some());
        self.tally.count(&pending, false);
        if let Some(lanes) = &mut self.lanes {
            lanes.count(offset, &pending, false);
        }
        match pending.place {
            Place::Waiting => self.schedule_of(&pending).remove(&(pending.due_ms, offset)),
            Place::Parked => _ = self.parked.remove(&offset),
            Place::Held | Place::Queued | Place::Due => {}
        }
        Some(pending)
    }

    /// Changes a pending record, which stays with its holder.
    pub(super) fn amend(&mut self, offset: u64, change: impl FnOnce(&mut Pending)) {
        if let Some(mut pending) = self.unlist(offset) {
            change(&mut pending);
            self.put(offset, pending);
        }
    }

    /// Adds a pending record to its place. The caller adds a held record to its holder, and a queued one to its lock.
    pub(super) fn put(&mut self, offset: u64, mut pending: Pending) {
        if pending.place == Place::Due && (pending.fate.is_some() || self.is_exhausted(&pending)) {
            pending.place = Place::Waiting;
        }
        if pending.fate.is_some() && !pending.is_at_worker() && pending.place == Place::Waiting {
            pending.due_ms = 0;
        }
        pending.drop_empty_fields();
        self.tally.count(&pending, true);
        if let Some(lanes) = &mut self.lanes {
            lanes.count(offset, &pending, true);
        }
        match pending.place {
            Place::Waiting => self.schedule_of(&pending).insert((pending.due_ms, offset)),
            Place::Parked => _ = self.parked.insert(offset),
            Place::Held | Place::Queued | Place::Due => {}
        }
        self.copies += u64::from(pending.copy.is_some());
        self.pending.insert(offset, pending);
    }

    /// Changes a pending record. A held one leaves its holder.
    pub(super) fn change(&mut self, offset: u64, change: impl FnOnce(&mut Pending)) {
        if let Some(mut pending) = self.take(offset) {
            change(&mut pending);
            let due = (pending.due_ms, offset);
            self.put(offset, pending);
            if mutant::breaks(Invariant::Schedules) {
                self.by_due.remove(&due);
            }
        }
    }

    fn schedule_of(&mut self, pending: &Pending) -> &mut Schedule {
        if pending.fate.is_some() {
            &mut self.fated
        } else if self.has_receipts && self.is_exhausted(pending) {
            &mut self.out_of_attempts
        } else if pending.losses >= LOSSES_TO_ISOLATE {
            &mut self.isolated
        } else {
            &mut self.by_due
        }
    }

    /// Stops waiting for the record at `offset`, and frees its key. The caller has counted its end.
    pub(crate) fn finish(&mut self, offset: u64, source: Source<'_>) {
        let Some(pending) = self.take(offset) else { return };
        if let Some(key) = &pending.key {
            self.unlock(key, offset, source);
        }
        match self.pending.first() {
            Some((first, _)) if *first < offset => {}
            Some((first, pending)) => self.ack_floor = (pending.sequence - 1, first - 1),
            None => self.ack_floor = self.delivered,
        }
        let in_lanes = self.lanes.as_ref().and_then(|lanes| lanes.low());
        if let Some(passed) = self.locks.first_ready().into_iter().chain(in_lanes).min() {
            self.ack_floor.1 = self.ack_floor.1.min(passed.saturating_sub(1));
        }
    }

    pub(super) fn is_exhausted(&self, pending: &Pending) -> bool {
        pending.failure == Some(Failure::Rejected)
            || self
                .definition
                .max_deliveries()
                .is_some_and(|max| pending.attempts >= max)
    }

    /// Returns when a delivery attempt that begins now times out.
    pub(super) fn timeout_ms(&self, attempt: u64, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.definition.ack_timeout_ms(attempt))
    }
}
