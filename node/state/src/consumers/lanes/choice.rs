//! Chooses the next job of a consumer with lanes. All limits are decided together, so a job that may not start costs nothing.

use std::{collections::BTreeMap, sync::Arc};

use super::{Lane, LaneId};
use crate::{
    consumers::{
        Consumer, Failure, Kind, Plan, Source, Wanted, consumer::LOSSES_TO_ISOLATE, dispatch::Context,
        locks::Passed, pending::Place, plan::plan_steps, room::Room,
    },
    mutant::{self, Mutant},
};

/// A lane that waits because of its many retries looks again after this time.
const CROWDED_MS: u64 = 1_000;

/// A plan looks at this many more records of a lane than it wants.
const FORESEEN_RECORDS: usize = 16;

pub(in crate::consumers) enum Next {
    /// The caller must deliver the job at this offset.
    Job(u64, LaneId),
    /// A job may start after more steps, or without lanes.
    Unfinished,
    Nothing,
}

impl Consumer {
    /// Returns how many jobs the limits of the whole group let start.
    pub(in crate::consumers) fn allowance(&self, now_ms: u64) -> u64 {
        let Some(lanes) = &self.lanes else { return u64::MAX };
        let settings = &self.definition.settings;
        let most = settings
            .max_running
            .filter(|_| !mutant::is_broken(Mutant::GroupRunsTooMany));
        let places = most.unwrap_or(u64::MAX).saturating_sub(self.tally.at_workers);
        places.min(lanes.window.left(now_ms, settings.rate))
    }

    /// Returns the next time after `now_ms` at which a rate or a deferral of a lane may let a job start.
    pub(in crate::consumers) fn lanes_open_ms(&self, now_ms: u64) -> Option<u64> {
        let lanes = self
            .lanes
            .as_ref()
            .filter(|_| !mutant::is_broken(Mutant::RateWakesNobody))?;
        let times = [
            lanes.turns.held_ms()[0],
            Some(lanes.window.opens_ms(self.definition.settings.rate)),
        ];
        times.into_iter().flatten().filter(|ms| *ms > now_ms).min()
    }

    /// Returns the last time for which a rate or a deferral of a lane waits.
    pub(in crate::consumers) fn lanes_end_ms(&self) -> Option<u64> {
        let lanes = self.lanes.as_ref()?;
        lanes.turns.held_ms()[1].max(lanes.window.end_ms(self.definition.settings.rate))
    }

    /// Counts a delivery for the rates.
    pub(in crate::consumers) fn note_start(&mut self, id: LaneId, now_ms: u64) {
        let Some(lanes) = &mut self.lanes else { return };
        lanes.window.add(now_ms, self.definition.settings.rate);
        let lane = lanes.edit(id);
        lane.window.add(now_ms, lane.settings.rate);
        lane.opens_ms = Some(lane.window.opens_ms(lane.settings.rate))
            .filter(|ms| *ms > now_ms)
            .unwrap_or(0);
    }

    /// Notes that a due job no longer counts as running, if it has had no answer.
    fn end_run(&mut self, offset: u64, context: &Context<'_>) {
        if self.pending[&offset].is_at_worker() {
            self.remember_timeout(offset, context);
            let failure = if self.kind == Kind::Nats {
                Failure::Timeout
            } else {
                Failure::MemberLeft
            };
            self.amend(offset, |pending| pending.failure = Some(failure));
        }
    }

    /// Moves the due retries into their lanes, and ends the waits that are over. Returns whether a job may be chosen now.
    fn tend_lanes(&mut self, steps: &mut usize, context: &Context<'_>) -> bool {
        let sorting = &mut self.lanes_mut().sorting;
        if std::mem::take(&mut sorting.awaits_worker) {
            (sorting.is_behind, sorting.holds_jobs) = (true, true);
        }
        if sorting.holds_jobs {
            return false;
        }
        while let Some(&(_, offset)) = self
            .by_due
            .first()
            .filter(|(due_ms, _)| *due_ms <= context.now_ms)
        {
            if *steps == 0 {
                return false;
            }
            *steps = steps.saturating_sub(2);
            self.end_run(offset, context);
            self.amend(offset, |pending| pending.place = Place::Due);
        }
        self.lanes_mut().release(context.now_ms, steps)
    }

    /// Returns whether the limits let a due job start that must go alone. If only its lane is in the way, moves it there and
    /// returns `None`.
    pub(in crate::consumers) fn admits_isolated(
        &mut self,
        offset: u64,
        context: &Context<'_>,
    ) -> Option<bool> {
        if self.lanes.is_none() {
            return Some(true);
        }
        self.end_run(offset, context);
        if !self.tend_lanes(&mut plan_steps(), context) || self.allowance(context.now_ms) == 0 {
            return Some(false);
        }
        if self.lanes().get(self.pending[&offset].lane).is_open() {
            return Some(true);
        }
        self.amend(offset, |pending| pending.place = Place::Due);
        None
    }

