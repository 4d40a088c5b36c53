//! One schedule with its runs, and its encoding in checkpoints. The fields are encoded in this order:
//!
//! ```text
//! scheduled = [0 · owner · is_paused · awaits_group · runs] · schedule · revision · plan · last_run · last_offset · counts
//! ```
//!
//! The part in brackets needs log format 5. A decoder recognizes it by the leading 0: `schedule` begins with the length
//! of a topic's name, which is never 0.

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire},
    job::JobStatus,
    put,
    rpc::PublishOutcome,
    schedule::{Plan, RunOutcome, Schedule},
};

const RUNS_TAG: u8 = 0;

/// A schedule, with its planned runs and the history of its past runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleState {
    pub schedule: Arc<Schedule>,
    /// The index of the log entry that last changed, replanned, paused or resumed the schedule.
    pub revision: u64,
    pub plan: Plan,
    /// `(due time, publish outcome)` of the last run.
    pub last_run: Option<(i64, PublishOutcome)>,
    /// The offset of the newest stored run. It is reset when the schedule moves to another topic.
    pub last_offset: Option<u64>,
    /// The number of runs with each [`RunOutcome`].
    pub counts: [u64; 3],
    pub owner: ScheduleOwner,
    pub is_paused: bool,
    /// Whether the schedule is paused because it was restored from a backup. If so, it resumes as soon as a group of
    /// its topic is resumed.
    pub awaits_group: bool,
    /// The schedule's most recent runs, oldest first. Includes only runs that were published to the schedule's current
    /// topic. Empty before log format 5.
    pub runs: Vec<PastRun>,
}

/// What a schedule belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScheduleOwner {
    /// The name is unique in the cluster. Declaring the same name for another topic moves the schedule to that topic.
    #[default]
    Cluster,
    /// The name is unique only within the queue.
    Queue,
    /// As with `Queue`, the name is unique only within the queue. The schedule was last declared by a worker.
    Worker,
}

/// A past run in a schedule's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastRun {
    pub at_ms: i64,
    /// The token of the request, if a user triggered this run.
    pub token: Option<u64>,
    pub outcome: PublishOutcome,
    /// The status that the run's job had when it last ended. The status stays here even after the job is deleted.
    pub end: Option<JobStatus>,
}

wiber_protocol::wire! { Compact:
    enum ScheduleOwner [Cluster, Queue, Worker]
    struct PastRun { at_ms, token, outcome, end }
}

fn run_outcome(outcome: PublishOutcome) -> RunOutcome {
    match outcome {
        PublishOutcome::Published { .. } => RunOutcome::Stored,
        PublishOutcome::Schedule(_) => RunOutcome::Skipped,
        _ => RunOutcome::Refused,
    }
}

impl PastRun {
    pub fn kind(&self) -> RunOutcome {
        run_outcome(self.outcome)
    }

    /// Returns the offset of the run's record, or `None` if the run was not stored.
    pub fn offset(&self) -> Option<u64> {
        match self.outcome {
            PublishOutcome::Published { offset, .. } => Some(offset),
            _ => None,
        }
    }
}

impl ScheduleState {
    /// Creates a schedule that has never run.
    pub fn new(schedule: Arc<Schedule>, revision: u64, plan: Plan, owner: ScheduleOwner) -> Self {
        Self {
            schedule,
            revision,
            plan,
            last_run: None,
            last_offset: None,
            counts: [0; 3],
            owner,
            is_paused: false,
            awaits_group: false,
            runs: Vec::new(),
        }
    }

    pub fn last_outcome(&self) -> Option<RunOutcome> {
        self.last_run.map(|(_, outcome)| run_outcome(outcome))
    }

    pub fn belongs_to_queue(&self) -> bool {
        self.owner != ScheduleOwner::Cluster
    }

    /// Takes over the state of `old`, the schedule that `self` replaces:
    ///
    /// - always, the last run and the counts;
    /// - if the topic is unchanged, the recent runs and whether it is paused;
    /// - if the times are unchanged, the plan for the next run.
    pub(super) fn inherit_from(&mut self, old: &Self) {
        (self.last_run, self.counts) = (old.last_run, old.counts);
        if old.schedule.topic == self.schedule.topic {
            (self.last_offset, self.is_paused) = (old.last_offset, old.is_paused);
            self.awaits_group = old.awaits_group;
            self.runs.clone_from(&old.runs);
        }
        if old.schedule.times == self.schedule.times {
            self.plan = old.plan;
        }
        // `after_ms` marks which runs are over, so it must not go back, or the leader would repeat runs. The old value
        // can be the later one, if the schedule ran after the new plan was computed.
        self.plan.after_ms = self.plan.after_ms.max(old.plan.after_ms);
    }
}

impl Wire for ScheduleState {
    fn put(&self, out: &mut BytesMut) {
        if self.belongs_to_queue() || self.is_paused || !self.runs.is_empty() {
            put!(
                out,
                RUNS_TAG,
                self.owner,
                self.is_paused,
                self.awaits_group,
                self.runs
            );
        }
        put!(out, self.schedule, self.revision, self.plan);
        put!(out, self.last_run, self.last_offset, self.counts);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (owner, (is_paused, awaits_group), runs) = if reader.clone().u8(what)? == RUNS_TAG {
            reader.u8(what)?;
            (reader.get(what)?, reader.get(what)?, reader.get(what)?)
        } else {
            Default::default()
        };
        Ok(Self {
            schedule: reader.get(what)?,
            revision: reader.get(what)?,
            plan: reader.get(what)?,
            last_run: reader.get(what)?,
            last_offset: reader.get(what)?,
            counts: reader.get(what)?,
            owner,
            is_paused,
            awaits_group,
            runs,
        })
    }
}
