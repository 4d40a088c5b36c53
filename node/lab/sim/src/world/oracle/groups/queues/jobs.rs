//! The fate of each job of one group, as the log implies it.
//!
//! The log does not show everything: when a lost worker is given up, or which of two deletions in one entry came first. So a
//! job has a list of possible states, which usually has one item.

use std::collections::BTreeMap;

use wiber_protocol::{
    jobs::{
        DeferScope, JobCounts,
        JobState::{self, Cancelled, Dead, Done, Lost, Retrying, Running, Waiting},
    },
    lanes::lane_of,
    settings::{GroupChanges, GroupPolicy, Order},
    work_op::{Expiry, Letter, Parting, Receipt, Verdict, WorkAction, WorkOutcome},
};
use wiber_state::{Consumer, Grant, Holder, Key, State};

use super::{Records, Step, Stored, is_stored, lanes::Lanes};
use crate::{count::Count, topic_names::STUCK, world::World};

type States = &'static [JobState];
const OPEN: States = &[Waiting, Running, Retrying];
const GONE: States = &[Cancelled, Lost];

pub(super) struct Jobs {
    pub key: Key,
    /// The offset and the attempt of the current entry's deliveries.
    pub deliveries: Vec<(u64, u32)>,
    settings: GroupPolicy,
    /// Keys stay locked for a while after the order is turned off.
    has_had_order: bool,
    all: BTreeMap<u64, Job>,
    /// The number of records that were deleted in the entry that created the group, and so may have been its jobs.
    unsure: u64,
    /// The number of the last checked delivery.
    checked: u64,
    deferred_until_ms: u64,
    lanes: Lanes,
    /// The counts from each entry on that changed them. They begin with log format 4.
    counts: BTreeMap<u64, JobCounts>,
}

#[derive(Default)]
struct Job {
    /// Empty if it has ended before the counts began.
    states: States,
    key: Option<String>,
    priority: i8,
    max_deliveries: Option<u64>,
    /// Whether the current entry has stored it. A group sorts it into its lane at the end of that entry.
    is_new: bool,
    attempts: u64,
    /// Whether the last attempt may have reached no worker, so that it does not count.
    may_be_unsent: bool,
    due_ms: u64,
    /// The number of the last delivery.
    receipt: u64,
    /// When it was acknowledged, if it is the job of a queue in log format 5 or later.
    done_ms: Option<u64>,
    hold: Option<Hold>,
    /// The offset of the latest dead letter. After a redrive, it stands in for the record.
    letter: Option<u64>,
    /// How the job ends without an acknowledgement, because its record is deleted, and whether the group may notice that late.
    fate: Option<(States, bool)>,
}

/// A delivery without an answer.
#[derive(Clone, Copy)]
struct Hold {
    token: u64,
    since_ms: u64,
    /// Whether the holder has had the job for a whole timeout. Before log format 5, any of its jobs counts.
    is_overdue: bool,
    /// Whether the group has had its order since the delivery.
    is_in_order: bool,
}

impl Job {
    fn is_open(&self) -> bool {
        self.states.first().is_some_and(|state| *state < Dead)
    }

    fn max_attempts(&self, settings: &GroupPolicy) -> u64 {
        self.max_deliveries.unwrap_or(settings.max_deliveries)
    }

    fn end(&mut self, states: States) {
        (self.states, self.fate) = (states, None);
    }

    /// Ends a delivery without the worker's answer.
    fn release(&mut self, is_unsent: bool) {
        (self.hold, self.may_be_unsent) = (None, is_unsent);
        if self.is_open() {
            self.states = if is_unsent { OPEN } else { &[Running, Retrying] };
        }
    }
}

