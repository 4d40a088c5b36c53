//! Chooses the jobs that a consumer delivers next. Group members, pulls and NATS consumers all use
//! [`Consumer::choose_jobs`].
//!
//! A paused or deferred consumer chooses no jobs. Otherwise, there are three cases:
//!
//! - If the consumer has no lanes (sub-queues by key), limits or priorities, one [`DeliveryPlan`] lists all chosen
//!   jobs: first the due retries, then jobs from the backlog.
//! - If it has any of these, jobs are picked one at a time, because each delivery changes which lane is next.
//! - A job that has crashed its workers is *isolated*: it goes only to a worker that asks for isolated jobs. The
//!   consumer's limits still apply to it.

use wiber_protocol::stream_op::AckPolicy;

use crate::{
    consumers::{
        consumer::Consumer,
        context::{Context, RecordSource},
        job::LaneId,
        key::Kind,
        parts::{
            backlog::{DeliveryPlan, Pick, max_search_steps},
            pending::WaitReason,
        },
        room::{LaneCapacity, SharedCapacity},
        transition::Transition,
    },
    mutant::{self, Mutant},
};

/// The size limit for one request: no more messages are chosen once they total this many bytes.
const MAX_PLAN_BYTES: u64 = 2 << 20;

/// One dispatch makes at most this many deliveries from lanes.
const MAX_LANE_DELIVERIES: usize = 16_384;

/// The kinds of jobs that `choose_jobs` is allowed to select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EligibleJobs {
    /// New jobs and retries.
    Any,
    New,
    Isolated,
}

/// Limits how many and which jobs one call of `choose_jobs` or `plan_deliveries` selects.
#[derive(Clone, Copy, Debug)]
pub struct ChoiceLimits {
    pub count: u64,
    /// The caller has found no new record below this offset, so the search can start here.
    pub skip_to: u64,
    pub(crate) max_bytes: u64,
    pub(crate) takes: EligibleJobs,
    /// If true, a NATS consumer examines fewer records per search when its filters are expensive to match.
    pub(crate) weighs_filters: bool,
}

impl ChoiceLimits {
    pub fn for_record_count(count: u64, skip_to: u64) -> Self {
        Self {
            count,
            skip_to,
            max_bytes: MAX_PLAN_BYTES,
            takes: EligibleJobs::Any,
            weighs_filters: true,
        }
    }
}

/// The result of `Consumer::choose_jobs`. The jobs themselves go to its callback.
#[derive(Default)]
pub(crate) struct ChosenJobs {
    /// Whether calling `choose_jobs` again right away could find more jobs.
    pub has_more: bool,
    /// `(offset, attempts)` of each job that has used up its attempts. Used only in log format 2, where these jobs do
    /// not become dead letters.
    pub exhausted: Vec<(u64, u64)>,
}

enum NextChoice {
    Job(u64, LaneId),
    /// No job was chosen yet, so the caller must try again. For example, the search has reached its work limit, or the
    /// lanes are about to be removed.
    Unfinished,
    Nothing,
}

