//! Chooses the next records of a consumer: redeliveries first, then the oldest records of keys that became free, then new
//! ones. Planning changes nothing, so a node can also use it to see whether a request is worth a commit.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use wiber_protocol::{life::LifeStepKind as Step, record::Record, stream_op::AckPolicy};

use super::{
    Consumer, Delivery, Grant, Kind, Source,
    dispatch::Context,
    lanes::{LaneId, Next},
    locks::Passed,
    room::Room,
};
use crate::mutant::{self, Mutant};

/// One plan visits at most this many records, so that it holds the lock of the state only briefly.
pub(super) fn plan_steps() -> usize {
    if mutant::has_tiny_steps() { 8 } else { 16_384 }
}

/// A plan for a request takes no further message once its messages have this size.
const PLAN_BYTES: u64 = 2 << 20;

/// What a plan may contain.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub count: u64,
    /// The caller has found no new record for the consumer below this offset.
    pub skip_to: u64,
    pub(super) max_bytes: u64,
    pub(super) takes_redeliveries: bool,
    /// Whether costly filters shorten the search of a NATS consumer. In `apply`, they do from log format 4 on.
    pub(super) weighs_filters: bool,
}

impl Wanted {
    pub fn records(count: u64, skip_to: u64) -> Self {
        Self {
            count,
            skip_to,
            max_bytes: PLAN_BYTES,
            takes_redeliveries: true,
            weighs_filters: true,
        }
    }
}

/// What a consumer would do next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The records to deliver.
    pub offsets: Vec<u64>,
    /// The pending records that are deleted, or have had their last attempt and get no dead letter.
    pub abandoned: Vec<u64>,
    /// The consumer has no new record below this offset.
    pub skip_to: u64,
    /// Whether the search stopped at [`plan_steps`]. The next plan continues it.
    pub is_unfinished: bool,
    /// Whether the search reached the end of the topic.
    pub is_at_end: bool,
    /// Whether the next plan can continue only after this one is applied: keys may become free meanwhile, so
    /// [`Self::skip_to`] cannot pass their records. Nor does it pass a cancelled job.
    pub(super) must_apply: bool,
    /// The free keys whose passed records are deleted.
    emptied: Vec<Arc<str>>,
    /// The locked keys of which the search has passed records, each with the first of them.
    passed: BTreeMap<Arc<str>, u64>,
    pub(super) bytes: u64,
    /// The number of jobs that the search has come to.
    selected: u64,
    /// Where the search stands after the plan.
    pub next: u64,
}

impl Plan {
    /// Returns whether applying the plan has an effect besides its deliveries.
    pub fn has_other_effects(&self) -> bool {
        !self.abandoned.is_empty() || self.must_apply
    }

    pub(super) fn add(&mut self, offset: u64, size: u64) {
        self.offsets.push(offset);
        self.bytes += size;
    }
}

