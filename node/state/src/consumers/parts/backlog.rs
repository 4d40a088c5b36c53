//! The *backlog*: the jobs of a consumer that have not had their first delivery.
//!
//! A backlog can have a hundred million jobs, so it stores nothing per job. Instead it has a cursor that moves through
//! the topic, called the *search*. The backlog consists of all records from that cursor on, plus the records that the
//! cursor has *passed* (skipped) without delivering them. The cursor passes a record for one of two reasons:
//!
//! - The record's key is locked. The lock stores the offset of the key's first undelivered record (`order.rs`).
//! - The consumer has lanes, limits or priorities. For each priority, a lane stores the offset from which to look for its
//!   undelivered records (`sorting.rs`).
//!
//! `plan.rs` finds the next jobs of a consumer without lanes, and `picking.rs` those of a consumer with lanes.

mod ahead;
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
mod restored;
mod rotation;
mod skips;
mod sorting;
mod split;
mod turns;
mod window;

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerStart};

pub use self::plan::DeliveryPlan;
use self::{
    lanes::{LaneOverrides, Lanes},
    locks::Locks,
    skips::SkippedRanges,
};
pub(crate) use self::{listing::SharedLaneFacts, picking::Pick, restored::RestoredJobs};
use crate::{
    consumers::{compat::FormatRules, context::RecordSource, key::Kind, selector::Selector},
    mutant::{self, Mutant},
    shift::TimeShift,
    table::rank_of,
};

/// Returns how many records one search for new jobs may visit. The limit keeps a search from holding the state's lock
/// for long.
pub(crate) fn max_search_steps() -> usize {
    if mutant::has_tiny_steps() { 8 } else { 16_384 }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    kind: Kind,
    format_rules: FormatRules,
    definition: Arc<ConsumerDefinition>,
    /// Below this offset, only the newest record of each key is delivered ([`ConsumerStart::newest_below`]).
    newest_below: u64,
    /// The search for the next new record begins at this offset.
    next: u64,
    /// Whether a group with a filter is waiting for a matching record. If so, its cursor implicitly follows the end of
    /// the topic, so records that do not match cause no update of the group.
    is_idle: bool,
    /// The offsets of the jobs that were cancelled before their first delivery. An offset can stay in this set for a
    /// while after the consumer has skipped the job.
    cancelled: BTreeSet<u64>,
    locks: Locks,
    /// The jobs that started before `order: key` was set. They can run at the same time as other jobs with their key.
    ///
    /// The key's lock lists them as waiting, although they are running. The lock goes to no job until they have all
    /// stopped.
    out_of_turn: BTreeSet<u64>,
    /// The lanes. `None` if the consumer uses no lanes, no limits and no priorities.
    lanes: Option<Box<Lanes>>,
    /// The settings of individual lanes. They are kept even while the consumer has no lanes.
    special_lanes: LaneOverrides,
    skips: SkippedRanges,
    /// How many new jobs the read cursor has reached since the last `take_found_count`. After each change to the
    /// consumer, this number is added to the consumer's total of jobs.
    found: i64,
}

impl Backlog {
    pub(crate) fn new(
        kind: Kind,
        format_rules: FormatRules,
        definition: Arc<ConsumerDefinition>,
        start: ConsumerStart,
    ) -> Self {
        Self {
            kind,
            format_rules,
            definition,
            newest_below: start.newest_below,
            next: start.offset.max(1),
            ..Self::default()
        }
    }