    /// Closes or opens the lane of the first job that must go alone, if it has limits. Otherwise the lane's other jobs could use
    /// these up each time that a member is about to become free for it.
    pub(in crate::consumers) fn reserve_for_isolated(&mut self, offset: u64, reserves: bool) {
        let Some((lanes, pending)) = self.lanes.as_mut().zip(self.pending.get(&offset)) else {
            return;
        };
        let lane = lanes.edit(pending.lane);
        if lane.settings.max_running.is_some() || lane.settings.rate.is_some() {
            lane.opens_ms = if reserves { u64::MAX } else { 0 };
        }
    }

    /// Returns whether a lane must start no new job, because the cluster has too many retries and the lane at least its share.
    pub(super) fn has_most_retries(&self, lane: &Lane, room: Room) -> bool {
        let (load, lanes) = (self.load(), self.lanes().turns.retrying);
        room.is_crowded_by(load) && u64::from(lane.retrying) * lanes >= load.retrying
    }

    pub(super) fn takes_new(&self, room: Room) -> bool {
        room.for_lanes(self.load(), self.definition.max_pending) > 0
    }

    /// Chooses a job. `takes_due` says whether it may be a redelivery.
    pub(in crate::consumers) fn next_in_lanes(
        &mut self,
        takes_due: bool,
        steps: &mut usize,
        context: &Context<'_>,
    ) -> Next {
        let (source, now_ms) = (context.source, context.now_ms);
        while !self.is_halted(now_ms) {
            if !self.tend_lanes(steps, context) || *steps == 0 || self.can_drop_lanes() {
                return Next::Unfinished;
            }
            let takes_new = self.takes_new(context.room);
            let is_allowed = self.allowance(now_ms) > 0;
            let Some(id) = is_allowed
                .then(|| self.lanes_mut().choose(takes_due, takes_new))
                .flatten()
            else {
                break;
            };
            let lane = self.lanes().get(id);
            let due = lane.due.first().copied().filter(|_| takes_due);
            let is_crowded = self.has_most_retries(lane, context.room);
            let new = if takes_new && !is_crowded {
                self.first_new(id, due, steps, source)
            } else {
                None
            };
            match (due, new) {
                _ if *steps == 0 => return Next::Unfinished,
                (_, Some(offset)) => self.take_new(id, offset),
                (Some(offset), None) if source.size_of(offset, self.copy_of(offset)).is_none() => {
                    self.abandon(offset, source);
                    *steps -= 1;
                    continue;
                }
                (Some(offset), None) if self.pending[&offset].losses >= LOSSES_TO_ISOLATE => {
                    self.change(offset, |_| {});
                    return Next::Unfinished;
                }
                (Some(_), None) => {}
                (None, None) => {
                    self.lanes_mut().edit(id).opens_ms = if is_crowded { now_ms + CROWDED_MS } else { 0 };
                    *steps -= 1;
                    continue;
                }
            }
            self.lanes_mut().pass_turn(id);
            return new.or(due).map_or(Next::Nothing, |offset| Next::Job(offset, id));
        }
        Next::Nothing
    }

    /// Returns the oldest job of a lane that can have its first delivery, if it is older than the job `before`.
    fn first_new(
        &mut self,
        id: LaneId,
        before: Option<u64>,
        steps: &mut usize,
        source: Source<'_>,
    ) -> Option<u64> {
        let of_key = self.first_free_key(id, steps, source);
        let end = of_key.into_iter().chain(before).min().unwrap_or(u64::MAX);
        let oldest = self.first_of_backlog(id, end, steps, source).or(of_key);
        let oldest = oldest.filter(|offset| before.is_none_or(|before| *offset < before));
        if oldest.or(before).is_some() || !self.lanes().get(id).has_rest {
            return oldest;
        }
        self.sort(steps, source);
        let lanes = self.lanes();
        lanes.get(id).has_rest.then(|| lanes.sorted_to(self.next))
    }

