//! Keeps an independent model of jobs with steps, signals and children. The model is called the *account*. A *join* is
//! a parent job's wait for its child jobs.
//!
//! | file | what it checks |
//! |---|---|
//! | `steps/requests.rs` | the outcome of each step, wait, piece of a join and signal in the log |
//! | `steps/audit.rs` | after each entry: which jobs start, sleep, wake and end, and what is left of them |
//! | `steps/children.rs` | that children never displace their parent, when a join ends, how long results wait for space |
//! | `steps/reports.rs` | what handlers have run and read |
//! | `steps/retries.rs` | what the retry of a parent does to its joins and children |
//! | `steps/rivals.rs` | with `--pairs`: unique names, keys, priorities and limits |
//!
//! The model has two sources: the requests in the log, and the reference state's lists of queued jobs. It never reads
//! the cluster's stored steps or children's outcomes, because those are what it checks.

mod audit;
mod children;
mod reports;
mod requests;
mod retries;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    job::{JobStatus, Steering},
    job_op::{JobOp, JobOutcome, NOTES_TOPIC, serial_at},
    record::Record,
    rpc::PublishOutcome,
    settings::TopicSettings,
    topic_op::TopicAction,
    work_op::{Verdict, WorkAction, WorkOutcome},
};
use wiber_state::{Change, State};

pub(crate) use self::reports::{AwaitedInput, JobInLog, Report};
use self::{
    retries::Retry,
    rivals::{Lease, QueueRules},
};
use crate::{
    count::Count,
    settings::Sweeps,
    topic_names::{FLOW_QUEUES, PAIRS},
    world::World,
};

