//! Redacts jobs, workers and schedules for the lowest role, `look`, which sees only names, states and times.
//!
//! Job ids and step names are hidden too, because programs build them from their data. Each function copies only the
//! fields that it names, so a new field is hidden by default.

use wiber_api::role::UserRole;
use wiber_protocol::{
    job::{JobProgress, JobRecord, JobStep, ParentJob, RunningJob, StepKind},
    schedule::ScheduleDetails,
};

pub(super) fn redact_job(role: UserRole, job: JobRecord) -> JobRecord {
    if role > UserRole::Look {
        return job;
    }
    let mut shown = JobRecord::default();
    (shown.name, shown.state, shown.serial, shown.offset) = (job.name, job.state, job.serial, job.offset);
    (shown.priority, shown.max_deliveries, shown.attempts) = (job.priority, job.max_deliveries, job.attempts);
    (shown.enqueued_ms, shown.due_ms, shown.ended_ms) = (job.enqueued_ms, job.due_ms, job.ended_ms);
    shown.progress = job.progress.map(|progress| JobProgress {
        text: None,
        ..progress
    });
    for attempt in &mut shown.attempts {
        (attempt.error, attempt.error_kind) = (None, None);
    }
    shown.steps = job
        .steps
        .iter()
        .enumerate()
        .map(|(place, of)| redact_step(Some(place), of))
        .collect();
    shown.sleeps_in = job.sleeps_in.map(|open| {
        let is_open = |of: &JobStep| of.kind == open.kind && of.name == open.name;
        redact_step(job.steps.iter().position(is_open), &open)
    });
    shown.parent = job.parent.map(|parent| {
        let mut shown = ParentJob::default();
        (shown.queue, shown.serial, shown.position) = (parent.queue, parent.serial, parent.position);
        shown
    });
    // Remove the child job's id from the text `held_up`, which contains no other user data. The id ends at the next
    // space.
    shown.held_up = job
        .held_up
        .and_then(|text| match text.strip_prefix("the child ") {
            Some(rest) => Some(format!("a child {}", rest.split_once(' ')?.1)),
            None => (text.starts_with("the job ") || text.starts_with("a child ")).then_some(text),
        });
    shown
}

/// Names a step by its kind and its place among the job's steps, as in `wait 2`.
fn redact_step(place: Option<usize>, step: &JobStep) -> JobStep {
    let word = match step.kind {
        StepKind::Wait => "wait",
        StepKind::Join => "join",
        _ => "step",
    };
    let mut shown = JobStep::default();
    shown.name = place.map_or_else(|| word.to_owned(), |place| format!("{word} {}", place + 1));
    (shown.kind, shown.state, shown.children) = (step.kind, step.state, step.children);
    (shown.started_ms, shown.ended_ms) = (step.started_ms, step.ended_ms);
    shown
}

pub(super) fn redact_running_job(role: UserRole, job: RunningJob) -> RunningJob {
    if role > UserRole::Look {
        return job;
    }
    let mut shown = RunningJob::default();
    (shown.queue, shown.offset, shown.serial) = (job.queue, job.offset, job.serial);
    (shown.name, shown.attempt, shown.started_ms) = (job.name, job.attempt, job.started_ms);
    shown
}

/// Redacts a schedule for the role `look`. The errors of its runs stay visible, because they contain no user data, only
/// the cluster's own text for a refusal.
pub(super) fn redact_schedule(role: UserRole, of: ScheduleDetails) -> ScheduleDetails {
    if role > UserRole::Look {
        return of;
    }
    let mut shown = ScheduleDetails::default();
    (shown.name, shown.topic, shown.job_name, shown.overlap) = (of.name, of.topic, of.job_name, of.overlap);
    (shown.cron, shown.zone, shown.every_ms, shown.warning) = (of.cron, of.zone, of.every_ms, of.warning);
    (shown.next_run_ms, shown.last_run_ms, shown.runs) = (of.next_run_ms, of.last_run_ms, of.runs);
    (shown.last_outcome, shown.last_error, shown.last_offset) =
        (of.last_outcome, of.last_error, of.last_offset);
    (shown.stored, shown.skipped, shown.refused) = (of.stored, of.skipped, of.refused);
    (shown.paused, shown.declared, shown.abandoned) = (of.paused, of.declared, of.abandoned);
    for run in &mut shown.runs {
        run.job_id = None;
    }
    shown
}
