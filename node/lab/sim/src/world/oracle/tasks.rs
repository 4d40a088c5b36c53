//! An independent model (the *account*) of the *tasks*, which are jobs that clients refer to by id. This file checks
//! their unique names, and [`answers`] checks what clients are told about them.
//!
//! The model is built from the requests in the log, and from the reference state's lists of delayed and queued jobs. It
//! never reads a job's status from the job's stored details, because those are under test. A job may leave the queue
//! only for a reason that the log shows.

mod answers;
mod figures;
mod programs;

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    job::{JobFilter, JobRef, JobStatus, Steering},
    job_op::{HEADER_KILL, JobOp, JobOutcome, Unique, serial_at},
    jobs::{JobState, QUEUE_GROUP},
    record::Record,
    rpc::PublishOutcome,
    topic_op::TopicAction,
    upkeep::Upkeep,
    work_op::{Verdict, WorkOutcome},
};
use wiber_state::{Change, HEADER_PURGE_JOBS, Key, State};

pub(crate) use self::answers::{RequestKind, SeenAttempt};
use crate::{count::Count, topic_names::TASKS, world::World};

#[derive(Default)]
pub(super) struct Tasks {
    /// In the order of the log.
    jobs: Vec<Job>,
    /// The position in `jobs` for each id, including the ids of duplicates.
    ids: BTreeMap<String, usize>,
    /// The record ids of the purges and deletions applied so far.
    changes: BTreeSet<String>,
    /// The index of the last applied entry.
    index: u64,
    clients: answers::Reports,
    programs: programs::Programs,
    figures: figures::Figures,
}

#[derive(Debug, Default)]
struct Job {
    id: String,
    /// The ids of its duplicates.
    aliases: Vec<String>,
    serial: Option<u64>,
    offset: Option<u64>,
    unique: Option<Unique>,
    /// The history of how the job ended, by the index of the log entry that changed it. `None` means that the job has
    /// not ended.
    ends: BTreeMap<u64, Option<JobStatus>>,
    /// Maps each delivery to the log index of its first accepted answer.
    answers: BTreeMap<u64, u64>,
    successor: Option<String>,
    has_started: bool,
    /// Whether a purge has affected the job before it ended.
    is_purged: bool,
    /// The log index of an unfinished purge that must cancel the job, even if it runs or is delayed.
    called_off_at: Option<u64>,
    /// Whether its details can be deleted while it still runs, by an erasure.
    may_lose_card_early: bool,
    /// From this log index on, the cluster may delete the details of the ended job.
    kept_until: Option<u64>,
    /// The index of the log entry that deleted the job's queue.
    deleted_at: Option<u64>,
}

impl Job {
    fn end(&self) -> Option<JobStatus> {
        *self.ends.values().next_back()?
    }

    fn name(&self) -> Option<&str> {
        Some(&self.unique.as_ref()?.name)
    }

    fn stored_index(&self) -> u64 {
        self.ends.keys().next().copied().unwrap_or(0)
    }

    /// Checks that a purge has cancelled the job by the time it is finished. The purge is free to choose the entry.
    fn follow_purge(&mut self, state: &State, index: u64, waits: bool, runs: bool) -> Result<(), String> {
        let Some(purge) = self.called_off_at else {
            return Ok(());
        };
        let view = self.serial.and_then(|serial| state.job_at(TASKS, serial, 0));
        if runs && self.end().is_none() && view.is_none_or(|view| view.details.state == JobStatus::Cancelled)
        {
            self.ends.insert(index, Some(JobStatus::Cancelled));
        }
        if self.end().is_some() || !waits && !runs {
            self.called_off_at = None;
        } else if state.finished_sweep_count(TASKS, purge).is_some() {
            return Err(format!("this job outlives a purge: {self:?}"));
        }
        Ok(())
    }
}

/// Returns whether a record is in one of the simulated tasks' topics: the queue, its dead letters, or the results topic
/// that older clients read.
pub(super) fn is_task_record(record: &Record) -> bool {
    record.topic.split('.').any(|part| part == TASKS)
}

