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
        compat::FormatRules,
        context::{Context, Source},
        job::{LaneId, Pending, PendingPlace, RareFields},
        parts::{
            holders::HeldJob,
            observers::{ObservedJob, history::HistoryEvent},
            pending::Wait,
            reports::{JobEvent, Report},
        },
        transition::Transition,
    },
    shift::TimeShift,
};

/// One delivery of a message, with its attempt number and its delivery number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub offset: u64,
    /// The delivery attempt, from 1.
    pub attempt: u64,
    /// The number of this delivery among all deliveries of the consumer, from 1.
    pub sequence: u64,
}

/// The receiver of a delivery.
#[derive(Clone, Copy)]
pub(crate) enum Receiver<'a> {
    /// A group's member or pull, identified by its holder number.
    Holder(u64),
    /// A client of a NATS consumer, identified by the name of its node.
    Node(&'a Arc<str>),
}

impl Consumer {
    /// Applies `transition` to the job at `offset` and updates every part of the consumer. Does nothing unless the job
    /// is pending. To begin an attempt, use [`Self::deliver`].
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

    /// Begins an attempt of the job at `offset`. If this is its first delivery, the job becomes pending in `lane`.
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
        // After `order: key` was turned off, a redelivered job must not lock its key again. The job may already have
        // given up that lock, and a later job may hold it by now.
        let may_lock = self.definition.by_key()
            || !self.format_rules.unlocks_sleepers()
            || !self.pending.contains_key(&offset);
        let grant = self.begin_attempt(
            offset,
            (lane, terms),
            transition,
            (context.now_ms, context.log_index),
        );
        if may_lock
            && (self.pending.get(&offset)).is_some_and(|job| job.key.is_none() && job.copy.is_none())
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

    /// Like [`Self::deliver`], for a NATS consumer that is not replicated. Such a consumer has no locks and no history.
    pub fn grant(&mut self, offset: u64, now_ms: u64) -> Grant {
        let delivered = self.next_delivery(offset, 0, now_ms);
        self.begin_attempt(offset, (0, DeliveryTerms::NONE), delivered, (now_ms, 0))
    }

