//! Checks the job details that clients read, and the results of their waits, against the oracle's model and against
//! what the workers saw.
//!
//! A job can change during a request. So an answer must include everything that happened before the request began, and
//! nothing that happened after the request ended.

use std::collections::BTreeMap;

use wiber_protocol::job::{Attempt, AttemptOutcome, JobRecord, JobStatus};

use super::{Job, Tasks};
use crate::{
    count::Count,
    world::{World, oracle::Oracle},
};

/// A job's details keep at most this many attempts. If the list is full, some attempts can be missing.
const KEPT_ATTEMPTS: usize = 11;

/// An attempt as its worker saw it.
#[derive(Debug)]
pub(crate) struct SeenAttempt {
    pub offset: u64,
    /// The number in the receipt.
    pub delivery: u64,
    pub attempt: u64,
    /// The worker's name. `None` if the cluster might not know it, because the worker could have joined before names
    /// were stored.
    pub worker: Option<String>,
    /// The outcome that the worker sent. `text` is the result or the error. The answer can be lost before it reaches a
    /// node.
    pub outcome: AttemptOutcome,
    pub text: String,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Record,
    End,
    /// A request that waits for the job to end. It may be sent before the job is stored.
    EndAhead,
}

#[derive(Debug)]
struct Request {
    id: String,
    asked: RequestKind,
    /// `since` is the index of the last committed entry when the request began. `seen` is the number of attempts that
    /// workers had seen by then.
    since: u64,
    seen: usize,
    /// When the answer arrived, no node had applied the log beyond this index.
    until: u64,
}

#[derive(Default)]
pub(super) struct Reports {
    seen: Vec<SeenAttempt>,
    last_tag: u64,
    open: BTreeMap<u64, Request>,
    answered: Vec<(Request, Option<JobRecord>)>,
}

impl Oracle {
    pub(crate) fn record_seen_attempt(&self, seen: SeenAttempt) {
        self.0.lock().tasks.clients.seen.push(seen);
    }

    /// Notes that a request about a job begins, and returns its tag.
    pub(crate) fn record_task_request(&self, id: &str, asked: RequestKind) -> u64 {
        let Tasks { clients, index, .. } = &mut self.0.lock().tasks;
        let request = Request {
            id: id.to_owned(),
            asked,
            since: *index,
            seen: clients.seen.len(),
            until: u64::MAX,
        };
        clients.last_tag += 1;
        clients.open.insert(clients.last_tag, request);
        clients.last_tag
    }

    /// Records the answer to the request `tag`, to be checked later. Between the answer's arrival and this call, the
    /// oracle must read the nodes' logs, so that it knows every entry that the answer could reflect.
    pub(crate) fn record_task_answer(&self, tag: u64, record: Option<JobRecord>) {
        let inner = &mut *self.0.lock();
        if let Some(mut request) = inner.tasks.clients.open.remove(&tag) {
            request.until = inner.log.applied.max(inner.tasks.index);
            inner.tasks.clients.answered.push((request, record));
        }
    }

    /// Returns the ids of the newest jobs and of all dead jobs.
    pub(crate) fn newest_and_dead_tasks(&self) -> Vec<String> {
        let inner = self.0.lock();
        let jobs = inner.tasks.jobs.iter().rev().enumerate();
        jobs.filter(|(at, job)| *at < 8 || job.end() == Some(JobStatus::Dead))
            .map(|(_, job)| job.id.clone())
            .collect()
    }

    pub(crate) fn task_ids(&self) -> Vec<String> {
        self.0.lock().tasks.ids.keys().cloned().collect()
    }

    /// Returns what must still happen before the simulation ends.
    pub(crate) fn unfinished_task_work(&self) -> Option<String> {
        let inner = self.0.lock();
        let (tasks, state) = (&inner.tasks, &inner.reference);
        let open = tasks.jobs.iter().find(|job| job.end().is_none());
        let is_overdue = |request: &&Request| match request.asked {
            RequestKind::Record => false,
            RequestKind::End => true,
            RequestKind::EndAhead => tasks
                .jobs_with_id(&request.id)
                .any(|job| job.kept_until.is_none()),
        };
        let wait = tasks.clients.open.values().find(is_overdue);
        open.map(|job| format!("this job does not end: {job:?}"))
            .or(wait.map(|wait| format!("this wait outlasts its job: {wait:?}")))
            .or((state.ended_job_count() > state.max_ended_jobs())
                .then(|| "too many ended jobs stay".to_owned()))
    }
}

impl Job {
    /// Returns every end status that the job had between the start of `request` and its answer. `None` stands for an
    /// open job.
    fn ends_during(&self, request: &Request) -> impl Iterator<Item = Option<JobStatus>> {
        let before = self.ends.range(..=request.since).next_back();
        // If the queue was deleted, also allow `Cancelled`. A client that waits for the job may notice the deletion
        // before it notices how the job really ended.
        let deletion = self
            .deleted_at
            .filter(|index| *index <= request.until)
            .map(|_| Some(JobStatus::Cancelled));
        before
            .into_iter()
            .chain(self.ends.range(request.since..=request.until))
            .map(|(_, end)| *end)
            .chain(deletion)
    }

    fn may_have_gone(&self, request: &Request) -> bool {
        self.kept_until.is_some_and(|index| index <= request.until)
    }

    fn is_answered(&self, seen: &SeenAttempt, index: u64) -> bool {
        self.answers.get(&seen.delivery).is_some_and(|at| *at <= index)
    }
}

impl Tasks {
    /// Returns the jobs with this id. There are several if an enqueue was repeated after the queue was deleted.
    fn jobs_with_id(&self, id: &str) -> impl Iterator<Item = &Job> {
        self.jobs
            .iter()
            .filter(move |job| job.id == id || job.aliases.iter().any(|alias| alias == id))
    }

