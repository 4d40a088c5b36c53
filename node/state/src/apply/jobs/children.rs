//! Implements child jobs. A parent job sends a list of children, in one or more *pieces*, and then waits for them. The
//! stored state of this waiting parent is called a *join*.
//!
//! This module stores the children and wakes the parent. When a parent ends, its unfinished children are cancelled.
//! When a parent is retried, so are its dead children.
//!
//! A child is identified by its position in the list, so a parent that runs again does not store the child twice.
//!
//! The parent is woken no matter how its children end: both `record_job_end` and the removal of a job's stored state
//! update the join.
//!
//! A parent can have a million children, too many to update in one log entry. So an update of all children runs as a
//! background *task* over several entries.

use wiber_protocol::{
    job::{AttemptOutcome, FLOWS_FORMAT, MAX_CHILDREN, MAX_LEVELS, MAX_OPEN_CHILDREN, Steering},
    job_op::{OTHER_CHILDREN, Piece, StepOp, StepRefusal},
    jobs::JobState,
    record::{Origin, Record},
    rpc::PublishOutcome,
    work::{GroupChanges, Order},
    work_op::{Receipt, Verdict, WorkAction, WorkOutcome},
};

use super::steps::{StepPlan, record_fingerprint, refuse_if};
use crate::{
    Key, State,
    jobs::{Card, Child, Join, JoinTask, ParentLink, ParentPhase, Slot, StepStage},
    mutant::{self, Mutant},
    sweeps::purgeable_per_entry,
};

/// How long the background work that cancels or retries a parent's children pauses when a child's queue is at a limit.
const JOIN_TASK_PAUSE_MS: u64 = 1_000;

fn nesting_level(card: &Card) -> u8 {
    card.parent.map_or(0, |link| link.level)
}

