//! Sorts the jobs of a topic by key into *lanes*: sub-queues that take turns.
//!
//! New records are sorted at the end of their log entry, and a large backlog over several entries. No job starts
//! meanwhile, because any unsorted record could belong to a new lane.
//!
//! With lanes, the consumer's cursor in the topic (the *search*) delivers nothing. It only notes where each lane's jobs
//! begin. A lane finds its later jobs in the topic's index, so its memory does not grow with its backlog.
//!
//! A *review* recounts the jobs in the lanes, to find out which were deleted.

use std::sync::Arc;

use wiber_protocol::{
    jobs::JobState,
    lanes::{MAX_SPECIAL_LANES, REST_LANE, lane_of},
    settings::{LaneChanges, LanePolicy},
    work_op::WorkOutcome,
};

use super::{
    Backlog,
    counting::MAX_INSPECTED_RECORDS,
    lane::Lane,
    lanes::Lanes,
    max_search_steps,
    split::{LaneSorting, OffsetsBeforeSplit, hash_of},
};
use crate::{
    Topic,
    consumers::{
        context::RecordSource, job::LaneId, key::Kind, parts::pending::PendingJobs, selector::Selector,
    },
};

/// Minimum time between two recounts of the lanes' backlogs. Above 10,000 lanes, it grows in proportion to their
/// number.
const RECOUNT_INTERVAL_MS: u64 = 1_000;
/// With at most this many lanes, a NATS consumer keeps [`LaneSorting::low`] exact, so that NATS clients see an exact
/// acknowledgement floor. With more, it is only a lower bound for the lowest waiting offset.
const MAX_LANES_EXACT_FLOOR: usize = 64;

impl Lanes {
    /// Returns how far sorting has got: all records below the returned offset are sorted into lanes. `next` is the
    /// consumer's cursor in the topic.
    pub(super) fn sorted_to(&self, next: u64) -> u64 {
        self.sorting.again_from.unwrap_or(next)
    }

    /// Returns whether new records can stay unsorted until the backlog is empty. That is safe with one lane and no
    /// priorities, because a new job then never overtakes a waiting job.
    pub(super) fn sorts_lazily(&self) -> bool {
        self.parts == 0 && !self.has_priorities
    }

    /// Adds jobs to a lane's backlog of one priority. The oldest of them is at the offset `first`.
    pub(super) fn add_to_backlog(&mut self, id: LaneId, priority: i8, jobs: u64, first: u64) {
        if self.lowest_offset_bound().is_none() {
            self.sorting.low = first;
        }
        let cursor = self.edit(id).backlog.edit(priority);
        if cursor.jobs == 0 {
            cursor.from = first;
        }
        cursor.jobs += jobs;
        self.backlog += jobs;
    }

    /// Subtracts `jobs` from the lane's backlog for `priority`, and moves the start of that backlog to the offset
    /// `from`.
    pub(super) fn remove_from_backlog(&mut self, id: LaneId, priority: i8, jobs: u64, from: u64) {
        let cursor = self.edit(id).backlog.edit(priority);
        let jobs = jobs.min(cursor.jobs);
        (cursor.jobs, cursor.from) = (cursor.jobs - jobs, from);
        self.backlog -= jobs;
    }

    pub(super) fn compute_lowest_offset(&self) -> Option<u64> {
        let firsts = self
            .iter()
            .flat_map(|(_, lane)| lane.backlog.waiting())
            .map(|(_, cursor)| cursor.from);
        firsts.chain(self.sorting.again_from).min()
    }

    /// Returns a lower bound for the offsets of the jobs that wait in a lane or must be sorted again. Returns `None` if
    /// there are no such jobs.
    pub(super) fn lowest_offset_bound(&self) -> Option<u64> {
        (self.backlog > 0 || self.sorting.again_from.is_some()).then_some(self.sorting.low)
    }

    /// Tells the lane of `key` that the key is unlocked, and that its next record is at `offset`.
    pub(super) fn add_free_key(&mut self, key: &str, offset: u64) {
        let id = self.lane_or_overflow(Some(key));
        self.edit(id).free_keys.insert(offset);
    }