    /// Checks the answers. The oracle must know all entries that any node has applied.
    pub(in crate::world::oracle) fn check_answers(&mut self, world: &World) {
        for (request, record) in std::mem::take(&mut self.clients.answered) {
            world.count(if request.asked == RequestKind::Record {
                Count::TaskRecord
            } else {
                Count::TaskAwaited
            });
            let jobs: Vec<_> = self.jobs_with_id(&request.id).collect();
            let fault = if let Some(record) = &record {
                let faults = jobs.iter().map(|job| self.find_mismatch(job, &request, record));
                faults.min().unwrap_or(Some("no such job is stored"))
            } else {
                let has_gone = |job: &&Job| {
                    job.may_have_gone(&request) && job.ends_during(&request).any(|end| end.is_some())
                };
                let is_new = request.asked != RequestKind::EndAhead
                    && jobs.iter().all(|job| job.stored_index() > request.since);
                (!is_new && !jobs.iter().any(has_gone)).then_some("the job must be known")
            };
            if let Some(fault) = fault {
                let seen: Vec<_> = self
                    .clients
                    .seen
                    .iter()
                    .filter(|seen| jobs.iter().any(|job| job.offset == Some(seen.offset)))
                    .collect();
                world.fail(format!(
                    "{request:?} gets {record:?}, but {fault}: {jobs:?}, {seen:?}"
                ));
            }
        }
    }

    fn find_mismatch(&self, job: &Job, request: &Request, record: &JobRecord) -> Option<&'static str> {
        let end = Some(record.state).filter(|state| state.has_ended());
        let is_own = |seen: &&SeenAttempt| job.offset == Some(seen.offset);
        let seen: Vec<_> = self.clients.seen.iter().filter(is_own).collect();
        let done = seen
            .iter()
            .find(|seen| seen.outcome == AttemptOutcome::Done && job.is_answered(seen, request.until));
        let result = done
            .filter(|_| end == Some(JobStatus::Done))
            .map(|seen| &seen.text);
        let is_excused = job.may_have_gone(request) && record.result_missing.is_some();
        let faults = [
            (record.id != job.id, "that is another job"),
            (
                !job.ends_during(request).any(|own| own == end),
                "the job had another state",
            ),
            (
                request.asked != RequestKind::Record && end.is_none(),
                "a wait must not end before its job",
            ),
            (
                record.result.as_ref() != result && !is_excused,
                "its worker sent another result",
            ),
            (
                job.successor.is_some() && !seen.is_empty(),
                "a job that has started must not be replaced",
            ),
            (
                end.is_some()
                    && job.successor.is_some()
                    && job.deleted_at.is_none()
                    && record.successor != job.successor,
                "it has another successor",
            ),
        ];
        let earlier = self.clients.seen[..request.seen].iter().filter(is_own);
        let fault = faults
            .into_iter()
            .find_map(|(is_so, fault)| is_so.then_some(fault));
        fault.or_else(|| {
            // Accept incomplete details in two cases:
            // - Only the job's result is left, because the results topic can keep it longer than the other details.
            // - An erasure has deleted a cancelled job's details while its handler still ran. When the
            //   handler stopped, the job got new, empty details.
            let has_empty_card =
                job.may_lose_card_early && end == Some(JobStatus::Cancelled) && record.attempts.is_empty();
            let is_remnant = (record.serial.is_none() || has_empty_card) && job.may_have_gone(request);
            let has_attempts = request.asked == RequestKind::Record && !is_remnant;
            (has_attempts && !attempts_agree(job, request, record, earlier.collect(), &seen))
                .then_some("its workers saw other attempts")
        })
    }
}

/// Checks the attempts in a job's details. Returns false if they omit an attempt that a worker saw before the request,
/// or show an outcome that no worker reported.
fn attempts_agree(
    job: &Job,
    request: &Request,
    record: &JobRecord,
    mut earlier: Vec<&SeenAttempt>,
    all: &[&SeenAttempt],
) -> bool {
    use AttemptOutcome::{Deferred, Done, Failed, Rejected};
    let is_same = |attempt: &Attempt, seen: &SeenAttempt| {
        attempt.attempt == seen.attempt && seen.worker.as_ref().is_none_or(|name| *name == attempt.worker)
    };
    let has_answer = |attempt: &Attempt, seen: &SeenAttempt| {
        let error = matches!(seen.outcome, Failed | Rejected).then_some(&seen.text);
        // Accept a missing error if the job's data could be gone, because the errors are deleted with the data.
        let may_lack = record.text.is_none() || job.may_have_gone(request);
        attempt.outcome == Some(seen.outcome)
            && (attempt.error.as_ref() == error || (may_lack && attempt.error.is_none()))
    };
    let is_true = |attempt: &Attempt| match attempt.outcome {
        Some(Done | Failed | Rejected | Deferred) => all.iter().any(|seen| {
            is_same(attempt, seen) && has_answer(attempt, seen) && job.is_answered(seen, request.until)
        }),
        _ => attempt.error.is_none(),
    };
    earlier.sort_by_key(|seen| seen.delivery);
    let mut rest = record.attempts.iter();
    let is_recorded = |seen: &SeenAttempt| {
        rest.any(|attempt| {
            is_same(attempt, seen) && (has_answer(attempt, seen) || !job.is_answered(seen, request.since))
        })
    };
    record.attempts.iter().all(is_true)
        && (record.attempts.len() >= KEPT_ATTEMPTS || earlier.into_iter().all(is_recorded))
}