impl State {
    /// Checks one part of a parent's list of child jobs.
    ///
    /// `known` holds the hashes of children that were sent before. Each hash must match the stored child at its
    /// position. The new children follow in `messages`.
    pub(super) fn plan_child_list_piece<'a>(
        &self,
        parent: &Card,
        (id, piece): (u64, Piece),
        known: &[u32],
        messages: &'a [Record],
    ) -> Result<StepPlan<'a>, StepRefusal> {
        let joins = &self.jobs.joins;
        let join = joins.get(id).unwrap_or(Join {
            is_detached: piece.is_detached,
            ..Join::default()
        });
        let (total, first) = (join.counts.total, piece.from.saturating_add(known.len() as u64));
        let stored = total.checked_sub(first).ok_or(StepRefusal::Gap)?;
        let (repeated, new) = messages.split_at(messages.len().min(stored.try_into().unwrap_or(usize::MAX)));
        let (prints, end) = (
            known
                .iter()
                .copied()
                .chain(repeated.iter().map(record_fingerprint)),
            first + messages.len() as u64,
        );
        let differs = prints
            .zip(joins.children(id, piece.from))
            .any(|(print, (_, child))| ![print, Child::ANY_FINGERPRINT].contains(&child.print))
            || (join.is_listed && end > total)
            || (!piece.has_more && end < total)
            || join.is_detached != piece.is_detached;
        refuse_if(differs, StepRefusal::OtherChildren)?;

        refuse_if(end > MAX_CHILDREN, StepRefusal::TooManyChildren)?;
        if !new.is_empty() {
            refuse_if(nesting_level(parent) >= MAX_LEVELS, StepRefusal::TooDeep)?;
            refuse_if(
                joins.open_child_count() + new.len() as u64 > MAX_OPEN_CHILDREN,
                StepRefusal::TooManyOpenChildren,
            )?;
        }
        let mut added: Vec<_> = (repeated.len()..).zip(new).collect();
        if join.stores_children_again() {
            let listed = repeated.iter().enumerate().zip(joins.children(id, first));
            added.extend(
                listed.filter_map(|(message, child)| self.lacks_result(id, child).then_some(message)),
            );
        }
        for (_, child) in &added {
            let extras = child.extras();
            // Require `is_sole` on every child, so that a duplicate id fails the request. Without it, the duplicate
            // would be skipped, and the parent would be missing a child.
            refuse_if(
                extras.may_wait() || extras.terms().is_none_or(|terms| !terms.is_sole),
                StepRefusal::BadChild,
            )?;
            let group = extras
                .key
                .as_ref()
                .and_then(|_| self.consumers.get(&Key::queue(child.topic.clone())));
            refuse_if(
                group.is_some_and(|group| group.definition.by_key()),
                StepRefusal::ChildInOrder,
            )?;
        }
        let ends =
            !piece.has_more && (piece.is_detached || (added.is_empty() && join.have_all_children_ended()));
        Ok(StepPlan {
            stage: Some(StepStage::Join { id }),
            ends,
            overdue_ms: 0,
            sleeps_until_ms: (!piece.has_more && !ends).then_some(u64::MAX),
            messages: added,
            first_position: first,
            renews: join.stores_children_again(),
        })
    }

    pub(super) fn store_child_list_piece(
        &mut self,
        (number, slot, parent): (u64, Slot, &Card),
        (id, piece): (u64, Piece),
        plan: &StepPlan<'_>,
        outcomes: &mut [PublishOutcome],
    ) {
        if self.jobs.joins.get(id).is_none() {
            let join = Join {
                parent: (number, slot.number()),
                is_detached: piece.is_detached,
                ..Join::default()
            };
            self.jobs.joins.insert(id, join);
        }
        for &(at, record) in &plan.messages {
            let link = ParentLink {
                join: id,
                position: plan.first_position + at as u64,
                level: nesting_level(parent) + 1,
                is_kept: !piece.is_detached,
            };
            outcomes[at] = self.store_child(link, record, plan.renews);
        }
        self.jobs.joins.edit(id, |join| {
            (join.is_listed, join.is_complete) = (join.is_listed || !piece.has_more, plan.ends);
            join.outcome.is_blamed &= piece.has_more;
            if plan.sleeps_until_ms.is_some() && join.have_all_children_ended() {
                join.schedule_final_task();
            }
        });
    }

    /// Stores a child job, and adds it to its parent's list of children at the position `link`. If `renews` is set, it
    /// replaces the child at that position.
    fn store_child(&mut self, link: ParentLink, record: &Record, renews: bool) -> PublishOutcome {
        let child = Child {
            number: self
                .jobs
                .register_number(&record.topic)
                .expect("admission has found the child's queue"),
            offset: self.topics.next_offset(&record.topic),
            print: record_fingerprint(record),
            end: None,
            is_keyless: self.format.at_least(FLOWS_FORMAT) && record.extras().key.is_none(),
        };
        let outcome = self.store(record);
        if renews {
            self.renew_child(link, child);
        } else {
            self.jobs.joins.push(link.join, child);
        }
        let card = self.edit_card(child.number, Slot::Offset(child.offset), |card| {
            card.parent = Some(link);
        });
        // Tell the waiting parent if the new child replaces an earlier one, or has already ended. A child ends at once
        // if the group's filter skips it, because `store` then cancels it.
        if card.end.is_some() || renews {
            self.jobs.update_joins(&card);
        }
        outcome
    }

    /// Returns whether storing the children in `plan` would make `keep_per_key` delete the running parent's record.
    pub(super) fn displaces_parent(&self, op: &StepOp, plan: &StepPlan<'_>) -> bool {
        let displaces = || {
            let topic = self.topics.get(&op.queue)?;
            let (keep, table) = (topic.effective_settings().keep_per_key?, topic.table()?);
            let key = table.get(op.receipt.offset)?.key()?;
            let same = plan
                .messages
                .iter()
                .filter(|(_, child)| child.topic == op.queue && child.extras().key.as_deref() == Some(key));
            Some(
                same.count() as u64
                    > keep.saturating_sub(table.offsets_of_key(key)?.count_from(op.receipt.offset)),
            )
        };
        self.format.at_least(FLOWS_FORMAT)
            && displaces() == Some(true)
            && !mutant::is_broken(Mutant::ChildDisplacesParent)
    }

    /// Rejects a parent whose list of children differs from the list in its earlier run. If the parent continued, it
    /// could pair the children's results with the wrong items of its list.
    pub(super) fn reject_parent(&mut self, origin: Origin, number: u64, receipt: Receipt) {
        let (verdict, date_ms) = (
            Verdict::Reject {
                error: Some(OTHER_CHILDREN.to_owned()),
            },
            self.now().date_ms,
        );
        self.apply_group_action(origin, number, &WorkAction::Answer { receipt, verdict });
        self.jobs
            .cards
            .edit(number, Slot::Offset(receipt.offset), |card| {
                card.end_attempt(AttemptOutcome::OtherChildren, date_ms);
            });
    }

    /// Records that one of a parent's children has just ended. `id` identifies the parent's list of children.
    pub(super) fn record_child_end_time(&mut self, id: u64) {
        let date_ms = Some(self.now().date_ms);
        if self.format.at_least(FLOWS_FORMAT)
            && self.jobs.joins.get(id).is_some_and(|join| !join.is_complete)
            && !mutant::is_broken(Mutant::JoinEndsLate)
        {
            self.jobs.joins.edit(id, |join| join.outcome.date_ms = date_ms);
        }
    }

    /// Refuses to turn on `order: key` if a parent could be waiting for a keyed child in this queue. Ordering by key
    /// could then deadlock: the child could wait for a key that its own parent has locked, or several parents could
    /// block each other's children. Ended children count too, because retrying their parent can run them again.
    pub(in crate::apply) fn order_refusal(
        &self,
        key: &Key,
        changes: &GroupChanges,
    ) -> Option<PublishOutcome> {
        if let Some(refusal) = self.unordering_refusal(key, changes) {
            return Some(refusal);
        }
        let is_checked = self.format.at_least(FLOWS_FORMAT) && !mutant::is_broken(Mutant::OrderTrapsChildren);
        let gets_order = changes.order == Some(Order::Key) && !self.consumers.get(key)?.definition.by_key();
        let number = self
            .jobs
            .register_number(&key.topic)
            .filter(|_| is_checked && gets_order && key.is_queue())?;
        self.jobs
            .joins
            .has_keyed_children(number)
            .then_some(PublishOutcome::Work(WorkOutcome::KeyedChildren))
    }

    /// Returns whether background work is about to cancel this child job or one of its ancestors. If so, the child must
    /// not be delivered to a worker.
    pub(super) fn is_about_to_cancel(&self, link: ParentLink) -> bool {
        let has_work = self.jobs.joins.first_task().is_some() || self.jobs.first_busy_register().is_some();
        let join = has_work.then(|| self.jobs.joins.get(link.join)).flatten();
        let Some(join) = join.filter(|join| !join.is_detached && !join.is_complete) else {
            return false;
        };
        if join.phase != ParentPhase::Open {
            return join.task.is_some_and(|task| task.next <= link.position);
        }
        let (number, offset) = join.parent;
        let parent = self
            .jobs
            .cards
            .get(number, Slot::Offset(offset))
            .filter(|card| card.end.is_none());
        self.jobs.register(number).is_closed
            || parent
                .and_then(|card| card.parent)
                .is_some_and(|link| self.is_about_to_cancel(link))
    }

    /// Does the background work that is due for parent jobs, such as cancelling or retrying their children. Stays
    /// within one log entry's work budget.
    ///
    /// This runs before jobs are dispatched, so a parent can resume in the same commit that ends its last child.
    pub(in crate::apply) fn run_join_tasks(&mut self, records: usize) {
        let mut left = purgeable_per_entry() / 4 + records as u64;
        while left > 0
            && let Some((_, id)) = self
                .jobs
                .joins
                .first_task()
                .filter(|(ms, _)| *ms <= self.clock_ms)
            && let Some(
                join @ Join {
                    task: Some(JoinTask { next, .. }),
                    ..
                },
            ) = self.jobs.joins.get(id)
        {
            let children = self.jobs.joins.children(id, next);
            let children: Vec<_> = children
                .take_while(|(position, _)| *position < next + left)
                .collect();
            left -= (children.len() as u64).max(1);
            if children.is_empty() {
                self.finish_join_task(id, join);
                continue;
            }
            let mut runs = children.chunk_by(|(_, a), (_, b)| a.number == b.number);
            let task = match runs.find_map(|run| self.cancel_or_retry_children(id, join, run).err()) {
                Some(next) => JoinTask {
                    next,
                    due_ms: self.clock_ms + JOIN_TASK_PAUSE_MS,
                },
                // Handle the remaining children later. Newly started tasks have a `due_ms` of 0, so they go first.
                // Otherwise a parent with many children would delay waking other parents.
                None => JoinTask {
                    next: next + children.len() as u64,
                    due_ms: self.clock_ms,
                },
            };
            // Updating the children can also end their parent, if it is in the same queue. That changes its phase and
            // starts a new task, which must not be overwritten. So save this task's progress only if the phase is
            // unchanged.
            self.jobs.joins.edit(id, |now| {
                now.task = if now.phase == join.phase {
                    Some(task)
                } else {
                    now.task
                }
            });
        }
    }

    /// Cancels or retries `children` according to their parent's state. All `children` must belong to one queue. If
    /// that queue reaches a limit, returns `Err` with the position of the first child that is still to be processed.
    fn cancel_or_retry_children(
        &mut self,
        id: u64,
        join: Join,
        children: &[(u64, Child)],
    ) -> Result<(), u64> {
        let (number, mut open) = (children[0].1.number, Vec::new());
        for &(position, child) in children {
            let Some(card) = self.jobs.card_of_child(id, (position, child)) else {
                continue;
            };
            // The parent's list of children can be stale, so refresh this child's state there. The list stops tracking
            // retries once the parent has finished waiting, but the parent can start to wait again.
            if let Some(link) = card.parent.filter(|_| card.state() != child.end) {
                self.jobs.joins.record_child_end(link, card.state());
            }
            if card
                .parent
                .is_some_and(|link| link.is_kept != join.keeps_children())
            {
                self.set_kept_for_parent(number, Slot::Offset(child.offset), join.keeps_children());
            }
            match (join.phase, card.state()) {
                _ if join.is_complete => {}
                (ParentPhase::Open, Some(JobState::Dead)) => {
                    self.redrive_or_drop_job(
                        Origin::default(),
                        number,
                        child.offset,
                        card.letter,
                        Steering::Retry,
                    )
                    .ok_or(position)?;
                }
                (ParentPhase::Ended | ParentPhase::Removed, None) if !join.is_detached => {
                    open.push(child.offset);
                }
                _ => {}
            }
        }
        if !open.is_empty() && !mutant::is_broken(Mutant::ChildrenOutliveParent) {
            self.cancel_offsets(Origin::default(), number, &open)
                .ok_or(children[0].0)?;
        }
        Ok(())
    }

    fn finish_join_task(&mut self, id: u64, join: Join) {
        self.jobs.joins.edit(id, |join| join.task = None);
        let (number, offset) = join.parent;
        let sleeps_here = |card: Card| {
            card.steps
                .iter()
                .any(|step| step.sleeps && step.join() == Some(id))
        };
        if join.phase == ParentPhase::Removed {
            self.jobs.joins.remove(id);
        } else if join.have_all_children_ended()
            && !self.jobs.register(number).is_closed
            && self
                .jobs
                .cards
                .get(number, Slot::Offset(offset))
                .is_some_and(sleeps_here)
        {
            self.consumers.wake(
                &self.queue_group_key(number),
                offset,
                self.now().into_env(&self.topics),
            );
            self.sync_job_cards();
        }
    }
}
