//! Retries a parent job's failed children together with the parent, so that a single retry is enough.
//!
//! A *join* is a parent's wait for its children. Once complete, it ignores changes to them, so each run of the parent
//! sees the same outcomes. Retrying the parent *reopens* the join: the dead children are retried, and the parent lists
//! its children and waits again.
//!
//! A worker can *blame* a join, that is, name it as the cause of the parent's error. A blamed join is reopened even if
//! the parent has stored later steps. Its children that ended without a result are also *renewed*: stored again as new
//! jobs, because their old data might be deleted. Only blamed joins need this, because a missing result matters only if
//! the parent reads it.
//!
//! A run stops at its first error, so it blames only one join. The other joins remember the retry. If a later run
//! blames one of them, it is reopened at once, and the parent runs again instead of dying.

use wiber_protocol::{
    job::{AttemptOutcome, FLOWS_FORMAT, JobStatus, StepKind},
    job_op::{HEADER_FAILED_JOIN, NOTES_TOPIC},
    jobs::RESULTS_PREFIX,
    record::Record,
};

use crate::{
    State,
    jobs::{Card, Child, Join, JoinTask, ParentLink, Slot, StepStage, StoredResult, StoredStep},
    mutant::{self, Mutant},
};

impl State {
    /// If the job's last error says that child jobs caused it, marks the job's wait for them as the cause. Retrying the
    /// job then retries those children too.
    pub(super) fn blame_join(&mut self, number: u64, slot: Slot, card: &Card, error: &Record) {
        if self.format.at_least(FLOWS_FORMAT)
            && !mutant::is_broken(Mutant::FailedJoinStaysClosed)
            && let Some((_, name)) = error
                .headers
                .iter()
                .find(|(header, _)| header == HEADER_FAILED_JOIN)
            && let Some(id) = self
                .jobs
                .find_step(card, StepKind::Join, name)
                .and_then(|step| step.join())
            && let Some(join) = self.jobs.joins.get(id).filter(Join::is_final)
        {
            self.jobs.joins.edit(id, |join| {
                (join.outcome.is_blamed, join.outcome.is_retry_due) = (true, false);
            });
            let (key, env) = (self.queue_group_key(number), self.now().into_env(&self.topics));
            if join.outcome.is_retry_due
                && self
                    .consumers
                    .convert_failure_to_deferral(&key, slot.number(), env)
            {
                self.reopen_join(number, slot, id);
            }
        }
    }

    /// Forgets which child jobs were blamed for this job's last failure (see `blame_join`). Called when a new attempt
    /// begins, because that attempt might not hit the same error.
    pub(super) fn clear_join_blame(&mut self, card: &Card) {
        for id in card.steps.iter().filter_map(StoredStep::join) {
            if self
                .jobs
                .joins
                .get(id)
                .is_some_and(|join| join.outcome.is_blamed && join.is_complete)
            {
                self.jobs.joins.edit(id, |join| join.outcome.is_blamed = false);
            }
        }
    }

    /// Retries the failed children of a parent job. Applies when a user retries the parent while it waits for its next
    /// attempt.
    pub(super) fn retry_failed_parent(&mut self, number: u64, slot: Slot) {
        if self.format.at_least(FLOWS_FORMAT)
            && let Some(card) = self.jobs.cards.get(number, slot)
            && let Some((AttemptOutcome::Failed, _)) = card.runs.last().and_then(|run| run.end)
        {
            self.reopen_joins(number, slot, &card);
        }
    }

    /// Reruns the failed children of a retried parent, by reopening the parent's waits for them (*joins*). A wait is
    /// reopened if either:
    ///
    /// - The worker named it as the cause of the parent's error.
    /// - It has dead children, which probably caused the error, and no later step could depend on their outcomes.
    pub(super) fn reopen_joins(&mut self, number: u64, slot: Slot, card: &Card) {
        let (mut has_later_step, mut later_join_ms) = (false, None);
        for step in card.steps.iter().rev() {
            has_later_step |= step.stage == StepStage::Value;
            let Some(id) = step.join() else { continue };
            // `is_last` means that nothing later can depend on these children's outcomes. The job has stored no later
            // value, and has begun no wait for other children after these ended.
            let is_last = !has_later_step && later_join_ms < step.end_ms;
            let join = self.jobs.joins.get(id).filter(Join::is_final);
            self.mark_retry_due(id);
            if join.is_some_and(|join| join.outcome.is_blamed || (is_last && join.counts.dead > 0)) {
                self.reopen_join(number, slot, id);
            }
            later_join_ms = later_join_ms.max(Some(step.start_ms));
        }
    }

