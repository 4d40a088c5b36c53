//! Checks the guarantees about how the jobs of one queue affect each other: unique names, replacements, keys,
//! priorities and limits.
//!
//! These guarantees are about running handlers, so the oracle tracks a [`Lease`] for each handler. It checks each start
//! of a job in the log. With `--pairs`, every start appears there, because workers get jobs only by pulling them.

use wiber_protocol::{
    job::Stepped,
    job_op::{JobOp, JobOutcome, StepOp, serial_at},
    record::Record,
    rpc::PublishOutcome,
    settings::{GroupChanges, GroupPolicy, Order},
    work::OnExhausted,
    work_op::{Expiry, Parting, Receipt, Verdict, WorkAction, WorkOutcome},
};
use wiber_state::{Key, State};

use super::{Job, JobLifecycle, StepOracle, queue_of, require};
use crate::{count::Count, world::World};

/// The settings of a queue, as the log has changed them.
#[derive(Default)]
pub(super) struct QueueRules {
    settings: GroupPolicy,
    /// Whether the queue has ever delivered jobs in order by key. Keys stay locked for a while even after that setting
    /// is turned off.
    pub has_had_order: bool,
    /// The start times of the queue's jobs since its rate limit was set.
    starts_ms: Vec<u64>,
}

/// A delivery that its worker has not answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    token: u64,
    delivery: u64,
    /// The end of the lease: until this time, the handler can rely on holding the job. `None` after a timeout.
    until_ms: Option<u64>,
}

impl Job {
    fn is_running(&self, now_ms: u64) -> bool {
        self.lease.is_some_and(|lease| lease.until_ms > Some(now_ms))
    }

    fn shares_name(&self, other: &Self) -> bool {
        self.queue == other.queue && self.name.is_some() && self.name == other.name
    }

    pub(super) fn shares_key(&self, other: &Self) -> bool {
        self.queue == other.queue && self.key.is_some() && self.key == other.key
    }

    pub(super) fn note_timeout(&mut self, now_ms: u64) {
        let lapsed = (self.lease.as_mut()).and_then(|lease| lease.until_ms.take_if(|ms| *ms <= now_ms));
        self.timeouts += u64::from(lapsed.is_some());
    }
}

