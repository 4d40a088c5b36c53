//! Models the state of each job of one group, based on the log.
//!
//! The log does not show everything. For example, it does not show when the group gives up on a lost worker, or the
//! order of two deletions within one entry. So the model keeps a list of possible states for each job. The list usually
//! has one item.

mod audit;
mod deliveries;
mod requests;

use std::collections::BTreeMap;

use wiber_protocol::{
    jobs::{
        JobCounts,
        JobState::{self, Cancelled, Dead, Lost, Retrying, Running, Waiting},
    },
    settings::GroupPolicy,
};
use wiber_state::{Key, State};

use super::{CheckedEntry, Stored, is_stored, lanes::Lanes};
use crate::{topic_names::STUCK_JOB_KEY, world::World};

type States = &'static [JobState];
const OPEN_STATES: States = &[Waiting, Running, Retrying];
const GONE_STATES: States = &[Cancelled, Lost];

pub(super) struct Jobs {
    pub key: Key,
    /// The offset and the attempt number of each delivery in the current entry.
    pub deliveries: Vec<(u64, u32)>,
    settings: GroupPolicy,
    /// Whether the group has ever delivered jobs in order by key. Keys stay locked for a while even after that setting
    /// is turned off.
    has_had_order: bool,
    all: BTreeMap<u64, Job>,
    /// The number of records that were deleted by the same entry that created the group. The oracle cannot tell whether
    /// the group counts them as its jobs.
    unsure: u64,
    /// The number of the last checked delivery.
    checked: u64,
    deferred_until_ms: u64,
    lanes: Lanes,
    /// The counts after each entry that changed them, by log index.
    counts: BTreeMap<u64, JobCounts>,
}

#[derive(Default)]
struct Job {
    /// The job's possible states. Empty if the job ended before counting began.
    states: States,
    key: Option<String>,
    priority: i8,
    max_deliveries: Option<u64>,
    /// Whether the job was stored by the log entry that is being applied. If so, it gets its lane only at the end of
    /// that entry.
    is_new: bool,
    has_started: bool,
    attempts: u64,
    /// True if the last attempt possibly never reached a worker. In that case, the attempt does not count.
    may_be_unsent: bool,
    due_ms: u64,
    /// The number of the last delivery.
    receipt: u64,
    /// When the job was acknowledged. Set only for the job of a queue.
    done_ms: Option<u64>,
    hold: Option<UnansweredDelivery>,
    /// The offset of the job's latest dead letter. If the dead job is run again, the dead letter takes the place of its
    /// original record.
    letter: Option<u64>,
    /// Set once the job's stored message is deleted: `(the states in which the job can now end without an
    /// acknowledgement, whether the group is allowed to notice the deletion late)`.
    fate: Option<(States, bool)>,
}

/// A delivery without an answer.
#[derive(Clone, Copy)]
struct UnansweredDelivery {
    token: u64,
    since_ms: u64,
    /// Whether the worker has had the job for a whole timeout.
    is_overdue: bool,
    /// Whether the group has had order by key ever since the delivery.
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

    /// Ends a delivery that the worker has not answered. `is_unsent` is true if the delivery possibly never reached the
    /// worker.
    fn release(&mut self, is_unsent: bool) {
        (self.hold, self.may_be_unsent) = (None, is_unsent);
        if self.is_open() {
            self.states = if is_unsent {
                OPEN_STATES
            } else {
                &[Running, Retrying]
            };
        }
    }
}

impl Jobs {
    pub(super) fn new<'a>(
        step: CheckedEntry<'_>,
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
                jobs.all.entry(*offset).or_default().states = GONE_STATES;
            }
        }
        jobs
    }

    pub(super) fn begin_entry(&mut self, state: &State) {
        for job in self.all.values_mut() {
            job.is_new = false;
        }
        let now_ms = state.clock_ms;
        let holds: Vec<_> = self.all.values().filter_map(|job| job.hold).collect();
        let overdue = holds
            .iter()
            .filter(|hold| hold.since_ms + self.settings.ack_timeout_ms <= now_ms);
        for hold in self.all.values_mut().filter_map(|job| job.hold.as_mut()) {
            let is_cause =
                |other: &UnansweredDelivery| other.token == hold.token && other.since_ms == hold.since_ms;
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

    /// Returns whether `told` matches the group's job counts at the log entry `since`, or at any later entry.
    ///
    /// Running and retrying jobs are counted together, because a node whose clock is ahead of the log can report a
    /// running job as retrying.
    pub(super) fn had_counts(&self, told: JobCounts, since: u64) -> bool {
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

    /// Returns whether the job at `offset` has ended, or `None` if the group began at a later offset.
    pub(super) fn has_ended(&self, offset: u64) -> Option<bool> {
        self.all.get(&offset).map(|job| !job.is_open())
    }

    /// Returns when the job was acknowledged, if its `keep_done` period starts at that time.
    ///
    /// Returns `None` if the period starts at the record's arrival instead, for example for a job that was once dead.
    pub(super) fn done_ms(&self, offset: u64) -> Option<u64> {
        self.all.get(&offset).filter(|job| job.letter.is_none())?.done_ms
    }

    pub(super) fn needs_record(&self, offset: u64) -> bool {
        self.all
            .get(&offset)
            .is_some_and(|job| job.is_open() && job.letter.is_none())
    }

    pub(super) fn needs_letter(&self, letter: u64) -> bool {
        self.all
            .values()
            .any(|job| job.letter == Some(letter) && (job.is_open() || job.states == [Dead]))
    }

    /// Returns the offsets of the jobs that are unfinished or dead. Omits the jobs that are stuck on purpose.
    pub(super) fn open_jobs(&self) -> impl Iterator<Item = u64> {
        let all = self
            .all
            .iter()
            .filter(|(_, job)| job.key.as_deref() != Some(STUCK_JOB_KEY));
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
