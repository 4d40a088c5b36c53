//! The *backlog*: the jobs of a consumer that have not had their first delivery.
//!
//! A backlog can have a hundred million jobs, so it stores nothing per job. The *search* is a cursor that moves through the
//! topic. The backlog consists of the records from that cursor on, and of the records that the search has *passed* without
//! delivering them, for one of two reasons:
//!
//! - Their key is locked. The lock notes where the key's records begin (`order.rs`).
//! - The consumer has lanes, limits or priorities. Each lane notes where its records begin (`sorting.rs`).
//!
//! `plan.rs` finds the next jobs without lanes, and `picking.rs` with them.

mod ahead;
mod arriving;
mod blocked;
mod counting;
mod cursors;
mod form;
mod lane;
mod lanes;
mod listing;
mod locks;
mod order;
mod picking;
mod plan;
mod priorities;
mod rotation;
mod skips;
mod sorting;
mod split;
mod turns;
mod window;

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerStart};

pub use self::plan::Plan;
pub(crate) use self::{arriving::Arriving, listing::Standing, picking::Pick};
use self::{
    lanes::{Lanes, Special},
    locks::Locks,
    skips::Skips,
};
use crate::{
    consumers::{compat::Era, context::Source, key::Kind, selector::Selector},
    mutant::{self, Mutant},
    shift::Shift,
    table::rank_of,
};

/// One search visits at most this many records, so that it holds the lock of the state only briefly.
pub(crate) fn plan_steps() -> usize {
    if mutant::has_tiny_steps() { 8 } else { 16_384 }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    kind: Kind,
    era: Era,
    definition: Arc<ConsumerDefinition>,
    /// See [`ConsumerStart::newest_below`].
    newest_below: u64,
    /// The search for the next new record begins at this offset.
    next: u64,
    /// Whether a group with a filter waits for a matching record. Meanwhile the search counts as being at the end of the topic,
    /// so other records cost the group nothing.
    is_idle: bool,
    /// The jobs that were cancelled before their first delivery. An offset may stay here for a while after the consumer has
    /// skipped it.
    cancelled: BTreeSet<u64>,
    locks: Locks,
    /// The jobs that run at the same time as other jobs of their key, because they started before `order: key` was set. They
    /// are listed in the queue of their key's lock. That lock has no owner until the last such job stops.
    out_of_turn: BTreeSet<u64>,
    /// `None` without lanes, limits and priorities.
    lanes: Option<Box<Lanes>>,
    /// The settings of individual lanes. They are kept even while the consumer has no lanes.
    special_lanes: Special,
    skips: Skips,
    /// The number of jobs that the search has come to in the current change.
    found: i64,
}

impl Backlog {
    pub(crate) fn new(
        kind: Kind,
        era: Era,
        definition: Arc<ConsumerDefinition>,
        start: ConsumerStart,
    ) -> Self {
        Self {
            kind,
            era,
            definition,
            newest_below: start.newest_below,
            next: start.offset.max(1),
            ..Self::default()
        }
    }

    /// Takes the consumer's new era or definition. [`Self::configure_lanes`] makes the lanes follow.
    pub(crate) fn set_rules(&mut self, era: Era, definition: Arc<ConsumerDefinition>) {
        let updates_lanes = era.updates_former_lanes() && !self.era.updates_former_lanes();
        (self.era, self.definition) = (era, definition);
        if let Some(lanes) = self.lanes.as_mut().filter(|_| updates_lanes) {
            lanes.apply_all_settings();
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn newest_below(&self) -> u64 {
        self.newest_below
    }

    pub(crate) fn selector<'a>(&'a self, stream: &'a str) -> Selector<'a> {
        Selector {
            filters: &self.definition.filters,
            ..self.selector_without_filters(stream)
        }
    }

    fn selector_without_filters<'a>(&self, stream: &'a str) -> Selector<'a> {
        Selector {
            newest_below: self.newest_below,
            needs_key: self.kind == Kind::Group,
            ..Selector::of(stream, &[])
        }
    }

