//! Picks the next job of a consumer with lanes, and enforces the limits of each lane and of the whole group.
//!
//! All limits are checked before a job leaves the backlog, so no work is spent on a job that is not allowed to start.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::{Backlog, cursors::Cursor, lane::Lane, locks::SkippedKeys, plan::DeliveryPlan};
use crate::{
    consumers::{
        context::RecordSource,
        job::{LaneId, PendingJob},
        parts::pending::{PendingJobs, WaitReason},
        room::LaneCapacity,
    },
    mutant::{self, Mutant},
    table::Subset,
};

/// How long to wait before checking a lane again, when it cannot start new jobs because too many of its jobs are
/// retrying.
const RETRY_LIMIT_RECHECK_MS: u64 = 1_000;
/// How many extra records to visit when predicting a lane's next jobs. The margin is needed because some records may be
/// locked, cancelled or filtered out.
const PREDICTION_MARGIN_RECORDS: usize = 16;

/// The result of asking the next lane for a job.
pub(crate) enum Pick {
    /// A job for its first delivery. It has left the backlog, so the caller must deliver it.
    New(u64, LaneId),
    /// A pending job that is due for redelivery.
    Due(u64, LaneId),
    /// The chosen lane had no job to start. The caller should pick again.
    Again,
    /// The search stopped early, because it has used up its work budget, `steps`.
    Unfinished,
    Nothing,
}

/// Keeps the lanes' counts of pending jobs up to date.
impl Backlog {
    /// Adds a pending job to its lane's counters, or subtracts the job if `adds` is false.
    pub(crate) fn count_pending(&mut self, offset: u64, job: &PendingJob, adds: bool) {
        if let Some(lanes) = &mut self.lanes {
            lanes.count_pending_job(offset, job, adds);
        }
    }

    pub(crate) fn forget_pending(&mut self) {
        if let Some(lanes) = &mut self.lanes {
            lanes.forget_pending();
        }
    }

    /// Returns the lane for a job with `key`, and creates the lane if needed. Returns 0 if the consumer has no lanes.
    pub(crate) fn lane_for(&mut self, key: Option<&str>) -> LaneId {
        self.lanes.as_mut().map_or(0, |lanes| lanes.lane_or_overflow(key))
    }

    /// Returns the name of a lane, or `None` if the consumer does not split its jobs by key.
    pub(crate) fn lane_name(&self, id: LaneId) -> Option<&Arc<str>> {
        self.lanes.as_ref()?.name_of(id)
    }
}

/// Enforces `max_running`, rates and deferrals.
impl Backlog {
    /// Returns how many more jobs the group's `max_running` and `rate` allow to start now.
    pub(crate) fn allowed_starts(&self, pending: &PendingJobs, now_ms: u64) -> u64 {
        let Some(lanes) = &self.lanes else { return u64::MAX };
        let settings = &self.definition.settings;
        let most = settings
            .max_running
            .filter(|_| !mutant::is_broken(Mutant::GroupRunsTooMany));
        let places = most
            .unwrap_or(u64::MAX)
            .saturating_sub(pending.tally().at_workers);
        places.min(lanes.window.remaining_deliveries(now_ms, settings.rate))
    }

    /// Returns the next time after `now_ms` when a rate limit allows another job or a lane's deferral ends.
    pub(crate) fn next_lane_opening_ms(&self, now_ms: u64) -> Option<u64> {
        let lanes = self
            .lanes
            .as_ref()
            .filter(|_| !mutant::is_broken(Mutant::RateWakesNobody))?;
        let times = [
            lanes.turns.unblock_times_ms()[0],
            Some(lanes.window.next_allowed_ms(self.definition.settings.rate)),
        ];
        times.into_iter().flatten().filter(|ms| *ms > now_ms).min()
    }

    /// Returns when all current rate-limit waits and lane deferrals will have ended.
    pub(crate) fn last_lane_opening_ms(&self) -> Option<u64> {
        let lanes = self.lanes.as_ref()?;
        lanes.turns.unblock_times_ms()[1].max(lanes.window.end_ms(self.definition.settings.rate))
    }

    /// Counts one delivery towards the rate limits of the group and of lane `id`.
    pub(crate) fn count_towards_rates(&mut self, id: LaneId, now_ms: u64) {
        let Some(lanes) = &mut self.lanes else { return };
        lanes.window.add(now_ms, self.definition.settings.rate);
        let lane = lanes.edit(id);
        lane.window.add(now_ms, lane.settings.rate);
        lane.opens_ms = Some(lane.window.next_allowed_ms(lane.settings.rate))
            .filter(|ms| *ms > now_ms)
            .unwrap_or(0);
    }

