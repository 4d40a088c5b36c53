//! Decides which worker of a group gets each job. `choice.rs` chooses the jobs, and `unanswered.rs` takes them back.
//!
//! The workers take turns and get one job at a time, up to their limits. Two rules keep a broken job or worker from
//! using up the attempts of healthy jobs:
//!
//! - A job is *isolated* after two workers were lost while running it. It then goes only to a worker without other
//!   jobs, so that a further crash can be blamed on this job alone.
//! - A worker is *silent* from a timeout until its next answer. A silent worker gets only one new job at a time, and no
//!   redeliveries.
//!
//! The second rule is relaxed if the group has no other worker. The limit of one job then starts only after a few more
//! timeouts, and redeliveries continue, with pauses that double. For a job with steps, only workers that support steps
//! count as other workers.

use std::sync::Arc;

use wiber_protocol::{group_report::GroupEventKind as Event, job::WorkerInfo, work_op::Joiner};

use super::choice::{ChoiceLimits, EligibleJobs};
use crate::consumers::{
    consumer::{Consumer, Receiver},
    context::Context,
    job::StepUse,
    parts::{backlog::max_search_steps, free_holders::FreeHolders, holders::Holder, pending::WaitReason},
};

/// A group's only worker can stay silent for this many acknowledgement timeouts before it gets fewer jobs. It might
/// just be collecting a batch before it answers.
const BATCH_GRACE_TIMEOUTS: u64 = 3;
/// A group's only member counts as hung after `HUNG_AFTER_RECORDS * max_deliveries` acknowledgement timeouts without an
/// answer. By then, about this many records have used up their attempts.
const HUNG_AFTER_RECORDS: u64 = 4;
/// One round of deliveries stops after it has set aside about this many jobs, and continues with the next log entry. A
/// job is *set aside* if it has stored steps, but no worker that supports steps is free.
const MOST_SET_ASIDE: usize = 1_024;

impl Consumer {
    /// Schedules a round of deliveries for when the current log entry has been applied. If the group has no members,
    /// the round is scheduled for its next deadline instead.
    pub(crate) fn schedule_dispatch(&mut self, now_ms: u64) {
        self.pace.wake_ms = if self.holders.member_count() > 0 {
            Some(self.pace.wake_ms.unwrap_or(now_ms).min(now_ms))
        } else {
            self.holders.next_deadline().map(|(due_ms, _)| due_ms)
        };
    }

    pub(crate) fn add_member(&mut self, member: Holder, date_ms: u64) {
        let address = member.address.as_deref().map(str::to_owned);
        let skips_before = self.backlog.skips().last_number();
        let number = self.holders.add(Holder {
            skips_before,
            ..member
        });
        self.observers
            .events
            .note_member(date_ms.cast_signed(), Event::Joined, number, address, &[]);
    }

    /// Handles the expired deadlines, and delivers jobs to the members that have free capacity. Returns the number of
    /// visited records.
    pub(crate) fn dispatch(&mut self, context: &mut Context<'_>) -> u64 {
        let before = (self.progress.delivered.0, self.backlog.stored_position());
        let sleepers = self.unlock_sleepers(context) + self.wake_due(context);
        self.expire_attempts(context);
        let again_ms = (self.holders.member_count() > 0).then(|| self.serve_members(context));
        let deadline_ms = self.holders.next_deadline().map(|(due_ms, _)| due_ms);
        self.pace.wake_ms = earliest([again_ms.flatten(), deadline_ms]);
        self.pace.has_capacity = self.holders.has_free_capacity();
        let only_waits = self.pace.has_capacity && self.pace.wake_ms.is_none() && self.pending().is_empty();
        self.backlog.mark_idle_if(only_waits, context.source);
        sleepers + self.progress.delivered.0 - before.0
            + (self.backlog.stored_position() - before.1).min(max_search_steps() as u64)
    }

