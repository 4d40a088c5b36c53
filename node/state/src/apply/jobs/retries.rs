//! Extends the retry of a parent to its failed children, so that a single retry is enough.
//!
//! A complete join ignores changes to its children, so that each run of the parent sees the same outcomes. Retrying the
//! parent *reopens* the join: the dead children are retried, and the parent lists its children and waits for them
//! again.
//!
//! A worker can *blame* a join, that is, name it as the cause of the job's error. A blamed join is reopened even if
//! later steps are stored. Its children that ended without a result are *renewed*: each is stored as a new job from the
//! parent's list, because the old job's data could already be deleted. Only a blamed join renews children, because a
//! missing result does not matter to a parent that never reads it.
//!
//! A run stops at its first error, so it blames only one join. The retry therefore stays *due* for the other joins. If
//! a later run blames one of those joins, that join is reopened at once, and the parent runs again instead of dying.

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
    /// Marks the join that `error` names as the cause of the job's failure, so that a retry reopens that join. `error`
    /// is the error record of the job's last attempt.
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

    /// Clears the blame on the card's complete joins (see `blame_join`). Called when a new attempt begins, because that
    /// attempt might not hit the same error.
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

    /// Reopens the joins of a job that was retried during its backoff.
    pub(super) fn retry_failed_parent(&mut self, number: u64, slot: Slot) {
        if self.format.at_least(FLOWS_FORMAT)
            && let Some(card) = self.jobs.cards.get(number, slot)
            && let Some((AttemptOutcome::Failed, _)) = card.runs.last().and_then(|run| run.end)
        {
            self.reopen_joins(number, slot, &card);
        }
    }

    /// Reopens joins of a retried parent, so that their failed children run again. Two kinds of join are reopened:
    ///
    /// - The join that the worker blamed for the error.
    /// - A join with dead children, because those children probably caused the failure. This join stays closed if a
    ///   later step or join is stored that could depend on its outcomes.
    pub(super) fn reopen_joins(&mut self, number: u64, slot: Slot, card: &Card) {
        let (mut has_later_step, mut later_join_ms) = (false, None);
        for step in card.steps.iter().rev() {
            has_later_step |= step.stage == StepStage::Value;
            let Some(id) = step.join() else { continue };
            // A later join can depend on this one only if it began after this one ended.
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

    /// Sets `is_retry_due` on the complete join `id`, so that the parent's retry can still reach this join later. If a
    /// later run blames this join for an error, the join is reopened at once.
    fn mark_retry_due(&mut self, id: u64) {
        if self.format.at_least(FLOWS_FORMAT) && !mutant::is_broken(Mutant::RetryCoversOneJoin) {
            self.jobs.joins.edit(id, |join| {
                join.outcome.is_retry_due |= join.is_final() && !join.outcome.is_blamed;
            });
        }
    }

    /// Returns whether a child of the join `id` has ended without a result, and cannot be retried.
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

    /// Replaces the child at the join position `link` with the job `new`, which was just stored. The new job inherits
    /// the old job's steps, so that no stored step runs again. The old job then expires like a job without a parent.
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
                    // If the old job ended while it was waiting in this join, the join's children were cancelled. Mark
                    // the join as blamed, so that the new job stores those children again.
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
