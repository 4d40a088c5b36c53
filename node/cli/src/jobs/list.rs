//! `wiber jobs list`: searches in steps, until it has enough jobs or has reached the oldest one.

use clap::Args;
use wiber_client::{Client, JobRecord};
use wiber_protocol::{
    job::error_cause,
    jobs::{LISTED_JOBS, MAX_LISTED_JOBS},
};

use super::{filter::FilterOptions, queue::QueueName, steps};
use crate::{
    exit::{UsageError, one_line},
    format::{print_json, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    output::warn,
};

/// The table shows this many characters of a job's data, result or error.
const SHOWN_CHARS: usize = 40;
/// The most jobs that one command holds in memory. `--next` continues a longer list.
pub(super) const MAX_LIMIT: u64 = 100_000;

#[derive(Clone, Debug, Args)]
pub(super) struct ListOptions {
    #[command(flatten)]
    queue: QueueName,
    #[command(flatten)]
    filter: FilterOptions,
    /// List up to this many jobs
    #[arg(short = 'n', long, value_name = "N", default_value_t = LISTED_JOBS, value_parser = clap::value_parser!(u64).range(1..=MAX_LIMIT))]
    limit: u64,
    /// Continue the list that has printed this position
    #[arg(long, value_name = "POSITION")]
    next: Option<String>,
}

impl ListOptions {
    pub(super) fn check(&self) -> Result<(), UsageError> {
        self.filter.resolve(self.next.clone()).map(drop)
    }

    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let (mut filter, mut jobs) = (self.filter.resolve(self.next.clone())?, Vec::new());
        while let wanted @ 1.. = self.limit.saturating_sub(jobs.len() as u64) {
            let step = client.search_jobs(&self.queue.name, &filter, wanted.min(MAX_LISTED_JOBS));
            let page = step.await.map_err(|error| self.queue.explain(error))?;
            jobs.extend(page.jobs);
            filter.next = page.next;
            if filter.next.is_none() {
                break;
            }
        }
        if is_json {
            return print_json(&serde_json::json!({"jobs": jobs, "next": filter.next}));
        }
        JOBS.print_with_rare_column(&jobs, false, |job| steps::describe_progress(job).is_some())?;
        if let Some(next) = filter.next {
            warn(&format!(
                "older jobs may follow: raise --limit, or add --next {next}"
            ));
        }
        Ok(())
    }
}

const JOBS: Listing<JobRecord> = Listing {
    noun: "job",
    columns: &[
        Column::text("id"),
        Column::text("state"),
        Column::text("name"),
        Column::text("key"),
        Column::number("attempt"),
        Column::text("added"),
        Column::text("due"),
        Column::text("data"),
        Column::text("result or error"),
        Column::text("progress"),
    ],
    row,
};

fn row(job: &JobRecord) -> Vec<Cell> {
    vec![
        Cell::from_untrusted_text(&job.id),
        Cell::new(job.state.word()),
        Cell::value_or_dash(job.name.as_deref(), one_line),
        Cell::value_or_dash(job.key.as_deref(), one_line),
        Cell::value_or_dash(job.attempts.last(), |last| last.attempt.to_string()),
        Cell::value_or_dash(job.enqueued_ms, zoned_time),
        Cell::value_or_dash(job.due_ms, zoned_time),
        Cell::value_or_dash(job.text.as_deref(), truncated_line),
        Cell::value_or_dash(
            job.result.as_deref().or(error_cause_line(job).as_deref()),
            truncated_line,
        ),
        Cell::value_or_dash(steps::describe_progress(job).as_deref(), one_line),
    ]
}

/// Returns the line of a job's error text that states the cause. Returns `None` if the job has no error.
pub(super) fn error_cause_line(job: &JobRecord) -> Option<String> {
    cause(job.error.as_deref(), job.error_kind.as_deref())
}

/// Like [`error_cause_line`], but takes the error and its kind instead of a job.
pub(super) fn cause(error: Option<&str>, kind: Option<&str>) -> Option<String> {
    Some(error_cause(error?, kind))
}

pub(super) fn truncated_line(text: &str) -> String {
    let text = one_line(text);
    match text.char_indices().nth(SHOWN_CHARS - 1) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}