impl Consumer {
    pub(crate) fn plan(&self, source: Source<'_>, now_ms: u64, wanted: Wanted, room: Room) -> Plan {
        let has_order = self.definition.by_key() || !self.locks.is_empty() || self.lanes.is_some();
        let next = self.position(source).max(if has_order {
            0
        } else {
            self.before_cancelled(wanted.skip_to)
        });
        let mut plan = Plan {
            skip_to: next,
            next,
            ..Plan::default()
        };
        if self.is_halted(now_ms) {
            return plan;
        }
        if self.lanes.is_some() {
            self.foresee(&mut plan, source, now_ms, wanted, room);
            return plan;
        }
        let due = self
            .by_due
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= now_ms && wanted.takes_redeliveries);
        for &(_, offset) in due.take(plan_steps()) {
            let pending = &self.pending[&offset];
            match source
                .size_of(offset, pending.copy)
                .filter(|_| !self.is_exhausted(pending))
            {
                None => plan.abandoned.push(offset),
                Some(_) if plan.offsets.len() as u64 >= wanted.count || plan.bytes >= wanted.max_bytes => {
                    return plan;
                }
                Some(size) => plan.add(offset, size),
            }
        }
        let redeliveries = plan.offsets.len();
        let mut left = wanted.count - redeliveries as u64;
        if self.definition.ack_policy != AckPolicy::None {
            let mut load = self.load();
            load.pending = load.pending.saturating_sub(plan.abandoned.len() as u64);
            left = left.min(room.for_new(load, self.definition.max_pending));
        }
        let is_full = |plan: &Plan| {
            (plan.offsets.len() - redeliveries) as u64 >= left || plan.bytes >= wanted.max_bytes
        };
        for (from, key) in self.locks.ready() {
            if is_full(&plan) {
                break;
            }
            match self.first_passed(key, *from, source) {
                Some(offset) => plan.add(offset, source.size_of(offset, None).unwrap_or(0)),
                None => plan.emptied.push(key.clone()),
            }
        }
        let most_steps = if wanted.weighs_filters && self.kind == Kind::Nats {
            self.selector(source.name).visits(plan_steps())
        } else {
            plan_steps()
        };
        self.search(source, &mut plan, most_steps, is_full);
        plan.is_at_end = source.topic.next_stored(plan.next).is_none();
        if has_order {
            plan.must_apply |= plan.is_unfinished || !plan.emptied.is_empty();
        } else {
            plan.skip_to = plan.offsets.get(redeliveries).copied().unwrap_or(plan.next);
        }
        plan
    }

    /// Adds new records. Passes those of locked keys, and keeps no note of them.
    fn search(
        &self,
        source: Source<'_>,
        plan: &mut Plan,
        most_steps: usize,
        is_full: impl Fn(&Plan) -> bool,
    ) {
        let (by_key, selector) = (self.definition.by_key(), self.selector(source.name));
        let (mut steps, mut taken, mut passed) = (0, HashSet::new(), Passed::default());
        let (topic, mut records) = (source.topic, selector.scan_keys(source.topic, plan.next));
        while let Some((offset, key, size)) = records.next() {
            plan.is_unfinished = steps >= most_steps;
            if plan.is_unfinished || is_full(plan) {
                return;
            }
            (steps, plan.next) = (steps + 1, offset + 1);
            plan.selected += u64::from(size.is_some());
            let is_locked = |key: &&str| self.locks.contains(key) || taken.contains(key);
            if let Some(key) = key
                .filter(is_locked)
                .filter(|_| !mutant::is_broken(Mutant::KeyNotLocked))
            {
                if !plan.passed.contains_key(key) {
                    plan.passed.insert(key.into(), offset);
                }
                if let Some(end) = passed.leap(
                    topic,
                    key,
                    plan.next..topic.high_watermark + 1,
                    |of| topic.count(of),
                    &mut steps,
                ) {
                    plan.selected += source.topic.count(plan.next..end);
                    (plan.next, records) = (end, selector.scan_keys(source.topic, end));
                }
            } else if self.is_cancelled_ahead(offset) {
                plan.must_apply = true;
            } else if let Some(size) = size {
                plan.add(offset, size);
                taken.extend(key.filter(|_| by_key));
                passed = Passed::default();
            }
        }
    }

    /// Carries out a plan that was made for the current state, except for its deliveries. Returns the offset and the
    /// attempts of each exhausted record.
    pub(super) fn prepare(&mut self, plan: &Plan, source: Source<'_>) -> Vec<(u64, u64)> {
        let exhausted = plan
            .abandoned
            .iter()
            .map(|offset| (*offset, &self.pending[offset]));
        let exhausted: Vec<_> = exhausted
            .filter(|(_, pending)| self.is_exhausted(pending))
            .map(|(offset, pending)| (offset, pending.attempts))
            .collect();
        self.exhausted += exhausted.len() as u64;
        self.next = plan.next;
        self.count_jobs(plan.selected.cast_signed());
        for (key, offset) in &plan.passed {
            self.note_passed(key, *offset);
            self.count_passed(key, source);
        }
        for offset in &plan.abandoned {
            self.abandon(*offset, source);
        }
        for key in &plan.emptied {
            self.release_key(key, source);
        }
        exhausted
    }

    /// Delivers for the request in `record` to a NATS consumer.
    pub(crate) fn serve(&mut self, wanted: Wanted, record: &Record, context: &Context<'_>) -> Delivery {
        let (source, mut delivery) = (context.source, Delivery::default());
        if self.lanes.is_some() {
            let (mut steps, mut bytes) = (plan_steps(), 0);
            while (delivery.grants.len() as u64) < wanted.count
                && bytes < wanted.max_bytes
                && let Next::Job(offset, lane) = self.next_in_lanes(true, &mut steps, context)
            {
                bytes += source.size_of(offset, self.copy_of(offset)).unwrap_or(0);
                delivery
                    .grants
                    .push(self.serve_one(offset, lane, record, context));
                self.sort_after_start(lane, &mut steps, source);
            }
        } else {
            let plan = &self.plan(source, context.now_ms, wanted, context.room);
            delivery.exhausted = self.prepare(plan, source);
            let grants = plan
                .offsets
                .iter()
                .map(|offset| self.serve_one(*offset, 0, record, context));
            delivery.grants = grants.collect();
            // A late return of an earlier consumer can lie ahead of the search.
            self.next = plan.next;
        }
        self.turns.note(&record.node, !delivery.grants.is_empty());
        if !delivery.grants.is_empty() {
            self.delivered_us = Some(record.corrected_us);
        }
        Delivery {
            next: self.next,
            ..delivery
        }
    }

    fn serve_one(&mut self, offset: u64, lane: LaneId, record: &Record, context: &Context<'_>) -> Grant {
        self.remember_timeout(offset, context);
        let grant = self.grant_in(lane, offset, context.now_ms);
        if let Some(step) = self.remember(Step::Delivered, offset, context) {
            step.text = Some(record.node.clone());
        }
        self.lock_delivered(offset, context.source);
        grant
    }
}