/// Compares the job details of a node that has applied the same entries as the reference.
pub(super) fn compare(world: &World, who: &str, state: &State, reference: &State) {
    let [found, expected] = [state, reference].map(|state| {
        let (views, _) = state.search_jobs(TASKS, &JobFilter::default(), ([u64::MAX; 3], 32), state.clock_ms);
        let records = views
            .into_iter()
            .map(|(view, _)| (view.details, view.result, view.errors));
        let records: Vec<_> = records.collect();
        let date_ms = records
            .first()
            .and_then(|(newest, ..)| newest.enqueued_ms)
            .unwrap_or(0);
        let figures = (
            state.figure_totals(TASKS),
            state.figures(TASKS, date_ms.cast_unsigned()),
        );
        (state.ended_job_count(), records, figures)
    });
    if found != expected {
        world.fail(format!("{who} has other records of jobs than a node that never restarted: {found:?} instead of {expected:?}"));
    }
}

impl Tasks {
    /// Applies an entry to the modelled tasks, and checks the reference `state` after that entry.
    pub(super) fn follow(
        &mut self,
        world: &World,
        change: &Change,
        outcomes: &[PublishOutcome],
        state: &State,
    ) {
        self.index = state.applied.map_or(0, |at| at.index);
        if let Change::Records(batch) = change {
            for (record, outcome) in batch
                .records
                .iter()
                .zip(outcomes)
                .filter(|(record, _)| is_task_record(record))
            {
                self.apply(world, record, *outcome, state);
                if let Err(fault) = self.programs.follow(world, record, *outcome, state.clock_ms) {
                    world.fail(format!("in entry {}, {fault}", self.index));
                }
            }
        }
        if let Err(fault) = self
            .audit(world, state)
            .and_then(|()| self.programs.audit(state))
            .and_then(|()| self.figures.audit(state))
        {
            world.fail(format!("after entry {}, {fault}", self.index));
        }
        let ended = self.jobs.iter().filter(|job| job.end().is_some()).count() as u64;
        // Each job can count twice towards `max_ended_jobs`: once itself, and once for the copy of its result that is
        // kept for older clients.
        let is_crowded = 2 * ended > world.settings().max_ended_jobs;
        for job in &mut self.jobs {
            let may_go = match change {
                Change::Upkeep(Upkeep::FreeDone) => true,
                Change::Upkeep(Upkeep::Erase) => job.end() != Some(JobStatus::Done),
                _ => false,
            };
            job.may_lose_card_early |= matches!(change, Change::Upkeep(Upkeep::Erase));
            if (may_go || is_crowded) && job.end() > Some(JobStatus::Dead) {
                job.kept_until.get_or_insert(self.index);
            }
        }
    }

    fn find(&mut self, is_it: impl Fn(&Job) -> bool) -> &mut Job {
        let found = self.jobs.iter_mut().rfind(|job| is_it(job));
        found.expect("only stored jobs are released, answered and steered")
    }