    /// Clears the backlogs of all lanes, so that sorting starts over. Call it after the consumer's cursor was moved.
    /// The rate limits still count the earlier deliveries.
    pub(super) fn restart(&mut self, topic: &Topic, has_filter: bool) {
        self.edit_all(|lane| {
            lane.backlog.clear();
            (lane.has_rest, lane.free_keys, lane.ahead) = Default::default();
        });
        self.backlog = 0;
        self.sorting = LaneSorting {
            is_behind: true,
            holds_jobs: true,
            awaits_worker: has_filter,
            indexed_to: self.sorting.indexed_to.min(topic.high_watermark + 1),
            pending_from: Some(0),
            ..LaneSorting::default()
        };
    }

    /// Empties the lanes, so that their `waiting` jobs are sorted again. From now on, the first `parts` segments of a
    /// job's key name its lane. `next` is the consumer's cursor in the topic.
    fn restart_with_key_parts(&mut self, parts: u64, next: u64, waiting: u64) {
        let again_from = self.compute_lowest_offset();
        if again_from.is_some() {
            let from = self
                .iter()
                .flat_map(|(_, lane)| {
                    let cursors = lane.backlog.waiting();
                    cursors.map(|(priority, cursor)| (hash_of(&lane.name, priority), cursor.from))
                })
                .collect();
            let (parts, end) = (self.parts, self.sorted_to(next));
            self.sorting
                .add_earlier_split(OffsetsBeforeSplit { parts, from, end });
        }
        self.edit_all(|lane| {
            lane.backlog.clear();
            lane.has_rest = false;
        });
        let sorting = &mut self.sorting;
        (sorting.again_from, sorting.low) = (again_from, again_from.unwrap_or(next));
        (sorting.unsorted, sorting.is_behind, self.backlog) = (waiting.cast_signed(), true, 0);
        if std::mem::replace(&mut self.parts, parts) != parts {
            (sorting.indexed_to, sorting.pending_from, sorting.keys_from) = (0, Some(0), Some(0));
            self.edit_all(|lane| (lane.free_keys, lane.deferred_until_ms, lane.ahead) = Default::default());
        }
    }
}

impl Backlog {
    /// Returns the number of lanes, or `None` if the consumer uses no lanes.
    pub(crate) fn lane_count(&self) -> Option<usize> {
        self.lanes.as_ref().map(|lanes| lanes.len())
    }

    pub(crate) fn has_lanes(&self) -> bool {
        self.lanes.is_some()
    }

    /// Returns `(parts, indexed_to)`, or `None` if the consumer has no lanes. `parts` is how many leading parts of a
    /// key form its lane's name. The topic's lane index covers the offsets below `indexed_to`.
    pub(crate) fn lane_index(&self) -> Option<(u64, u64)> {
        self.lanes
            .as_ref()
            .map(|lanes| (lanes.parts, lanes.sorting.indexed_to))
    }

    /// Returns when the consumer must be woken to continue sorting jobs into lanes, or to recount its lanes. 0 means at
    /// once.
    pub(crate) fn lanes_wake_ms(&self) -> Option<u64> {
        let sorting = &self.lanes.as_ref()?.sorting;
        if sorting.is_behind {
            Some(0)
        } else {
            sorting.review.map(|(review_ms, _)| review_ms)
        }
    }

    /// Returns whether the lanes need sorting or a recount after the topic has changed. `end` is the topic's next
    /// offset.
    pub(crate) fn lanes_need_update(&self, end: u64) -> bool {
        self.needs_recount()
            || (self.next < end && (!self.lanes().sorts_lazily() || self.lanes().backlog == 0))
    }