    /// Stops a lane from starting jobs until `until_ms`. Does nothing and returns false if the setting `lanes` is off.
    pub(crate) fn defer_lane(&mut self, id: LaneId, until_ms: u64) -> bool {
        let lanes = self.lanes.as_mut().filter(|lanes| lanes.parts > 0);
        lanes.map(|lanes| lanes.defer(id, until_ms)).is_some()
    }

    pub(crate) fn end_deferrals(&mut self) {
        if let Some(lanes) = &mut self.lanes {
            lanes.end_deferrals();
        }
    }

    /// Reopens the lanes whose deferral or rate wait has ended. Returns false if the budget `steps` runs out first.
    pub(crate) fn reopen_due_lanes(&mut self, now_ms: u64, steps: &mut usize) -> bool {
        self.lanes_mut().reopen_due_lanes(now_ms, steps)
    }

    pub(crate) fn is_lane_paused(&self, name: &str) -> bool {
        self.lanes
            .as_ref()
            .is_some_and(|lanes| lanes.effective_settings(name).paused)
    }

    /// Returns whether the lane's own limits let a job start.
    pub(crate) fn is_lane_open(&self, id: LaneId) -> bool {
        self.lanes().get(id).may_start_job()
    }

    /// Reserves a lane for a job that must run alone on a worker, or ends the reservation if `reserves` is false. This
    /// keeps other jobs from using up the lane's limits while that job waits for an idle worker.
    pub(crate) fn reserve_lane(&mut self, id: LaneId, reserves: bool) {
        let Some(lane) = self.lanes.as_mut().map(|lanes| lanes.edit(id)) else {
            return;
        };
        if lane.settings.max_running.is_some() || lane.settings.rate.is_some() {
            lane.opens_ms = if reserves { u64::MAX } else { 0 };
        }
    }

    /// Returns whether `lane` must not start new jobs because too many of its jobs are retrying.
    ///
    /// No lane is blocked until the consumer as a whole reaches its limit of retrying jobs. Then a lane is blocked if
    /// it has at least the average number of retrying jobs. The average covers only the lanes that have any.
    pub(super) fn is_blocked_by_retries(&self, lane: &Lane, room: LaneCapacity) -> bool {
        (room.crowding).is_some_and(|all| u64::from(lane.retrying) * self.lanes().turns.retrying >= all)
    }
}

impl Backlog {
    /// Records that a worker has asked for a job. Returns false if no job can start yet, because more records must be
    /// sorted into lanes first.
    pub(crate) fn register_job_request(&mut self) -> bool {
        let sorting = &mut self.lanes_mut().sorting;
        if std::mem::take(&mut sorting.awaits_worker) {
            (sorting.is_behind, sorting.holds_jobs) = (true, true);
        }
        !sorting.holds_jobs
    }

    /// Picks the next job from the lane whose turn it is: highest priority first, then oldest first. Redeliveries are
    /// considered only if `takes_due` is true. The caller must call [`Self::advance_lane_turn`] before it delivers the job.
    pub(crate) fn pick_next_job(
        &mut self,
        takes_due: bool,
        room: LaneCapacity,
        steps: &mut usize,
        now_ms: u64,
        source: RecordSource<'_>,
    ) -> Pick {
        let Some(id) = self.lanes_mut().choose_next_lane(takes_due, room.takes_new) else {
            return Pick::Nothing;
        };
        let is_crowded = self.is_blocked_by_retries(self.lanes().get(id), room);
        let takes_new = room.takes_new && !is_crowded;
        let found = self.tiers().find_map(|tier| {
            let due = self.lanes().get(id).first_due(tier).filter(|_| takes_due);
            let new = takes_new
                .then(|| self.oldest_startable_job(id, tier, due, steps, source))
                .flatten();
            new.or(due).map(|_| (new, due))
        });
        let mut of_rest = || {
            takes_new
                .then(|| self.next_overflow_job(id, steps, source))
                .flatten()
        };
        match found.unwrap_or_else(|| (of_rest(), None)) {
            _ if *steps == 0 => Pick::Unfinished,
            (Some(offset), _) => {
                self.take_new(id, self.priority_of(offset, source), offset);
                Pick::New(offset, id)
            }
            (None, Some(offset)) => Pick::Due(offset, id),
            (None, None) => {
                self.lanes_mut().edit(id).opens_ms = if is_crowded {
                    now_ms + RETRY_LIMIT_RECHECK_MS
                } else {
                    0
                };
                *steps -= 1;
                Pick::Again
            }
        }
    }

    pub(crate) fn advance_lane_turn(&mut self, id: LaneId) {
        self.lanes_mut().advance_lane_turn(id);
    }

