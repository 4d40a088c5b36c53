//! The job table. It is used by a queue's tabs, by the job search and by the list of a job's children.

use leptos::prelude::*;
use wiber_api::{board::cause_line, words::group_digits};
use wiber_protocol::job::{Attempt, AttemptOutcome, JobRecord, JobStatus, StepKind};

use crate::{
    live::use_live,
    markup::{Markup, markup},
    pages,
    reactive::memo,
    ui::{
        clock::{Clock, format_duration},
        parts::text_if,
        sheet::{Columns, anchor, bdi, sheet},
    },
};

/// A table with at most this many rows updates its texts on each clock tick. A larger table updates them only when its
/// jobs change, because a tick recomputes every cell.
const MAX_TICKING_ROWS: usize = 30;
const COLUMNS: Columns = &[
    ("job-name", "job"),
    ("job-queue", "queue"),
    ("job-state", "state"),
    ("m job-key", "key"),
    ("job-text", "details"),
    ("num", "attempt"),
    ("nw job-when", "when"),
    ("acts", "actions"),
];

/// One row of the job table.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct JobRow {
    pub queue: String,
    pub job: JobRecord,
    /// An extra line in the row's details.
    pub remark: Markup,
    /// The content of the last cell.
    pub more: Markup,
}

impl JobRow {
    pub(crate) fn new(queue: impl Into<String>, job: JobRecord) -> Self {
        Self {
            queue: queue.into(),
            job,
            ..Self::default()
        }
    }

    fn key(&self, place: usize) -> String {
        (self.job.serial).map_or_else(|| place.to_string(), |serial| format!("{} {serial}", self.queue))
    }

    fn cells(&self, clock: Clock) -> Vec<Markup> {
        let job = &self.job;
        let id = text_if(job.name.is_some(), &job.id);
        let (name, queue) = if job.serial.is_some() || !job.id.is_empty() {
            let link = anchor(&pages::job(&self.queue, &job.id, job.serial), &title(job));
            (
                markup!("{link}<small>{}</small>", bdi(&id); link),
                anchor(&pages::queue(&self.queue), &self.queue),
            )
        } else {
            (
                markup!("<em>its record has gone, or is hidden</em>"),
                Markup::default(),
            )
        };
        let data = job
            .text
            .iter()
            .map(|text| markup!("<div class=job-body>{}</div>", bdi(text)));
        let result = job
            .result
            .iter()
            .map(|text| markup!("<div class=job-body><em>result</em> {}</div>", bdi(text)));
        let error = job
            .error
            .iter()
            .map(|error| markup!("<p>{}</p>", bdi(&cause_line(error, job.error_kind.as_deref()))));
        vec![
            name,
            queue,
            markup!(
                r#"<b class="{}">{}</b> {}"#,
                state_class(job),
                job.state.word(),
                state_detail(job)
            ),
            job.key.iter().map(|key| bdi(key)).collect(),
            data.chain(result)
                .chain(error)
                .chain([self.remark.clone()])
                .collect(),
            job.attempts
                .last()
                .iter()
                .map(|last| group_digits(last.attempt))
                .collect(),
            time_text(job, clock).iter().collect(),
            self.more.clone(),
        ]
    }
}

/// Returns the title of a job. The title has no id for users with the role `look`, who do not receive job ids.
pub(crate) fn title(job: &JobRecord) -> String {
    match &job.name {
        Some(name) => name.clone(),
        None if job.id.is_empty() => "a job".to_owned(),
        None => job.id.clone(),
    }
}

/// Returns whether the job's last attempt ended with a deferral, which is no failure.
pub(crate) fn is_deferred(job: &JobRecord) -> bool {
    job.attempts.last().and_then(|last| last.outcome) == Some(AttemptOutcome::Deferred)
}