    /// Returns whether every record is a job.
    pub(crate) fn selects_all(&self) -> bool {
        self.definition.filters.is_empty() && self.newest_below == 0
    }

    pub(crate) fn selects(&self, offset: u64, source: Source<'_>) -> bool {
        let selector = self.selector(source.name);
        selector.filters.is_empty()
            || source
                .key_of(offset, None)
                .map_or_else(|| selector.matches_without_key(), |key| selector.matches(key))
    }

    /// Returns where the search stood after the last change. See [`Self::position`].
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Returns the offset at which the search for new records stands.
    pub(crate) fn position(&self, source: Source<'_>) -> u64 {
        if self.is_idle {
            source.topic.high_watermark + 1
        } else {
            self.next
        }
    }

    /// Sets the search, which must not pass a job that this consumer has to deliver.
    pub(crate) fn move_to(&mut self, offset: u64) {
        self.next = offset;
    }

    /// Moves the search forward to `offset`, unless it is further.
    pub(crate) fn advance_to(&mut self, offset: u64) {
        self.next = self.next.max(offset);
    }

    /// Returns whether only the search itself may pass records, because it must note where a key or a lane goes on.
    pub(crate) fn has_order(&self) -> bool {
        self.definition.by_key() || !self.locks.is_empty() || self.lanes.is_some()
    }

    /// Returns where the search stands after a node has found no new job below `offset`. It passes no cancelled job.
    pub(crate) fn skipped_to(&self, offset: u64) -> u64 {
        if self.has_order() {
            return self.next;
        }
        let cancelled = self.cancelled.range(self.next..).next();
        self.next
            .max(cancelled.map_or(offset, |first| offset.min(*first)))
    }

    /// Clears the locks and the backlogs of the lanes, and moves the search to `next`. Past deliveries still count for the
    /// rates.
    pub(crate) fn restart(&mut self, next: u64, source: Source<'_>) {
        (self.next, self.locks, self.out_of_turn) = (next, Locks::default(), BTreeSet::new());
        if let Some(lanes) = &mut self.lanes {
            lanes.restart(source.topic, !self.definition.filters.is_empty());
        }
    }

    pub(crate) fn shift_deferrals(&mut self, shift: Shift) {
        if let Some(lanes) = &mut self.lanes {
            lanes.edit_all(|lane| lane.deferred_until_ms = shift.of_any(lane.deferred_until_ms));
        }
    }

    /// Prepares the lanes for another clock: past deliveries no longer count, and a review is due.
    pub(crate) fn forget_rates(&mut self) {
        if let Some(lanes) = &mut self.lanes {
            lanes.edit_all(|lane| (lane.window, lane.opens_ms) = Default::default());
            lanes.window.keep_for(None);
            lanes.sorting.review = Some((0, 0));
        }
    }

