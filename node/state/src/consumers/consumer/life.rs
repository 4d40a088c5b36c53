//! Carries out the transitions of jobs. No rule can change a pending job in another way.
//!
//! Holders, locks, lanes, ledger, history and meter each track something about a job. If every rule updated these parts
//! itself, a rule could easily miss a part. So a rule only names a [`Transition`], and [`Consumer::pass`] tells all parts. A
//! new part that tracks jobs needs one line in that function. Only the bulk changes at the end of this file bypass it.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::{
    jobs::JobState,
    life::LifeStepKind as StepKind,
    stream_op::{AckPolicy, ConsumerDefinition},
};

use super::Consumer;
use crate::{
    DeliveryTerms,
    consumers::{
        compat::Era,
        context::{Context, Source},
        job::{LaneId, Pending, Place, Rare},
        parts::{
            holders::Held,
            observers::{Seen, history::Step},
            pending::Wait,
            reports::{JobEvent, Report},
        },
        transition::Transition,
    },
    shift::Shift,
};

/// A counted delivery of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub offset: u64,
    /// The delivery attempt, from 1.
    pub attempt: u64,
    /// The number of this delivery among all deliveries of the consumer, from 1.
    pub sequence: u64,
}

/// Who gets a job.
#[derive(Clone, Copy)]
pub(crate) enum Receiver<'a> {
    /// The member or pull of a group with this number.
    Holder(u64),
    /// A client of a NATS consumer at this node.
    Node(&'a Arc<str>),
}

impl Consumer {
    /// Carries out a transition of the job at `offset`, if that is pending. [`Self::deliver`] begins an attempt.
    pub(crate) fn pass(&mut self, offset: u64, transition: Transition<'_>, context: &Context<'_>) {
        let Some(job) = self.pending.get(&offset) else {
            return;
        };
        let renewed_ms = self.timeout_ms(job.attempts, context.now_ms);
        self.holders.note(transition, job, context.now_ms, renewed_ms);
        self.progress.note(transition, job);
        self.tell_observers(offset, transition, context);
        if let Some(state) = transition.final_state() {
            self.count_end(offset, state);
        }

        let taken = if transition.keeps_place() {
            self.unlist(offset)
        } else {
            self.take(offset)
        };
        let mut job = taken.expect("the job was pending a moment ago");
        if !transition.change(&mut job) {
            self.close(offset, &job, context);
        } else if self.backlog.is_out_of_turn(offset) && !job.is_at_worker() && job.fate.is_none() {
            self.fall_into_line(offset, job, context);
        } else {
            self.list(offset, job);
        }
    }

    /// Begins an attempt of the job at `offset`. A job from the backlog becomes pending in this `lane`.
    pub(crate) fn deliver(
        &mut self,
        offset: u64,
        lane: LaneId,
        receiver: Receiver<'_>,
        context: &mut Context<'_>,
    ) -> Grant {
        let holder = match receiver {
            Receiver::Holder(number) => number,
            Receiver::Node(_) => 0,
        };
        let transition = self.next_delivery(offset, holder, context.now_ms);
        self.tell_observers(offset, transition, context);
        let terms = context.source.terms_of(offset, None);
        let grant = self.begin_attempt(
            offset,
            (lane, terms),
            transition,
            (context.now_ms, context.log_index),
        );
        if (self.pending.get(&offset)).is_some_and(|job| job.key.is_none() && job.copy.is_none())
            && let Some(key) = self.backlog.lock_delivered(offset, context.source)
        {
            self.pending.label(offset, |job| job.key = Some(key));
        }

        let shown = match (receiver, self.holders.get(holder)) {
            (Receiver::Node(node), _) => (0, Some(node.clone())),
            (_, Some(of)) if of.node.is_some() => (holder, of.address.clone()),
            _ => (0, None),
        };
        if let Some(step) = self.remember(StepKind::Delivered, offset, context) {
            (step.number, step.text) = shown;
        }
        let token = self.holders.get(holder).map(|of| of.token);
        context
            .woken
            .extend(token.filter(|token| context.woken.last() != Some(token)));
        grant
    }

    /// Like [`Self::deliver`], for a consumer that lives outside the log. It has no locks and no history.
    pub fn grant(&mut self, offset: u64, now_ms: u64) -> Grant {
        let delivered = self.next_delivery(offset, 0, now_ms);
        self.begin_attempt(offset, (0, DeliveryTerms::NONE), delivered, (now_ms, 0))
    }