    /// Returns the offset from which on the consumer has not reached any record with this `key` and `priority`. A
    /// record counts as reached once it was delivered, or skipped for a locked key.
    pub(super) fn first_untouched_offset(&self, key: Option<&str>, priority: i8) -> u64 {
        let Some(lanes) = self
            .lanes
            .as_ref()
            .filter(|lanes| lanes.lowest_offset_bound().is_some())
        else {
            return self.next;
        };
        let lane = lanes.find(lane_of(key, lanes.parts)).map(|id| lanes.get(id));
        let own = lane
            .map(|lane| lane.backlog.get(priority))
            .filter(|cursor| cursor.jobs > 0)
            .map_or(lanes.sorted_to(self.next), |cursor| cursor.from);
        own.max(lanes.sorting.reached_earlier(key, priority))
    }

    /// Returns whether the record at `offset` waits in its lane's backlog: it is still stored, and was sorted into the
    /// lane, but the lane's cursor has not passed it yet.
    pub(super) fn waits_in_lane(&self, offset: u64, source: RecordSource<'_>) -> bool {
        let low = self.lanes.as_ref().and_then(|lanes| lanes.lowest_offset_bound());
        let key = || source.record_key(offset, None).map(AsRef::as_ref);
        low.is_some_and(|low| (low..self.next).contains(&offset))
            && offset >= self.first_untouched_offset(key(), self.priority_of(offset, source))
            && source.topic.record_size(offset).is_some()
    }

    /// Creates or updates the lanes according to the consumer's settings.
    pub(crate) fn configure_lanes(
        &mut self,
        has_new_filter: bool,
        pending: &PendingJobs,
        source: RecordSource<'_>,
    ) {
        if self.format_rules.counts_jobs()
            && (self.lanes.is_some() || Lanes::are_needed(&self.definition.settings))
        {
            self.set_up_lanes(has_new_filter, pending, source);
        }
    }

    /// Like [`Self::configure_lanes`], but creates the lanes even if no setting needs them.
    pub(super) fn set_up_lanes(
        &mut self,
        has_new_filter: bool,
        pending: &PendingJobs,
        source: RecordSource<'_>,
    ) {
        let waiting = self.waiting_in_lanes(source).0;
        let (settings, tally) = (&self.definition.settings, pending.tally());
        let is_new = self.lanes.is_none();
        let lanes = self.lanes.get_or_insert_default();
        lanes.compute_effective_settings(settings, &self.special_lanes);
        if is_new {
            let narrow = |count| u32::try_from(count).expect("the number of pending records has a limit");
            let first = lanes.edit(0);
            (first.pending, first.running) = (narrow(pending.len() as u64), narrow(tally.at_workers));
            first.held = narrow(tally.held);
            [first.waiting, first.retrying] =
                [JobState::Waiting, JobState::Retrying].map(|of| narrow(tally.count_in_state(of)));
            first.sleeping = narrow(tally.sleeping);
            first.retrying -= first.sleeping;
            lanes.sorting.keys_from = Some(0);
            lanes.turns.has_holders = self.kind == Kind::Group;
        }
        if has_new_filter || settings.lanes != lanes.parts {
            lanes.restart_with_key_parts(settings.lanes, self.next, waiting);
        }
        lanes.sorting.awaits_worker |= has_new_filter || is_new;
        lanes.sorting.awaits_worker &= !self.definition.filters.is_empty();
        lanes.apply_all_settings();
        lanes.window.clear_if_no_rate(settings.rate);
        (lanes.sorting.is_behind, lanes.sorting.holds_jobs) = (true, true);
        let counted = self.count_unsorted(source);
        let sorting = &mut self.lanes_mut().sorting;
        sorting.unsorted = counted.map_or(sorting.unsorted, u64::cast_signed);
        sorting.has_new_filter = counted.is_none() && (has_new_filter || sorting.has_new_filter);
    }

