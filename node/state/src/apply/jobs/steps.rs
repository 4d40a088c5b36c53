//! Stores the steps, waits, signals and progress of jobs.
//!
//! A step atomically stores a value and messages for a job that goes on afterwards. It either extends the job's
//! deadline or puts the job to sleep. Each request is checked completely before anything changes, so a refused step
//! stores nothing.
//!
//! A step needs a valid receipt for the job's delivery. So a worker that has lost the job cannot store a step, and the
//! step's messages are stored only once.
//!
//! A signal and the wait for that signal share one stored step: whichever arrives first creates it. So a job cannot
//! miss a signal that arrives just before the job goes to sleep.

use wiber_protocol::{
    job::{
        FLOWS_FORMAT, HEADER_JOB_NAME, JobStatus, MAX_EARLY_SIGNALS, MAX_OPEN_STEPS, MAX_SLEEPERS,
        MAX_STEP_BYTES, MAX_STEPS, StepKind, StepState, Stepped,
    },
    job_op::{JobOutcome, NOTES_TOPIC, Reported, SignalOp, StepAction, StepOp, StepRefusal},
    jobs::JobState,
    record::{Origin, Record},
    rpc::PublishOutcome,
    work_op::{Verdict, WorkOutcome},
};

use crate::{
    Key, State,
    apply::admission::SendingJob,
    jobs::{Card, ReportedProgress, Slot, StepStage, StoredStep},
    mutant::{self, Mutant},
};

/// The changes that a step request will make. They are decided before anything is stored.
#[derive(Default)]
pub(super) struct StepPlan<'a> {
    /// The step's new stage. `None` if the step is already complete, or if the request only reports progress.
    pub stage: Option<StepStage>,
    pub ends: bool,
    /// How long ago the job's wait for a signal timed out. Since then, the job has been ready to run but has had no
    /// worker.
    pub overdue_ms: u64,
    pub sleeps_until_ms: Option<u64>,
    /// The messages to store, each with its index among the request's messages.
    pub messages: Vec<(usize, &'a Record)>,
    /// If the request starts child jobs, the position of the first of them among the parent's children.
    pub first_position: u64,
    /// Whether the messages restart child jobs that ended without a result (see `retries.rs`).
    pub renews: bool,
}

/// Hashes the topic, key, job name and body of a child or a signal, so that a resent copy can be recognized. Ids and
/// trace headers are left out, because they can differ from run to run.
pub fn fingerprint(topic: &str, key: Option<&str>, headers: &[(String, String)], body: &[u8]) -> u32 {
    let name = headers.iter().find(|(header, _)| header == HEADER_JOB_NAME);
    let mut hasher = blake3::Hasher::new();
    for text in [topic, key.unwrap_or(""), name.map_or("", |(_, name)| name)] {
        hasher.update(text.as_bytes()).update(&[0xff]);
    }
    u32::from_le_bytes(hasher.update(body).finalize().as_bytes().as_chunks().0[0])
}

pub(super) fn record_fingerprint(record: &Record) -> u32 {
    fingerprint(
        &record.topic,
        record.extras().key.as_deref(),
        &record.headers,
        &record.body,
    )
}

pub(super) fn refuse_if(is_so: bool, refusal: StepRefusal) -> Result<(), StepRefusal> {
    if is_so { Err(refusal) } else { Ok(()) }
}

fn refusal_outcome(refusal: StepRefusal) -> PublishOutcome {
    PublishOutcome::Job(JobOutcome::StepRefused(refusal))
}

fn step_outcome(answer: Stepped) -> PublishOutcome {
    PublishOutcome::Job(JobOutcome::Stepped(answer))
}

fn max_sleeping_jobs() -> u64 {
    if cfg!(test) { 12 } else { MAX_SLEEPERS }
}

impl State {
    /// Applies a handler's request with its messages, and returns the outcome of each record.
    pub(in crate::apply) fn apply_step(
        &mut self,
        origin: Origin,
        op: &StepOp,
        atomic: &[Record],
    ) -> Vec<PublishOutcome> {
        let mut outcomes = vec![PublishOutcome::BatchRefused; atomic.len()];
        outcomes[0] = self
            .try_step(origin, op, atomic, &mut outcomes)
            .unwrap_or_else(refusal_outcome);
        outcomes
    }