    /// Returns the offset of the oldest undelivered job in lane `id` that can start. Considers only the priorities
    /// listed in `tier`, and offsets below `before`. A job that was held up by another job with the same key counts as
    /// priority 0.
    fn oldest_startable_job(
        &mut self,
        id: LaneId,
        tier: &[i8],
        before: Option<u64>,
        steps: &mut usize,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        let of_key = tier
            .contains(&0)
            .then(|| self.oldest_unlocked_job(id, steps, source))
            .flatten();
        let mut oldest = of_key;
        for &priority in tier {
            let end = oldest.into_iter().chain(before).min().unwrap_or(u64::MAX);
            oldest = self.next_backlog_job(id, priority, end, steps, source).or(oldest);
        }
        if of_key.is_some() && self.has_priorities() {
            // Look again at the jobs whose key has become free, because the loop above might just have found an older
            // one.
            oldest = oldest.min(self.oldest_unlocked_job(id, steps, source));
        }
        oldest.filter(|offset| before.is_none_or(|before| *offset < before))
    }

    /// Returns the offset of the overflow lane's next job, or `None` if `id` is not the overflow lane.
    ///
    /// The overflow lane delivers a job that needs a new lane when no more lanes can be created. Later jobs are not
    /// assigned to lanes until that job is out of the way.
    fn next_overflow_job(&mut self, id: LaneId, steps: &mut usize, source: RecordSource<'_>) -> Option<u64> {
        if !self.lanes().get(id).has_rest {
            return None;
        }
        self.sort_into_lanes(steps, source);
        let lanes = self.lanes();
        lanes.get(id).has_rest.then(|| lanes.sorted_to(self.next))
    }

    /// Returns the offset of the oldest job in lane `id` that was held up by another job with the same key, and is now
    /// free to start.
    pub(super) fn oldest_unlocked_job(
        &mut self,
        id: LaneId,
        steps: &mut usize,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        while let Some(&offset) = self.lanes().get(id).free_keys.first().filter(|_| *steps > 0) {
            let ready = self.locks.ready_from(offset).filter(|(from, _)| *from == offset);
            let key = ready.map(|(_, key)| key.clone());
            if key
                .as_ref()
                .is_some_and(|key| self.first_skipped_offset(key, offset, source) == Some(offset))
            {
                return Some(offset);
            }
            *steps -= 1;
            self.lanes_mut().edit(id).free_keys.remove(&offset);
            if let Some(key) = key {
                self.release_key(&key, source);
            }
        }
        None
    }

    /// Advances the lane's cursor for `priority` to the first job that is able to start. Returns that job's offset if
    /// it is below `end`.
    fn next_backlog_job(
        &mut self,
        id: LaneId,
        priority: i8,
        end: u64,
        steps: &mut usize,
        source: RecordSource<'_>,
    ) -> Option<u64> {
        let (topic, mut passed, mut locked) = (source.topic, SkippedKeys::default(), BTreeMap::new());
        if self.lanes().get(id).backlog.get(priority).from < topic.log_start_offset {
            self.recount(id, priority, &mut 0, source);
        }
        let found = loop {
            if self.lanes().sorts_lazily() && self.lanes().backlog == 0 {
                self.sort_into_lanes(steps, source);
            }
            let (lanes, lane) = (self.lanes(), self.lanes().get(id));
            let (Cursor { from, jobs }, sorted_to) = (lane.backlog.get(priority), lanes.sorted_to(self.next));
            if jobs == 0 || from >= end || *steps == 0 {
                break None;
            }
            let parts = lanes.parts;
            let next = if lanes.has_priorities {
                self.next_offset_in(Subset::Lane(parts, &lane.name), priority, from..sorted_to, source)
            } else {
                let Lane { name, ahead, .. } = self.lanes_mut().edit(id);
                ahead.next_offset(topic, parts, name, from..sorted_to)
            };
            let Some(offset) = next else {
                self.lanes_mut()
                    .remove_from_backlog(id, priority, u64::MAX, sorted_to);
                continue;
            };
            let needs_key =
                !(self.selects_all() && self.locks.is_empty() && self.lanes().sorting.earlier.is_empty());
            let (is_job, key) = if needs_key {
                self.is_in_backlog(offset, source)
            } else {
                (true, None)
            };
            let (mut jobs, mut next) = (u64::from(is_job), offset + 1);
            if let Some(key) = key.filter(|key| is_job && self.locks.contains(key)) {
                locked.entry(key).or_insert(offset);
                let lane = Subset::Lane(parts, &self.lanes().get(id).name);
                let count = |offsets| topic.count_records_in(lane, None, offsets);
                if self.all_records_are_jobs()
                    && let Some(behind) = passed.skip_locked_run(topic, key, next..sorted_to, count, &mut 0)
                {
                    (jobs, next) = (
                        jobs + self.count_records_in(lane, priority, next..behind, source),
                        behind,
                    );
                }
            } else if is_job && !self.is_cancelled_ahead(offset) {
                self.lanes_mut().remove_from_backlog(id, priority, 0, offset);
                break Some(offset).filter(|offset| *offset < end);
            }
            *steps -= 1;
            self.lanes_mut().remove_from_backlog(id, priority, jobs, next);
        };
        for (key, offset) in locked {
            let key = Arc::from(key);
            self.record_skipped_record(&key, priority, offset);
            self.update_skipped_count(&key, source);
        }
        found
    }