    /// Makes a job pending from attempt 1, because it is redriven. Its dead letter `copy` stands in if its record is deleted.
    pub(crate) fn requeue(&mut self, offset: u64, copy: Option<u64>, context: &Context<'_>) {
        let terms = context.source.terms_of(offset, copy);
        if terms.priority != 0 && !self.backlog.has_priorities() {
            self.begin_priorities(context.source);
        }
        self.tell_records(Report::Job(offset, JobEvent::Redriven), context);
        // A parked job has kept its lock.
        let key = self.take(offset).and_then(|parked| parked.rare?.key);
        let own = key.as_ref().or_else(|| context.source.key_of(offset, copy));
        let job = Pending {
            sequence: self.progress.next_delivery(),
            lane: self.backlog.lane_for(own.map(AsRef::as_ref)),
            rare: Rare {
                key,
                error: None,
                copy,
                terms,
            }
            .boxed(),
            ..Pending::default()
        };
        self.list(offset, job);
        if self.definition.by_key() && self.lock(offset, context.source).is_err() {
            self.pass(offset, Transition::Queued, context);
        }
    }

    /// Makes a job pending that has had its attempts elsewhere: in an older log format, or on another server. It replaces any
    /// other job at this offset.
    pub(crate) fn adopt(&mut self, offset: u64, job: Pending) {
        self.take(offset);
        self.list(offset, job);
    }

    /// Puts the pending jobs into order, because the consumer has got `order: key`.
    ///
    /// No job is taken from its worker. If a job runs that is not the first of its key, all running jobs of that key go on *out of
    /// turn*, and the oldest pending one gets the lock when the last of these attempts has ended.
    pub(crate) fn lock_all(&mut self, context: &Context<'_>) {
        let offsets: Vec<_> = self.pending.keys().copied().collect();
        let mut contested = BTreeSet::new();
        for &offset in &offsets {
            let is_running = self.era.order_keeps_running_jobs() && self.pending[&offset].is_at_worker();
            match self.lock(offset, context.source) {
                Err(key) if is_running => _ = contested.insert(key),
                Err(_) => self.pass(offset, Transition::Queued, context),
                Ok(()) => {}
            }
        }
        for offset in offsets.into_iter().filter(|_| !contested.is_empty()) {
            let job = &self.pending[&offset];
            let Some(key) = job.key.as_ref().filter(|key| contested.contains(key)) else {
                continue;
            };
            let is_running = job.is_at_worker();
            self.backlog.queue_behind_running(key, offset, is_running);
            if is_running {
                self.list_again(offset);
            } else {
                self.pass(offset, Transition::Queued, context);
            }
        }
    }

