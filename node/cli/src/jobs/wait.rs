//! `wiber jobs wait`: waits for jobs, and prints their results in the order of their ids.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Args;
use data_encoding::BASE64;
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;
use wiber_client::{Client, JobHandle, JobRecord, JobStatus, ResultError, WorkError};

use super::{list::error_cause_line, queue::QueueName};
use crate::{
    format::{print_json, without_controls},
    output::{print_bytes, warn},
    publish::timeout,
    topic,
};

/// Maximum number of concurrent waits. Each further wait begins when an earlier one ends.
const MAX_CONCURRENT_WAITS: usize = 64;
const NO_TIMEOUT: Duration = Duration::from_hours(24 * 365 * 10);

#[derive(Clone, Debug, Args)]
pub(super) struct WaitOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The ids of the jobs
    #[arg(required = true, value_name = "ID", value_parser = topic::id)]
    ids: Vec<String>,
    /// Give up after this time, such as `30s`. The jobs go on [default: never]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    timeout: Option<Duration>,
    /// Also wait for a job that is not added yet
    #[arg(long)]
    ahead: bool,
}

impl WaitOptions {
    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let handle = |id: &String| {
            let job = client.job(&self.queue.name, id);
            if self.ahead { job.ahead() } else { job }
        };
        let jobs: Vec<_> = self.ids.iter().map(handle).collect();
        print_results(&self.queue, &jobs, self.timeout, is_json)
            .await
            .map(drop)
    }
}

/// Waits for the jobs to end, and prints their results. Returns an error if any job did not succeed. Returns
/// `Ok(false)` if all succeeded, but a result was not kept.
pub(super) async fn print_results(
    queue: &QueueName,
    jobs: &[JobHandle],
    timeout: Option<Duration>,
    is_json: bool,
) -> anyhow::Result<bool> {
    let until = Instant::now() + timeout.unwrap_or(NO_TIMEOUT);
    let mut ends = stream::iter(jobs)
        .map(|job| async move { (job, Box::pin(job.wait(until - Instant::now())).await) })
        .buffered(MAX_CONCURRENT_WAITS);
    let (mut failed, mut has_all) = (0, true);
    while let Some((handle, end)) = ends.next().await {
        let id = handle.id();
        let problem = match end {
            // The wait reports `NoSuchJob` for an unknown queue too. Look the job up to find out whether the queue or
            // the job is missing.
            Err(ResultError::NoSuchJob) => Some(match Box::pin(handle.get()).await {
                Err(WorkError::NoSuchGroup) => queue.queue_not_found_text(),
                _ => queue.job_not_found_text(id),
            }),
            end => {
                let job = end.with_context(|| format!("the job {id}"))?;
                if is_json {
                    print_json(&job)?;
                } else if job.state == JobStatus::Done {
                    print_result(&job, jobs.len() > 1)?;
                }
                if let Some(cause) = &job.result_missing {
                    has_all = false;
                    warn(&format!("the job {id} is done without its result: {cause}"));
                }
                (job.state != JobStatus::Done).then(|| why_not_done(&job))
            }
        };
        match problem {
            Some(problem) if jobs.len() == 1 => bail!(problem),
            Some(problem) => {
                failed += 1;
                warn(&problem);
            }
            None => {}
        }
    }
    anyhow::ensure!(failed == 0, "{failed} of {} jobs are not done", jobs.len());
    Ok(has_all)
}

fn why_not_done(job: &JobRecord) -> String {
    match (&job.successor, error_cause_line(job)) {
        (Some(successor), _) => format!("the job {} was replaced by {successor}", job.id),
        (_, Some(error)) if job.state == JobStatus::Dead => format!("the job {} is dead: {error}", job.id),
        _ => format!("the job {} is {}", job.id, job.state.word()),
    }
}

/// Prints a job's result. If this is the only result and stdout is a pipe, writes the result's bytes unchanged.
fn print_result(job: &JobRecord, is_one_of_many: bool) -> anyhow::Result<()> {
    let mut bytes = match &job.result_base64 {
        Some(base64) => BASE64
            .decode(base64.as_bytes())
            .context("the node has sent an invalid result")?,
        None => job.result.clone().unwrap_or_default().into_bytes(),
    };
    let is_terminal = io::stdout().is_terminal();
    if is_terminal {
        bytes = without_controls(&String::from_utf8_lossy(&bytes), '\n').into_bytes();
    }
    if (is_one_of_many || (is_terminal && !bytes.is_empty())) && !bytes.ends_with(b"\n") {
        bytes.push(b'\n');
    }
    print_bytes(&bytes).map(drop)
}