    /// Makes a redriven job pending again, and resets its attempts. `copy` is the offset of its dead letter, which is
    /// delivered instead if the original record is deleted.
    pub(crate) fn requeue(&mut self, offset: u64, copy: Option<u64>, context: &Context<'_>) {
        let terms = context.source.terms_of(offset, copy);
        if terms.priority != 0 && !self.backlog.has_priorities() {
            self.begin_priorities(context.source);
        }
        self.tell_cards(Report::Job(offset, JobEvent::Redriven), context);
        // Carry the key over to the new pending job, because a parked job (a dead job that blocks its key) still holds
        // the key's lock.
        let key = self.take(offset).and_then(|parked| parked.rare?.key);
        let own = key.as_ref().or_else(|| context.source.key_of(offset, copy));
        let job = Pending {
            sequence: self.progress.next_delivery(),
            lane: self.backlog.lane_for(own.map(AsRef::as_ref)),
            rare: RareFields {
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

    /// Inserts a pending job together with its earlier attempts, for example from an older log format or another
    /// server. Replaces any other job at `offset`.
    pub(crate) fn adopt(&mut self, offset: u64, job: Pending) {
        self.take(offset);
        self.list(offset, job);
    }

    /// Locks the keys of all pending jobs when `order: key` is turned on.
    ///
    /// No job is taken from its worker. So a job may be running although an older job of its key is pending. All
    /// running jobs of that key then continue *out of turn*. When the last of them stops, the key's oldest pending job
    /// gets the lock.
    pub(crate) fn lock_all(&mut self, context: &Context<'_>) {
        let offsets: Vec<_> = self.pending.keys().copied().collect();
        let mut contested = BTreeSet::new();
        for &offset in &offsets {
            let is_running =
                self.format_rules.order_keeps_running_jobs() && self.pending[&offset].is_at_worker();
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

    /// Makes a sleeping job give up the lock of its key, or its wait for that lock.
    pub(crate) fn unlock_sleeper(&mut self, offset: u64, context: &Context<'_>) {
        let key = self.pending[&offset].key.clone();
        self.pass(offset, Transition::Unlocked, context);
        let next = key.and_then(|key| self.backlog.unlock(&key, offset, context.source));
        self.unqueue(next, context);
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

    /// Queues a job for the lock of its key. The job's last attempt ran without that lock, see `lock_all`.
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
            let due_ms = if self.format_rules.order_keeps_running_jobs() {
                job.due_ms
            } else {
                0
            };
            self.pass(offset, Transition::Unqueued { due_ms }, context);
        }
    }

    /// Counts the end of a job in the meter and the ledger. [`Self::pass`] already does so for pending jobs.
    pub(crate) fn count_end(&mut self, offset: u64, state: JobState) {
        if state == JobState::Done {
            self.observers.meter.count_done();
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.count_end(offset, state, self.pending.get(&offset));
        }
    }

    /// Adds an event to the history of the job at `offset`, without changing the job.
    pub(crate) fn remember(
        &mut self,
        kind: StepKind,
        offset: u64,
        context: &Context<'_>,
    ) -> Option<&mut HistoryEvent> {
        let observers = self.format_rules.has_receipts().then_some(&mut self.observers)?;
        Some(match self.pending.get(&offset) {
            Some(job) => {
                let lane = self.backlog.lane_name(job.lane);
                observers.add_step(kind, ObservedJob { offset, job, lane }, context)
            }
            None => observers.history.add(kind, offset, None, context),
        })
    }

    /// Queues `report`, from which a job's card is updated later. Does nothing unless the consumer's queue keeps cards.
    pub(crate) fn tell_cards(&mut self, report: Report, context: &Context<'_>) {
        if context.has_cards {
            self.reports.push(report);
        }
    }

    fn tell_observers(&mut self, offset: u64, transition: Transition<'_>, context: &Context<'_>) {
        if context.has_cards
            && let Some(event) = JobEvent::of(transition, self.pending.get(&offset), &self.holders)
        {
            self.reports.push(Report::Job(offset, event));
        }
        if let Some(job) = self
            .pending
            .get(&offset)
            .filter(|_| self.format_rules.has_receipts())
        {
            let lane = self.backlog.lane_name(job.lane);
            self.observers
                .note(transition, ObservedJob { offset, job, lane }, context);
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
            rare: RareFields {
                terms,
                ..RareFields::default()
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
        if job.place == PendingPlace::Held {
            let due_ms = self.timeout_ms(attempt, now_ms);
            self.holders.hold(
                &job,
                HeldJob {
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

    /// Like [`Self::unlist`], but also removes the job from its holder or from its lane's due jobs. Its key stays
    /// locked.
    fn take(&mut self, offset: u64) -> Option<Pending> {
        let mut job = self.unlist(offset)?;
        if job.place == PendingPlace::Held {
            job.due_ms = self.holders.release(job.holder, job.delivery);
        }
        if matches!(job.place, PendingPlace::Held | PendingPlace::Due) {
            job.place = PendingPlace::Waiting;
        }
        Some(job)
    }

    /// Removes and returns a pending job. Also updates the schedules and the counters, including those for
    /// `max_running`.
    fn unlist(&mut self, offset: u64) -> Option<Pending> {
        let mut job = self.pending.remove(offset)?;
        self.backlog.count_pending(offset, &job, false);
        if job.place == PendingPlace::Watched {
            job.place = PendingPlace::Waiting;
        }
        Some(job)
    }

    /// Inserts a pending job. Also adds it to the right schedule, and to the counters of the consumer and the lane.
    fn list(&mut self, offset: u64, mut job: Pending) {
        self.pending.tidy(&mut job);
        if job.place == PendingPlace::Waiting && job.is_at_worker() && self.needs_watching(offset, &job) {
            job.place = PendingPlace::Watched;
        }
        self.backlog.count_pending(offset, &job, true);
        self.pending.insert(offset, job);
    }

    fn list_again(&mut self, offset: u64) {
        if let Some(job) = self.unlist(offset) {
            self.list(offset, job);
        }
    }

    /// Returns whether a running job that has lost its worker needs its own timer. Two kinds of job do: an isolated
    /// job, and a job that runs without its key's lock. The deadlines of all other jobs are checked whenever jobs are
    /// chosen for delivery.
    fn needs_watching(&self, offset: u64, job: &Pending) -> bool {
        let is_isolated =
            job.is_isolated() && !self.pending.is_exhausted(job) && self.format_rules.watches_orphans();
        job.fate.is_none() && (is_isolated || self.backlog.is_out_of_turn(offset))
    }
}

/// Bulk changes of pending jobs. These changes do not appear in the history or the meter.
impl Consumer {
    /// Replaces the definition.
    pub fn redefine(&mut self, revision: u64, definition: Arc<ConsumerDefinition>) {
        if !self.format_rules.has_receipts() {
            // Move the backlog's cursor back to the last delivery, because the new filters may match records that the
            // old ones skipped.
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

    /// Switches the consumer to the rules of `format_rules`, and converts its pending jobs.
    pub(crate) fn enter(&mut self, format_rules: FormatRules) {
        let gets_receipts = format_rules.has_receipts() && !self.format_rules.has_receipts();
        self.set_era(format_rules);
        if format_rules.watches_orphans() {
            let isolated = self.pending.due(Wait::Alone, u64::MAX);
            for offset in isolated
                .filter(|offset| self.pending[offset].is_at_worker())
                .collect::<Vec<_>>()
            {
                self.list_again(offset);
            }
        }
        if gets_receipts {
            // Log format 2 stored only the number of a job's first delivery. For a job with several attempts, the
            // latest delivery number is unknown, so set it to 0.
            self.relist_from(0, |job| {
                job.delivery = if job.attempts == 1 { job.sequence } else { 0 }
            });
        }
    }

    /// Removes the pending jobs below the offset `first`, without counting them as ended. The caller must release their
    /// holders and locks.
    pub(crate) fn forget_below(&mut self, first: u64) {
        self.relist_from(first, |_| {});
    }

    /// Clears the dead-letter offset of every pending job, because the dead-letter topic was deleted and created again.
    pub(crate) fn forget_copies(&mut self) {
        if self.pending.has_copies() {
            self.relist_from(0, |job| job.copy = None);
        }
    }

    /// Applies `shift` to the end times of backoffs, deferrals and sleeps. The deadlines of running jobs do not change.
    pub(crate) fn shift_delays(&mut self, shift: TimeShift) {
        self.relist_from(0, |job| {
            if !job.is_at_worker() {
                job.due_ms = shift.of_any(job.due_ms);
            }
        });
        self.pace.deferred_until_ms = shift.of_any(self.pace.deferred_until_ms);
        self.backlog.shift_deferrals(shift);
    }

    /// Creates or updates the lanes according to the consumer's settings.
    pub(crate) fn configure_lanes(&mut self, has_new_filter: bool, source: Source<'_>) {
        self.backlog
            .configure_lanes(has_new_filter, &self.pending, source);
    }

    pub(crate) fn begin_priorities(&mut self, source: Source<'_>) {
        self.backlog.begin_priorities(&self.pending, source);
    }

    /// Moves pending jobs into their new lanes after the lanes have changed. Stops when the budget `steps` runs out.
    pub(crate) fn sort_pending(&mut self, steps: &mut usize, context: &Context<'_>) {
        while let Some((offset, lane)) = self.backlog.sort_pending(&self.pending, steps, context.source) {
            self.pass(offset, Transition::Sorted(lane), context);
        }
    }

    /// Removes a job's error text. Unlike `pass`, this needs no `Context`.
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

    pub(super) fn set_era(&mut self, format_rules: FormatRules) {
        self.format_rules = format_rules;
        self.share_rules();
    }

    fn share_rules(&mut self) {
        self.pending
            .set_rules(self.format_rules, self.definition.max_deliveries());
        self.backlog.set_rules(self.format_rules, self.definition.clone());
    }

    /// Rebuilds the pending jobs and their indexes. Drops the jobs below the offset `first`, and applies `change` to
    /// the rest.
    fn relist_from(&mut self, first: u64, change: impl Fn(&mut Pending)) {
        self.backlog.forget_pending();
        for (offset, job) in self.pending.clear().range(first..) {
            let mut job = job.clone();
            change(&mut job);
            self.list(*offset, job);
        }
    }
}
