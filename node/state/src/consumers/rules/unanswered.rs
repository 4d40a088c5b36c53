//! Ends the attempts that get no answer: the deadline passes, or the holder leaves.
//!
//! An attempt of a group times out like this:
//!
//! 1. The holder has the deadline (`parts/holders.rs`). Each dispatch sets the group's wake time to the earliest
//!    deadline. At that time, the leader appends an entry, so that the next dispatch calls [`Consumer::expire_attempts`].
//! 2. `expire_attempts` chooses the transition [`Transition::TimedOut`], and [`Consumer::apply_transition`] updates all
//!    parts of the consumer. The job no longer counts for `max_running`. The events, the history and the meter record
//!    the timeout.
//! 3. The attempt was already counted at its delivery. The receipt stays valid until the next delivery, so a late
//!    answer is accepted.
//! 4. The job keeps its key locked. A job that ran without the lock (out of turn) now queues for it
//!    (`consumer/life.rs`).
//! 5. After its last attempt, the job waits for its dead letter (`letters.rs`). If it was cancelled or deleted
//!    meanwhile, it ends. Otherwise it is due again, preferably at another holder. The backoff applies only from the
//!    attempt `backoff_crashes_from` on.
//! 6. The worker has survived the job, so the job is no longer isolated. But the crash of a pulling worker looks like a
//!    timeout, so a pulled job may be isolated for its last attempt. If an isolated job times out at a member that does
//!    not extend deadlines, the jobs that wait for an idle holder stop being isolated, too.
//! 7. The holder keeps the jobs whose deadlines are later. It is *silent* until its next answer, and gets fewer new
//!    jobs (`dispatch.rs`). A silent member that normally extends its deadlines gets no jobs, and is removed once it
//!    holds none.
//!
//! Two kinds of running jobs have no holder: every message of a NATS consumer, and an *orphan*, whose member the cluster has
//! removed. Such a job is scheduled like a retry, and is delivered again at its deadline. After its last attempt, it gets a
//! dead letter. A NATS consumer without dead letters gives it up instead (`nats.rs`).
//!
//! A job without a holder can block other jobs, for example through `max_running`. [`Transition::Overdue`] then ends
//! its attempt before the redelivery. A consumer with lanes applies that transition when it finds the job due.
//! [`Consumer::expire_unheld_jobs`] covers the remaining jobs.

use wiber_protocol::{
    group_report::GroupEventKind as Event, jobs::JobState, work::backoff_after, work_op::Parting,
};

use crate::{
    consumers::{
        consumer::Consumer,
        context::Context,
        parts::{holders::HeldJob, pending::WaitReason},
        transition::Transition,
    },
    mutant::{self, Mutant},
};

/// A pulled job needs at least this many attempts before it can be isolated (run alone on a worker).
///
/// If a pulling worker crashes, the cluster sees only a timeout. So if a job's second-to-last attempt times out, the
/// job is suspected of crashing its workers, and its last attempt runs alone.
const PULL_ATTEMPTS_TO_ISOLATE: u64 = 3;

impl Consumer {
    /// Ends the attempts whose deadlines have passed.
    pub(crate) fn expire_attempts(&mut self, context: &mut Context<'_>) {
        while let Some((due_ms, number)) = self.holders.next_deadline()
            && due_ms <= context.now_ms
            && let Some(holder) = self.holders.get(number)
            && let Some(&HeldJob { offset, .. }) = holder.held.values().next()
        {
            let (is_pull, was_alone, extends) = (holder.node.is_none(), holder.is_alone, holder.extends);
            let attempts = self.attempts(offset);
            let timed_out = Transition::TimedOut {
                due_ms: context.now_ms + self.crash_delay_ms(offset),
                is_isolated: is_pull
                    && attempts >= PULL_ATTEMPTS_TO_ISOLATE
                    && Some(attempts + 1) == self.max_attempts(offset),
            };
            self.apply_transition(offset, timed_out, context);
            if extends && !self.format_rules.holder_keeps_other_jobs() {
                self.remove_frozen_member(number, context);
            } else if was_alone && !is_pull && !extends {
                // This job was isolated (delivered alone), and has timed out. The member might answer only once it has
                // a full batch of jobs, which never happens while jobs come alone. So end the isolation of all waiting
                // jobs.
                while let Some(offset) = self.pending().first_due(WaitReason::Alone, u64::MAX) {
                    self.apply_transition(offset, Transition::Cleared, context);
                }
            }
        }
        // Remove the members whose process is frozen: they normally extend their deadlines, but have now let all their
        // jobs time out. This matters only from log format 5 on. In older formats, the loop above removes a member at
        // its first timeout.
        let frozen = self
            .holders
            .silent_members()
            .filter(|(_, member)| member.extends && member.held.is_empty());
        for number in frozen.map(|(number, _)| number).collect::<Vec<_>>() {
            self.remove_frozen_member(number, context);
        }
        self.expire_watched_jobs(context);
    }

    /// Removes a member whose process is frozen. The worker joins again when its process resumes.
    fn remove_frozen_member(&mut self, number: u64, context: &mut Context<'_>) {
        self.remove_holder(number, Parting::Dismissed { sent: u64::MAX }, context);
    }