    /// Removes a job from its lane's backlog. `offset` comes from [`Self::oldest_startable_job`].
    fn take_new(&mut self, id: LaneId, priority: i8, offset: u64) {
        let lanes = self.lanes_mut();
        let lane = lanes.edit(id);
        if lane.free_keys.remove(&offset) {
            return;
        }
        let cursor = lane.backlog.get(priority);
        if cursor.jobs == 0 || cursor.from != offset {
            self.advance_past_record(offset, true);
        } else {
            lanes.remove_from_backlog(id, priority, 1, offset + 1);
        }
    }

    /// Assigns more records to lanes after a job of lane `id` was delivered. This is needed in two cases:
    ///
    /// - The consumer has a single lane, which is refilled only when it runs empty.
    /// - Assigning had stopped because the number of lanes was at its limit, and the delivery lets it continue.
    pub(crate) fn sort_after_start(&mut self, id: LaneId, steps: &mut usize, source: RecordSource<'_>) {
        if self.lanes().sorts_lazily() || self.lanes().get(id).has_rest {
            self.sort_into_lanes(steps, source);
        }
    }

    /// Returns the offsets of jobs in `lane` that are ready for their first delivery. For each priority, the scan stops
    /// after `count` records plus a small margin.
    pub(super) fn new_jobs(
        &self,
        lane: &Lane,
        count: usize,
        source: RecordSource<'_>,
    ) -> impl Iterator<Item = u64> {
        let (parts, sorted_to) = (self.lanes().parts, self.lanes().sorted_to(self.next));
        let backlog = lane.backlog.waiting().flat_map(move |(priority, cursor)| {
            self.offsets_in(
                Subset::Lane(parts, &lane.name),
                priority,
                cursor.from..sorted_to,
                source,
            )
            .take(count.saturating_add(PREDICTION_MARGIN_RECORDS))
        });
        let backlog = backlog.filter(move |offset| {
            let (is_job, key) = self.is_in_backlog(*offset, source);
            is_job && !key.is_some_and(|key| self.locks.contains(key)) && !self.is_cancelled_ahead(*offset)
        });
        let free = lane
            .free_keys
            .iter()
            .copied()
            .take_while(move |offset| !self.is_cancelled_ahead(*offset));
        free.chain(backlog).chain(lane.has_rest.then_some(sorted_to))
    }

    /// Predicts what [`Self::pick_next_job`] would return, without changing the state.
    ///
    /// Sets `plan.must_apply` if the lanes are too out of date for a prediction. The caller must then update them by
    /// committing a request, and try again.
    pub(crate) fn predict_picks(
        &self,
        plan: &mut DeliveryPlan,
        (count, max_bytes): (u64, u64),
        takes_new: bool,
        pending: &PendingJobs,
        now_ms: u64,
        source: RecordSource<'_>,
    ) {
        let lanes = self.lanes();
        let times = [
            pending.earliest_due_ms(WaitReason::Retry),
            lanes.turns.unblock_times_ms()[0],
        ];
        plan.must_apply = lanes.sorting.is_behind
            || lanes.sorting.awaits_worker
            || times.into_iter().flatten().any(|ms| ms <= now_ms);
        let count = usize::try_from(count.min(self.allowed_starts(pending, now_ms))).unwrap_or(usize::MAX);

        let jobs_of = |id| {
            let lane = lanes.get(id);
            let new = self.new_jobs(lane, count, source);
            let most = lane
                .free_running_slots()
                .min(lane.window.remaining_deliveries(now_ms, lane.settings.rate));
            let jobs = lane
                .due
                .iter()
                .map(|(_, offset)| *offset)
                .chain(new.take(if takes_new { usize::MAX } else { 0 }));
            jobs.take(usize::try_from(most).unwrap_or(usize::MAX))
        };
        let mut turns: VecDeque<_> = lanes
            .turns
            .ready_lanes(!takes_new)
            .take(count)
            .map(jobs_of)
            .collect();
        let may_start = !turns.is_empty();
        while plan.offsets.len() < count
            && plan.bytes < max_bytes
            && let Some(mut jobs) = turns.pop_front()
        {
            if let Some((offset, size)) = jobs
                .next()
                .and_then(|job| Some((job, source.record_size(job, pending.dead_letter_offset(job))?)))
            {
                plan.add(offset, size);
                turns.push_back(jobs);
            }
        }
        plan.must_apply |= may_start && plan.offsets.is_empty();
    }
}