    /// Locks the key of a job that is already pending. If another job has the lock, queues this job for the lock and returns
    /// the key as the error.
    fn lock<'a>(&mut self, offset: u64, source: Source<'a>) -> Result<(), &'a Arc<str>> {
        let unlocked = self.pending.get(&offset).filter(|job| job.key.is_none());
        let Some(key) = unlocked.and_then(|job| source.key_of(offset, job.copy)) else {
            return Ok(());
        };
        self.pending.label(offset, |job| job.key = Some(key.clone()));
        if self.backlog.lock_or_queue(key, offset) {
            Ok(())
        } else {
            Err(key)
        }
    }

    /// Makes a job wait for its key after an attempt out of turn.
    fn fall_into_line(&mut self, offset: u64, mut job: Pending, context: &Context<'_>) {
        let key = job.key.clone();
        Transition::Queued.change(&mut job);
        self.list(offset, job);
        let next = key.and_then(|key| self.backlog.end_run_out_of_turn(&key, offset, context.source));
        self.unqueue(next, context);
    }

    /// Makes the job at `offset` deliverable again, now that it has the lock of its key.
    fn unqueue(&mut self, offset: Option<u64>, context: &Context<'_>) {
        if let Some((offset, job)) = offset.and_then(|offset| Some((offset, self.pending.get(&offset)?))) {
            let due_ms = if self.era.order_keeps_running_jobs() {
                job.due_ms
            } else {
                0
            };
            self.pass(offset, Transition::Unqueued { due_ms }, context);
        }
    }

    /// Counts the end of a job. For a pending one, [`Self::pass`] calls this.
    pub(crate) fn count_end(&mut self, offset: u64, state: JobState) {
        if state == JobState::Done {
            self.observers.meter.count_done();
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.count_end(offset, state, self.pending.get(&offset));
        }
    }

    /// Adds a step that is no transition to the history of the job at `offset`.
    pub(crate) fn remember(
        &mut self,
        kind: StepKind,
        offset: u64,
        context: &Context<'_>,
    ) -> Option<&mut Step> {
        let observers = self.era.has_receipts().then_some(&mut self.observers)?;
        Some(match self.pending.get(&offset) {
            Some(job) => {
                let lane = self.backlog.lane_name(job.lane);
                observers.add_step(kind, Seen { offset, job, lane }, context)
            }
            None => observers.history.add(kind, offset, None, context),
        })
    }

    /// Queues a report for the cards of jobs, if the consumer belongs to a queue that keeps cards.
    pub(crate) fn tell_records(&mut self, report: Report, context: &Context<'_>) {
        if context.has_records {
            self.reports.push(report);
        }
    }

    fn tell_observers(&mut self, offset: u64, transition: Transition<'_>, context: &Context<'_>) {
        if context.has_records
            && let Some(event) = JobEvent::of(transition, self.pending.get(&offset), &self.holders)
        {
            self.reports.push(Report::Job(offset, event));
        }
        if let Some(job) = self.pending.get(&offset).filter(|_| self.era.has_receipts()) {
            let lane = self.backlog.lane_name(job.lane);
            self.observers
                .note(transition, Seen { offset, job, lane }, context);
        }
    }

    fn next_delivery(&self, offset: u64, holder: u64, now_ms: u64) -> Transition<'static> {
        Transition::Delivered {
            delivery: self.progress.next_delivery(),
            holder,
            due_ms: self.timeout_ms(self.attempts(offset) + 1, now_ms),
        }
    }

    fn begin_attempt(
        &mut self,
        offset: u64,
        (lane, terms): (LaneId, DeliveryTerms),
        delivered: Transition<'_>,
        (now_ms, log_index): (u64, u64),
    ) -> Grant {
        let sequence = self.progress.next_delivery();
        let mut job = self.take(offset).unwrap_or_else(|| Pending {
            sequence,
            lane,
            rare: Rare {
                terms,
                ..Rare::default()
            }
            .boxed(),
            ..Pending::default()
        });
        delivered.change(&mut job);
        self.progress.count_delivery(offset, &job);
        self.backlog.note_start(job.lane, now_ms);
        if job.copy.is_none() {
            self.backlog.advance_to(offset + 1);
        }
        let attempt = job.attempts;
        if job.place == Place::Held {
            let due_ms = self.timeout_ms(attempt, now_ms);
            self.holders.hold(
                &job,
                Held {
                    offset,
                    due_ms,
                    log_index,
                },
            );
        }
        if self.definition.ack_policy == AckPolicy::None {
            self.progress.ack_floor = self.progress.delivered;
            self.count_end(offset, JobState::Done);
        } else {
            self.list(offset, job);
        }
        Grant {
            offset,
            attempt,
            sequence,
        }
    }

    /// Unlocks the key of a job that has ended, and advances the acknowledgement floor.
    fn close(&mut self, offset: u64, job: &Pending, context: &Context<'_>) {
        let next = (job.key.as_ref()).and_then(|key| self.backlog.unlock(key, offset, context.source));
        self.unqueue(next, context);
        let first = self.pending.first().map(|(first, job)| (*first, job));
        self.progress.move_floor(offset, first, self.backlog.first_free());
    }

    /// Like [`Self::unlist`], and also takes the job from its holder or from its lane's turn. Its key stays locked.
    fn take(&mut self, offset: u64) -> Option<Pending> {
        let mut job = self.unlist(offset)?;
        if job.place == Place::Held {
            job.due_ms = self.holders.release(job.holder, job.delivery);
        }
        if matches!(job.place, Place::Held | Place::Due) {
            job.place = Place::Waiting;
        }
        Some(job)
    }

    /// Takes a job out of its schedule and out of the sums, including those by which `max_running` counts.
    fn unlist(&mut self, offset: u64) -> Option<Pending> {
        let mut job = self.pending.remove(offset)?;
        self.backlog.count_pending(offset, &job, false);
        if job.place == Place::Watched {
            job.place = Place::Waiting;
        }
        Some(job)
    }

    /// Adds a job to the sums of the consumer and its lane, and to the schedule of what it waits for.
    fn list(&mut self, offset: u64, mut job: Pending) {
        self.pending.tidy(&mut job);
        if job.place == Place::Waiting && job.is_at_worker() && self.needs_watching(offset, &job) {
            job.place = Place::Watched;
        }
        self.backlog.count_pending(offset, &job, true);
        self.pending.insert(offset, job);
    }

    fn list_again(&mut self, offset: u64) {
        if let Some(job) = self.unlist(offset) {
            self.list(offset, job);
        }
    }

    /// Returns whether a running job without a holder needs its own timer, because it is isolated or runs out of turn. Other
    /// jobs need no timer, because every choice of jobs checks their deadlines first.
    fn needs_watching(&self, offset: u64, job: &Pending) -> bool {
        let is_isolated = job.is_isolated() && !self.pending.is_exhausted(job) && self.era.watches_orphans();
        job.fate.is_none() && (is_isolated || self.backlog.is_out_of_turn(offset))
    }
}