    /// Handles the expired deadlines of jobs that are assigned to no member or pull request: those that are cancelled,
    /// deleted, or in `PendingPlace::Watched`.
    ///
    /// Runs after every change of a consumer, because the search for jobs to deliver never visits these jobs.
    pub(super) fn expire_unheld_jobs(&mut self, context: &Context<'_>) {
        self.expire_watched_jobs(context);
        self.end_cancelled_or_deleted(context);
    }

    /// Ends the cancelled or deleted jobs whose workers have answered or run out of time.
    fn end_cancelled_or_deleted(&mut self, context: &Context<'_>) {
        if self
            .pending()
            .first_due(WaitReason::End, context.now_ms)
            .is_none()
        {
            return;
        }
        let mut offsets: Vec<_> = self
            .pending()
            .due_offsets(WaitReason::End, context.now_ms)
            .collect();
        offsets.sort_unstable();
        for offset in &offsets {
            self.apply_transition(*offset, Transition::Lapsed, context);
        }
        self.end_deleted_jobs(&offsets, context);
        self.schedule_dispatch(context.now_ms);
    }

    /// Ends the overdue attempts of the jobs that are only waiting for their deadline (`PendingPlace::Watched`).
    fn expire_watched_jobs(&mut self, context: &Context<'_>) {
        while let Some(offset) = self.pending().first_due(WaitReason::Deadline, context.now_ms) {
            self.apply_transition(offset, Transition::Overdue, context);
            self.schedule_dispatch(context.now_ms);
        }
    }

    /// Ends the attempt of an overdue job, if the job still counts as running. Only for a job that is no longer
    /// assigned to a group member or a pull request.
    pub(crate) fn end_overdue(&mut self, offset: u64, context: &Context<'_>) {
        if self.pending()[&offset].is_at_worker() {
            self.apply_transition(offset, Transition::Overdue, context);
        }
    }

    /// Removes a group member or a pull request. Its jobs then wait to be delivered to another worker.
    pub(crate) fn remove_holder(&mut self, number: u64, parting: Parting, context: &mut Context<'_>) {
        let Some(holder) = self.holders.get(number) else {
            return;
        };
        // `sent` is the number of the last delivery that the node has sent to the worker. Later deliveries do not count
        // as attempts.
        let sent = match parting {
            Parting::Left { sent } | Parting::Dismissed { sent } | Parting::Detached { sent } => sent,
            Parting::Excused => u64::MAX,
        };
        let keeps =
            matches!(parting, Parting::Detached { .. }) && !mutant::is_broken(Mutant::DetachTakesJobs);
        let held: Vec<_> = holder
            .deadlines()
            .filter(|(delivery, _)| !keeps || *delivery > sent)
            .collect();
        let grace_ms = if holder.extends {
            self.format_rules.node_loss_grace_ms()
        } else {
            0
        };
        if holder.node.is_some() {
            let mut offsets: Vec<_> = held.iter().map(|(_, held)| held.offset).collect();
            offsets.sort_unstable();
            context.woken.push(holder.token);
            let (date_ms, address) = (
                context.date_ms.cast_signed(),
                holder.address.as_deref().map(str::to_owned),
            );
            (self.observers.events).note_member(date_ms, Event::Left, number, address, &offsets);
        }
        for (delivery, HeldJob { offset, due_ms, .. }) in held {
            let transition = match parting {
                _ if delivery > sent => Transition::Unsent,
                _ if mutant::is_broken(Mutant::LeaveLosesRecords) => Transition::Ended(JobState::Done),
                Parting::Excused => Transition::Excused { due_ms },
                Parting::Left { .. } => Transition::Crashed {
                    due_ms: context.now_ms + self.crash_delay_ms(offset),
                },
                // This is the job's last attempt, so do not shorten its deadline. If the worker still acknowledges the
                // job in time, the job needs no dead letter.
                _ if self.pending().is_exhausted(&self.pending()[&offset]) => Transition::Orphaned { due_ms },
                _ => Transition::Orphaned {
                    due_ms: due_ms.min(context.now_ms + grace_ms),
                },
            };
            self.apply_transition(offset, transition, context);
        }
        self.holders.end_membership(number);
    }

    /// Returns the delay after a failed attempt. The jitter is a hash of `offset` and `attempt`, so every node computes
    /// the same delay.
    pub(crate) fn backoff_ms(&self, offset: u64, attempt: u64) -> u64 {
        let settings = &self.definition.settings;
        let delay_ms = backoff_after(attempt, &settings.backoff_ms).unwrap_or(0);
        let mixed = (offset ^ attempt.rotate_left(48)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        delay_ms + ((settings.jitter.of(delay_ms) * (mixed >> 48)) >> 16)
    }

    /// Returns the delay before a pending record is redelivered after a timeout or the loss of its worker.
    fn crash_delay_ms(&self, offset: u64) -> u64 {
        let (pending, from) = (
            &self.pending()[&offset],
            self.definition.settings.backoff_crashes_from,
        );
        if from.is_some_and(|from| pending.attempts >= from) && !self.pending().is_exhausted(pending) {
            self.backoff_ms(offset, pending.attempts)
        } else {
            0
        }
    }
}