pub(crate) fn state_class(job: &JobRecord) -> &'static str {
    match job.state {
        JobStatus::Retrying if is_deferred(job) => "q",
        JobStatus::Retrying | JobStatus::Dead | JobStatus::Lost => "alarm",
        JobStatus::Done => "committed",
        JobStatus::Running => "follower",
        JobStatus::Sleeping => "asleep",
        _ => "q",
    }
}

/// Returns the host that ran an attempt, or the worker's name if the host is unknown.
pub(crate) fn host(attempt: &Attempt) -> &str {
    match &attempt.worker_host {
        Some(host) => host,
        None if attempt.worker == "pull" => "an unnamed worker",
        None => &attempt.worker,
    }
}

/// Returns the words that follow a job's state.
fn state_detail(job: &JobRecord) -> Markup {
    match (job.state, job.attempts.last(), &job.sleeps_in) {
        (JobStatus::Running, Some(last), _) => markup!("on {}", bdi(host(last))),
        (JobStatus::Sleeping, _, Some(step)) if step.kind == StepKind::Join => {
            markup!("until its children end")
        }
        (JobStatus::Sleeping, ..) if job.id.is_empty() => markup!("until a signal"),
        (JobStatus::Sleeping, _, Some(step)) => markup!("until “{}”", bdi(&step.name)),
        (JobStatus::Delayed, ..) if job.due_ms.is_none() => markup!("by its unique name"),
        (JobStatus::Cancelled, ..) if job.successor.is_some() => markup!("and replaced"),
        (JobStatus::Done, ..) if let Some((from, to)) = job.enqueued_ms.zip(job.ended_ms) => {
            markup!("after {}", format_duration(to - from))
        }
        _ => Markup::default(),
    }
}

fn time_text(job: &JobRecord, clock: Clock) -> Option<String> {
    Some(match (job.state, job.ended_ms, job.due_ms, job.attempts.last()) {
        (_, Some(ended_ms), ..) => format!("ended {}", clock.format_time(ended_ms)),
        (JobStatus::Running, .., Some(last)) => format!("started {}", clock.ago(last.started_ms)),
        (JobStatus::Sleeping, _, Some(due_ms), _) => format!("times out {}", clock.until(due_ms)),
        (_, _, Some(due_ms), _) => format!("due {}", clock.until(due_ms)),
        _ => format!("enqueued {}", clock.format_time(job.enqueued_ms?)),
    })
}

/// Renders the table, or the text `nothing` if there are no jobs. When the user presses an action button, `act` is
/// called with the action's verb and the row.
pub(crate) fn table(
    jobs: Memo<Vec<JobRow>>,
    shows_queue: bool,
    nothing: Memo<String>,
    act: Option<Callback<(String, JobRow)>>,
) -> AnyView {
    let live = use_live();
    let rows = memo(move || {
        let (jobs, offset_min) = (jobs.read(), live.utc_offset_min());
        let clock = if jobs.len() <= MAX_TICKING_ROWS {
            Clock::from_live(live)
        } else {
            Clock {
                offset_min,
                ..untrack(|| Clock::from_live(live))
            }
        };
        jobs.iter()
            .enumerate()
            .map(|(at, job)| (job.key(at), job.cells(clock)))
            .collect()
    });
    let act = act.map(|act| {
        Callback::new(move |(verb, key): (String, String)| {
            let mut jobs = jobs.get_untracked().into_iter().enumerate();
            if let Some((_, job)) = jobs.find(|(at, job)| job.key(*at) == key) {
                act.run((verb, job));
            }
        })
    });
    let class = memo(move || {
        let jobs = jobs.read();
        format!(
            "job-table{}{}{}",
            text_if(!shows_queue, " no-queue"),
            text_if(jobs.iter().all(|of| of.job.key.is_none()), " no-key"),
            text_if(jobs.iter().all(|of| of.more.as_str().is_empty()), " no-acts"),
        )
    });
    view! { <div class=class>{sheet(COLUMNS, rows, nothing, act)}</div> }.into_any()
}