    fn apply(&mut self, world: &World, record: &Record, outcome: PublishOutcome, state: &State) {
        let (extras, index) = (record.extras(), self.index);
        match outcome {
            PublishOutcome::Published { .. } if *record.topic != *TASKS => {
                if let Some(GroupOp {
                    action: GroupAction::DeadLetter { offset, .. },
                    ..
                }) = &record.group_op
                {
                    self.find(|job| job.offset == Some(*offset))
                        .ends
                        .insert(index, Some(JobStatus::Dead));
                }
            }
            PublishOutcome::Published { offset, .. } if extras.releases.is_some() => {
                let job = self.find(|job| job.id == record.id && job.offset.is_none());
                job.offset = Some(offset);
                if job.called_off_at.is_some() {
                    world.fail(format!("this job outlives a purge, and becomes due: {job:?}"));
                }
            }
            PublishOutcome::Published { offset, .. } => {
                let job = self.store(world, record);
                (job.offset, job.serial) = (Some(offset), Some(serial_at(offset)));
            }
            PublishOutcome::Delayed if *record.topic == *TASKS => _ = self.store(world, record),
            PublishOutcome::Job(JobOutcome::Delayed { serial }) => {
                self.store(world, record).serial = Some(serial);
            }
            PublishOutcome::Job(JobOutcome::Kept { serial }) => self.check_duplicate(world, record, serial),
            PublishOutcome::Job(JobOutcome::Steered { count: 1.., .. })
                if let Some(JobOp::Steer { steering, serials }) = extras.job_op.as_deref() =>
            {
                world.count(Count::TaskSteered);
                let job =
                    self.find(|job| [job.serial, job.offset.map(serial_at)].contains(&Some(serials[0])));
                job.ends.insert(
                    index,
                    (*steering == Steering::Cancel).then_some(JobStatus::Cancelled),
                );
                let view = state
                    .job_at(TASKS, serials[0], 0)
                    .filter(|view| view.details.id == job.id);
                if record.headers.iter().any(|(name, _)| name == HEADER_KILL)
                    && view.is_some_and(|view| !view.details.kill_requested)
                {
                    world.fail(format!("the record is wrong about the request to kill {job:?}"));
                }
            }
            PublishOutcome::Work(WorkOutcome::Done(_))
                if let Some((receipt, verdict)) = extras.work_op.as_ref().and_then(|op| op.answer())
                    && !matches!(verdict, Verdict::Extend | Verdict::Unsent) =>
            {
                let job = self.find(|job| job.offset == Some(receipt.offset));
                job.answers.entry(receipt.delivery).or_insert(index);
                if *verdict == Verdict::Ack {
                    job.ends.insert(index, Some(JobStatus::Done));
                    if job.called_off_at.is_some() {
                        world.fail(format!("this job outlives a purge, and is done: {job:?}"));
                    }
                }
                self.figures.count_answer(receipt, verdict);
            }
            PublishOutcome::TopicChanged { .. } if self.changes.insert(record.id.clone()) => {
                self.remove(extras.topic_op == Some(TopicAction::Delete));
                if record.headers.iter().any(|(name, _)| name == HEADER_PURGE_JOBS) {
                    for job in self.jobs.iter_mut().filter(|job| job.end().is_none()) {
                        (job.is_purged, job.called_off_at) = (true, Some(index));
                        job.kept_until.get_or_insert(index);
                    }
                }
            }
            _ => {}
        }
    }

    fn store(&mut self, world: &World, record: &Record) -> &mut Job {
        if self.ids.insert(record.id.clone(), self.jobs.len()).is_some() {
            world.fail(format!(
                "the job {} is stored, although its id is taken",
                record.id
            ));
        }
        self.jobs.push_mut(Job {
            id: record.id.clone(),
            unique: record.extras().terms().and_then(|terms| terms.unique.clone()),
            ends: [(self.index, None)].into(),
            ..Job::default()
        })
    }

    /// Checks a job that the cluster has reported as a duplicate of an earlier job. If the duplicate is sent again, the
    /// cluster must report the same earlier job.
    fn check_duplicate(&mut self, world: &World, record: &Record, serial: u64) {
        let unique = record.extras().terms().and_then(|terms| terms.unique.as_ref());
        let is_rival = |job: &Job| {
            job.end().is_none() && unique.is_some_and(|own| !own.replaces && job.name() == Some(&own.name))
        };
        let kept = self
            .ids
            .get(&record.id)
            .copied()
            .or_else(|| self.jobs.iter().rposition(is_rival));
        let Some(at) = kept.filter(|at| self.jobs[*at].serial == Some(serial)) else {
            return world.fail(format!(
                "{} is taken for a duplicate of serial {serial}, which lacks its unique name",
                record.id
            ));
        };
        world.count(Count::TaskKept);
        self.ids.insert(record.id.clone(), at);
        self.jobs[at].aliases.push(record.id.clone());
    }