    /// Stores the consumer's new definition, and the rules of the current log format. Call [`Self::configure_lanes`]
    /// afterwards to apply new settings to the lanes.
    pub(crate) fn set_rules(&mut self, format_rules: FormatRules, definition: Arc<ConsumerDefinition>) {
        let updates_lanes = format_rules.updates_former_lanes() && !self.format_rules.updates_former_lanes();
        (self.format_rules, self.definition) = (format_rules, definition);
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
            ..Selector::for_subjects(stream, &[])
        }
    }

    /// Returns whether the consumer selects every record of its topic.
    pub(crate) fn selects_all(&self) -> bool {
        self.definition.filters.is_empty() && self.newest_below == 0
    }

    pub(crate) fn selects(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let selector = self.selector(source.name);
        selector.filters.is_empty()
            || source
                .record_key(offset, None)
                .map_or_else(|| selector.matches_without_key(), |key| selector.matches(key))
    }

    /// Returns the stored offset of the read cursor. Unlike [`Self::position`], it does not advance while the group is
    /// idle.
    pub(crate) fn stored_position(&self) -> u64 {
        self.next
    }

    /// Returns the offset from which the consumer looks for new records.
    pub(crate) fn position(&self, source: RecordSource<'_>) -> u64 {
        if self.is_idle {
            source.topic.high_watermark + 1
        } else {
            self.next
        }
    }

    /// Moves the cursor for new records to `offset`. The caller must not skip a job that this consumer still has to
    /// deliver.
    pub(crate) fn move_to(&mut self, offset: u64) {
        self.next = offset;
    }

    /// Moves the cursor for new records forward to `offset`. Never moves it back.
    pub(crate) fn advance_to(&mut self, offset: u64) {
        self.next = self.next.max(offset);
    }

    /// Returns whether the backlog uses key locks or lanes (sub-queues). If so, the read cursor must not skip records,
    /// or it could miss the first job of a key or lane.
    pub(crate) fn uses_locks_or_lanes(&self) -> bool {
        self.definition.by_key() || !self.locks.is_empty() || self.lanes.is_some()
    }

    /// Returns how far the read cursor can jump, given that there is no new job below `offset`. The jump stops at the
    /// first cancelled job. With key locks or lanes (sub-queues), the cursor cannot jump, so its current offset is
    /// returned.
    pub(crate) fn max_skip_offset(&self, offset: u64) -> u64 {
        if self.uses_locks_or_lanes() {
            return self.next;
        }
        let cancelled = self.cancelled.range(self.next..).next();
        self.next
            .max(cancelled.map_or(offset, |first| offset.min(*first)))
    }

    /// Clears the key locks and the lanes' backlogs, and moves the cursor to `next`. Past deliveries still count
    /// towards the rate limits.
    pub(crate) fn restart(&mut self, next: u64, source: RecordSource<'_>) {
        (self.next, self.locks, self.out_of_turn) = (next, Locks::default(), BTreeSet::new());
        if let Some(lanes) = &mut self.lanes {
            lanes.restart(source.topic, !self.definition.filters.is_empty());
        }
    }

    pub(crate) fn shift_deferrals(&mut self, shift: TimeShift) {
        if let Some(lanes) = &mut self.lanes {
            lanes.edit_all(|lane| lane.deferred_until_ms = shift.shift_if_set(lane.deferred_until_ms));
        }
    }

    /// Resets the rate limits of the lanes (sub-queues), and schedules a recount. Needed for a restore, because the new
    /// cluster has a different clock.
    pub(crate) fn reset_rate_windows(&mut self) {
        if let Some(lanes) = &mut self.lanes {
            lanes.edit_all(|lane| (lane.window, lane.opens_ms) = Default::default());
            lanes.window.clear_if_no_rate(None);
            lanes.sorting.review = Some((0, 0));
        }
    }

    /// Returns how many new jobs the cursor has reached since the last call, and resets that count.
    pub(crate) fn take_found_count(&mut self) -> i64 {
        std::mem::take(&mut self.found)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Marks the backlog as idle if only a new matching record can create work. That requires all of the following: the
    /// caller found no work (`has_nothing_to_do`), the consumer has a filter, it has no locks or lanes, and the cursor
    /// is at the topic's end.
    pub(crate) fn mark_idle_if(&mut self, has_nothing_to_do: bool, source: RecordSource<'_>) {
        self.is_idle = has_nothing_to_do
            && !self.definition.filters.is_empty()
            && self.locks.is_empty()
            && self.lanes.is_none()
            && self.next == source.topic.high_watermark + 1;
    }

    pub(crate) fn end_idling(&mut self, source: RecordSource<'_>) {
        (self.next, self.is_idle) = (self.position(source), false);
    }

    /// Returns whether the stored record at `offset` is still in the backlog. That is true if the cursor has not
    /// reached the record, or if the record waits in its lane or for its key's lock. Cancelled records count too.
    pub(crate) fn is_still_in_backlog(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let passed_from = || {
            let lock = self.locks.get(source.record_key(offset, None)?)?;
            lock.has_passed
                .then(|| lock.starts()[rank_of(self.priority_of(offset, source))])
        };
        offset >= self.position(source)
            || (self.locks.skipped_key_count() > 0 && passed_from().is_some_and(|from| offset >= from))
            || self.waits_in_lane(offset, source)
    }

    /// Returns whether a stored record waits for its first delivery.
    pub(crate) fn awaits_first_delivery(&self, offset: u64, source: RecordSource<'_>) -> bool {
        self.is_still_in_backlog(offset, source)
            && !self.is_cancelled_ahead(offset)
            && self.selects(offset, source)
    }

    /// Returns a lower bound for the offsets of the unblocked jobs behind the read cursor, or `None` if there are none.
    ///
    /// The cursor has left such a job behind because the job waits in a lane (sub-queue), or because its key was locked
    /// then.
    pub(crate) fn first_unblocked_offset(&self) -> Option<u64> {
        self.locks
            .first_ready()
            .into_iter()
            .chain(self.lowest_in_lanes())
            .min()
    }

    /// Returns a lower bound for the offsets of all jobs in the backlog.
    pub(crate) fn first_waiting(&self, source: RecordSource<'_>) -> u64 {
        let behind = self
            .locks
            .first_skipped_offset()
            .into_iter()
            .chain(self.lowest_in_lanes());
        behind.fold(self.position(source), u64::min)
    }

    fn lowest_in_lanes(&self) -> Option<u64> {
        self.lanes.as_ref()?.lowest_offset_bound()
    }

    /// Returns the cost of counting the waiting jobs: the number of keys, lanes and cancelled jobs to visit.
    pub(crate) fn counting_work(&self) -> usize {
        self.cancelled.len() + self.locks.skipped_key_count() + self.lane_count().unwrap_or(0)
    }

    pub(crate) fn skips(&self) -> &SkippedRanges {
        &self.skips
    }

    /// Tells the members that the records from `first` to `last` were deleted before their delivery.
    pub(crate) fn record_skipped_range(&mut self, first: u64, last: u64) {
        self.skips.add(first, last);
    }

    /// If `from` is below the topic's first stored offset, tells the members that the records in between were deleted
    /// before their delivery.
    fn record_skip_if_deleted(&mut self, from: u64, source: RecordSource<'_>) {
        self.skips.add_unless_covered(from, source.topic.log_start_offset);
    }
}