impl Jobs {
    pub(super) fn new<'a>(
        step: Step<'_>,
        key: Key,
        settings: GroupPolicy,
        records: impl Iterator<Item = (&'a u64, &'a Stored)>,
    ) -> Self {
        let mut jobs = Self {
            key,
            deliveries: Vec::new(),
            settings,
            has_had_order: false,
            all: BTreeMap::new(),
            unsure: 0,
            checked: 0,
            deferred_until_ms: 0,
            lanes: Lanes::default(),
            counts: BTreeMap::new(),
        };
        for (offset, record) in records {
            if is_stored(step.state, &jobs.key.topic, *offset) {
                jobs.add(*offset, record);
            } else {
                jobs.unsure += 1;
                jobs.all.entry(*offset).or_default().states = GONE;
            }
        }
        jobs
    }

    pub(super) fn begin(&mut self, state: &State) {
        for job in self.all.values_mut() {
            job.is_new = false;
        }
        let (now_ms, spares_neighbours) = (state.clock_ms, state.log_format() >= 5);
        let holds: Vec<_> = self.all.values().filter_map(|job| job.hold).collect();
        let overdue = holds
            .iter()
            .filter(|hold| hold.since_ms + self.settings.ack_timeout_ms <= now_ms);
        for hold in self.all.values_mut().filter_map(|job| job.hold.as_mut()) {
            let is_cause = |other: &Hold| {
                other.token == hold.token && (other.since_ms == hold.since_ms || !spares_neighbours)
            };
            hold.is_overdue = overdue.clone().any(is_cause);
        }
    }

    pub(super) fn add(&mut self, offset: u64, record: &Stored) {
        let job = self.all.entry(offset).or_default();
        (job.states, job.key, job.is_new) = (&[Waiting], record.key.clone(), true);
        if self.key.is_queue() {
            (job.priority, job.max_deliveries) = (record.priority, record.max_deliveries);
        }
    }

    fn fail(&self, world: &World, offset: u64, fault: &str) {
        let (Key { topic, name, .. }, states) = (&self.key, self.all.get(&offset).map(|job| job.states));
        world.fail(format!(
            "offset {offset} of {topic}, which is {states:?} in {name}, {fault}"
        ));
    }

    /// Notes a request with the `outcome` of the reference.
    pub(super) fn apply(
        &mut self,
        step: Step<'_>,
        action: &WorkAction,
        outcome: WorkOutcome,
        records: &Records,
    ) {
        let (least, most) = match (action, outcome) {
            (WorkAction::Run { offsets, resumes }, _) => self.run(step.world, offsets, *resumes, records),
            (WorkAction::Cancel { offsets }, _) => self.cancel(step.world, offsets, records),
            (
                WorkAction::Settle {
                    redrives, letters, ..
                },
                _,
            ) => self.settle(*redrives, letters),
            _ => return self.note(step, action, outcome, records),
        };
        if !matches!(outcome, WorkOutcome::Done(count) if (least..=most).contains(&count)) {
            let key = &self.key;
            step.world.fail(format!(
                "{action:?} concerns {least} to {most} jobs of {key:?}, but has the result {outcome:?}"
            ));
        }
    }

    /// Notes a request whose outcome is no number of jobs.
    fn note(&mut self, step: Step<'_>, action: &WorkAction, outcome: WorkOutcome, records: &Records) {
        match (action, outcome) {
            (WorkAction::Define { changes, .. }, _) => {
                self.configure(step.world, changes);
                if self.settings.paused {
                    step.world.count(Count::GroupPaused);
                }
            }
            (WorkAction::Declare(changes), _) => self.configure(step.world, &changes.group),
            (WorkAction::SetLane { lane, changes }, _) => {
                step.world.count(Count::LaneSet);
                self.lanes.set_lane(lane, changes);
            }
            (WorkAction::Pull { token, .. }, WorkOutcome::Done(1..)) => {
                if let Some(group) = step.state.consumers.get(&self.key) {
                    self.deliver(step, group, group.holder(*token).into_iter(), records);
                }
            }
            (WorkAction::Leave { token, parting }, _) => {
                for job in self
                    .all
                    .values_mut()
                    .filter(|job| job.hold.is_some_and(|hold| hold.token == *token))
                {
                    match *parting {
                        Parting::Left { sent } | Parting::Dismissed { sent } => {
                            job.release(job.receipt > sent);
                        }
                        Parting::Detached { sent } if job.receipt <= sent => {}
                        Parting::Detached { .. } | Parting::Excused => job.release(true),
                    }
                }
            }
            (WorkAction::Answer { receipt, verdict }, WorkOutcome::Done(_)) => {
                self.answer(step, *receipt, verdict);
            }
            (WorkAction::Answer { receipt, verdict }, WorkOutcome::Expired(Expiry::Cancelled)) => {
                match self.all.get_mut(&receipt.offset) {
                    Some(job) if job.states.contains(&Cancelled) => {
                        step.world.count(Count::WorkerToldCancelled);
                        job.hold = job
                            .hold
                            .filter(|_| *verdict == Verdict::Extend || job.receipt != receipt.delivery);
                    }
                    _ => self.fail(step.world, receipt.offset, "is reported as cancelled"),
                }
            }
            _ => {}
        }
    }

    fn configure(&mut self, world: &World, changes: &GroupChanges) {
        let new = self.settings.clone().with(&changes.values());
        if new.lanes != self.settings.lanes && self.all.values().any(|job| job.states == [Waiting]) {
            world.count(Count::LanesChanged);
        }
        self.has_had_order |= new.order == Order::Key;
        if new.order == Order::None {
            self.all
                .values_mut()
                .filter_map(|job| job.hold.as_mut())
                .for_each(|hold| hold.is_in_order = false);
        }
        self.lanes.follow_settings(&self.settings, &new);
        self.settings = new;
    }

    fn answer(&mut self, step: Step<'_>, Receipt { offset, delivery, .. }: Receipt, verdict: &Verdict) {
        let Some(job) = self
            .all
            .get_mut(&offset)
            .filter(|job| job.is_open() && job.receipt == delivery)
        else {
            return self.fail(step.world, offset, "takes an expired receipt");
        };
        let now_ms = step.state.clock_ms;
        match verdict {
            Verdict::Extend => return,
            Verdict::Unsent => return job.release(true),
            Verdict::Ack => {
                job.end(&[Done]);
                job.done_ms = (self.key.is_queue() && step.state.log_format() >= 5).then_some(now_ms);
            }
            Verdict::Nack { delay_ms, .. } => job.due_ms = now_ms + delay_ms.unwrap_or(0),
            Verdict::Reject { .. } => {
                (job.attempts, job.may_be_unsent) = (job.max_attempts(&self.settings), false);
            }
            Verdict::Defer { delay_ms, scope } => {
                (job.attempts, job.due_ms, job.receipt) = (job.attempts - 1, now_ms + delay_ms, 0);
                if *scope == DeferScope::Lane && self.settings.lanes > 0 {
                    self.lanes
                        .defer(lane_of(job.key.as_deref(), self.settings.lanes), job.due_ms);
                    step.world.count(Count::LaneDeferred);
                } else if *scope != DeferScope::Job {
                    self.deferred_until_ms = self.deferred_until_ms.max(job.due_ms);
                    step.world.count(Count::GroupDeferred);
                } else {
                    step.world.count(Count::JobDeferred);
                }
            }
        }
        job.hold = None;
        if job.is_open() {
            job.states = &[Retrying];
        }
    }

    /// Like [`Self::cancel`] and [`Self::settle`], returns the least and the most jobs that the request concerns.
    fn run(&mut self, world: &World, offsets: &[u64], resumes: bool, records: &Records) -> (u64, u64) {
        if resumes {
            self.deferred_until_ms = 0;
            self.lanes.end_deferrals();
        }
        let (mut least, mut most) = (0, 0);
        for (offset, job) in self
            .all
            .iter_mut()
            .filter(|(offset, job)| offsets.contains(offset) && job.is_open())
        {
            job.due_ms = 0;
            if job.states == [Retrying] && !records.may_lack(*offset) {
                world.count(Count::JobRun);
                least += 1;
            }
            most += u64::from(job.states != [Waiting]);
        }
        (least, most)
    }

    fn cancel(&mut self, world: &World, offsets: &[u64], records: &Records) -> (u64, u64) {
        let (mut least, mut most) = (0, 0);
        for (offset, job) in self
            .all
            .iter_mut()
            .filter(|(offset, job)| offsets.contains(offset) && job.is_open())
        {
            world.count(Count::JobCancelled);
            let is_sure = if job.letter.is_some() {
                job.fate.is_none()
            } else {
                !records.may_lack(*offset)
            };
            (least, most) = (least + u64::from(is_sure), most + 1);
            job.end(if is_sure { &[Cancelled] } else { GONE });
        }
        (least, most)
    }

    fn settle(&mut self, redrives: bool, letters: &[Letter]) -> (u64, u64) {
        let mut count = 0;
        for Letter { dead_offset, offset } in letters {
            if let Some(job) = self
                .all
                .get_mut(offset)
                .filter(|job| job.states == [Dead] && job.letter == Some(*dead_offset))
            {
                (job.attempts, job.may_be_unsent, job.due_ms, job.receipt) = (0, false, 0, 0);
                job.states = if redrives { &[Waiting] } else { &[Cancelled] };
                count += 1;
            }
        }
        (count, count)
    }

    /// Notes that a purge cancels the redriven jobs that it selects.
    pub(super) fn purge_redriven(&mut self, before: u64, key: Option<&str>) {
        for (_, job) in self.all.range_mut(..before) {
            if job.is_open() && job.letter.is_some() && (key.is_none() || job.key.as_deref() == key) {
                job.fate = Some((&[Cancelled], false));
            }
        }
    }

    /// Notes the dead letter of the job at `offset`.
    pub(super) fn bury(&mut self, world: &World, offset: u64, letter: u64) {
        match self.all.get_mut(&offset) {
            Some(job) if job.is_open() && job.attempts >= job.max_attempts(&self.settings) => {
                (job.letter, job.hold) = (Some(letter), None);
                job.end(&[Dead]);
            }
            _ => self.fail(world, offset, "gets a dead letter before its last attempt"),
        }
    }

    /// Checks the new deliveries to `holders`.
    fn deliver<'a>(
        &mut self,
        step: Step<'_>,
        group: &'a Consumer,
        holders: impl Iterator<Item = &'a Holder>,
        records: &Records,
    ) {
        let (now_ms, checked) = (step.state.clock_ms, self.checked);
        let grants =
            holders.flat_map(|holder| group.handouts(holder, checked).map(move |grant| (holder, grant)));
        let mut grants: Vec<_> = grants.collect();
        grants.sort_by_key(|(_, grant)| grant.sequence);
        let waits = |offset| self.all[&offset].states == [Waiting] && !records.may_lack(offset);
        self.lanes.keep_waiting(waits);
        for (
            holder,
            Grant {
                offset,
                attempt,
                sequence,
            },
        ) in grants
        {
            self.lanes.note_unseen(sequence - self.checked - 1, now_ms);
            if let Some(fault) = self.refusal(offset, attempt, now_ms, records) {
                return self.fail(
                    step.world,
                    offset,
                    &format!("is delivered with attempt {attempt}, although {fault}"),
                );
            }
            let job = self.all.entry(offset).or_default();
            (job.states, job.attempts, job.receipt) = (&[Running], attempt, sequence);
            (job.may_be_unsent, job.due_ms) = (false, 0);
            job.hold = Some(Hold {
                token: holder.token,
                since_ms: now_ms,
                is_overdue: false,
                is_in_order: self.settings.order == Order::Key,
            });
            // A job that has crashed two workers goes out of turn, and a silent member gets no redelivery.
            let in_turn = attempt < 3 && !holder.is_silent();
            if let Some(other) = self
                .lanes
                .note_start(&self.settings, job.key.as_deref(), now_ms, in_turn)
            {
                self.fail(
                    step.world,
                    other,
                    &format!("waits for more than a round, at the delivery of offset {offset}"),
                );
            }
            if in_turn && sequence == self.checked + 1 {
                self.check_priority(step.world, offset, records);
            }
            self.checked = sequence;
            self.deliveries
                .push((offset, u32::try_from(attempt).unwrap_or(u32::MAX)));
        }
    }

    /// Checks that the job at `offset` has not started before a higher one of its lane. Retrying jobs do not count as
    /// overtaken, because the account does not know their backoff.
    fn check_priority(&self, world: &World, offset: u64, records: &Records) {
        let (job, parts) = (&self.all[&offset], self.settings.lanes);
        let may_be_locked = |job: &Job| self.has_had_order && job.key.is_some();
        if self.settings.order == Order::Key || may_be_locked(job) {
            return;
        }
        let rivals = self.all.iter().filter(|(at, other)| {
            other.states == [Waiting]
                && other.fate.is_none()
                && !(other.is_new || may_be_locked(other) || records.may_lack(**at))
                && lane_of(other.key.as_deref(), parts) == lane_of(job.key.as_deref(), parts)
        });
        for (&at, other) in rivals {
            if other.priority > job.priority {
                return self.fail(
                    world,
                    at,
                    &format!("has a higher priority than offset {offset}, which starts first"),
                );
            }
            if other.priority < job.priority && at < offset {
                world.count(Count::UrgentJobFirst);
            }
        }
    }

    /// Returns why a job must not be delivered.
    fn refusal(&self, offset: u64, attempt: u64, now_ms: u64, records: &Records) -> Option<&'static str> {
        let Some(job) = self.all.get(&offset).filter(|job| job.is_open()) else {
            return Some("it has ended");
        };
        let is_overtaken = |(earlier, other): (&u64, &Job)| {
            other.key == job.key && other.is_open() && other.letter.is_none() && !records.may_lack(*earlier)
        };
        let has_order = self.settings.order == Order::Key && job.key.is_some();
        let attempts = job.attempts + u64::from(!job.may_be_unsent)..=job.attempts + 1;
        let faults = [
            (self.settings.paused, "the group is paused"),
            (now_ms < self.deferred_until_ms, "the group is deferred"),
            (now_ms < job.due_ms, "it is not due"),
            (job.hold.is_some_and(|hold| !hold.is_overdue), "a worker has it"),
            (
                job.letter.is_none() && !records.live.contains_key(&offset),
                "it is deleted",
            ),
            (job.letter.is_some() && job.fate.is_some(), "it is purged"),
            (!attempts.contains(&attempt), "another attempt is next"),
            (
                attempt > job.max_attempts(&self.settings),
                "it has no attempts left",
            ),
            (
                has_order && self.all.range(..offset).any(is_overtaken),
                "it overtakes a job of its key",
            ),
        ];
        faults
            .into_iter()
            .find_map(|(is_so, fault)| is_so.then_some(fault))
            .or_else(|| {
                let running = self
                    .all
                    .values()
                    .filter(|job| job.hold.is_some_and(|hold| !hold.is_overdue));
                let running = running.map(|job| job.key.as_deref()).collect();
                self.lanes
                    .obstacle(&self.settings, job.key.as_deref(), &running, now_ms, false)
            })
    }

    /// Checks that no member idles beside a job that may start, and notes the lanes that wait with nothing running.
    fn check_lanes(&mut self, Step { world, state }: Step<'_>, group: &Consumer, records: &Records) {
        let (settings, now_ms) = (&self.settings, state.clock_ms);
        self.lanes
            .note_unseen(group.progress.delivered.0 - self.checked, now_ms);
        self.checked = group.progress.delivered.0;
        let pending: Vec<_> = group
            .open_records()
            .map(|(offset, _)| &self.all[&offset])
            .collect();
        let running = pending
            .iter()
            .filter(|job| job.states != [Waiting] && job.states != [Retrying]);
        let running: Vec<_> = running.map(|job| job.key.as_deref()).collect();
        let is_locked = |key: &str| {
            self.has_had_order
                && (pending.iter().any(|job| job.key.as_deref() == Some(key))
                    || group.parked().any(|(_, parked)| parked == key))
        };
        let waiting = self.all.iter().filter(|(offset, job)| {
            job.states == [Waiting]
                && job.letter.is_none()
                && !records.may_lack(**offset)
                && !job.key.as_deref().is_some_and(is_locked)
        });
        let is_at_rest = state.consumers.wake_ms().is_none_or(|wake_ms| wake_ms > now_ms);
        // Log format 4 must keep a released fault: under a limit without lanes, a deleted job can hold up the next ones.
        let follows_deleted = |(first, _): (&u64, &Job)| *first > 1 && records.may_lack(first - 1);
        let is_stuck_as_released = state.log_format() == 4
            && settings.lanes == 0
            && (settings.max_running.is_some() || settings.rate.is_some())
            && waiting.clone().next().is_some_and(follows_deleted);
        let is_halted = !is_at_rest
            || is_stuck_as_released
            || group.has_isolated()
            || settings.paused
            || now_ms < self.deferred_until_ms
            || self.has_unknown_lane(group);
        let is_free = group
            .members()
            .any(|member| member.has_room() && !member.is_silent());
        let (mut starving, mut of_lanes) = (BTreeMap::new(), settings.clone());
        (of_lanes.max_running, of_lanes.rate) = (None, None);
        for (offset, job) in waiting.filter(|_| !is_halted) {
            let (key, lane) = (job.key.as_deref(), lane_of(job.key.as_deref(), settings.lanes));
            match self.lanes.obstacle(settings, key, &running, now_ms, true) {
                None if is_free => return self.fail(world, *offset, "may start, and a member is free"),
                Some(_) if is_free => world.count(Count::JobHeldByLimit),
                _ => {}
            }
            if settings.lanes > 0
                && running.iter().all(|key| lane_of(*key, settings.lanes) != lane)
                && self
                    .lanes
                    .obstacle(&of_lanes, key, &running, now_ms, true)
                    .is_none()
            {
                world.count(Count::LaneAwaitsTurn);
                starving.insert(*offset, lane);
            }
        }
        self.lanes.note_starving(&starving);
    }

    /// Returns whether a pending job has lost its record, so that a change of the lanes cannot know its key.
    fn has_unknown_lane(&self, group: &Consumer) -> bool {
        self.settings.lanes > 0
            && group
                .open_records()
                .any(|(offset, _)| self.all[&offset].fate.is_some() || !self.all[&offset].is_open())
    }

    /// Gives a fate to the jobs whose records the entry has purged or `lost`. A group follows the cluster's retention with a
    /// later entry, and before log format 4 only when the job is due.
    pub(super) fn follow_deletions(&mut self, step: Step<'_>, records: &Records, lost: &[u64], is_cut: bool) {
        let is_late = is_cut || self.counts.is_empty();
        let fate: States = match (records.purged.is_empty(), records.at_risk.is_empty()) {
            (true, _) if !is_late => &[Lost],
            (false, true) if !is_late => &[Cancelled],
            _ => GONE,
        };
        for offset in records.purged.iter().chain(lost) {
            if let Some(job) = self
                .all
                .get_mut(offset)
                .filter(|job| job.is_open() && job.letter.is_none())
            {
                job.fate = Some((fate, is_late));
                step.world.count(match fate {
                    _ if job.hold.is_some() => Count::RunningJobDeleted,
                    [Cancelled] => Count::JobPurged,
                    _ => Count::JobLost,
                });
            }
        }
    }

    /// Checks the group after an entry. `keeps_letters` says whether its topic has `retention: done`.
    pub(super) fn audit(&mut self, step: Step<'_>, records: &Records, keeps_letters: bool) {
        let Some(group) = step.state.consumers.get(&self.key) else {
            return step.world.fail(format!("{:?} has vanished", self.key));
        };
        self.deliver(step, group, group.members(), records);
        let (pending, dead): (BTreeMap<_, _>, _) = (group.open_records().collect(), self.key.dead_topic());
        let (mut faults, mut running) = (Vec::new(), Vec::new());
        for (&offset, job) in &mut self.all {
            match job.hold {
                Some(hold) if group.held_by(hold.token, offset) == Some(job.receipt) => {
                    // Jobs that began before the order may go on side by side.
                    let is_rival = |(key, is_in_order): &(Option<String>, bool)| {
                        *key == job.key && (*is_in_order || hold.is_in_order)
                    };
                    if job.key.is_some() && running.iter().any(is_rival) {
                        faults.push((offset, "runs beside a job of its key"));
                    }
                    running.push((job.key.clone(), hold.is_in_order));
                }
                Some(hold) if hold.is_overdue => job.release(false),
                Some(_) => faults.push((offset, "is taken from its worker")),
                None => {}
            }
            if let Some((fate, is_late)) = job.fate
                && !(pending.contains_key(&offset) && (is_late || job.states.contains(&Running)))
            {
                job.end(fate);
            }
            if let Some(letter) = job.letter
                && (job.is_open() || job.states == [Dead])
                && !is_stored(step.state, &dead, letter)
            {
                faults
                    .extend((keeps_letters || job.is_open()).then_some((offset, "has lost its dead letter")));
                job.end(&[Lost]);
            }
        }
        if let Some((offset, fault)) = faults.first() {
            self.fail(step.world, *offset, fault);
        }
        self.queue_retries();
        if step.state.log_format() >= 4 {
            self.check_counts(step, group);
            self.check_lanes(step, group, records);
        } else {
            let ended = self
                .all
                .values_mut()
                .filter(|job| !job.is_open() && job.states != [Dead]);
            ended.for_each(|job| job.states = &[]);
        }
    }

    /// When the order is turned on, a retrying job may come to wait for its key: behind an older job, or behind a running one.
    fn queue_retries(&mut self) {
        let is_behind = |offset: u64, key: &Option<String>| {
            let mut others = self
                .all
                .iter()
                .filter(|(at, other)| **at != offset && other.key == *key);
            others.any(|(at, other)| {
                other.hold.is_some() || (*at < offset && (other.is_open() || other.states == [Dead]))
            })
        };
        let retrying = self
            .all
            .iter()
            .filter(|(_, job)| self.has_had_order && job.key.is_some() && job.states.contains(&Retrying));
        let queued: Vec<_> = retrying
            .filter(|(offset, job)| is_behind(**offset, &job.key))
            .map(|(offset, _)| *offset)
            .collect();
        for offset in queued {
            let job = self.all.entry(offset).or_default();
            job.states = if job.states.contains(&Running) {
                OPEN
            } else {
                &[Waiting, Retrying]
            };
        }
    }

    fn check_counts(&mut self, Step { world, state }: Step<'_>, group: &Consumer) {
        let (key, counts) = (
            &self.key,
            group.counts(&self.key, &state.topics, state.clock_ms, None),
        );
        let (mut bounds, mut all) = ([(0, 0); 7], 0);
        for Job { states, .. } in self.all.values() {
            all += u64::from(!states.is_empty());
            for state in *states {
                let (least, most) = &mut bounds[*state as usize];
                (*least, *most) = (*least + u64::from(states.len() == 1), *most + 1);
            }
        }
        world.count(Count::StatesAddUp);
        let sum: u64 = counts.by_state().map(|(_, count)| count).sum();
        let fits =
            |((_, count), (least, most)): ((JobState, u64), (u64, u64))| (least..=most).contains(&count);
        if !(sum..=sum + self.unsure).contains(&all) || !counts.by_state().zip(bounds).all(fits) {
            world.fail(format!(
                "{key:?} counts {counts:?}, but by the log it has {all} jobs, in these ranges: {bounds:?}"
            ));
        }
        if self.counts.values().next_back() == Some(&counts) {
            return;
        }
        self.counts.insert(state.applied.map_or(0, |at| at.index), counts);
        let mut listed = Vec::new();
        group.list_jobs(
            key,
            &state.topics,
            state.clock_ms,
            (None, 1..=u64::MAX - 1, usize::MAX),
            &mut listed,
        );
        let listed: BTreeMap<_, _> = listed.iter().map(|job| (job.offset, job.state)).collect();
        // Jobs that have ended are listed only as far as the group remembers them.
        let is_right = |(offset, job): &(&u64, &Job)| match listed.get(offset) {
            Some(state) if *state <= Dead || job.is_open() => job.states.contains(state),
            _ => !job.is_open(),
        };
        if let Some((offset, _)) = self.all.iter().find(|job| !is_right(job)) {
            self.fail(world, *offset, &format!("is listed as {:?}", listed.get(offset)));
        }
    }

    /// Returns whether the group had these counts after the entry `since` or a later one. A node's clock may be ahead of
    /// the log, and then counts running jobs as retrying.
    pub(super) fn had(&self, told: JobCounts, since: u64) -> bool {
        let merged = |counts: JobCounts| JobCounts {
            running: 0,
            retrying: counts.running + counts.retrying,
            ..counts
        };
        let mut all = self
            .counts
            .range(..=since)
            .next_back()
            .into_iter()
            .chain(self.counts.range(since..));
        all.any(|(_, counts)| merged(*counts) == merged(told))
    }

    /// Returns whether the job at `offset` has ended, or `None` if the group began behind it.
    pub(super) fn has_ended(&self, offset: u64) -> Option<bool> {
        self.all.get(&offset).map(|job| !job.is_open())
    }

    /// Returns the time from which `keep_done` counts, if that is not the record's arrival. A dead job had an earlier end.
    pub(super) fn done_ms(&self, offset: u64) -> Option<u64> {
        self.all.get(&offset).filter(|job| job.letter.is_none())?.done_ms
    }

    pub(super) fn needs(&self, offset: u64) -> bool {
        self.all
            .get(&offset)
            .is_some_and(|job| job.is_open() && job.letter.is_none())
    }

    pub(super) fn needs_letter(&self, letter: u64) -> bool {
        self.all
            .values()
            .any(|job| job.letter == Some(letter) && (job.is_open() || job.states == [Dead]))
    }

    /// Returns the offsets of the jobs that have not ended or are dead, and are not meant to be stuck.
    pub(super) fn open_jobs(&self) -> impl Iterator<Item = u64> {
        let all = self
            .all
            .iter()
            .filter(|(_, job)| job.key.as_deref() != Some(STUCK));
        all.filter(|(_, job)| job.is_open() || job.states == [Dead])
            .map(|(offset, _)| *offset)
    }

    pub(super) fn open_job(&self) -> Option<String> {
        let offset = self.open_jobs().next()?;
        Some(format!(
            "offset {offset} stays {:?} in {:?}",
            self.all[&offset].states, self.key
        ))
    }
}
