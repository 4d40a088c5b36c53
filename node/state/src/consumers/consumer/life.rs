//! Carries out the state changes of jobs. All changes to a pending job go through this file.
//!
//! Several parts of a consumer track each job: the workers that hold jobs, key locks, lanes, counts of ended jobs,
//! history and statistics. If every rule updated them itself, it would be easy to miss one. So a rule only names a
//! [`Transition`], and [`Consumer::apply_transition`] updates all parts. A new part needs one line in that function.
//!
//! Only the bulk changes at the end of this file bypass that function.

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
        context::{Context, RecordSource},
        job::{LaneId, PendingJob, PendingPlace, RareFields},
        parts::{
            holders::HeldJob,
            observers::{ObservedJob, history::HistoryEvent},
            pending::WaitReason,
            reports::{CardReport, JobEvent},
        },
        transition::Transition,
    },
    shift::TimeShift,
};

/// One delivery of a message, with its attempt number and its delivery number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryGrant {
    pub offset: u64,
    /// The delivery attempt, from 1.
    pub attempt: u64,
    /// The number of this delivery among all deliveries of the consumer, from 1.
    pub sequence: u64,
}

/// The receiver of a delivery.
#[derive(Clone, Copy)]
pub(crate) enum Receiver<'a> {
    /// A member of a group, or a pull request, identified by its number in the consumer's `holders`.
    Holder(u64),
    /// A client of a NATS consumer, identified by the name of its node.
    Node(&'a Arc<str>),
}

impl Consumer {
    /// Applies `transition` to the job at `offset` and updates every part of the consumer. Does nothing unless the job
    /// is pending. To begin an attempt, use [`Self::deliver`].
    pub(crate) fn apply_transition(
        &mut self,
        offset: u64,
        transition: Transition<'_>,
        context: &Context<'_>,
    ) {
        let Some(job) = self.pending.get(&offset) else {
            return;
        };
        let renewed_ms = self.attempt_deadline_ms(job.attempts, context.now_ms);
        self.holders
            .record_transition(transition, job, context.now_ms, renewed_ms);
        self.progress.record_transition(transition, job);
        self.notify_observers(offset, transition, context);
        if let Some(state) = transition.final_state() {
            self.count_end(offset, state);
        }

        let taken = if transition.stays_listed() {
            self.remove_pending(offset)
        } else {
            self.detach_job(offset)
        };
        let mut job = taken.expect("the job was pending a moment ago");
        if !transition.apply_to(&mut job) {
            self.clean_up_ended_job(offset, &job, context);
        } else if self.backlog.is_out_of_turn(offset) && !job.is_at_worker() && job.fate.is_none() {
            self.queue_for_key_lock(offset, job, context);
        } else {
            self.insert_pending(offset, job);
        }
    }

    /// Begins an attempt of the job at `offset`. If this is its first delivery, the job becomes pending in `lane`.
    pub(crate) fn deliver(
        &mut self,
        offset: u64,
        lane: LaneId,
        receiver: Receiver<'_>,
        context: &mut Context<'_>,
    ) -> DeliveryGrant {
        let holder = match receiver {
            Receiver::Holder(number) => number,
            Receiver::Node(_) => 0,
        };
        let transition = self.delivery_transition(offset, holder, context.now_ms);
        self.notify_observers(offset, transition, context);
        let terms = context.source.delivery_terms(offset, None);
        // After `order: key` is turned off, a redelivered job must not lock its key again. The job could have released
        // that lock already, and a later job could be holding it now.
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
            self.pending.set_key_or_lane(offset, |job| job.key = Some(key));
        }

