//! A consumer's history and statistics. They are only for display, and never affect how log entries are applied.
//!
//! Here, a *step* is one event in a job's history, such as a delivery or a timeout.

pub(crate) mod answered;
pub(crate) mod dismissal;
pub(crate) mod history;
pub(crate) mod meter;

use std::sync::Arc;

use wiber_protocol::{
    group_events::Events, group_report::GroupEventKind as Event, life::LifeStepKind as StepKind,
};

use self::{
    answered::RecentAnswers,
    dismissal::DismissedWarnings,
    history::{History, HistoryEvent},
    meter::Meter,
};
use crate::consumers::{
    context::Context,
    job::{Failure, PendingJob},
    transition::Transition,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observers {
    /// The recent events of the group's members, including which member took over whose jobs.
    pub events: Events,
    /// The recent events of individual jobs, such as deliveries and timeouts.
    pub history: History,
    /// Statistics on the counts and durations of attempts.
    pub meter: Meter,
    /// The workers' answers to recent deliveries.
    pub answered: RecentAnswers,
    pub dismissal: DismissedWarnings,
}

/// The data of a pending job that the history and statistics need.
#[derive(Clone, Copy)]
pub(crate) struct ObservedJob<'a> {
    pub offset: u64,
    pub job: &'a PendingJob,
    /// The name of the job's lane, if the consumer has lanes.
    pub lane: Option<&'a Arc<str>>,
}

impl Observers {
    /// Adds `transition` to the members' events, the job's history and the statistics. Call it before the job is
    /// changed.
    pub(crate) fn record_transition(
        &mut self,
        transition: Transition<'_>,
        seen: ObservedJob<'_>,
        context: &Context<'_>,
    ) {
        let ObservedJob { offset, job, .. } = seen;
        let (date_ms, holder) = (context.date_ms, job.holder);
        let step = match transition {
            Transition::Delivered { holder: next, .. } => {
                self.record_past_timeout(seen, context);
                if next > 0 && job.attempts > 0 {
                    let has_left = matches!(job.failure, None | Some(Failure::MemberLeft)) && holder > 0;
                    let event = if has_left {
                        Event::TookOver
                    } else {
                        Event::Redelivered
                    };
                    self.add_event(date_ms, event, [next, holder], offset);
                }
                // Add no history event here. `Consumer::deliver` adds it after the transition, because the event needs
                // the number of the new attempt.
                return;
            }
            Transition::Acknowledged => StepKind::Acknowledged,
            Transition::Nacked { .. } => {
                if holder > 0 {
                    self.add_event(date_ms, Event::Nacked, [holder, 0], offset);
                }
                if job.failure == Some(Failure::Nacked) {
                    return;
                }
                StepKind::Nacked
            }
            Transition::Rejected { .. } | Transition::Terminated => StepKind::Rejected,
            Transition::Slept { .. } => {
                self.meter.count_sleep();
                StepKind::Deferred
            }
            Transition::Deferred { .. } => StepKind::Deferred,
            Transition::TimedOut { .. } => {
                self.add_event(date_ms, Event::TimedOut, [holder, 0], offset);
                StepKind::TimedOut
            }
            Transition::Crashed { .. } => {
                self.meter.count_crash(job.attempts);
                StepKind::MemberLeft
            }
            Transition::Orphaned { .. } | Transition::Excused { .. } => StepKind::MemberLeft,
            Transition::Unsent => StepKind::Unsent,
            Transition::Overdue => return self.record_past_timeout(seen, context),
            Transition::Dead { letter, .. } => {
                self.record_past_timeout(seen, context);
                self.add_event(date_ms, Event::DeadLettered, [0, 0], offset);
                self.add_job_event(StepKind::DeadLettered, seen, context).number = letter;
                return;
            }
            Transition::GivenUp => {
                self.record_past_timeout(seen, context);
                StepKind::DeadLettered
            }
            // Add no history event here. For cancelled and lost jobs, the code that counts ended jobs adds it, because
            // that code also sees jobs that were never delivered.
            _ => return,
        };
        self.add_job_event(step, seen, context);
    }

    /// Adds an event of a job to the history and to the statistics in `meter`.
    pub(crate) fn add_job_event(
        &mut self,
        kind: StepKind,
        seen: ObservedJob<'_>,
        context: &Context<'_>,
    ) -> &mut HistoryEvent {
        self.meter
            .record_event(kind, (seen.offset, seen.job), context.date_ms, seen.lane);
        self.history.add(kind, seen.offset, Some(seen.job), context)
    }

    /// If the last delivery of a NATS message was never answered, adds a timeout to the history, dated at the missed
    /// deadline. No code runs at that deadline, so the timeout is noticed only when the message next changes state.
    fn record_past_timeout(&mut self, seen: ObservedJob<'_>, context: &Context<'_>) {
        let job = seen.job;
        if job.holder == 0 && job.delivery > 0 && job.failure.is_none() {
            let step = self.add_job_event(StepKind::TimedOut, seen, context);
            step.at_ms = step
                .at_ms
                .saturating_sub(context.now_ms.saturating_sub(job.due_ms));
        }
    }

    fn add_event(&mut self, date_ms: u64, event: Event, holders: [u64; 2], offset: u64) {
        let [member, from] = holders.map(|number| Some(number).filter(|number| *number > 0));
        self.events
            .note(date_ms.cast_signed(), event, member, from, offset);
    }
}