    /// Delivers jobs to the members, and returns when to deliver next. Jobs that must run alone go first. Then the
    /// responsive members get jobs, and last the members that have not answered since a timeout.
    fn serve_members(&mut self, context: &mut Context<'_>) -> Option<u64> {
        let now_ms = context.now_ms;
        let pulled_until_ms = self.puller_present_until_ms(now_ms);
        let has_other_worker = pulled_until_ms.is_some() || self.members().any(Holder::is_responsive);

        let emptying = self.deliver_isolated_jobs(has_other_worker, context);
        let awaited = emptying.and_then(|_| self.pending().first_due(WaitReason::Alone, now_ms));
        self.reserve_lane_of(awaited, true);
        let ready = FreeHolders::from_ready_members(&self.holders, emptying);
        let mut again_ms = self
            .deliver_round_robin(ready, EligibleJobs::Any, u64::MAX, context)
            .then_some(now_ms);

        // If no responsive worker supports steps, give the jobs with steps to an unresponsive one. Otherwise they would
        // wait for ever.
        if has_other_worker && self.has_set_aside(now_ms) && !self.has_responsive_member_for_steps() {
            let silent = self.free_silent_members(emptying, true, now_ms, Holder::supports_steps);
            if !silent.is_empty() {
                let next_ms = self
                    .redelivery_paused_until_ms(now_ms, |member| {
                        member.supports_steps() && member.is_silent()
                    })
                    .or_else(|| {
                        self.deliver_round_robin(silent, EligibleJobs::Any, u64::MAX, context)
                            .then_some(now_ms)
                    });
                again_ms = earliest([again_ms, next_ms]);
            }
        }

        let silent = self.free_silent_members(emptying, has_other_worker, now_ms, |_| true);
        if !silent.is_empty() {
            let paused_ms = self.redelivery_paused_until_ms(now_ms, |_| true);
            let takes = if has_other_worker || paused_ms.is_some() {
                EligibleJobs::New
            } else {
                EligibleJobs::Any
            };
            let more_ms = self
                .deliver_round_robin(silent, takes, u64::MAX, context)
                .then_some(now_ms);
            again_ms = earliest([again_ms, paused_ms, more_ms, pulled_until_ms]);
        }
        self.reserve_lane_of(awaited, false);

        // Mark all workers as responsive once no job is left to answer. Otherwise a worker that timed out would stay
        // unresponsive, because only an answer clears that state. Ignore jobs that are asleep or out of attempts,
        // because they can stay pending for days.
        if (self.pending().len() - self.pending().parked().len()) as u64 == self.sleeping_count() {
            self.holders.mark_all_responsive();
        }
        earliest([again_ms, self.next_due_after_ms(now_ms)])
    }