impl StepOracle {
    /// Updates the model with the first record of a request, and checks the record's outcome. `state` is the reference
    /// state after the whole log entry was applied.
    pub(super) fn check_competing_jobs(
        &mut self,
        world: &World,
        record: &Record,
        outcome: PublishOutcome,
        state: &State,
    ) -> Result<(), String> {
        let extras = record.extras();
        match (extras.job_op.as_deref(), outcome) {
            (Some(JobOp::Step(_)), PublishOutcome::Job(JobOutcome::StepRefused(_))) => {}
            (Some(JobOp::Step(op)), _) => self.answer(world, &op.queue, (op.receipt, true), outcome)?,
            (
                Some(JobOp::Steer { serials, .. }),
                PublishOutcome::Job(JobOutcome::Steered { skipped: 1.., .. }),
            ) if let Some(at) = self.find(&record.topic, serials[0]) => {
                self.check_skipped(&self.jobs[at])?;
            }
            _ => {}
        }
        let Some((queue, op)) = queue_of(&record.topic).zip(extras.work_op.as_ref()) else {
            return Ok(());
        };
        let is_accepted = matches!(
            outcome,
            PublishOutcome::Work(WorkOutcome::Done(_) | WorkOutcome::Created)
        );
        match &op.action {
            WorkAction::Declare(changes) if is_accepted => self.configure(queue, &changes.group),
            WorkAction::Define { changes, .. } if is_accepted => self.configure(queue, changes),
            WorkAction::Answer { receipt, verdict } => {
                self.answer(world, queue, (*receipt, *verdict == Verdict::Extend), outcome)?;
            }
            WorkAction::Leave { token, parting } if *parting != Parting::Excused => {
                for job in &mut self.jobs {
                    job.lease.take_if(|lease| lease.token == *token);
                }
            }
            WorkAction::Pull { token, .. }
                if let PublishOutcome::Work(WorkOutcome::Done(1..)) = outcome
                    && let Some(group) = state.consumers.get(&Key::queue(queue))
                    && let Some(holder) = group.holder(*token) =>
            {
                for grant in group.held_deliveries(holder, 0) {
                    let at = self.places[&(queue, serial_at(grant.offset))];
                    self.check_start(&self.jobs[at])?;
                    self.start(at, *token, grant.sequence);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn configure(&mut self, queue: &'static str, changes: &GroupChanges) {
        let rules = self.rules.entry(queue).or_default();
        rules.settings = rules.settings.clone().with(&changes.values());
        rules.has_had_order |= rules.settings.order == Order::Key;
    }

    fn start(&mut self, at: usize, token: u64, delivery: u64) {
        let job = &mut self.jobs[at];
        let rules = self.rules.entry(job.queue).or_default();
        rules
            .starts_ms
            .extend(rules.settings.rate.and(Some(self.clock_ms)));
        let until_ms = Some(self.clock_ms + rules.settings.ack_timeout_ms);
        (job.has_started, job.lease) = (
            true,
            Some(Lease {
                token,
                delivery,
                until_ms,
            }),
        );
    }

    /// Applies a worker's request. The request extends the worker's lease if `extends` is true, and otherwise ends the
    /// lease.
    fn answer(
        &mut self,
        world: &World,
        queue: &str,
        (receipt, extends): (Receipt, bool),
        outcome: PublishOutcome,
    ) -> Result<(), String> {
        let at = (self.find(queue, serial_at(receipt.offset))).expect("only stored jobs have receipts");
        let is_open = self.is_surely_open(&self.jobs[at]);
        let job = &mut self.jobs[at];
        let rules = &self.rules[queue];
        let Some(mut lease) = job.lease.filter(|lease| lease.delivery == receipt.delivery) else {
            return Ok(());
        };
        let is_running = job.is_running(self.clock_ms);
        let (is_renewed, count) = match outcome {
            PublishOutcome::Work(WorkOutcome::Expired(Expiry::Cancelled)) => {
                (is_running, Some(Count::CancelledExtended))
            }
            PublishOutcome::Work(WorkOutcome::Expired(_)) => {
                let is_valid = is_running && is_open;
                return require(!is_valid, "the receipt of a running job is refused", job);
            }
            _ if is_running => (true, None),
            // The lease has already expired. If the queue has ever been ordered by key, extending it is allowed to
            // fail, because an older job might have locked the key meanwhile.
            _ => (!rules.has_had_order, Some(Count::LateExtension)),
        };
        if extends && is_renewed {
            lease.until_ms = Some(self.clock_ms + rules.settings.ack_timeout_ms);
            if let Some(count) = count {
                world.count(count);
            }
        }
        (job.has_run, job.lease) = (job.has_run || extends, extends.then_some(lease));
        Ok(())
    }

    fn is_surely_open(&self, job: &Job) -> bool {
        job.life == JobLifecycle::Open && !self.may_have_left_group(job)
    }

    /// Returns whether a job is dead and blocks its key. Using the queue's current `on_exhausted` is safe, because the
    /// simulation never switches it to `hold` after a job of the queue has died.
    fn is_parking_key(&self, job: &Job) -> bool {
        job.life == JobLifecycle::Dead && self.rules[job.queue].settings.on_exhausted == OnExhausted::Hold
    }

    fn check_start(&self, job: &Job) -> Result<(), String> {
        let (
            now_ms,
            QueueRules {
                settings,
                has_had_order,
                starts_ms,
            },
        ) = (self.clock_ms, &self.rules[job.queue]);
        let others =
            || (self.jobs.iter()).filter(|other| other.queue == job.queue && other.offset != job.offset);
        for other in others() {
            let (runs, is_open) = (
                other.is_running(now_ms),
                self.is_surely_open(other) && other.offset.is_some(),
            );
            let in_order = settings.order == Order::Key && job.shares_key(other);
            // A job is not ready within the log entry that stored it, because new jobs become deliverable only at the
            // end of the entry.
            let is_ready = is_open && !other.has_started && other.changed_at < self.batches && !has_had_order;
            let faults = [
                (
                    job.shares_name(other) && (runs || (is_open && other.has_run)),
                    "beside another of its unique name",
                ),
                (
                    in_order && self.is_parking_key(other),
                    "although a dead job holds its key",
                ),
                (
                    in_order && (runs || (is_open && !job.has_started && other.offset < job.offset)),
                    "out of its key's order",
                ),
                (
                    is_ready && other.priority > job.priority,
                    "before a more urgent one",
                ),
            ];
            if let Some((_, fault)) = faults.into_iter().find(|(is_so, _)| *is_so) {
                return Err(format!("a job starts {fault}: {job:?} and {other:?}"));
            }
        }
        let running = others().filter(|other| other.is_running(now_ms)).count() as u64;
        let recent = |per_ms: u64| starts_ms.iter().filter(|ms| **ms + per_ms > now_ms).count() as u64;
        require(
            settings.max_running.is_none_or(|max| running < max),
            "a job starts beyond max_running",
            job,
        )?;
        require(
            settings.rate.is_none_or(|rate| recent(rate.per_ms) < rate.count),
            "a job starts beyond its rate",
            job,
        )
    }

    /// Checks that a unique job does not go to sleep while its handler still runs. Returns whether the sleep was
    /// postponed, so that the worker still holds the job.
    pub(super) fn check_unique_job_sleep(
        &self,
        world: &World,
        job: &Job,
        op: &StepOp,
        answer: Option<Stepped>,
    ) -> Result<bool, String> {
        let (stays, must) = (answer == Some(Stepped::Leaving), op.stays && job.name.is_some());
        let may = must || (op.stays && self.rules[job.queue].has_had_order);
        require(
            !must || answer != Some(Stepped::Sleeping),
            "a unique job sleeps while its handler runs",
            job,
        )?;
        require(may || !stays, "a job stays awake without a reason", job)?;
        world.counters().add_many(Count::SleepPostponed, stays.into());
        Ok(stays)
    }

    /// Checks a dead job that was not retried because another job has its unique name. Fails if the two are deadlocked:
    /// the dead job blocks its key, and the other job waits for that key.
    fn check_skipped(&self, job: &Job) -> Result<(), String> {
        let waits =
            |other: &Job| self.is_surely_open(other) && job.shares_name(other) && job.shares_key(other);
        let is_trapped = self.is_parking_key(job) && self.jobs.iter().any(waits);
        require(
            !is_trapped,
            "a held key and a unique name wait for each other",
            job,
        )
    }

    /// Replaces older jobs with `new`: cancels each unfinished job that has the same unique name and has not started.
    /// If a job was delivered but reached no worker, the oracle accepts both outcomes: replaced or not.
    pub(super) fn replace(&mut self, world: &World, new: &Job) {
        for old in (self.jobs.iter_mut()).filter(|old| old.life == JobLifecycle::Open && old.shares_name(new))
        {
            old.may_be_replaced = !old.has_run;
            if !old.has_started {
                world.count(Count::RivalReplaced);
                old.transition_to(JobLifecycle::Cancelled, self.batches);
            }
        }
    }
}
