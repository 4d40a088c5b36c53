//! Turns a job's attempts and steps into the rows of its waterfall chart, which shows them on a timeline.

use std::ops::Range;

use wiber_api::words::{count_with_noun, group_digits};
use wiber_protocol::{
    job::{JobRecord, JobStatus, JobStep, StepKind, StepState},
    job_op::serial_at,
};

use super::scale::Scale;
use crate::{
    job::{attempts, children::by_state},
    ui::clock::format_duration,
};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::job) enum Kind {
    /// The job is waiting in its queue.
    #[default]
    Idle,
    Attempt,
    Step,
    /// A wait or a join.
    Sleep,
    /// Stands for the steps that are not shown.
    Skipped,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::job) struct Row {
    pub key: String,
    pub kind: Kind,
    pub name: String,
    pub remark: String,
    pub colour: &'static str,
    pub times: Range<i64>,
    pub is_open: bool,
    /// The index of the step in the job's list of steps, if the step can have a value.
    pub value: Option<usize>,
}

fn step_row(at: usize, step: &JobStep, end_ms: i64, has_ended: bool) -> Row {
    let remark = match (step.kind, step.state, step.children) {
        (.., Some(counts)) if counts.total == 0 => "no children".to_owned(),
        (.., Some(counts)) => {
            let some = by_state(counts).into_iter().filter(|(.., count)| *count > 0);
            let parts: Vec<_> = some
                .map(|(word, _, count)| format!("{} {word}", group_digits(count)))
                .collect();
            format!("children: {}", parts.join(", "))
        }
        (StepKind::Wait, StepState::Done, _) => "got its signal".to_owned(),
        (_, StepState::Early, _) => "a signal, kept for its wait".to_owned(),
        (_, StepState::TimedOut, _) => "timed out".to_owned(),
        (StepKind::Wait, ..) if has_ended => "got no signal".to_owned(),
        (StepKind::Wait, ..) => "waits for its signal".to_owned(),
        _ => String::new(),
    };
    let (is_work, is_open) = (step.kind == StepKind::Step, step.state == StepState::Open);
    Row {
        key: format!("step {at}"),
        kind: if is_work { Kind::Step } else { Kind::Sleep },
        name: step.name.clone(),
        remark,
        colour: if is_work { "committed" } else { "asleep" },
        times: step.started_ms
            ..step
                .ended_ms
                .unwrap_or(if is_open { end_ms } else { step.started_ms }),
        is_open: is_open && !has_ended && step.ended_ms.is_none(),
        value: (step.kind != StepKind::Join && matches!(step.state, StepState::Done | StepState::Early))
            .then_some(at),
    }
}

fn idle_row(name: &str, times: Range<i64>, is_open: bool) -> Row {
    Row {
        key: name.to_owned(),
        name: name.to_owned(),
        colour: "qq",
        times,
        is_open,
        ..Row::default()
    }
}

/// Returns one row that summarizes many steps. The row shows the longest duration, because users look for the slow
/// step.
fn skipped_row(steps: &[Row]) -> Option<Row> {
    let slowest = steps.iter().map(|step| step.times.end - step.times.start).max()?;
    Some(Row {
        key: "skipped".to_owned(),
        kind: Kind::Skipped,
        name: count_with_noun(steps.len() as u64, "more step", "more steps"),
        remark: format!("the longest took {}", format_duration(slowest)),
        colour: "committed",
        times: steps.first()?.times.start..steps.iter().map(|step| step.times.end).max()?,
        ..Row::default()
    })
}

/// Returns the rows, sorted by time. The `skipped` steps are combined into one row.
pub(in crate::job) fn layout(job: &JobRecord, now_ms: i64, skipped: Range<usize>) -> (Vec<Row>, Scale) {
    let has_ended = job.state.has_ended();
    let ends = job
        .attempts
        .iter()
        .map(|of| of.ended_ms)
        .chain(job.steps.iter().map(|of| of.ended_ms));
    let last_ms = ends.chain([job.enqueued_ms]).flatten().max().unwrap_or(now_ms);
    let end_ms = if has_ended {
        job.ended_ms.unwrap_or(last_ms)
    } else {
        now_ms.max(last_ms)
    };
    let first_ms = job.attempts.first().map(|first| first.started_ms);
    let before = match job.offset.map(serial_at) {
        None => "delayed",
        // Detect whether the job was delayed. A job's serial number is normally computed from its offset. But a delayed
        // job gets its number before it has an offset, so the two do not match.
        serial if serial != job.serial => "delayed, then in the queue",
        _ => "in the queue",
    };
    let queued = job.enqueued_ms.map(|ms| {
        idle_row(
            before,
            ms..first_ms.unwrap_or(end_ms),
            first_ms.is_none() && !has_ended,
        )
    });
    let mut rows = Vec::from_iter(queued);
    rows.extend(attempts::keyed_attempts(job).map(|(key, name, attempt)| {
        let (colour, remark) = attempts::outcome(attempt);
        Row {
            key,
            kind: Kind::Attempt,
            name,
            remark: remark.to_owned(),
            colour,
            times: attempt.started_ms..attempt.ended_ms.unwrap_or(end_ms),
            is_open: attempt.ended_ms.is_none() && !has_ended,
            value: None,
        }
    }));
    let first_step = rows.len();
    rows.extend(
        job.steps
            .iter()
            .enumerate()
            .map(|(at, step)| step_row(at, step, end_ms, has_ended)),
    );
    if first_ms.is_some() && matches!(job.state, JobStatus::Waiting | JobStatus::Retrying) {
        rows.push(idle_row("since then", last_ms..end_ms, true));
    }
    // Make sure that no row ends before it starts, because the times come from several clocks.
    for row in &mut rows {
        row.times.end = row.times.end.max(row.times.start);
    }
    let busy = rows
        .iter()
        .filter(|row| matches!(row.kind, Kind::Attempt | Kind::Step));
    let mut work: Vec<_> = busy.map(|row| row.times.clone()).collect();
    work.sort_by_key(|times| times.start);
    let whole = rows.iter().fold(end_ms..end_ms, |all, row| {
        all.start.min(row.times.start)..all.end.max(row.times.end)
    });
    let skipped = first_step + skipped.start..first_step + skipped.end;
    if let Some(row) = rows.get(skipped.clone()).and_then(skipped_row) {
        rows.splice(skipped, [row]);
    }
    // Sort steps by their end time, and other rows by their start time. A step's start time is not recorded but
    // computed from its end time. The computed time can fall just before the start of the step's attempt or of the
    // previous step, so sorting by it could misorder the rows.
    rows.sort_by_key(|row| {
        if row.kind == Kind::Step {
            row.times.end
        } else {
            row.times.start
        }
    });
    (rows, Scale::new(whole, &work))
}