    /// Returns how many jobs the search has come to since the last call.
    pub(crate) fn take_found(&mut self) -> i64 {
        std::mem::take(&mut self.found)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Becomes idle if the consumer `has_nothing_to_do`, and only a record that matches its filter can change that.
    pub(crate) fn idle_if(&mut self, has_nothing_to_do: bool, source: Source<'_>) {
        self.is_idle = has_nothing_to_do
            && !self.definition.filters.is_empty()
            && self.locks.is_empty()
            && self.lanes.is_none()
            && self.next == source.topic.high_watermark + 1;
    }

    pub(crate) fn end_idling(&mut self, source: Source<'_>) {
        (self.next, self.is_idle) = (self.position(source), false);
    }

    /// Returns whether the consumer has yet to reach a stored record: it lies ahead of the search, waits in its lane, or
    /// waits for its key. This includes cancelled records.
    pub(crate) fn is_ahead(&self, offset: u64, source: Source<'_>) -> bool {
        let passed_from = || {
            let lock = self.locks.get(source.key_of(offset, None)?)?;
            lock.has_passed
                .then(|| lock.starts()[rank_of(self.priority_of(offset, source))])
        };
        offset >= self.position(source)
            || (self.locks.passed_count() > 0 && passed_from().is_some_and(|from| offset >= from))
            || self.waits_in_lane(offset, source)
    }

    /// Returns whether a stored record waits for its first delivery.
    pub(crate) fn awaits(&self, offset: u64, source: Source<'_>) -> bool {
        self.is_ahead(offset, source) && !self.is_cancelled_ahead(offset) && self.selects(offset, source)
    }

    /// Returns a lower bound for the offsets of the passed jobs that wait in a lane or have a free key, or `None` without
    /// such jobs.
    pub(crate) fn first_free(&self) -> Option<u64> {
        self.locks
            .first_ready()
            .into_iter()
            .chain(self.lowest_in_lanes())
            .min()
    }

    /// Returns an offset below which no job waits.
    pub(crate) fn first_waiting(&self, source: Source<'_>) -> u64 {
        let behind = self
            .locks
            .first_passed()
            .into_iter()
            .chain(self.lowest_in_lanes());
        behind.fold(self.position(source), u64::min)
    }

    fn lowest_in_lanes(&self) -> Option<u64> {
        self.lanes.as_ref()?.low()
    }

    /// Returns how many keys, lanes and cancelled jobs a count of the waiting jobs must visit.
    pub(crate) fn counting_work(&self) -> usize {
        self.cancelled.len() + self.locks.passed_count() + self.lane_count().unwrap_or(0)
    }

    pub(crate) fn skips(&self) -> &Skips {
        &self.skips
    }

    /// Tells the members that the records from `first` to `last` were deleted before their delivery.
    pub(crate) fn note_skip(&mut self, first: u64, last: u64) {
        self.skips.add(first, last);
    }

    /// Tells the members if retention has deleted the records from `from` on, which had no delivery.
    fn tell_skip(&mut self, from: u64, source: Source<'_>) {
        self.skips.add_unless_told(from, source.topic.log_start_offset);
    }
}

/// Jobs that are cancelled before their first delivery.
impl Backlog {
    pub(crate) fn cancel(&mut self, offset: u64) {
        if !mutant::is_broken(Mutant::CancelledJobDelivered) {
            self.cancelled.insert(offset);
        }
    }

    pub(crate) fn is_cancelled_ahead(&self, offset: u64) -> bool {
        self.cancelled.contains(&offset)
    }

    /// Returns all offsets that are noted as cancelled, including those already skipped or deleted.
    pub(crate) fn noted_cancelled(&self) -> &BTreeSet<u64> {
        &self.cancelled
    }

    /// Returns the cancelled jobs that are still stored, and that the consumer has yet to skip.
    pub(crate) fn cancelled(&self, source: Source<'_>) -> impl Iterator<Item = u64> {
        let all = self.cancelled.iter().copied();
        all.filter(move |offset| self.is_stored_ahead(*offset, source))
    }

    /// Forgets the cancelled jobs that are below `first`, already skipped or deleted.
    pub(crate) fn keep_cancelled_from(&mut self, first: u64, source: Source<'_>) {
        self.cancelled = self.cancelled(source).filter(|offset| *offset >= first).collect();
    }

    /// Forgets the oldest cancelled jobs, up to the first job that the consumer has yet to skip.
    pub(crate) fn trim_cancelled(&mut self, source: Source<'_>) {
        while (self.cancelled.first()).is_some_and(|first| !self.is_stored_ahead(*first, source)) {
            self.cancelled.pop_first();
        }
    }

    fn is_stored_ahead(&self, offset: u64, source: Source<'_>) -> bool {
        source.topic.size_of(offset).is_some() && self.is_ahead(offset, source)
    }
}