/// Methods for jobs that are cancelled before their first delivery.
impl Backlog {
    pub(crate) fn cancel(&mut self, offset: u64) {
        if !mutant::is_broken(Mutant::CancelledJobDelivered) {
            self.cancelled.insert(offset);
        }
    }

    pub(crate) fn is_cancelled_ahead(&self, offset: u64) -> bool {
        self.cancelled.contains(&offset)
    }

    /// Returns all offsets that are marked as cancelled, including those already skipped or deleted.
    pub(crate) fn all_cancelled_offsets(&self) -> &BTreeSet<u64> {
        &self.cancelled
    }

    /// Returns the cancelled jobs that are still stored, and that the consumer has yet to skip.
    pub(crate) fn cancelled(&self, source: RecordSource<'_>) -> impl Iterator<Item = u64> {
        let all = self.cancelled.iter().copied();
        all.filter(move |offset| self.is_stored_ahead(*offset, source))
    }

    /// Prunes `cancelled`: removes the offsets below `first`, and the offsets whose records are already skipped or
    /// deleted.
    pub(crate) fn prune_cancelled(&mut self, first: u64, source: RecordSource<'_>) {
        self.cancelled = self.cancelled(source).filter(|offset| *offset >= first).collect();
    }

    /// Drops offsets from the front of `cancelled` for as long as their records are already skipped or deleted.
    pub(crate) fn trim_cancelled(&mut self, source: RecordSource<'_>) {
        while (self.cancelled.first()).is_some_and(|first| !self.is_stored_ahead(*first, source)) {
            self.cancelled.pop_first();
        }
    }

    fn is_stored_ahead(&self, offset: u64, source: RecordSource<'_>) -> bool {
        source.topic.record_size(offset).is_some() && self.is_still_in_backlog(offset, source)
    }
}