    /// Returns the oldest job of a lane whose key has become free.
    pub(super) fn first_free_key(
        &mut self,
        id: LaneId,
        steps: &mut usize,
        source: Source<'_>,
    ) -> Option<u64> {
        while let Some(&offset) = self.lanes().get(id).free_keys.first().filter(|_| *steps > 0) {
            let ready = self.locks.ready_from(offset).filter(|(from, _)| *from == offset);
            let key = ready.map(|(_, key)| key.clone());
            if key
                .as_ref()
                .is_some_and(|key| self.first_passed(key, offset, source) == Some(offset))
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

    /// Moves the start of a lane's backlog to its first job below `end` that may start, and returns that.
    fn first_of_backlog(
        &mut self,
        id: LaneId,
        end: u64,
        steps: &mut usize,
        source: Source<'_>,
    ) -> Option<u64> {
        let (topic, mut passed, mut locked) = (source.topic, Passed::default(), BTreeMap::new());
        if self.lanes().get(id).from < topic.log_start_offset {
            self.recount(id, &mut 0, source);
        }
        let found = loop {
            if self.lanes().parts == 0 && self.lanes().backlog == 0 {
                self.sort(steps, source);
            }
            let (lanes, lane) = (self.lanes(), self.lanes().get(id));
            let (from, sorted_to) = (lane.from, lanes.sorted_to(self.next));
            if lane.backlog == 0 || from >= end || *steps == 0 {
                break None;
            }
            let (parts, Lane { name, ahead, .. }) = (lanes.parts, self.lanes_mut().edit(id));
            let Some(offset) = ahead.next(topic, parts, name, from..sorted_to) else {
                self.lanes_mut().shorten(id, u64::MAX, sorted_to);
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
                let count = |offsets| topic.count_in_lane(parts, &self.lanes().get(id).name, offsets);
                if self.has_plain_backlogs()
                    && let Some(behind) = passed.leap(topic, key, next..sorted_to, count, &mut 0)
                {
                    (jobs, next) = (jobs + count(next..behind), behind);
                }
            } else if is_job && !self.is_cancelled_ahead(offset) {
                self.lanes_mut().shorten(id, 0, offset);
                break Some(offset).filter(|offset| *offset < end);
            }
            *steps -= 1;
            self.lanes_mut().shorten(id, jobs, next);
        };
        for (key, offset) in locked {
            let key = Arc::from(key);
            self.note_passed(&key, offset);
            self.count_passed(&key, source);
        }
        found
    }

    /// Takes the job that [`Self::first_new`] has returned out of its lane.
    fn take_new(&mut self, id: LaneId, offset: u64) {
        let lanes = self.lanes_mut();
        let lane = lanes.edit(id);
        if lane.free_keys.remove(&offset) {
            return;
        }
        if lane.backlog == 0 || lane.from != offset {
            self.pass_record(offset, true);
        } else {
            lanes.shorten(id, 1, offset + 1);
        }
    }

    /// Goes on sorting after a delivery, where that has waited for it.
    pub(in crate::consumers) fn sort_after_start(
        &mut self,
        id: LaneId,
        steps: &mut usize,
        source: Source<'_>,
    ) {
        if self.lanes().parts == 0 || self.lanes().get(id).has_rest {
            self.sort(steps, source);
        }
    }

    /// Returns the jobs of a lane that could have their first deliveries, as far as a look for about `count` finds them.
    pub(super) fn new_jobs(
        &self,
        lane: &Lane,
        count: usize,
        source: Source<'_>,
    ) -> impl Iterator<Item = u64> {
        let (parts, sorted_to) = (self.lanes().parts, self.lanes().sorted_to(self.next));
        let next = move |from| source.topic.next_in_lane(parts, &lane.name, from..sorted_to);
        let backlog = std::iter::successors(next(lane.from), move |offset| next(offset + 1));
        let backlog = backlog.take(if lane.backlog > 0 {
            count.saturating_add(FORESEEN_RECORDS)
        } else {
            0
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

    /// Foresees what [`Self::next_in_lanes`] would choose. Where that is not exact, a request makes the next plan better.
    pub(in crate::consumers) fn foresee(
        &self,
        plan: &mut Plan,
        source: Source<'_>,
        now_ms: u64,
        wanted: Wanted,
        room: Room,
    ) {
        let lanes = self.lanes();
        let times = [
            self.by_due.first().map(|(due_ms, _)| *due_ms),
            lanes.turns.held_ms()[0],
        ];
        plan.must_apply = lanes.sorting.is_behind
            || lanes.sorting.awaits_worker
            || times.into_iter().flatten().any(|ms| ms <= now_ms);
        let count = usize::try_from(wanted.count.min(self.allowance(now_ms))).unwrap_or(usize::MAX);
        let takes_new = self.takes_new(room);
        let jobs_of = |id| {
            let lane = lanes.get(id);
            let new = self.new_jobs(lane, count, source);
            let most = lane.places().min(lane.window.left(now_ms, lane.settings.rate));
            let jobs = lane
                .due
                .iter()
                .copied()
                .chain(new.take(if takes_new { usize::MAX } else { 0 }));
            jobs.take(usize::try_from(most).unwrap_or(usize::MAX))
        };
        let mut turns: std::collections::VecDeque<_> =
            lanes.turns.ready(!takes_new).take(count).map(jobs_of).collect();
        let may_start = !turns.is_empty();
        while plan.offsets.len() < count
            && plan.bytes < wanted.max_bytes
            && let Some(mut jobs) = turns.pop_front()
        {
            if let Some((offset, size)) = jobs
                .next()
                .and_then(|job| Some((job, source.size_of(job, self.copy_of(job))?)))
            {
                plan.add(offset, size);
                turns.push_back(jobs);
            }
        }
        plan.must_apply |= may_start && plan.offsets.is_empty();
    }
}