impl Consumer {
    /// Chooses the jobs to deliver next, and calls `take` with each job's offset and lane. `take` must deliver the job
    /// and return true. The one exception is an isolated job: `take` can refuse it by returning false, which ends the
    /// selection.
    pub(crate) fn choose_jobs(
        &mut self,
        wanted: ChoiceLimits,
        context: &mut Context<'_>,
        mut take: impl FnMut(&mut Self, u64, LaneId, &mut Context<'_>) -> bool,
    ) -> ChosenJobs {
        if wanted.takes == EligibleJobs::Isolated {
            let mut left = wanted.count;
            while left > 0
                && let Some(offset) = self.next_isolated(context)
                && take(self, offset, 0, context)
            {
                left -= 1;
            }
            ChosenJobs::default()
        } else if self.backlog.has_lanes() {
            ChosenJobs {
                has_more: self.choose_by_lanes(wanted, context, take),
                exhausted: Vec::new(),
            }
        } else {
            self.choose_by_plan(wanted, context, take)
        }
    }

    /// Returns what [`Self::choose_jobs`] would do at `now_ms`, ignoring isolated jobs. With lanes, the result is only an
    /// estimate.
    pub(crate) fn plan_deliveries(
        &self,
        source: RecordSource<'_>,
        now_ms: u64,
        wanted: ChoiceLimits,
        room: SharedCapacity,
    ) -> DeliveryPlan {
        let (pending, mut plan) = (self.pending(), self.backlog.empty_plan(wanted.skip_to, source));
        if self.is_halted(now_ms) {
            return plan;
        }
        if self.backlog.has_lanes() {
            let (most, takes_new) = (
                (wanted.count, wanted.max_bytes),
                self.lane_capacity(room).takes_new,
            );
            self.backlog
                .predict_picks(&mut plan, most, takes_new, pending, now_ms, source);
            return plan;
        }
        let most_retries = if wanted.takes == EligibleJobs::Any {
            max_search_steps()
        } else {
            0
        };
        for offset in pending.due_offsets(WaitReason::Retry, now_ms).take(most_retries) {
            let job = &pending[&offset];
            match source
                .record_size(offset, job.copy)
                .filter(|_| !pending.is_exhausted(job))
            {
                None => plan.abandoned.push(offset),
                Some(_) if plan.offsets.len() as u64 >= wanted.count || plan.bytes >= wanted.max_bytes => {
                    return plan;
                }
                Some(size) => plan.add(offset, size),
            }
        }
        let mut left = wanted.count - plan.offsets.len() as u64;
        if self.definition.ack_policy != AckPolicy::None {
            let mut load = self.shared_limit_usage();
            load.pending = load.pending.saturating_sub(plan.abandoned.len() as u64);
            left = left.min(room.capacity_for_new_jobs(load, self.definition.max_pending));
        }
        let most_steps = if wanted.weighs_filters && self.kind == Kind::Nats {
            self.selector(source.name).max_visits(max_search_steps())
        } else {
            max_search_steps()
        };
        self.backlog
            .plan_first_deliveries(&mut plan, left, wanted.max_bytes, most_steps, source);
        plan
    }

    fn choose_by_plan(
        &mut self,
        wanted: ChoiceLimits,
        context: &mut Context<'_>,
        mut take: impl FnMut(&mut Self, u64, LaneId, &mut Context<'_>) -> bool,
    ) -> ChosenJobs {
        let (source, is_group) = (context.source, self.kind == Kind::Group);
        let (plan, start) = (
            self.plan_deliveries(source, context.now_ms, wanted, context.room),
            source.topic.log_start_offset,
        );
        if is_group {
            self.report_deleted_jobs(&plan, start);
        }
        let abandoned = plan
            .abandoned
            .iter()
            .map(|offset| (*offset, &self.pending()[offset]));
        let exhausted = abandoned.filter(|(_, job)| self.pending().is_exhausted(job));
        let exhausted: Vec<_> = exhausted.map(|(offset, job)| (offset, job.attempts)).collect();
        self.progress.exhausted += exhausted.len() as u64;
        self.backlog.apply_plan_search(&plan, source);
        for offset in &plan.abandoned {
            self.end_deleted_job(*offset, context);
        }
        self.backlog.release_emptied_keys(&plan, source);
        if is_group {
            self.backlog.advance_to(start);
            self.progress.advance_delivered_to(start - 1);
        }
        for offset in &plan.offsets {
            take(self, *offset, 0, context);
        }
        if !is_group {
            // Move the backlog back to `plan.next`, in case `take` advanced it too far. That can happen if a consumer
            // was recreated under the same name, and a node then reports an unsent message of the old consumer.
            self.backlog.move_to(plan.next);
        }
        let has_room = (plan.offsets.len() as u64) < wanted.count;
        ChosenJobs {
            has_more: has_room && (plan.is_unfinished || plan.has_other_effects()),
            exhausted,
        }
    }

    /// Records the range of jobs that were deleted before their delivery, so that the members are notified. `start` is
    /// the topic's first offset.
    fn report_deleted_jobs(&mut self, plan: &DeliveryPlan, start: u64) {
        let next = self.backlog.stored_position();
        let deleted = plan.abandoned.iter().copied().filter(|offset| *offset < start);
        let deleted = deleted.chain([next, start - 1].into_iter().filter(|_| next < start));
        if let Some((first, last)) = deleted.clone().min().zip(deleted.max()) {
            self.backlog.record_skipped_range(first, last);
        }
    }

    /// Implements `choose_jobs` for a consumer with lanes. Returns whether another call could find more jobs.
    fn choose_by_lanes(
        &mut self,
        wanted: ChoiceLimits,
        context: &mut Context<'_>,
        mut take: impl FnMut(&mut Self, u64, LaneId, &mut Context<'_>) -> bool,
    ) -> bool {
        let (source, mut steps, mut bytes, mut most) = (context.source, max_search_steps(), 0, u64::MAX);
        if self.kind == Kind::Group {
            self.progress
                .advance_delivered_to(source.topic.log_start_offset - 1);
            most = MAX_LANE_DELIVERIES as u64;
        }
        for taken in 0..most {
            if taken >= wanted.count || bytes >= wanted.max_bytes {
                return false;
            }
            let (offset, lane) =
                match self.next_in_lanes(wanted.takes == EligibleJobs::Any, &mut steps, context) {
                    NextChoice::Job(offset, lane) => (offset, lane),
                    NextChoice::Unfinished => return true,
                    NextChoice::Nothing => return false,
                };
            if wanted.max_bytes < u64::MAX {
                bytes += source
                    .record_size(offset, self.dead_letter_offset(offset))
                    .unwrap_or(0);
            }
            take(self, offset, lane, context);
            self.backlog.sort_after_start(lane, &mut steps, source);
        }
        true
    }

    /// Chooses the next job from the lanes. If `takes_due` is false, skips redeliveries and chooses only a new job.
    fn next_in_lanes(&mut self, takes_due: bool, steps: &mut usize, context: &Context<'_>) -> NextChoice {
        let (source, now_ms) = (context.source, context.now_ms);
        while !self.is_halted(now_ms) {
            if !self.prepare_lanes(steps, context) || *steps == 0 || self.backlog.can_drop_lanes() {
                return NextChoice::Unfinished;
            }
            if self.allowed_starts(now_ms) == 0 {
                break;
            }
            match self.backlog.pick_next_job(
                takes_due,
                self.lane_capacity(context.room),
                steps,
                now_ms,
                source,
            ) {
                Pick::Nothing => break,
                Pick::Unfinished => return NextChoice::Unfinished,
                Pick::Again => {}
                Pick::Due(offset, _)
                    if source
                        .record_size(offset, self.dead_letter_offset(offset))
                        .is_none() =>
                {
                    self.end_deleted_job(offset, context);
                    *steps -= 1;
                }
                Pick::Due(offset, _) if self.pending()[&offset].is_isolated() => {
                    self.apply_transition(offset, Transition::Returned, context);
                    return NextChoice::Unfinished;
                }
                Pick::New(offset, lane) | Pick::Due(offset, lane) => {
                    self.backlog.advance_lane_turn(lane);
                    return NextChoice::Job(offset, lane);
                }
            }
        }
        NextChoice::Nothing
    }

    /// Prepares the lanes (sub-queues by key) for choosing a job, and returns whether they are ready. Moves each due
    /// retry into its lane, and reopens the lanes whose deferral or rate-limit pause has ended.
    fn prepare_lanes(&mut self, steps: &mut usize, context: &Context<'_>) -> bool {
        if !self.backlog.register_job_request() {
            return false;
        }
        while let Some(offset) = self.pending().first_due(WaitReason::Retry, context.now_ms) {
            if *steps == 0 {
                return false;
            }
            *steps = steps.saturating_sub(2);
            self.end_overdue(offset, context);
            self.apply_transition(offset, Transition::Ready, context);
        }
        self.backlog.reopen_due_lanes(context.now_ms, steps)
    }

    /// Returns the offset of the first isolated job that is due and that the limits allow to start. An *isolated* job
    /// must run alone, because it has crashed workers.
    fn next_isolated(&mut self, context: &Context<'_>) -> Option<u64> {
        let now_ms = context.now_ms;
        loop {
            let offset = self
                .pending()
                .first_due(WaitReason::Alone, now_ms)
                .filter(|_| !self.is_halted(now_ms))?;
            if context
                .source
                .record_size(offset, self.dead_letter_offset(offset))
                .is_none()
            {
                self.end_deleted_job(offset, context);
                continue;
            }
            if !self.backlog.has_lanes() {
                return Some(offset);
            }
            self.end_overdue(offset, context);
            if !self.prepare_lanes(&mut max_search_steps(), context) || self.allowed_starts(now_ms) == 0 {
                return None;
            }
            if self.backlog.is_lane_open(self.pending()[&offset].lane) {
                return Some(offset);
            }
            // This job is blocked only by its own lane. Move it into that lane to wait, so that it does not hold up the
            // isolated jobs of other lanes.
            self.apply_transition(offset, Transition::Ready, context);
        }
    }

    /// Returns how many more jobs may start now under the consumer's `max_running` and `rate`.
    pub(crate) fn allowed_starts(&self, now_ms: u64) -> u64 {
        self.backlog.allowed_starts(self.pending(), now_ms)
    }

    pub(crate) fn lane_capacity(&self, room: SharedCapacity) -> LaneCapacity {
        room.capacity_for_lanes(self.shared_limit_usage(), self.definition.max_pending)
    }

    /// Returns whether the consumer is paused or deferred, and so must deliver nothing.
    pub(crate) fn is_halted(&self, now_ms: u64) -> bool {
        (self.definition.settings.paused && !mutant::is_broken(Mutant::PauseIgnored))
            || self.deferred_until_ms(now_ms).is_some()
    }

    /// Returns when the deferral of the whole consumer ends, or `None` if the consumer is not deferred at `now_ms`.
    pub fn deferred_until_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.pace.deferred_until_ms).filter(|until_ms| *until_ms > now_ms)
    }

    /// Returns when the next pending job can be delivered again or times out.
    pub fn next_due_ms(&self) -> Option<u64> {
        let firsts = [WaitReason::Retry, WaitReason::Alone].map(|wait| self.pending().earliest_due_ms(wait));
        let due_ms = firsts
            .into_iter()
            .flatten()
            .min()
            .filter(|_| !self.definition.settings.paused)?;
        Some(self.deferred_until_ms(due_ms).unwrap_or(due_ms))
    }

    /// Returns the next time when a job could become deliverable just because time has passed, for example when a
    /// backoff ends.
    pub fn next_deliverable_ms(&self, now_ms: u64) -> Option<u64> {
        if self.backlog.has_lanes() {
            // Ignore the jobs that are already due. A limit is blocking those jobs, so their due times do not tell when
            // they can start.
            self.next_due_after_ms(now_ms)
        } else {
            self.deferred_until_ms(now_ms).or(self.next_due_ms())
        }
    }

    /// Returns the first time after `now_ms` when a job becomes due, a deferral ends, or a rate limit allows another
    /// start.
    pub(crate) fn next_due_after_ms(&self, now_ms: u64) -> Option<u64> {
        let later = |wait| {
            Some(
                self.pending()
                    .schedule_for(wait)
                    .range((now_ms + 1, 0)..)
                    .next()?
                    .0,
            )
        };
        let times = [
            self.deferred_until_ms(now_ms),
            later(WaitReason::Retry),
            later(WaitReason::Alone),
            self.backlog.next_lane_opening_ms(now_ms),
        ];
        times.into_iter().flatten().min()
    }
}
