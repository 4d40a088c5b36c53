//! Formats steps, sleep, progress and children for the output of `wiber jobs`.

use wiber_client::{ChildCounts, JobProgress, JobRecord, JobStep, ParentJob, StepKind, StepState};

use crate::{format::zoned_time, units};

pub(super) fn progress(progress: &JobProgress) -> String {
    // Round down, so that only a job that has reported 1 shows 100%. Adding `1e-9` corrects for fractions such as 0.29,
    // which a float cannot represent exactly.
    let percent = format!("{}%", (progress.fraction * 100.0 + 1e-9).floor());
    progress
        .text
        .iter()
        .fold(percent, |percent, text| format!("{percent}, {text}"))
}

pub(super) fn parent(
    ParentJob {
        queue,
        id,
        join,
        position,
        ..
    }: &ParentJob,
) -> String {
    format!("{id} in {queue}, at position {position} of its join {join}")
}

/// Describes what a job is waiting for while it sleeps in `step`.
pub(super) fn describe_wait(step: &JobStep) -> String {
    match step.children {
        Some(counts) => format!(
            "{} of the {} children of {}",
            counts.open, counts.total, step.name
        ),
        None => format!("the signal {}", step.name),
    }
}

/// Describes the progress of an unfinished job, if it is known.
pub(super) fn describe_progress(job: &JobRecord) -> Option<String> {
    let sleep = job
        .sleeps_in
        .as_ref()
        .map(|step| format!("sleeps for {}", describe_wait(step)));
    let parts: Vec<_> = job.progress.iter().map(progress).chain(sleep).collect();
    (!parts.is_empty() && !job.state.has_ended()).then(|| parts.join("; "))
}

pub(super) fn format_child_counts(of: ChildCounts) -> String {
    let states = [
        (of.open, "open"),
        (of.done, "done"),
        (of.dead, "dead"),
        (of.cancelled, "cancelled"),
        (of.lost, "lost"),
    ];
    let all = format!(
        "{} {}",
        of.total,
        if of.total == 1 { "child" } else { "children" }
    );
    states
        .iter()
        .filter(|(count, _)| *count > 0)
        .fold(all, |text, (count, state)| format!("{text}, {count} {state}"))
}

/// Returns the label and the line of a step.
pub(super) fn describe_step(step: &JobStep) -> (&'static str, String) {
    let (label, done) = match step.kind {
        StepKind::Wait => ("wait", "signalled"),
        StepKind::Join => ("join", "complete"),
        _ => ("step", "done"),
    };
    let took_ms = step
        .ended_ms
        .and_then(|ended| u64::try_from(ended - step.started_ms).ok());
    let (took, started) = (
        units::span_from_millis(took_ms.unwrap_or(0)),
        zoned_time(step.started_ms),
    );
    let ended = |how| match took_ms {
        Some(1..) => format!("{how} after {}, started {started}", took.trim_end()),
        _ => format!("{how} at {started}"),
    };
    let state = match step.state {
        StepState::Done => ended(done),
        StepState::TimedOut => ended("timed out"),
        StepState::Early => format!("not reached yet, signalled {started}"),
        _ => format!("not finished, started {started}"),
    };
    let children = step
        .children
        .map(|counts| format!("; {}", format_child_counts(counts)));
    (
        label,
        format!("{}: {state}{}", step.name, children.unwrap_or_default()),
    )
}
