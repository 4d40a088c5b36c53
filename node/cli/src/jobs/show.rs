//! `wiber jobs show`: prints the details of one job.

use anyhow::Context as _;
use clap::Args;
use wiber_client::{Attempt, AttemptOutcome, Client, JobRecord, JobStatus, JobStep, WorkError};

use super::{queue::QueueName, steps};
use crate::{
    format::{print_json, without_controls, zoned_time},
    output::{print, warn},
    topic, units,
};

/// The column at which the values begin.
const INDENT: usize = 16;

#[derive(Clone, Debug, Args)]
pub(super) struct ShowOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The job's id. An id that was used again names its newest job
    #[arg(value_parser = topic::id)]
    id: String,
    /// Also show the values of the steps and the data of the signals
    #[arg(long)]
    values: bool,
}

impl ShowOptions {
    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let found = client.job(&self.queue.name, &self.id).get().await;
        let mut job = found
            .map_err(|error| self.queue.explain(error))?
            .with_context(|| self.queue.job_not_found_text(&self.id))?;
        if self.values {
            job.steps = self.steps_with_values(client, job.serial).await?;
        }
        if is_json {
            print_json(&job)
        } else {
            if job.state == JobStatus::Waiting {
                // A separate request, `outline`, tells why the job has not started. The cluster rejects it for users
                // who can see only their own jobs.
                match client
                    .job(&self.queue.name, &self.id)
                    .with_serial(job.serial)
                    .outline()
                    .await
                {
                    Ok(Some(outline)) => (job.held_up, job.parked_by) = (outline.held_up, outline.parked_by),
                    Ok(None) | Err(WorkError::Rejected(_)) => {}
                    Err(error) => warn(&format!("it is not known why the job waits: {error}")),
                }
            }
            print(&describe_job(&job)).map(drop)
        }
    }

    async fn steps_with_values(&self, client: &Client, serial: Option<u64>) -> anyhow::Result<Vec<JobStep>> {
        let job = client.job(&self.queue.name, &self.id).with_serial(serial);
        let (mut steps, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let page = job
                .steps(None, from)
                .await?
                .with_context(|| self.queue.job_not_found_text(&self.id))?;
            steps.extend(page.steps);
            next = page.next;
        }
        Ok(steps)
    }
}

fn describe_job(job: &JobRecord) -> String {
    let binary = |base64: &Option<String>| {
        let bytes = base64.as_ref()?.trim_end_matches('=').len() * 3 / 4;
        Some(format!("({bytes} bytes that are no text; --json has them)"))
    };
    let waits_for_name =
        (job.state == JobStatus::Delayed).then(|| "when the job with its unique name has ended".to_owned());
    let is_error_shown = job.attempts.iter().any(|attempt| attempt.error == job.error);
    let fields = [
        ("id", Some(job.id.clone())),
        ("state", Some(job.state.word().to_owned())),
        ("sleeps for", job.sleeps_in.as_ref().map(steps::describe_wait)),
        ("held up", job.held_up.clone()),
        ("parked by", job.parked_by.clone()),
        ("progress", job.progress.as_ref().map(steps::progress)),
        ("parent", job.parent.as_ref().map(steps::parent)),
        ("replaced by", job.successor.clone()),
        ("name", job.name.clone()),
        ("key", job.key.clone()),
        ("unique", job.unique.clone()),
        ("priority", job.priority.map(|priority| priority.to_string())),
        ("max attempts", job.max_deliveries.map(|count| count.to_string())),
        ("user", job.user.clone()),
        ("added", job.enqueued_ms.map(zoned_time)),
        ("due", job.due_ms.map(zoned_time).or(waits_for_name)),
        ("ended", job.ended_ms.map(zoned_time)),
        ("data", job.text.clone().or(binary(&job.base64))),
        ("result", job.result.clone().or(binary(&job.result_base64))),
        ("no result", job.result_missing.clone()),
        ("error", job.error.clone().filter(|_| !is_error_shown)),
    ];
    let known = fields
        .into_iter()
        .filter_map(|(label, value)| Some(field(label, &value?)));
    let steps = job.steps.iter().map(|step| {
        let ((label, line), value) = (
            steps::describe_step(step),
            step.text.clone().or(binary(&step.base64)),
        );
        field(label, &format!("{line}\n{}", value.unwrap_or_default()))
    });
    known
        .chain(steps)
        .chain(job.attempts.iter().map(attempt))
        .collect()
}

/// Formats a labelled field. Indents all lines of the value, so that a user's text cannot look like another field.
fn field(label: &str, value: &str) -> String {
    let value = without_controls(value, '\n');
    format!(
        "{label:INDENT$}{}\n",
        value.trim_end().replace('\n', &format!("\n{:INDENT$}", ""))
    )
}

fn attempt(attempt: &Attempt) -> String {
    let outcome = match attempt.outcome {
        None => "running",
        Some(AttemptOutcome::Done) => "done",
        Some(AttemptOutcome::Failed) => "failed",
        Some(AttemptOutcome::Rejected) => "rejected",
        Some(AttemptOutcome::Deferred) => "deferred",
        Some(AttemptOutcome::TimedOut) => "timed out",
        Some(AttemptOutcome::WorkerLost) => "lost its worker",
        Some(AttemptOutcome::Stopped) => "stopped",
        Some(AttemptOutcome::Slept) => "went to sleep",
        Some(AttemptOutcome::OtherChildren) => "listed other children",
        Some(_) => "ended",
    };
    let took = |ended: i64| units::span_from_millis(u64::try_from(ended - attempt.started_ms).unwrap_or(0));
    let parts = [
        Some(outcome.to_owned()),
        attempt.error_kind.as_ref().map(|kind| format!(" ({kind})")),
        attempt
            .ended_ms
            .map(|ended| format!(" after {}", took(ended).trim_end())),
        Some(format!(
            ", started {} by {}",
            zoned_time(attempt.started_ms),
            attempt.worker
        )),
        attempt
            .worker_host
            .as_ref()
            .filter(|host| !attempt.worker.starts_with(&format!("{host}:")))
            .map(|host| format!(" on {host}")),
        attempt
            .worker_version
            .as_ref()
            .map(|version| format!(", version {version}")),
        attempt.error.as_ref().map(|error| format!("\n{error}")),
    ];
    field(
        &format!("attempt {}", attempt.attempt),
        &parts.into_iter().flatten().collect::<String>(),
    )
}