    /// Changes the settings of one lane.
    pub(crate) fn change_lane_settings(&mut self, name: &str, changes: &LaneChanges) -> WorkOutcome {
        let group = &self.definition.settings;
        let special = &mut self.special_lanes;
        let new = special
            .get(name)
            .cloned()
            .unwrap_or_default()
            .with(&changes.values());
        match () {
            () if new == LanePolicy::DEFAULT => _ = special.remove(name),
            () if group.lanes == 0 => return WorkOutcome::NeedsLanes,
            () if lane_of(Some(name), group.lanes) != name => return WorkOutcome::NoLane,
            () if special.len() >= MAX_SPECIAL_LANES && !special.contains_key(name) => {
                return WorkOutcome::TooManyLanes;
            }
            () => _ = special.insert(name.into(), new),
        }
        if let Some(lanes) = &mut self.lanes {
            lanes.compute_effective_settings(group, special);
            if group.lanes > 1 && lane_of(Some(name), group.lanes - 1) == name {
                lanes.apply_all_settings();
            } else if self.format_rules.updates_former_lanes() {
                let is_within = |(_, lane): &(LaneId, &Lane)| lane_of(Some(&lane.name), group.lanes) == name;
                for id in lanes
                    .iter()
                    .filter(is_within)
                    .map(|(id, _)| id)
                    .collect::<Vec<_>>()
                {
                    lanes.apply_settings(id);
                }
            } else if let Some(id) = lanes.find(name) {
                lanes.apply_settings(id);
            }
        }
        WorkOutcome::Done(0)
    }