    /// A pulling worker counts as present for two acknowledgement timeouts after its last pull. Returns the end of that
    /// period, or `None` if no pulling worker is present.
    pub(crate) fn puller_present_until_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.active_ms + 2 * self.attempt_deadline_ms(1, 0))
            .filter(|until_ms| self.active_ms > 0 && *until_ms > now_ms)
    }

    fn has_responsive_member_for_steps(&self) -> bool {
        self.members()
            .any(|member| member.is_responsive() && member.supports_steps())
    }

    fn free_silent_members(
        &self,
        emptying: Option<u64>,
        has_other_worker: bool,
        now_ms: u64,
        is_wanted: fn(&Holder) -> bool,
    ) -> FreeHolders {
        let members = self
            .holders
            .silent_members()
            .filter(|(number, member)| Some(*number) != emptying && !member.extends && is_wanted(member));
        let batch_ms = BATCH_GRACE_TIMEOUTS * self.attempt_deadline_ms(1, 0);
        FreeHolders::from_capacities(members.map(|(number, member)| {
            let is_probed = (member.silent_since_ms)
                .is_some_and(|since_ms| has_other_worker || now_ms >= since_ms + batch_ms);
            (number, member.capacity(if is_probed { 1 } else { u64::MAX }))
        }))
    }

    fn reserve_lane_of(&mut self, offset: Option<u64>, reserves: bool) {
        if let Some(lane) = offset.and_then(|offset| Some(self.pending().get(&offset)?.lane)) {
            self.backlog.reserve_lane(lane, reserves);
        }
    }

    /// Returns when the current pause in redeliveries ends, or `None` if there is no pause.
    ///
    /// Redeliveries pause while all workers hang, so that the jobs do not use up their attempts. Only the workers that
    /// `counts` accepts are considered. A group without `max_deliveries` never pauses.
    ///
    /// Each pause is twice as long as the last. Redeliveries never stop entirely, because some workers report a failure
    /// by simply not answering.
    fn redelivery_paused_until_ms(&self, now_ms: u64, counts: fn(&Holder) -> bool) -> Option<u64> {
        let since_ms = self
            .members()
            .filter(|member| counts(member))
            .try_fold(0, |latest, member| Some(member.silent_since_ms?.max(latest)))?;
        let timeout_ms = self.attempt_deadline_ms(1, 0).max(1);
        let timeouts = (now_ms - since_ms) / timeout_ms;
        let hangs =
            timeouts >= HUNG_AFTER_RECORDS * self.definition.max_deliveries()?.max(BATCH_GRACE_TIMEOUTS + 1);
        (hangs && !timeouts.is_power_of_two()).then(|| since_ms + timeouts.next_power_of_two() * timeout_ms)
    }

    /// Serves a pull request: registers it as a temporary worker, and delivers up to `max` jobs to it. Returns how many
    /// jobs were delivered.
    pub(crate) fn pull(
        &mut self,
        token: u64,
        max: u64,
        worker: Option<&Arc<WorkerInfo>>,
        context: &mut Context<'_>,
    ) -> u64 {
        self.expire_attempts(context);
        self.active_ms = context.now_ms.max(1);
        let joiner = Joiner {
            token,
            max_in_flight: max,
            limit: max,
            extends: false,
            address: None,
        };
        let number = self.holders.add(Holder::new(&joiner, None, context.now_ms));
        self.holders.set_worker_info(token, worker);
        let received = |of: &Self| of.holders.get(number).map_or(0, |holder| holder.received);
        let max_bytes = ChoiceLimits::for_record_count(max, 0).max_bytes;
        self.deliver_round_robin(
            FreeHolders::from_capacities([(number, 1)]),
            EligibleJobs::Isolated,
            max_bytes,
            context,
        );
        if received(self) == 0 {
            self.deliver_round_robin(
                FreeHolders::from_capacities([(number, max)]),
                EligibleJobs::Any,
                max_bytes,
                context,
            );
        }
        let count = received(self);
        if count == 0 {
            self.holders.remove(number);
        }
        count
    }

    /// Gives isolated jobs to idle members. If no member is idle, reserves a member for the waiting job and returns
    /// that member's number. The caller must give this member no further jobs, so that it becomes idle.
    fn deliver_isolated_jobs(&mut self, has_other_worker: bool, context: &mut Context<'_>) -> Option<u64> {
        let wanted = ChoiceLimits {
            takes: EligibleJobs::Isolated,
            ..ChoiceLimits::for_record_count(u64::MAX, 0)
        };
        let mut emptying = None;
        self.choose_jobs(wanted, context, |group, offset, lane, context| {
            let has_steps = group.has_steps(offset);
            let skips_silent = has_other_worker && (!has_steps || group.has_responsive_member_for_steps());
            let is_fit = |(_, of): &(u64, &Holder)| of.remaining > 0 && !(skips_silent && of.is_silent());
            // Choose the member with the fewest jobs. In a tie, prefer one that already has a job that must run alone.
            // That member takes no other jobs anyway, so the other members can keep working.
            let fit = group
                .holders
                .members()
                .filter(is_fit)
                .filter(|(_, of)| !has_steps || of.supports_steps());
            let best = fit.min_by_key(|(_, member)| (member.held.len(), !member.is_alone));
            let Some((number, true)) = best.map(|(number, member)| (number, member.held.is_empty())) else {
                emptying = best.map(|(number, _)| number);
                let is_left = emptying.is_none() && has_steps;
                if is_left {
                    group.set_aside(offset, context);
                }
                return is_left;
            };
            group.deliver(offset, lane, Receiver::Holder(number), context);
            true
        });
        emptying
    }

    /// Gives jobs to the workers in `free`, round-robin. Returns whether another call could deliver more right away.
    ///
    /// `max_bytes` matters only for a pull request. A member of the group needs no size limit, because it reads its
    /// jobs page by page.
    fn deliver_round_robin(
        &mut self,
        mut free: FreeHolders,
        takes: EligibleJobs,
        max_bytes: u64,
        context: &mut Context<'_>,
    ) -> bool {
        let recalls = takes != EligibleJobs::New
            && self.has_set_aside(context.now_ms)
            && free.has_step_capable_holder(&self.holders);
        if recalls {
            self.recall_set_aside_jobs(context);
        }
        // Some chosen jobs are not delivered: a job with steps is set aside if no free worker supports steps. So loop,
        // and choose replacements for those jobs.
        let mut set_aside = 0;
        while set_aside < MOST_SET_ASIDE {
            let (wanted, before) = (
                ChoiceLimits {
                    max_bytes,
                    takes,
                    ..ChoiceLimits::for_record_count(free.room, 0)
                },
                set_aside,
            );
            let chosen = self.choose_jobs(wanted, context, |group, offset, lane, context| {
                let job = group.pending().get(&offset);
                let has_steps = job.is_some_and(|job| job.steps != StepUse::None);
                if let Some(number) = free.choose_holder(&group.holders, job.map(|job| job.holder), has_steps)
                {
                    group.deliver(offset, lane, Receiver::Holder(number), context);
                } else {
                    assert!(has_steps, "no more jobs are chosen than the holders can take");
                    group.set_aside(offset, context);
                    set_aside += 1;
                }
                true
            });
            if set_aside == before {
                return chosen.has_more || (recalls && free.has_step_capable_holder(&self.holders));
            }
        }
        true
    }
}

fn earliest(times: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    times.into_iter().flatten().min()
}