    fn try_step(
        &mut self,
        origin: Origin,
        op: &StepOp,
        atomic: &[Record],
        outcomes: &mut [PublishOutcome],
    ) -> Result<PublishOutcome, StepRefusal> {
        let (key, slot) = (Key::queue(op.queue.clone()), Slot::Offset(op.receipt.offset));
        if let Err(expiry) = self.consumers.check_receipt(&key, op.receipt)
            && !mutant::is_broken(Mutant::StepNotFenced)
        {
            self.consumers.handle_expired_receipt(
                &key,
                op.receipt,
                (expiry, &Verdict::Extend),
                self.now().into_env(&self.topics),
            );
            return Ok(PublishOutcome::Work(WorkOutcome::Expired(expiry)));
        }
        let Some(number) = self.jobs.register_number(&op.queue) else {
            return Ok(PublishOutcome::NoSuchGroup);
        };
        let card = self.jobs.cards.get(number, slot).unwrap_or_default();
        let mut plan = self
            .plan_step(origin, &key, &card, op, atomic)
            .inspect_err(|refusal| {
                if *refusal == StepRefusal::OtherChildren {
                    self.reject_parent(origin, number, op.receipt);
                }
            })?;
        let stays = op.stays && self.may_block_other_jobs(&key, op.receipt.offset, &card);
        let is_leaving = plan.sleeps_until_ms.take_if(|_| stays).is_some();
        let has_successors =
            self.format.at_least(FLOWS_FORMAT) && !mutant::is_broken(Mutant::StepSuccessorDropped);
        let author = has_successors.then_some(SendingJob {
            queue: &op.queue,
            offset: op.receipt.offset,
            ends: false,
        });
        if let Some(refusals) = self.messages_refusal(&plan, author) {
            refuse_if(
                refusals
                    .iter()
                    .any(|of| matches!(of, PublishOutcome::Duplicate { .. })),
                StepRefusal::IdTaken,
            )?;
            for ((at, _), refusal) in plan.messages.iter().zip(refusals) {
                outcomes[1 + at] = refusal;
            }
            return Ok(PublishOutcome::BatchRefused);
        }

        if let Some(progress) = &op.progress {
            self.store_progress(number, slot, progress);
        }
        let ran_ms = if let StepAction::Value { ran_ms } = op.action {
            ran_ms
        } else {
            0
        };
        let stored = self.store_step((number, slot), (&op.name, ran_ms), &plan, &atomic[0]);

        if let (StepAction::Join(piece), Some(StepStage::Join { id })) = (op.action, plan.stage) {
            self.store_child_list_piece((number, slot, &card), (id, piece), &plan, &mut outcomes[1..]);
        } else {
            for (ordinal, &(at, message)) in (origin.ordinal + 1..).zip(&plan.messages) {
                outcomes[1 + at] =
                    self.accept_message_from_job(author, Origin { ordinal, ..origin }, message);
                self.sync_job_cards();
            }
        }
        let effect = (plan.stage.is_some(), plan.sleeps_until_ms);
        self.consumers
            .extend_or_sleep(&key, op.receipt, effect, self.now().into_env(&self.topics));
        Ok(stored.unwrap_or(step_outcome(
            match (plan.sleeps_until_ms, plan.stage, op.action) {
                _ if is_leaving => Stepped::Leaving,
                (Some(_), ..) => Stepped::Sleeping,
                (_, Some(_), _) | (.., StepAction::Progress { .. }) => Stepped::Stored,
                _ => Stepped::Known,
            },
        )))
    }

    /// Returns whether this running job holds a unique name or a key's lock. Either can block other jobs, which must
    /// not run at the same time as this job's handler.
    fn may_block_other_jobs(&self, key: &Key, offset: u64, card: &Card) -> bool {
        let locked = self
            .consumers
            .get(key)
            .and_then(|group| group.key_locked_by(offset));
        self.format.at_least(FLOWS_FORMAT)
            && (card.claim.is_some() || locked.is_some())
            && !mutant::is_broken(Mutant::SleepBeforeCleanup)
    }

    fn messages_refusal(
        &self,
        plan: &StepPlan<'_>,
        author: Option<SendingJob<'_>>,
    ) -> Option<Vec<PublishOutcome>> {
        let messages = plan.messages.iter().map(|(_, message)| *message);
        if !plan.renews {
            return self.batch_refusal(messages, author, |_| false);
        }
        // When a parent job is retried, a child that is stored again keeps its old id. So check the child without its
        // id, or it would be refused as a duplicate.
        let unnamed = messages.map(|child| Record {
            client_id: false,
            ..child.clone()
        });
        self.batch_refusal(&unnamed.collect::<Vec<_>>(), author, |_| false)
    }