    /// Returns whether the lanes can be removed: no setting needs them any more, and no job waits in them.
    pub(crate) fn can_drop_lanes(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| {
            !(Lanes::are_needed(&self.definition.settings) || lanes.has_priorities || lanes.sorting.is_behind)
                && lanes.lowest_offset_bound().is_none()
                && lanes.get(0).due.is_empty()
        })
    }

    /// Reindexes the changed lanes, or removes all lanes if they are no longer needed. Call it after each change of the
    /// consumer.
    pub(crate) fn flush_lanes(&mut self) {
        if self.can_drop_lanes() {
            self.lanes = None;
        } else if let Some(lanes) = &mut self.lanes {
            lanes.flush();
            if self.kind == Kind::Nats && lanes.all.len() <= MAX_LANES_EXACT_FLOOR {
                lanes.sorting.low = lanes.compute_lowest_offset().unwrap_or(0);
            }
        }
    }

    pub(super) fn lanes(&self) -> &Lanes {
        self.lanes.as_ref().expect("the caller has seen the lanes")
    }

    pub(super) fn lanes_mut(&mut self) -> &mut Lanes {
        self.lanes.as_mut().expect("the caller has seen the lanes")
    }

    /// Sorts records into lanes until the budget `steps` runs out. If the lanes have changed, sorts nothing until
    /// [`Self::reassign_next_pending`] has gone through all pending jobs.
    pub(super) fn sort_into_lanes(&mut self, steps: &mut usize, source: RecordSource<'_>) {
        let is_done = self.lanes().sorting.pending_from.is_none()
            && self.sort_free_keys(steps)
            && self.sort_records(steps, source);
        // With priorities, deliveries wait until everything is sorted, because any unsorted record may be the most
        // urgent.
        let must_wait =
            self.has_priorities() || self.next + (max_search_steps() as u64) < source.topic.high_watermark;
        let sorting = &mut self.lanes_mut().sorting;
        let is_again = sorting
            .pending_from
            .or(sorting.keys_from)
            .or(sorting.again_from)
            .is_some();
        (sorting.is_behind, sorting.holds_jobs) = (!is_done, !is_done && (is_again || must_wait));
    }

    /// Finds the new lane of one pending job, after the lanes have changed. Returns `(offset, new lane)`, and the
    /// caller must move the job there. Each call handles the next job.
    pub(crate) fn reassign_next_pending(
        &mut self,
        pending: &PendingJobs,
        steps: &mut usize,
        source: RecordSource<'_>,
    ) -> Option<(u64, LaneId)> {
        let lanes = self.lanes_mut();
        let from = lanes.sorting.pending_from.filter(|_| *steps > 0)?;
        *steps = steps.saturating_sub(4);
        let next = pending.range(from..).next();
        lanes.sorting.pending_from = next.map(|(offset, _)| offset + 1);
        let (&offset, job) = next?;
        // If the record is deleted, its key can be unknown. In that case, use the name of the job's old lane as the
        // key.
        let old = (source.record_size(offset, job.copy).is_none()).then(|| lanes.get(job.lane).name.clone());
        let key = (job.key.as_ref())
            .or_else(|| source.record_key(offset, job.copy))
            .or(old.as_ref());
        Some((offset, lanes.lane_or_overflow(key.map(AsRef::as_ref))))
    }

    fn sort_free_keys(&mut self, steps: &mut usize) -> bool {
        while let Some(from) = self.lanes().sorting.keys_from.filter(|_| *steps > 0) {
            *steps -= 1;
            let (next, lanes) = (self.locks.ready_from(from).cloned(), self.lanes_mut());
            lanes.sorting.keys_from = next.as_ref().map(|(offset, _)| offset + 1);
            if let Some((offset, key)) = next {
                lanes.add_free_key(&key, offset);
            }
        }
        self.lanes().sorting.keys_from.is_none()
    }

    /// Sorts records into lanes, within the budget `steps`. Returns true if enough is sorted for jobs to start.
    fn sort_records(&mut self, steps: &mut usize, source: RecordSource<'_>) -> bool {
        if self.lanes().sorting.awaits_worker {
            return true;
        }
        let (definition, topic) = (self.definition.clone(), source.topic);
        let selector = Selector {
            filters: &definition.filters,
            ..self.selector_without_filters(source.name)
        };
        let cost = max_search_steps() / selector.max_visits(max_search_steps());
        let lanes = self.lanes_mut();
        // Remove the empty lanes first, so that they do not count against the limit of lanes.
        lanes.flush();
        if let Some(rest) = lanes.find(REST_LANE) {
            lanes.edit(rest).has_rest = false;
        }
        loop {
            let (lanes, end) = (self.lanes(), topic.high_watermark + 1);
            let (from, is_again) = (lanes.sorted_to(self.next), lanes.sorting.again_from.is_some());
            // With one lane and no priorities, jobs start in offset order. So sorting can pause while the lane has a
            // backlog.
            let is_sole = lanes.sorts_lazily() && !is_again;
            if is_sole && (lanes.backlog > 0 || !Lanes::are_needed(&definition.settings)) {
                return true;
            }
            if !is_again {
                self.record_skip_if_deleted(from, source);
                if self.has_priorities() && self.lanes().parts == 0 && self.selects_all() {
                    self.sort_by_counting(source);
                    return true;
                }
            }
            let known = if self.lanes().parts == 0 {
                end
            } else {
                self.lanes().sorting.indexed_to
            };
            let until = if is_again { known.min(self.next) } else { known };
            for (offset, key, size) in selector
                .scan_keys(topic, from)
                .take_while(|(offset, ..)| *offset < until)
            {
                if *steps == 0 {
                    return is_sole && self.lanes().backlog > 0;
                }
                *steps = steps.saturating_sub(cost);
                let priority = self.priority_of(offset, source);
                let is_job = size.is_some()
                    && (!is_again || offset >= self.lanes().sorting.reached_earlier(key, priority));
                if !is_job {
                    self.advance_past_record(offset, false);
                } else if !self.sort_job(offset, key, priority, source) {
                    return true;
                }
            }
            if until > from {
                self.advance_past_record(until - 1, false);
            }
            if !is_again || until < self.next {
                return until >= end;
            }
            let sorting = &mut self.lanes_mut().sorting;
            let missing = std::mem::take(&mut sorting.unsorted) * i64::from(sorting.has_new_filter);
            (sorting.again_from, sorting.has_new_filter) = (None, false);
            self.found -= missing;
        }
    }

    /// Adds a job to its lane. Returns false if the limit of lanes prevents creating that lane. Sorting then stops at
    /// this job.
    fn sort_job(&mut self, offset: u64, key: Option<&str>, priority: i8, source: RecordSource<'_>) -> bool {
        let lanes = self.lanes_mut();
        if let Some(id) = lanes.find_or_create(key) {
            lanes.add_to_backlog(id, priority, 1, offset);
        } else if let Some(key) = key.filter(|key| self.locks.contains(key)).map(Arc::from) {
            self.advance_past_record(offset, true);
            self.record_skipped_record(&key, priority, offset);
            self.update_skipped_count(&key, source);
            return true;
        } else if !self.is_cancelled_ahead(offset) {
            self.advance_past_record(offset - 1, false);
            let rest = self.lanes_mut().overflow_lane();
            self.lanes_mut().edit(rest).has_rest = true;
            return false;
        }
        self.advance_past_record(offset, true);
        true
    }

    /// Marks the records up to `offset` as sorted into lanes. If `is_job` is set, the record at `offset` is counted as
    /// a sorted job.
    pub(super) fn advance_past_record(&mut self, offset: u64, is_job: bool) {
        let sorting = &mut self.lanes_mut().sorting;
        if let Some(from) = &mut sorting.again_from {
            (*from, sorting.unsorted) = (offset + 1, sorting.unsorted - i64::from(is_job));
        } else {
            self.next = offset + 1;
            self.found += i64::from(is_job);
        }
    }

    /// Subtracts deleted records from the lanes' backlogs, starting at the lane `first`. If the budget `steps` runs
    /// out, returns the lane that the next call must start with.
    pub(crate) fn recount_lanes(
        &mut self,
        first: LaneId,
        steps: &mut usize,
        source: RecordSource<'_>,
    ) -> Option<LaneId> {
        let (next, mut visits) = (self.next, MAX_INSPECTED_RECORDS);
        for id in (first..).take(self.lanes().all.len().saturating_sub(first as usize)) {
            if *steps == 0 {
                return Some(id);
            }
            if self.lanes().all.get(id as usize).is_none_or(Option::is_none) {
                continue;
            }
            for &priority in self.priorities() {
                self.recount(id, priority, &mut visits, source);
            }
            self.oldest_unlocked_job(id, steps, source);
            *steps = steps.saturating_sub(4);
        }
        let has_later_records =
            self.format_rules.advances_past_deleted_jobs() && next <= source.topic.high_watermark;
        let lanes = self.lanes_mut();
        // Make sorting resume if the only lane's whole backlog was deleted. Normally the next delivery resumes it, but
        // now none would come.
        lanes.sorting.is_behind |= has_later_records && lanes.parts == 0 && lanes.backlog == 0;
        let low = lanes.compute_lowest_offset().unwrap_or(next);
        lanes.sorting.earlier.retain(|split| split.end > low);
        lanes.sorting.low = low;
        None
    }

    /// Returns whether a recount of the lanes must be scheduled. That is the case if the lanes could still count
    /// deleted records, and no recount is scheduled yet.
    fn needs_recount(&self) -> bool {
        let lanes = self.lanes();
        lanes.sorting.review.is_none()
            && (lanes.backlog > 0 || self.locks.first_ready().is_some() || !lanes.sorting.earlier.is_empty())
    }

    /// Called after each log entry. Sorts new records into their lanes, and runs or schedules a recount of the lanes.
    /// `has_changed` says whether the entry has changed the topic. The topic's lane index covers the offsets below
    /// `indexed_to`.
    pub(crate) fn advance_lanes(
        &mut self,
        indexed_to: u64,
        has_changed: bool,
        steps: &mut usize,
        now_ms: u64,
        source: RecordSource<'_>,
    ) {
        self.lanes_mut().sorting.indexed_to = indexed_to;
        self.sort_into_lanes(steps, source);
        if let Some((review_ms, first)) = self.lanes().sorting.review.filter(|(ms, _)| *ms <= now_ms) {
            let rest = self.recount_lanes(first, steps, source);
            self.lanes_mut().sorting.review = rest.map(|id| (review_ms, id));
        }
        if has_changed && self.needs_recount() {
            let lanes = self.lanes_mut();
            let review_ms = now_ms + RECOUNT_INTERVAL_MS.max(lanes.len() as u64 / 10);
            lanes.sorting.review.get_or_insert((review_ms, 0));
        }
    }
}