        let shown = match (receiver, self.holders.get(holder)) {
            (Receiver::Node(node), _) => (0, Some(node.clone())),
            (_, Some(of)) if of.node.is_some() => (holder, of.address.clone()),
            _ => (0, None),
        };
        if let Some(step) = self.add_history_event(StepKind::Delivered, offset, context) {
            (step.number, step.text) = shown;
        }
        let token = self.holders.get(holder).map(|of| of.token);
        context
            .woken
            .extend(token.filter(|token| context.woken.last() != Some(token)));
        grant
    }

    /// Like [`Self::deliver`], for a NATS consumer that is not replicated. Such a consumer has no locks and no history.
    pub fn deliver_unreplicated(&mut self, offset: u64, now_ms: u64) -> DeliveryGrant {
        let delivered = self.delivery_transition(offset, 0, now_ms);
        self.begin_attempt(offset, (0, DeliveryTerms::NONE), delivered, (now_ms, 0))
    }

    /// Makes a redriven job pending again, and resets its attempts. `copy` is the offset of the job's dead letter. If
    /// the original record is deleted, the dead letter is delivered in its place.
    pub(crate) fn requeue(&mut self, offset: u64, copy: Option<u64>, context: &Context<'_>) {
        let terms = context.source.delivery_terms(offset, copy);
        if terms.priority != 0 && !self.backlog.has_priorities() {
            self.enable_priorities(context.source);
        }
        self.report_to_cards(CardReport::Job(offset, JobEvent::Redriven), context);
        // Carry the key over to the new pending job, because a parked job (a dead job that blocks its key) still holds
        // the key's lock.
        let key = self.detach_job(offset).and_then(|parked| parked.rare?.key);
        let own = key.as_ref().or_else(|| context.source.record_key(offset, copy));
        let job = PendingJob {
            sequence: self.progress.next_delivery(),
            lane: self.backlog.lane_for(own.map(AsRef::as_ref)),
            rare: RareFields {
                key,
                error: None,
                copy,
                terms,
            }
            .boxed_if_set(),
            ..PendingJob::default()
        };
        self.insert_pending(offset, job);
        if self.definition.by_key() && self.lock_key_of_job(offset, context.source).is_err() {
            self.apply_transition(offset, Transition::Queued, context);
        }
    }

    /// Inserts a pending job together with its earlier attempts, for example from an older log format or another
    /// server. Replaces any other job at `offset`.
    pub(crate) fn insert_imported_job(&mut self, offset: u64, job: PendingJob) {
        self.detach_job(offset);
        self.insert_pending(offset, job);
    }

    /// Locks the keys of all pending jobs when `order: key` is turned on.
    ///
    /// A running job is not interrupted, even if an older job with its key is still pending. All running jobs with that
    /// key then continue *out of turn*, without the lock. When the last of them stops, the lock goes to the key's
    /// oldest pending job.
    pub(crate) fn lock_all_keys(&mut self, context: &Context<'_>) {
        let offsets: Vec<_> = self.pending.keys().copied().collect();
        let mut contested = BTreeSet::new();
        for &offset in &offsets {
            let is_running =
                self.format_rules.order_keeps_running_jobs() && self.pending[&offset].is_at_worker();
            match self.lock_key_of_job(offset, context.source) {
                Err(key) if is_running => _ = contested.insert(key),
                Err(_) => self.apply_transition(offset, Transition::Queued, context),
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
                self.reinsert_pending(offset);
            } else {
                self.apply_transition(offset, Transition::Queued, context);
            }
        }
    }

    /// Releases the key lock that a sleeping job holds. If the job does not hold the lock but is waiting for it, the
    /// job stops waiting.
    pub(crate) fn unlock_sleeper(&mut self, offset: u64, context: &Context<'_>) {
        let key = self.pending[&offset].key.clone();
        self.apply_transition(offset, Transition::Unlocked, context);
        let next = key.and_then(|key| self.backlog.unlock(&key, offset, context.source));
        self.make_deliverable(next, context);
    }

    /// Locks the key of a job that is already pending. If another job holds the lock, adds this job to the lock's queue
    /// and returns `Err(key)`.
    fn lock_key_of_job<'a>(&mut self, offset: u64, source: RecordSource<'a>) -> Result<(), &'a Arc<str>> {
        let unlocked = self.pending.get(&offset).filter(|job| job.key.is_none());
        let Some(key) = unlocked.and_then(|job| source.record_key(offset, job.copy)) else {
            return Ok(());
        };
        self.pending
            .set_key_or_lane(offset, |job| job.key = Some(key.clone()));
        if self.backlog.lock_or_queue(key, offset) {
            Ok(())
        } else {
            Err(key)
        }
    }

    /// Makes a job wait for the lock of its key, after an attempt that ran without the lock. `lock_all_keys` explains
    /// how that can happen.
    fn queue_for_key_lock(&mut self, offset: u64, mut job: PendingJob, context: &Context<'_>) {
        let key = job.key.clone();
        Transition::Queued.apply_to(&mut job);
        self.insert_pending(offset, job);
        let next = key.and_then(|key| self.backlog.end_run_out_of_turn(&key, offset, context.source));
        self.make_deliverable(next, context);
    }

    /// Makes the job at `offset` deliverable again, now that it has the lock of its key.
    fn make_deliverable(&mut self, offset: Option<u64>, context: &Context<'_>) {
        if let Some((offset, job)) = offset.and_then(|offset| Some((offset, self.pending.get(&offset)?))) {
            let due_ms = if self.format_rules.order_keeps_running_jobs() {
                job.due_ms
            } else {
                0
            };
            self.apply_transition(offset, Transition::Unqueued { due_ms }, context);
        }
    }

    /// Adds an ended job to the statistics and to the counts of ended jobs. For a pending job,
    /// [`Self::apply_transition`] does this already.
    pub(crate) fn count_end(&mut self, offset: u64, state: JobState) {
        if state == JobState::Done {
            self.observers.meter.count_done();
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.count_end(offset, state, self.pending.get(&offset));
        }
    }

    /// Adds an event to the history of the job at `offset`, without changing the job.
    pub(crate) fn add_history_event(
        &mut self,
        kind: StepKind,
        offset: u64,
        context: &Context<'_>,
    ) -> Option<&mut HistoryEvent> {
        let observers = self.format_rules.has_receipts().then_some(&mut self.observers)?;
        Some(match self.pending.get(&offset) {
            Some(job) => {
                let lane = self.backlog.lane_name(job.lane);
                observers.add_job_event(kind, ObservedJob { offset, job, lane }, context)
            }
            None => observers.history.add(kind, offset, None, context),
        })
    }

    /// Queues `report`, which later updates the job's stored state. Does nothing if the consumer's queue does not store
    /// the states of jobs.
    pub(crate) fn report_to_cards(&mut self, report: CardReport, context: &Context<'_>) {
        if context.has_cards {
            self.reports.push(report);
        }
    }

    fn notify_observers(&mut self, offset: u64, transition: Transition<'_>, context: &Context<'_>) {
        if context.has_cards
            && let Some(event) =
                JobEvent::from_transition(transition, self.pending.get(&offset), &self.holders)
        {
            self.reports.push(CardReport::Job(offset, event));
        }
        if let Some(job) = self
            .pending
            .get(&offset)
            .filter(|_| self.format_rules.has_receipts())
        {
            let lane = self.backlog.lane_name(job.lane);
            self.observers
                .record_transition(transition, ObservedJob { offset, job, lane }, context);
        }
    }

    fn delivery_transition(&self, offset: u64, holder: u64, now_ms: u64) -> Transition<'static> {
        Transition::Delivered {
            delivery: self.progress.next_delivery(),
            holder,
            due_ms: self.attempt_deadline_ms(self.attempts(offset) + 1, now_ms),
        }
    }

    fn begin_attempt(
        &mut self,
        offset: u64,
        (lane, terms): (LaneId, DeliveryTerms),
        delivered: Transition<'_>,
        (now_ms, log_index): (u64, u64),
    ) -> DeliveryGrant {
        let sequence = self.progress.next_delivery();
        let mut job = self.detach_job(offset).unwrap_or_else(|| PendingJob {
            sequence,
            lane,
            rare: RareFields {
                terms,
                ..RareFields::default()
            }
            .boxed_if_set(),
            ..PendingJob::default()
        });
        delivered.apply_to(&mut job);
        self.progress.count_delivery(offset, &job);
        self.backlog.count_towards_rates(job.lane, now_ms);
        if job.copy.is_none() {
            self.backlog.advance_to(offset + 1);
        }
        let attempt = job.attempts;
        if job.place == PendingPlace::Held {
            let due_ms = self.attempt_deadline_ms(attempt, now_ms);
            self.holders.assign_job(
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
            self.insert_pending(offset, job);
        }
        DeliveryGrant {
            offset,
            attempt,
            sequence,
        }
    }

    /// Unlocks the key of a job that has ended. Also advances the acknowledgement floor, the position up to which no
    /// job is left to acknowledge.
    fn clean_up_ended_job(&mut self, offset: u64, job: &PendingJob, context: &Context<'_>) {
        let next = (job.key.as_ref()).and_then(|key| self.backlog.unlock(key, offset, context.source));
        self.make_deliverable(next, context);
        let first = self.pending.first().map(|(first, job)| (*first, job));
        self.progress
            .advance_ack_floor(offset, first, self.backlog.first_unblocked_offset());
    }

    /// Like [`Self::remove_pending`], but also takes the job away from the worker that has it, or out of its lane's due
    /// jobs. Its key stays locked.
    fn detach_job(&mut self, offset: u64) -> Option<PendingJob> {
        let mut job = self.remove_pending(offset)?;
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
    fn remove_pending(&mut self, offset: u64) -> Option<PendingJob> {
        let mut job = self.pending.remove(offset)?;
        self.backlog.count_pending(offset, &job, false);
        if job.place == PendingPlace::Watched {
            job.place = PendingPlace::Waiting;
        }
        Some(job)
    }

    /// Inserts a pending job. Also adds it to the right schedule, and to the counters of the consumer and the lane.
    fn insert_pending(&mut self, offset: u64, mut job: PendingJob) {
        self.pending.normalize_job(&mut job);
        if job.place == PendingPlace::Waiting && job.is_at_worker() && self.needs_own_timer(offset, &job) {
            job.place = PendingPlace::Watched;
        }
        self.backlog.count_pending(offset, &job, true);
        self.pending.insert(offset, job);
    }

    fn reinsert_pending(&mut self, offset: u64) {
        if let Some(job) = self.remove_pending(offset) {
            self.insert_pending(offset, job);
        }
    }

    /// Returns whether a running job that has lost its worker needs a timer for its deadline. Most jobs need none,
    /// because their deadlines are checked whenever jobs are chosen for delivery. The exceptions are a job that must
    /// run alone (an isolated job), and a job that runs without its key's lock.
    fn needs_own_timer(&self, offset: u64, job: &PendingJob) -> bool {
        let is_isolated = job.is_isolated()
            && !self.pending.is_exhausted(job)
            && self.format_rules.times_out_isolated_jobs();
        job.fate.is_none() && (is_isolated || self.backlog.is_out_of_turn(offset))
    }
}

/// Bulk changes of pending jobs. These changes do not appear in the consumer's history or statistics.
impl Consumer {
    /// Replaces the definition.
    pub fn redefine(&mut self, revision: u64, definition: Arc<ConsumerDefinition>) {
        if !self.format_rules.has_receipts() {
            // Move the backlog's cursor back to just after the last delivery, because the new filters can match records
            // that the old filters skipped.
            self.backlog.move_to(self.progress.delivered.1 + 1);
        }
        let offsets: Vec<_> = self
            .pending
            .affected_by_attempt_limit(definition.max_deliveries())
            .collect();
        let unlisted = |offset| Some((offset, self.remove_pending(offset)?));
        let concerned: Vec<_> = offsets.into_iter().filter_map(unlisted).collect();
        (self.revision, self.definition) = (revision, definition);
        self.propagate_rules();
        for (offset, job) in concerned {
            self.insert_pending(offset, job);
        }
    }

    /// Switches the consumer to the rules of `format_rules`, and converts its pending jobs.
    pub(crate) fn switch_format(&mut self, format_rules: FormatRules) {
        let gets_receipts = format_rules.has_receipts() && !self.format_rules.has_receipts();
        self.set_format_rules(format_rules);
        if format_rules.times_out_isolated_jobs() {
            let isolated = self.pending.due_offsets(WaitReason::Alone, u64::MAX);
            for offset in isolated
                .filter(|offset| self.pending[offset].is_at_worker())
                .collect::<Vec<_>>()
            {
                self.reinsert_pending(offset);
            }
        }
        if gets_receipts {
            // Log format 2 stored only the number of a job's first delivery. For a job with several attempts, the
            // latest delivery number is unknown, so set it to 0.
            self.rebuild_pending_from(0, |job| {
                job.delivery = if job.attempts == 1 { job.sequence } else { 0 }
            });
        }
    }

    /// Removes the pending jobs below the offset `first`, without counting them as ended. The caller must take them
    /// away from their workers and release their key locks.
    pub(crate) fn forget_below(&mut self, first: u64) {
        self.rebuild_pending_from(first, |_| {});
    }

    /// Clears the dead-letter offset of every pending job, because the dead-letter topic was deleted and created again.
    pub(crate) fn clear_dead_letter_offsets(&mut self) {
        if self.pending.needs_dead_letters() {
            self.rebuild_pending_from(0, |job| job.copy = None);
        }
    }

    /// Applies `shift` to the end times of backoffs, deferrals and sleeps. The deadlines of running jobs do not change.
    pub(crate) fn shift_delays(&mut self, shift: TimeShift) {
        self.rebuild_pending_from(0, |job| {
            if !job.is_at_worker() {
                job.due_ms = shift.shift_if_set(job.due_ms);
            }
        });
        self.pace.deferred_until_ms = shift.shift_if_set(self.pace.deferred_until_ms);
        self.backlog.shift_deferrals(shift);
    }

    /// Creates or updates the lanes according to the consumer's settings.
    pub(crate) fn configure_lanes(&mut self, has_new_filter: bool, source: RecordSource<'_>) {
        self.backlog
            .configure_lanes(has_new_filter, &self.pending, source);
    }

    pub(crate) fn enable_priorities(&mut self, source: RecordSource<'_>) {
        self.backlog.enable_priorities(&self.pending, source);
    }

    /// Moves pending jobs into their new lanes after the lanes have changed. Stops when the budget `steps` runs out.
    pub(crate) fn reassign_pending_lanes(&mut self, steps: &mut usize, context: &Context<'_>) {
        while let Some((offset, lane)) =
            self.backlog
                .reassign_next_pending(&self.pending, steps, context.source)
        {
            self.apply_transition(offset, Transition::Sorted(lane), context);
        }
    }

    /// Removes a job's error text. Unlike `apply_transition`, this needs no `Context`.
    pub(crate) fn erase_error(&mut self, offset: u64) {
        if let Some(mut job) = self.remove_pending(offset) {
            Transition::Reported(None).apply_to(&mut job);
            self.insert_pending(offset, job);
        }
    }

    /// Cleans up after a change to the consumer. `consumers` is the number of consumers in the cluster. It is needed
    /// because the observers of all consumers share one memory budget.
    pub(crate) fn clean_up_after_change(&mut self, consumers: usize) {
        self.backlog.flush_lanes();
        let found = self.backlog.take_found_count();
        if let Some(ledger) = &mut self.ledger {
            ledger.count_found(found);
        }
        self.observers.history.trim(consumers);
        self.observers.meter.trim(&self.pending, consumers);
    }

    pub(super) fn set_format_rules(&mut self, format_rules: FormatRules) {
        self.format_rules = format_rules;
        self.propagate_rules();
    }

    fn propagate_rules(&mut self) {
        self.pending
            .set_rules(self.format_rules, self.definition.max_deliveries());
        self.backlog.set_rules(self.format_rules, self.definition.clone());
    }

    /// Rebuilds the pending jobs and their indexes. Drops the jobs below the offset `first`, and applies `change` to
    /// the rest.
    fn rebuild_pending_from(&mut self, first: u64, change: impl Fn(&mut PendingJob)) {
        self.backlog.forget_pending();
        for (offset, job) in self.pending.clear().range(first..) {
            let mut job = job.clone();
            change(&mut job);
            self.insert_pending(*offset, job);
        }
    }
}