    fn plan_step<'a>(
        &self,
        origin: Origin,
        key: &Key,
        card: &Card,
        op: &StepOp,
        atomic: &'a [Record],
    ) -> Result<StepPlan<'a>, StepRefusal> {
        let kind = match op.action {
            StepAction::Value { .. } => StepKind::Step,
            StepAction::Wait { .. } => StepKind::Wait,
            StepAction::Join(_) => StepKind::Join,
            StepAction::Progress { .. } => return Ok(StepPlan::default()),
        };
        let old = self.jobs.find_step(card, kind, &op.name);
        match old.map(|step| step.state()) {
            Some(StepState::Open) => {}
            None | Some(StepState::Early) => {
                refuse_if(card.begun_step_count() >= MAX_STEPS, StepRefusal::TooManySteps)?;
            }
            Some(_) => return Ok(StepPlan::default()),
        }
        self.check_step_limits(card, old, &atomic[0])?;
        let holder = self
            .consumers
            .get(key)
            .and_then(|group| group.holder_of(op.receipt.offset));
        refuse_if(
            holder.is_some_and(|of| of.node.is_none() && !of.supports_steps()),
            StepRefusal::UnknowingWorker,
        )?;
        let plan = match op.action {
            StepAction::Wait { timeout_ms } => self.plan_wait(old, timeout_ms),
            StepAction::Join(piece) => {
                // A new wait for child jobs takes this record's position in the log as its id, so ids are never reused.
                let id = old
                    .and_then(|step| step.join())
                    .unwrap_or(origin.log_index << 20 | u64::from(origin.ordinal));
                let plan = self.plan_child_list_piece(card, (id, piece), &op.known, &atomic[1..])?;
                refuse_if(
                    !piece.is_detached && self.displaces_parent(op, &plan),
                    StepRefusal::ChildReplacesParent,
                )?;
                plan
            }
            _ => StepPlan {
                messages: atomic[1..].iter().enumerate().collect(),
                ..StepPlan::ending_with(StepStage::Value)
            },
        };
        let is_crowded =
            plan.sleeps_until_ms.is_some() && self.consumers.sleeping_job_count() >= max_sleeping_jobs();
        refuse_if(is_crowded, StepRefusal::TooManySleepers).map(|()| plan)
    }

    fn plan_wait(&self, old: Option<StoredStep>, timeout_ms: Option<u64>) -> StepPlan<'static> {
        let deadline_ms = match old.map(|step| step.stage) {
            Some(StepStage::Early { print }) => return StepPlan::ending_with(StepStage::Signalled { print }),
            Some(StepStage::Waiting { deadline_ms }) => deadline_ms,
            _ => timeout_ms.map(|ms| self.clock_ms.saturating_add(ms)),
        };
        if let Some(overdue_ms) = deadline_ms.and_then(|ms| self.clock_ms.checked_sub(ms)) {
            return StepPlan {
                overdue_ms: if self.format.at_least(FLOWS_FORMAT) {
                    overdue_ms
                } else {
                    0
                },
                ..StepPlan::ending_with(StepStage::TimedOut)
            };
        }
        StepPlan {
            stage: Some(StepStage::Waiting { deadline_ms }),
            sleeps_until_ms: deadline_ms.or(Some(u64::MAX)),
            ..StepPlan::default()
        }
    }

    fn check_step_limits(
        &self,
        card: &Card,
        old: Option<StoredStep>,
        record: &Record,
    ) -> Result<(), StepRefusal> {
        let bytes: u64 = card.steps.iter().filter_map(|step| Some(step.note?.1)).sum();
        refuse_if(
            bytes + record.body.len() as u64 > MAX_STEP_BYTES,
            StepRefusal::TooLarge,
        )?;
        refuse_if(
            old.is_none() && self.jobs.cards.open_steps() >= MAX_OPEN_STEPS,
            StepRefusal::TooManyOpenSteps,
        )
    }

    /// Adds or updates a step in a job's stored state. If `record` carries a value, stores that value in `NOTES_TOPIC`
    /// and returns the outcome of that write.
    fn store_step(
        &mut self,
        (number, slot): (u64, Slot),
        (name, ran_ms): (&str, u64),
        plan: &StepPlan<'_>,
        record: &Record,
    ) -> Option<PublishOutcome> {
        let (stage, name) = (plan.stage?, self.jobs.labels.acquire(Some(name)));
        let has_value = !record.body.is_empty() || !record.headers.is_empty();
        let note = has_value.then(|| (self.topics.next_offset(NOTES_TOPIC), record.body.len() as u64));
        let (date_ms, sleeps, mut is_new) = (self.now().date_ms, plan.sleeps_until_ms.is_some(), true);
        self.edit_card(number, slot, |card| {
            // Never date this step before the end of an earlier one, even if cluster time has gone backwards.
            // `reopen_joins` uses these times to put the job's waits for children in order.
            let ends_ms = card.steps.iter().filter_map(|step| step.end_ms);
            let now_ms = ends_ms.fold(card.since_enqueue(date_ms), u64::max);
            let new = StoredStep {
                name,
                stage,
                start_ms: now_ms.saturating_sub(ran_ms),
                end_ms: plan.ends.then_some(now_ms),
                note,
                sleeps,
            };
            for step in &mut card.steps {
                step.sleeps &= !sleeps;
                if step.name == name && step.kind() == new.kind() {
                    let start_ms = if step.state() == StepState::Early {
                        now_ms
                    } else {
                        step.start_ms
                    };
                    (*step, is_new) = (
                        StoredStep {
                            start_ms,
                            end_ms: new
                                .end_ms
                                .map(|ms| ms - plan.overdue_ms.min(ms.saturating_sub(start_ms))),
                            note: note.or(step.note),
                            ..new
                        },
                        false,
                    );
                }
            }
            card.steps.extend(is_new.then_some(new));
        });
        if !is_new {
            self.jobs.labels.release(name);
        }
        has_value.then(|| self.add_note(record))
    }

    fn store_progress(&mut self, number: u64, slot: Slot, progress: &Reported) {
        let new = ReportedProgress {
            millionths: progress.millionths,
            text: self.jobs.labels.acquire(progress.text.as_deref()),
            clock_ms: self.clock_ms,
        };
        let mut old = None;
        self.edit_card(number, slot, |card| old = card.progress.replace(new));
        self.jobs.labels.release(old.map_or(0, |old| old.text));
    }

    pub(in crate::apply) fn apply_signal(&mut self, op: &SignalOp, record: &Record) -> PublishOutcome {
        self.try_signal(op, record).unwrap_or_else(refusal_outcome)
    }

    fn try_signal(&mut self, op: &SignalOp, record: &Record) -> Result<PublishOutcome, StepRefusal> {
        let number = self
            .jobs
            .register_number(&op.queue)
            .ok_or(StepRefusal::JobEnded)?;
        let slot = self.jobs.slot_of(number, op.serial);
        let card = self.jobs.cards.get(number, slot);
        let (status, _) = self
            .job_status_and_listing(number, slot, card.as_ref(), self.clock_ms)
            .ok_or(StepRefusal::JobEnded)?;
        let card = card.unwrap_or_default();
        refuse_if(!card.id.is_empty() && card.id != op.id, StepRefusal::JobEnded)?;
        let (old, print) = (
            self.jobs.find_step(&card, StepKind::Wait, &op.name),
            record_fingerprint(record),
        );
        let plan = match old.map(|step| step.stage) {
            Some(StepStage::Early { print: first } | StepStage::Signalled { print: first }) => {
                return refuse_if(first != print, StepRefusal::OtherSignal)
                    .map(|()| step_outcome(Stepped::Known));
            }
            Some(StepStage::TimedOut) => return Err(StepRefusal::TimedOut),
            _ if status.has_ended() && status != JobStatus::Dead => return Err(StepRefusal::JobEnded),
            // Accept the signal even if it is late. A wait for a signal times out only when the job's handler runs
            // again.
            Some(_) => StepPlan::ending_with(StepStage::Signalled { print }),
            None if card.steps.len() - card.begun_step_count() >= MAX_EARLY_SIGNALS => {
                return Err(StepRefusal::TooManySignals);
            }
            None => StepPlan {
                stage: (!mutant::is_broken(Mutant::EarlySignalLost)).then_some(StepStage::Early { print }),
                ..StepPlan::default()
            },
        };
        self.check_step_limits(&card, old, record)?;
        let stored = self.store_step((number, slot), (&op.name, 0), &plan, record);
        if status == JobStatus::Dead && card.end.is_none() {
            // The job was already dead but had no stored state, so `store_step` has just created one. Mark that state
            // as dead.
            let letter = self.dead_letter_offset(self.jobs.register(number), slot.number(), None);
            self.record_job_end(number, slot, JobState::Dead, |card| card.letter = letter);
        }
        if old.is_some_and(|step| step.sleeps) {
            self.consumers.wake(
                &self.queue_group_key(number),
                slot.number(),
                self.now().into_env(&self.topics),
            );
        }
        Ok(stored.unwrap_or(step_outcome(Stepped::Stored)))
    }
}

impl StepPlan<'_> {
    fn ending_with(stage: StepStage) -> Self {
        Self {
            stage: Some(stage),
            ends: true,
            ..Self::default()
        }
    }
}