/// Changes of many jobs at once. They tell no observer.
impl Consumer {
    /// Replaces the definition.
    pub fn redefine(&mut self, revision: u64, definition: Arc<ConsumerDefinition>) {
        if !self.era.has_receipts() {
            // The search visits the records again that the old filters have skipped since the last delivery.
            self.backlog.move_to(self.progress.delivered.1 + 1);
        }
        let offsets: Vec<_> = self.pending.concerned_by(definition.max_deliveries()).collect();
        let unlisted = |offset| Some((offset, self.unlist(offset)?));
        let concerned: Vec<_> = offsets.into_iter().filter_map(unlisted).collect();
        (self.revision, self.definition) = (revision, definition);
        self.share_rules();
        for (offset, job) in concerned {
            self.list(offset, job);
        }
    }

    /// Follows a switch of the log's format.
    pub(crate) fn enter(&mut self, era: Era) {
        let gets_receipts = era.has_receipts() && !self.era.has_receipts();
        self.set_era(era);
        if era.watches_orphans() {
            let isolated = self.pending.due(Wait::Alone, u64::MAX);
            for offset in isolated
                .filter(|offset| self.pending[offset].is_at_worker())
                .collect::<Vec<_>>()
            {
                self.list_again(offset);
            }
        }
        if gets_receipts {
            // The number of a delivery is known only for a first attempt.
            self.relist_from(0, |job| {
                job.delivery = if job.attempts == 1 { job.sequence } else { 0 }
            });
        }
    }

    /// Forgets the pending jobs below `first` without ending them. None of them may have a holder or a lock that stays.
    pub(crate) fn forget_below(&mut self, first: u64) {
        self.relist_from(first, |_| {});
    }

    /// Forgets the offsets of dead letters, because their topic was made anew.
    pub(crate) fn forget_copies(&mut self) {
        if self.pending.has_copies() {
            self.relist_from(0, |job| job.copy = None);
        }
    }

    /// Moves the ends of backoffs, deferrals and sleeps. The deadlines of running jobs stay.
    pub(crate) fn shift_delays(&mut self, shift: Shift) {
        self.relist_from(0, |job| {
            if !job.is_at_worker() {
                job.due_ms = shift.of_any(job.due_ms);
            }
        });
        self.pace.deferred_until_ms = shift.of_any(self.pace.deferred_until_ms);
        self.backlog.shift_deferrals(shift);
    }

    /// Makes the lanes follow the definition.
    pub(crate) fn configure_lanes(&mut self, has_new_filter: bool, source: Source<'_>) {
        self.backlog
            .configure_lanes(has_new_filter, &self.pending, source);
    }

    pub(crate) fn begin_priorities(&mut self, source: Source<'_>) {
        self.backlog.begin_priorities(&self.pending, source);
    }

    /// After a change of the lanes, moves the pending jobs into the new ones, as far as `steps` allow.
    pub(crate) fn sort_pending(&mut self, steps: &mut usize, context: &Context<'_>) {
        while let Some((offset, lane)) = self.backlog.sort_pending(&self.pending, steps, context.source) {
            self.pass(offset, Transition::Sorted(lane), context);
        }
    }

    /// Removes a job's error in a change that has no context.
    pub(crate) fn erase_error(&mut self, offset: u64) {
        if let Some(mut job) = self.unlist(offset) {
            Transition::Reported(None).change(&mut job);
            self.list(offset, job);
        }
    }

    /// Cleans up after a change of the consumer. `consumers` is the number of consumers in the cluster, which share one
    /// memory budget for their observers.
    pub(crate) fn tidy(&mut self, consumers: usize) {
        self.backlog.flush_lanes();
        let found = self.backlog.take_found();
        if let Some(ledger) = &mut self.ledger {
            ledger.count_found(found);
        }
        self.observers.history.trim(consumers);
        self.observers.meter.trim(&self.pending, consumers);
    }

    pub(super) fn set_era(&mut self, era: Era) {
        self.era = era;
        self.share_rules();
    }

    fn share_rules(&mut self) {
        self.pending.set_rules(self.era, self.definition.max_deliveries());
        self.backlog.set_rules(self.era, self.definition.clone());
    }

    /// Lists the jobs from the offset `first` on again, changing each, and forgets the earlier ones.
    fn relist_from(&mut self, first: u64, change: impl Fn(&mut Pending)) {
        self.backlog.forget_pending();
        for (offset, job) in self.pending.clear().range(first..) {
            let mut job = job.clone();
            change(&mut job);
            self.list(*offset, job);
        }
    }
}
