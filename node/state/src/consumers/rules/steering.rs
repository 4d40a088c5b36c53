//! Retries and cancels jobs on request, and ends the jobs whose records are deleted.
//!
//! A running job is not ended at once, because its worker might still be processing it. Instead, the job's `fate` field
//! stores how it will end. The job ends when the worker answers or the deadline passes. Until then, the job keeps its
//! key locked and counts towards `max_running`.

use std::collections::BTreeSet;

use wiber_protocol::{
    jobs::{JobState, MAX_CANCELLED_AHEAD},
    work_op::WorkOutcome,
};

use crate::{
    consumers::{
        consumer::Consumer,
        context::{Context, RecordSource},
        job::{EndReason, PendingJob, PendingPlace},
        key::Kind,
        parts::reports::{CardReport, JobEvent},
        transition::Transition,
    },
    mutant::{self, Mutant},
};

impl Consumer {
    /// Makes the retrying jobs among `offsets` due now, and returns their number. Skips sleeping jobs, because they
    /// would only sleep again. If `resumes` is true, also ends any temporary pause (deferral) of the consumer and its
    /// lanes.
    pub(crate) fn run_retries_now(&mut self, offsets: &[u64], resumes: bool, context: &Context<'_>) -> u64 {
        if resumes {
            self.pace.deferred_until_ms = 0;
            self.backlog.end_deferrals();
        }
        let is_retrying = |job: &&PendingJob| {
            (job.state() == JobState::Retrying && !job.is_asleep())
                || (mutant::is_broken(Mutant::RunTakesRunningJob) && job.place == PendingPlace::Held)
        };
        let mut count = 0;
        for offset in offsets.iter().collect::<BTreeSet<_>>() {
            let Some(job) = self.pending().get(offset).filter(is_retrying) else {
                continue;
            };
            if job.place != PendingPlace::Due {
                let due_ms = job.due_ms.min(context.now_ms);
                self.apply_transition(*offset, Transition::Rescheduled { due_ms }, context);
            }
            self.report_to_cards(CardReport::Job(*offset, JobEvent::Retried), context);
            count += 1;
        }
        count
    }

    /// Returns whether the record at `offset` is stored and still awaits its first delivery. Such a job is not yet
    /// tracked in `pending`, so a cancellation must be recorded in the backlog.
    pub(crate) fn is_in_backlog(&self, offset: u64, source: RecordSource<'_>) -> bool {
        !self.pending().contains_key(&offset)
            && source.topic.record_size(offset).is_some()
            && self.backlog.awaits_first_delivery(offset, source)
    }

    /// Cancels the unfinished jobs among `offsets`. The backlog can remember only a limited number of jobs that were
    /// cancelled before their first delivery. If this call would exceed that limit, it cancels nothing.
    pub(crate) fn cancel(&mut self, offsets: &[u64], context: &Context<'_>) -> WorkOutcome {
        let (source, offsets) = (context.source, offsets.iter().copied().collect::<BTreeSet<_>>());
        let ahead = offsets
            .iter()
            .copied()
            .filter(|offset| self.is_in_backlog(*offset, source));
        let ahead: Vec<_> = ahead.collect();
        let has_room =
            |of: &Self| of.backlog.all_cancelled_offsets().len() + ahead.len() <= MAX_CANCELLED_AHEAD;
        if !has_room(self) {
            self.backlog.prune_cancelled(0, source);
        }
        if !has_room(self) {
            return WorkOutcome::TooManyCancelled;
        }
        let mut count = ahead.len() as u64;
        for offset in ahead {
            self.count_end(offset, JobState::Cancelled);
            self.backlog.cancel(offset);
        }
        for offset in offsets {
            let is_open = |job: &&PendingJob| job.place != PendingPlace::Parked && !job.is_cancelled();
            let transition = match self.pending().get(&offset).filter(is_open) {
                Some(job) if job.is_at_worker() => Transition::Doomed(EndReason::Cancelled),
                Some(_) => Transition::Ended(JobState::Cancelled),
                None => continue,
            };
            self.apply_transition(offset, transition, context);
            count += 1;
        }
        WorkOutcome::Done(count)
    }

    /// Returns how the pending job at `offset`, whose record has been deleted, will end: as cancelled, purged or lost.
    /// Returns `None` if no such job is pending.
    pub(super) fn deletion_reason(&self, offset: u64, source: RecordSource<'_>) -> Option<EndReason> {
        let job = self.pending().get(&offset)?;
        Some(
            job.fate
                .unwrap_or_else(|| source.deletion_reason(offset, job.copy)),
        )
    }

    /// Ends a pending job whose record is deleted.
    pub(crate) fn end_deleted_job(&mut self, offset: u64, context: &Context<'_>) {
        if let Some(fate) = self.deletion_reason(offset, context.source) {
            self.apply_transition(offset, Transition::Ended(fate.state()), context);
        }
    }

    /// Ends the pending jobs at `offsets`, because their records were deleted. A running job is only marked, and ends
    /// when its attempt is over. `offsets` must be sorted.
    pub(crate) fn end_deleted_jobs(&mut self, offsets: &[u64], context: &Context<'_>) {
        let mut skipped = None;
        for &offset in offsets {
            let Some(fate) = self.deletion_reason(offset, context.source) else {
                continue;
            };
            if self.pending()[&offset].is_at_worker() {
                self.apply_transition(offset, Transition::Deleted(fate), context);
            } else {
                self.apply_transition(offset, Transition::Ended(fate.state()), context);
                if offset < context.source.topic.log_start_offset && self.kind == Kind::Group {
                    skipped = Some((skipped.map_or(offset, |(first, _)| first), offset));
                }
            }
        }
        if let Some((first, last)) = skipped {
            self.backlog.record_skipped_range(first, last);
        }
    }

    /// Cancels the redriven jobs at `offsets`, because a purge covers them. `offsets` must be sorted.
    pub(crate) fn cancel_purged_redrives(&mut self, offsets: &[u64], context: &Context<'_>) {
        for offset in offsets {
            let fate = self.pending().get(offset).and_then(|job| job.fate);
            self.apply_transition(
                *offset,
                Transition::Doomed(fate.unwrap_or(EndReason::Purged)),
                context,
            );
        }
        self.end_deleted_jobs(offsets, context);
    }
}
