//! Checks the clients' reports against the oracle's model of the jobs: which steps they ran, and which answers they
//! got. Also tells the clients which jobs are left.

use wiber_protocol::{
    job::{ChildJob, JobStatus},
    job_op::{NOTES_TOPIC, serial_at},
};

use super::{Job, JobLifecycle, StepOracle, Wait};
use crate::{
    count::Count,
    world::{World, oracle::Oracle},
};

/// What a client has seen. `job` is a queue and an offset.
#[derive(Debug)]
pub(crate) enum Report {
    /// A handler has run the function of a step.
    Ran {
        job: (&'static str, u64),
        name: String,
        delivery: u64,
    },
    /// A handler has received a step's value or a signal's data. `value` is `None` after a timeout.
    Value {
        job: (&'static str, u64),
        name: String,
        value: Option<String>,
    },
    /// A handler has read its child jobs, after its wait for them has ended.
    Children {
        job: (&'static str, u64),
        name: String,
        delivery: u64,
        children: Vec<ChildJob>,
    },
    /// A signal was confirmed.
    Signalled { id: String, data: String },
}

/// The outside input that a job needs before it can end: a signal, an operator's action, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AwaitedInput {
    Nothing,
    Signal,
    /// The job is dead.
    Operator,
}

/// The state of a job according to the log entries that the oracle has read so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct JobInLog {
    /// The outside input that the job waits for. `None` if the job can never run again.
    pub need: Option<AwaitedInput>,
    pub has_run: bool,
    pub values: usize,
    pub waits: usize,
    pub timeouts: u64,
}

impl Job {
    fn awaited_input(&self) -> Option<AwaitedInput> {
        (!self.is_over()).then(|| match self.life {
            JobLifecycle::Dead => AwaitedInput::Operator,
            _ if self.waits.values().any(|wait| *wait == Wait::Until(u64::MAX)) => AwaitedInput::Signal,
            _ => AwaitedInput::Nothing,
        })
    }
}

impl StepOracle {
    pub(in crate::world::oracle) fn check_reports(&mut self, world: &World) {
        for report in std::mem::take(&mut self.reports) {
            match self.check_report(world, &report) {
                None => self.reports.push(report),
                Some(Ok(())) => {}
                Some(Err(fault)) => world.fail(format!("{fault}: {report:?}")),
            }
        }
    }

    /// Checks a report. Returns `None` if the oracle does not know enough of the log yet.
    fn check_report(&self, world: &World, report: &Report) -> Option<Result<(), String>> {
        let find = |(queue, offset): (&str, u64)| Some(&self.jobs[self.find(queue, serial_at(offset))?]);
        let fault = match report {
            // Once a step's value is stored, no later delivery of the job may run the step again. An earlier delivery
            // may, because its worker can still be running.
            Report::Ran { job, name, delivery } => {
                let job = find(*job).filter(|job| job.delivery >= *delivery || job.is_over())?;
                let earlier = job.values.get(name).filter(|(_, stored_by)| stored_by < delivery);
                earlier.map(|stored| format!("a stored step runs again after {stored:?}"))
            }
            Report::Value { job, name, value } => {
                let job = find(*job)?;
                let stored = match job.waits.get(name) {
                    Some(Wait::Until(_)) => return None,
                    Some(_) => job.signals.get(name),
                    None => Some(&job.values.get(name)?.0),
                };
                (stored != value.as_ref())
                    .then(|| format!("a handler goes on with another value than {stored:?}"))
            }
            Report::Children {
                job,
                name,
                delivery,
                children,
            } => {
                let parent = find(*job)?;
                let join = &self.joins[*parent.joins.get(name)?];
                let former = join.former.range(*delivery..).next();
                let (ends, places) = match former {
                    Some((_, (ends, places))) => (ends, places),
                    None => (join.ends.as_ref()?, &join.children),
                };
                let mut all = (0..).zip(children).zip(ends.iter().zip(places));
                let are_right = all.all(|((position, shown), (end, child))| {
                    let child = &self.jobs[*child];
                    world.count(match shown.state {
                        JobStatus::Done => Count::JoinedDone,
                        JobStatus::Dead => Count::JoinedDead,
                        JobStatus::Lost => Count::JoinedLost,
                        _ => Count::JoinedCancelled,
                    });
                    // A done child's result must equal its data, because the simulated handlers return the data as the
                    // result.
                    let has_result =
                        shown.result.as_ref() == (shown.state == JobStatus::Done).then_some(&child.body);
                    let is_excused = shown.result_missing.is_some()
                        && (child.is_purged || child.lacks_result || parent.is_over() || join.is_inherited);
                    shown.position == position
                        && child.may_show(*end, shown.state)
                        && (has_result || is_excused)
                });
                (!are_right || children.len() != ends.len())
                    .then(|| format!("a join shows other ends or results than those of {ends:?}"))
            }
            Report::Signalled { id, data } => {
                let mut signals = self
                    .jobs
                    .iter()
                    .filter(|job| job.id == *id)
                    .flat_map(|job| job.signals.values());
                return signals.any(|stored| stored == data).then_some(Ok(()));
            }
        };
        Some(fault.map_or(Ok(()), Err))
    }
}

impl Oracle {
    pub(crate) fn report_step(&self, report: Report) {
        self.0.lock().steps.reports.push(report);
    }

    /// Returns the queue and the id of each job that is open or dead.
    pub(crate) fn open_flows(&self) -> Vec<(&'static str, String, AwaitedInput)> {
        let inner = self.0.lock();
        let jobs = inner.steps.jobs.iter();
        jobs.filter_map(|job| job.awaited_input().map(|need| (job.queue, job.id.clone(), need)))
            .collect()
    }

    /// Describes the newest job with this id.
    pub(crate) fn job_in_log(&self, queue: &str, id: &str) -> JobInLog {
        let inner = self.0.lock();
        let job = inner
            .steps
            .jobs
            .iter()
            .rfind(|job| job.queue == queue && job.id == id);
        job.map_or_else(JobInLog::default, |job| JobInLog {
            need: job.awaited_input(),
            has_run: job.has_run,
            values: job.values.len(),
            waits: job.waits.len(),
            timeouts: job.timeouts,
        })
    }

    /// Describes what must still happen before the simulation ends. The operator deletes the queues after their last job.
    pub(crate) fn unfinished_step_work(&self) -> Option<String> {
        let inner = self.0.lock();
        let (steps, state) = (&inner.steps, &inner.reference);
        let is_trapped = |job: &&Job| {
            job.life == JobLifecycle::Open
                && job.lease.is_none()
                && steps.parent_of(job).is_some_and(|parent| parent.shares_key(job))
        };
        if let Some(child) = steps.jobs.iter().find(is_trapped) {
            return Some(format!("a parent and its child wait for each other: {child:?}"));
        }
        if let Some(job) = steps.jobs.iter().rfind(|job| !job.is_over()) {
            return Some(format!("a job does not end: {job:?}"));
        }
        if let Some(report) = steps.reports.first() {
            return Some(format!("the log lacks what a client was told: {report:?}"));
        }
        let notes = state
            .topics
            .get(NOTES_TOPIC)
            .map_or(0, wiber_state::Topic::records);
        let left = (notes, state.ended_job_count(), state.step_usage());
        (left != (0, 0, [0; 3]))
            .then(|| format!("a note, card, sleeper, step or child outlives its job: {left:?}"))
    }
}