    /// Deletes the queue if `deletes` is true. Otherwise purges it, which leaves only the delayed jobs.
    fn remove(&mut self, deletes: bool) {
        for job in self.jobs.iter_mut().filter(|job| deletes || job.offset.is_some()) {
            job.kept_until.get_or_insert(self.index);
            job.is_purged |= job.end().is_none();
            if deletes && job.deleted_at.is_none() {
                job.deleted_at = Some(self.index);
                // `ends` holds one status per log index. If this same entry has already ended the job, record the
                // cancellation under the next index, so that it does not overwrite that status.
                let is_new_end = job.end().is_some() && job.ends.contains_key(&self.index);
                job.ends
                    .insert(self.index + u64::from(is_new_end), Some(JobStatus::Cancelled));
            }
        }
        if deletes {
            (self.ids, self.programs, self.figures) = Default::default();
        }
    }

    /// Compares the jobs that this oracle tracks with the cluster's state: its delayed jobs and the jobs in the queue.
    fn audit(&mut self, world: &World, state: &State) -> Result<(), String> {
        let (key, mut listed, mut pending) = (Key::group(TASKS, QUEUE_GROUP), Vec::new(), BTreeMap::new());
        if let Some(group) = state.consumers.get(&key) {
            let waiting = (Some(JobState::Waiting), 1..=u64::MAX - 1, usize::MAX);
            group.list_jobs(&key, &state.topics, state.clock_ms, waiting, &mut listed);
            pending.extend(group.open_records());
        }
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        let mut later = &mut self.jobs[..];
        while let Some(job) = later.split_off_first_mut() {
            let is_pending = job.offset.is_some_and(|offset| pending.contains_key(&offset));
            let waits = match job.offset {
                Some(offset) => listed.iter().any(|listed| listed.offset == offset),
                None => job.deleted_at.is_none() && state.delayed.get(&key.topic, &job.id).is_some(),
            };
            job.has_started |= is_pending;
            if job.serial.is_none() {
                // Take the job's serial number from the reference state. The oracle cannot learn it anywhere else if
                // the job is delayed and was sent with `PUBLISH`.
                let named = JobRef {
                    id: job.id.clone(),
                    serial: None,
                };
                job.serial = state.job(TASKS, &named, 0).and_then(|view| view.details.serial);
            }
            job.follow_purge(state, self.index, waits, is_pending)?;
            if waits && job.end().is_some() {
                return Err(format!("this job has ended, and still waits: {job:?}"));
            } else if waits || is_pending {
                by_name.entry(job.name()).or_default().push(&*job);
            } else if job.end().is_none() {
                let replaces = |new: &&Job| {
                    new.stored_index() == self.index
                        && new
                            .unique
                            .as_ref()
                            .is_some_and(|of| of.replaces && job.name() == Some(&of.name))
                };
                if !job.is_purged {
                    let successor = later
                        .iter()
                        .find(replaces)
                        .ok_or_else(|| format!("this job has vanished: {job:?}"))?;
                    world.count(Count::TaskReplaced);
                    job.successor = Some(successor.id.clone());
                }
                job.ends.insert(self.index, Some(JobStatus::Cancelled));
            }
        }
        by_name.remove(&None);
        by_name.values().try_for_each(|jobs| check_name(world, jobs))
    }
}

/// Checks that `jobs`, which share a unique name, may exist at the same time. Each has either not ended, or was
/// cancelled while its worker still has it.
fn check_name(world: &World, jobs: &[&Job]) -> Result<(), String> {
    let has = |job: &Job, term: fn(&Unique) -> bool| job.unique.as_ref().is_some_and(term);
    let fault = match jobs {
        [_] => return Ok(()),
        [_, second] if second.offset.is_some() => "two jobs of a unique name may run",
        [first, second] if first.end().is_none() && !has(second, |of| of.replaces) => "a duplicate is stored",
        [first, _] if !first.has_started && !has(first, |of| of.max_delay_ms.is_some()) => {
            "a job that has not started is not replaced"
        }
        [_, _] => {
            world.count(Count::TaskHeld);
            return Ok(());
        }
        _ => "more than two jobs have a unique name",
    };
    Err(format!("{fault}: {jobs:?}"))
}