#[derive(Default)]
pub(super) struct StepOracle {
    /// In the order of the log, so a parent comes before its children.
    jobs: Vec<Job>,
    joins: Vec<Join>,
    /// Maps `(queue, job's serial number)` to the job's position in `jobs`. A delayed job gets a second serial number
    /// when it becomes due, and is listed under both.
    places: BTreeMap<(&'static str, u64), usize>,
    /// The record ids of the purges and deletions applied so far, so that a repeated request is applied only once.
    changes: BTreeSet<String>,
    /// The tokens that identify the pull operations in the log entry that is being applied.
    pulls: Vec<u64>,
    /// The number of batches so far, where a batch is a log entry with records. The oracle measures delays in batches,
    /// because the cluster continues unfinished work only when it applies a batch.
    batches: u64,
    clock_ms: u64,
    rules: BTreeMap<&'static str, QueueRules>,
    keep_per_key: BTreeMap<&'static str, Option<u64>>,
    /// When the simulation began to fill all disks.
    filled_at: Option<Instant>,
    /// The reports that cannot be checked until the oracle knows more of the log.
    reports: Vec<Report>,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
struct Job {
    queue: &'static str,
    id: String,
    body: String,
    key: Option<String>,
    /// The job's unique name.
    name: Option<String>,
    priority: i8,
    offset: Option<u64>,
    life: JobLifecycle,
    /// When `life` last changed, as the number of a batch (a log entry with records). `retried_at` below is when the
    /// job was last retried while dead.
    changed_at: u64,
    retried_at: u64,
    /// Whether the job is affected by a purge, or by the deletion of its queue.
    is_purged: bool,
    has_ttl: bool,
    may_be_replaced: bool,
    /// Whether a full disk or a purge has deleted the job's result.
    lacks_result: bool,
    /// Set if the current entry has retried the job.
    retry: Option<Retry>,
    /// If the job's last attempt failed because of a wait for child jobs, the index of that wait.
    blamed: Option<usize>,
    /// `has_started` is set once the job was delivered. `has_run` is set once a worker has extended the job's lease.
    /// Both matter only in simulations with `--pairs`.
    has_started: bool,
    has_run: bool,
    lease: Option<Lease>,
    timeouts: u64,
    deaths: u64,
    /// The job's last delivery, and whether that delivery's receipt is still valid.
    delivery: u64,
    has_receipt: bool,
    /// The value of each step, with the delivery that stored it.
    values: BTreeMap<String, (String, u64)>,
    waits: BTreeMap<String, Wait>,
    signals: BTreeMap<String, String>,
    /// This job's waits for child jobs, by name. `child_of` below is the wait in which its own parent waits for this
    /// job. Both hold indexes into [`StepOracle::joins`].
    joins: BTreeMap<String, usize>,
    child_of: Option<usize>,
    /// The job's most recent wait for child jobs. `None` if the job has stored a step's value since then.
    last_join: Option<usize>,
    /// If the job is sleeping, the name of its wait, which can be a plain wait or a wait for child jobs.
    sleeps_in: Option<String>,
    /// The offsets at which the job's step values and signals are stored in the cluster's internal topic.
    notes: Vec<u64>,
    /// These three fields let the audit detect changes that come too late. Each holds the number of the batch (log
    /// entry with records) since which a change has been due:
    ///
    /// - `wakes_since`: the job should wake.
    /// - `orphan_since`: the job should be cancelled, because an ancestor has ended.
    /// - `removed_since`: the job's step values and signals should be deleted, because its details are gone.
    wakes_since: Option<u64>,
    orphan_since: Option<u64>,
    removed_since: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum JobLifecycle {
    #[default]
    Open,
    Dead,
    Done,
    /// A request has cancelled this very job.
    Cancelled,
    /// The job has left its group because of a purge, a deletion, its time to live, or the end of an ancestor.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// `u64::MAX` stands for no timeout.
    Until(u64),
    Signalled,
    TimedOut,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
struct Join {
    parent: usize,
    children: Vec<usize>,
    is_detached: bool,
    is_listed: bool,
    /// The state of each child job at the moment when the parent stopped waiting for them and continued.
    ends: Option<Vec<JobLifecycle>>,
    /// The values that `ends` and `children` had before each retry that made the parent job wait for its children
    /// again. The key is the number of the parent's last delivery before the retry.
    former: BTreeMap<u64, (Vec<JobLifecycle>, Vec<usize>)>,
    /// The batch that last reopened this wait for child jobs.
    reopened_at: u64,
    /// Whether the child jobs that have no result must be enqueued anew the next time the parent waits for them.
    renews: bool,
    /// Whether the parent job ended and was enqueued again, so that the new job took over this wait for child jobs. The
    /// children's results might have been deleted in between.
    is_inherited: bool,
    /// A retry of the parent job that was not aimed at this wait for child jobs, which had already ended. Cleared when
    /// the parent then fails because of this wait, which continues that retry.
    due_retry: Option<Retry>,
}

impl Job {
    /// Returns whether the job can never run again.
    fn is_over(&self) -> bool {
        !matches!(self.life, JobLifecycle::Open | JobLifecycle::Dead)
    }

    fn has_steps(&self) -> bool {
        !(self.values.is_empty() && self.waits.is_empty() && self.joins.is_empty())
    }

    fn transition_to(&mut self, life: JobLifecycle, batch: u64) {
        (self.life, self.changed_at) = (life, batch);
        (self.has_receipt, self.sleeps_in) = (false, None);
        self.deaths += u64::from(life == JobLifecycle::Dead);
        if life == JobLifecycle::Open {
            (self.retried_at, self.retry) = (batch, Some(Retry::OfDead));
        }
    }

    /// Returns whether the parent's list of children is allowed to show `status` for this child job, which ended as
    /// `life`.
    fn may_show(&self, life: JobLifecycle, status: JobStatus) -> bool {
        match (life, status) {
            (JobLifecycle::Done, JobStatus::Done)
            | (JobLifecycle::Dead, JobStatus::Dead)
            | (JobLifecycle::Cancelled | JobLifecycle::Gone, JobStatus::Cancelled) => true,
            (JobLifecycle::Dead, JobStatus::Cancelled) => self.is_purged,
            (JobLifecycle::Gone, JobStatus::Lost) => self.has_ttl,
            // A child job that died and was purged later can still be listed as `Dead`, because a purge does not change
            // the status that was already recorded for its parent.
            (_, JobStatus::Dead) => self.is_purged && self.deaths > 0,
            _ => false,
        }
    }
}

fn queues() -> impl Iterator<Item = &'static str> {
    FLOW_QUEUES.into_iter().chain(PAIRS)
}

/// Returns the queue of a topic. The topic is either the queue's own topic or its dead-letter topic.
fn queue_of(topic: &str) -> Option<&'static str> {
    queues().find(|queue| topic.split('.').any(|part| part == *queue))
}

pub(super) fn is_flow_record(record: &Record) -> bool {
    *record.topic == *NOTES_TOPIC || queue_of(&record.topic).is_some()
}

fn text_of(record: &Record) -> String {
    String::from_utf8_lossy(&record.body).into_owned()
}

fn require(holds: bool, fault: &str, job: &Job) -> Result<(), String> {
    if holds {
        Ok(())
    } else {
        Err(format!("{fault}: {job:?}"))
    }
}

impl StepOracle {
    /// Applies an entry to the modelled jobs, and checks the reference `state` after that entry.
    pub(super) fn follow(
        &mut self,
        world: &World,
        change: &Change,
        mut outcomes: &[PublishOutcome],
        state: &State,
    ) {
        let Change::Records(batch) = change else { return };
        self.batches += 1;
        self.clock_ms = state.clock_ms;
        let mut requests = batch.records.split_inclusive(|record| !record.extras().with_next);
        let checked = requests.try_for_each(|records| {
            let outcomes = outcomes.split_off(..records.len()).unwrap_or_default();
            if !world.settings().pairs.is_empty() {
                self.check_competing_jobs(world, &records[0], outcomes[0], state)?;
            }
            match records[0].extras().job_op.as_deref() {
                Some(JobOp::Step(op)) => {
                    return self.check_step_request(world, op, (records, outcomes), state);
                }
                Some(JobOp::Signal(op)) => {
                    return self.check_signal_request(world, op, &records[0], outcomes[0]);
                }
                _ => {}
            }
            for (record, outcome) in records.iter().zip(outcomes) {
                self.apply(world, record, *outcome);
            }
            Ok(())
        });
        if let Err(fault) = checked.and_then(|()| self.audit(world, state)) {
            world.fail(format!("in entry {}, {fault}", state.next_index() - 1));
        }
    }

    fn find(&self, queue: &str, serial: u64) -> Option<usize> {
        self.places.get(&(queue_of(queue)?, serial)).copied()
    }

    fn job_mut(&mut self, queue: &str, serial: u64) -> &mut Job {
        let at = self
            .find(queue, serial)
            .expect("only stored jobs are answered and steered");
        &mut self.jobs[at]
    }

    /// Applies a record that is neither a step nor a signal.
    fn apply(&mut self, world: &World, record: &Record, outcome: PublishOutcome) {
        if let (Some((queue, receipt)), PublishOutcome::Published { .. }) = (record.extras().note(), outcome)
            && let Some(at) = self.find(queue, serial_at(receipt.offset))
        {
            self.check_dropped_result(world, at, record);
            self.follow_note(at, record);
        }
        let Some(queue) = queue_of(&record.topic) else {
            return;
        };
        let (extras, batch) = (record.extras(), self.batches);
        match outcome {
            PublishOutcome::Published { .. } if *record.topic != *queue => {
                if let Some(GroupOp {
                    action: GroupAction::DeadLetter { offset, .. },
                    ..
                }) = record.group_op
                {
                    self.job_mut(queue, serial_at(offset))
                        .transition_to(JobLifecycle::Dead, batch);
                }
            }
            PublishOutcome::Published { offset, .. } if extras.releases.is_some() => {
                let at = self
                    .jobs
                    .iter()
                    .rposition(|job| job.queue == queue && job.id == record.id)
                    .expect("the job was delayed");
                (self.jobs[at].offset, self.jobs[at].changed_at) = (Some(offset), batch);
                self.places.insert((queue, serial_at(offset)), at);
            }
            PublishOutcome::Published { offset, .. } => {
                self.store(world, queue, record, serial_at(offset), Some(offset));
            }
            PublishOutcome::Job(JobOutcome::Delayed { serial }) => {
                self.store(world, queue, record, serial, None);
            }
            PublishOutcome::Job(JobOutcome::Steered { count: 1.., .. })
                if let Some(JobOp::Steer { steering, serials }) = extras.job_op.as_deref() =>
            {
                let job = self.job_mut(queue, serials[0]);
                if *steering == Steering::Cancel {
                    job.transition_to(JobLifecycle::Cancelled, batch);
                } else if job.life == JobLifecycle::Dead {
                    job.transition_to(JobLifecycle::Open, batch);
                    world
                        .counters()
                        .add_many(Count::StepsRedriven, job.has_steps().into());
                } else {
                    job.retry.get_or_insert(Retry::InBackoff);
                }
            }
            PublishOutcome::Work(WorkOutcome::Done(_)) if let Some(op) = &extras.work_op => {
                match &op.action {
                    WorkAction::Pull { token, .. } => self.pulls.push(*token),
                    WorkAction::Answer { receipt, verdict } => {
                        let job = self.job_mut(queue, serial_at(receipt.offset));
                        match verdict {
                            Verdict::Ack => job.transition_to(JobLifecycle::Done, batch),
                            Verdict::Extend | Verdict::Nack { .. } => {}
                            _ => job.has_receipt = false,
                        }
                    }
                    _ => {}
                }
            }
            PublishOutcome::TopicChanged { .. } if let Some(TopicAction::Set(values)) = &extras.topic_op => {
                self.keep_per_key
                    .insert(queue, TopicSettings::DEFAULT.with(values).keep_per_key);
            }
            PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. }
                if self.changes.insert(record.id.clone()) =>
            {
                for job in self.jobs.iter_mut().filter(|job| job.queue == queue) {
                    job.is_purged = true;
                    // Only with `Sweeps::Usual` does this log entry itself delete the results of done jobs. Otherwise
                    // the deletion runs in tiny steps, and a later entry deletes them.
                    job.lacks_result |=
                        job.life == JobLifecycle::Done && world.settings().steps == Some(Sweeps::Usual);
                }
            }
            _ => {}
        }
    }

    fn store(
        &mut self,
        world: &World,
        queue: &'static str,
        record: &Record,
        serial: u64,
        offset: Option<u64>,
    ) {
        self.places.insert((queue, serial), self.jobs.len());
        let terms = record.extras().terms();
        let unique = terms.and_then(|terms| terms.unique.as_ref());
        let job = Job {
            queue,
            id: record.id.clone(),
            body: text_of(record),
            key: record.extras().key.clone(),
            name: unique.map(|unique| unique.name.clone()),
            priority: terms.map_or(0, |terms| terms.priority),
            offset,
            changed_at: self.batches,
            has_ttl: record.extras().ttl_ms.is_some(),
            ..Job::default()
        };
        if unique.is_some_and(|unique| unique.replaces) {
            self.replace(world, &job);
        }
        self.jobs.push(job);
    }

    /// Returns this job's parent, but only if the parent's end would cancel this job.
    fn parent_of(&self, job: &Job) -> Option<&Job> {
        let join = &self.joins[job.child_of?];
        (!join.is_detached && join.ends.is_none()).then(|| &self.jobs[join.parent])
    }

    /// Returns whether the job is allowed to leave its group although no request names it. The possible causes are a
    /// purge, its time to live, a replacement, and the end of an ancestor.
    fn may_leave_group(&self, job: &Job) -> bool {
        let mut above = std::iter::successors(self.parent_of(job), |job| self.parent_of(job));
        job.is_purged || job.has_ttl || job.may_be_replaced || above.any(Job::is_over)
    }

    /// Returns whether [`Self::may_leave_group`] is true for the job or for any of its ancestors. Use this while a log
    /// entry is being applied: the model learns only after the entry that an ancestor has left.
    fn may_have_left_group(&self, job: &Job) -> bool {
        std::iter::successors(Some(job), |job| self.parent_of(job)).any(|job| self.may_leave_group(job))
    }

    /// Checks that a node stores the same job steps as the reference state. Both must have applied the same log
    /// entries.
    pub(super) fn compare(&self, world: &World, who: &str, state: &State, reference: &State) {
        let [found, expected] = [state, reference].map(|state| {
            let jobs = self.places.iter().filter(|(_, at)| !self.jobs[**at].is_over());
            let steps = jobs.map(|((queue, serial), _)| state.steps(queue, *serial));
            (state.step_usage(), steps.collect::<Vec<_>>())
        });
        if found != expected {
            world.fail(format!(
                "{who} has other steps than a node that never restarted: {found:?} instead of {expected:?}"
            ));
        }
    }
}