    fn reopen_join(&mut self, number: u64, slot: Slot, id: u64) {
        self.jobs.joins.edit(id, |join| {
            (join.is_complete, join.task) = (false, Some(JoinTask::default()));
        });
        self.jobs.cards.edit(number, slot, |card| {
            for step in card.steps.iter_mut().filter(|step| step.join() == Some(id)) {
                step.end_ms = None;
            }
        });
        self.record_child_end_time(id);
    }

    /// Remembers that the parent job was retried after its child jobs had ended. If these children make the parent fail
    /// later, its wait for them is then reopened at once. `id` identifies that wait.
    fn mark_retry_due(&mut self, id: u64) {
        if self.format.at_least(FLOWS_FORMAT) && !mutant::is_broken(Mutant::RetryCoversOneJoin) {
            self.jobs.joins.edit(id, |join| {
                join.outcome.is_retry_due |= join.is_final() && !join.outcome.is_blamed;
            });
        }
    }

    /// Returns whether a child job has ended without a result and cannot be retried. `id` identifies the parent's wait
    /// for its children.
    pub(super) fn lacks_result(&self, id: u64, (position, child): (u64, Child)) -> bool {
        let Some(card) = self.jobs.card_of_child(id, (position, child)) else {
            return true;
        };
        match self.job_status_and_listing(
            child.number,
            Slot::Offset(child.offset),
            Some(&card),
            self.clock_ms,
        ) {
            None | Some((JobStatus::Cancelled | JobStatus::Lost, _)) => true,
            Some((JobStatus::Done, _)) => match card.end.map_or(StoredResult::None, |end| end.result) {
                StoredResult::None => card.keep_result_ms == 0,
                StoredResult::EmptyNote(_) => false,
                StoredResult::NoRoom => true,
                StoredResult::Note(offset) => {
                    self.topics
                        .get(NOTES_TOPIC)
                        .and_then(|notes| notes.record_size(offset))
                        == Some(0)
                }
                StoredResult::Released(offset) => {
                    let topic = [RESULTS_PREFIX, &self.jobs.register(child.number).queue].concat();
                    let row = self.topics.table(&topic).and_then(|table| table.get(offset));
                    row.is_none_or(|row| row.ends_key)
                }
            },
            Some(_) => false,
        }
    }

    /// Replaces a child job with the job `new`, which was just stored. `link` is the old child's position among the
    /// children that its parent waits for.
    ///
    /// The new job inherits the old job's stored steps, so that they do not run again. The old job then expires like a
    /// job without a parent.
    pub(super) fn renew_child(&mut self, link: ParentLink, new: Child) {
        let old = self.jobs.joins.children(link.join, link.position).next();
        self.jobs.joins.replace(link, new);
        let Some((number, slot)) = old.map(|(_, old)| (old.number, Slot::Offset(old.offset))) else {
            return;
        };
        let is_own = |card: &Card| {
            card.parent
                .is_some_and(|of| (of.join, of.position) == (link.join, link.position))
        };
        let Some(card) = self.jobs.cards.get(number, slot).filter(is_own) else {
            return;
        };
        let (register, mut steps) = (self.jobs.register(number), Vec::new());
        let is_deleted = register.is_closed || register.has_purged(slot, &card);
        self.jobs.cards.edit(number, slot, |card| {
            card.parent = None;
            if !is_deleted {
                steps = std::mem::take(&mut card.steps);
            }
        });
        for step in &mut steps {
            // Reset the step's times, because they are relative to the enqueue of the old job.
            (step.start_ms, step.end_ms) = (0, step.end_ms.and(Some(0)));
            if let Some(id) = step.join() {
                self.jobs.joins.edit(id, |join| {
                    join.parent = (new.number, new.offset);
                    // If the old job ended while it waited for these children, they were cancelled. Blame them for the
                    // failure, so that the new job enqueues them again.
                    join.outcome.is_blamed = join.is_listed && !join.is_complete;
                });
                self.mark_retry_due(id);
            }
        }
        self.edit_card(new.number, Slot::Offset(new.offset), |card| {
            card.steps.append(&mut steps);
        });
        self.review_job(number, slot);
    }
}
