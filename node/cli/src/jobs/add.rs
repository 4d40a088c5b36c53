//! `wiber jobs add`: enqueues one job, or one for each line. It stops at the first line that is not stored.

use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use wiber_client::{
    Client, DEFAULT_PUBLISH_DEADLINE, Delay, GroupChanges, JobHandle, JobOptions, NewJob, OnDuplicate,
    Publish, PublishError, PublishOptions,
};
use wiber_protocol::line::check_headers;

use super::{queue::QueueName, wait::print_results};
use crate::{
    declaration,
    end::Interrupt,
    exit::{Interrupted, UsageError, one_line, usage_error},
    format::print_json,
    output::{print, warn},
    publish::{
        lines::Lines,
        options::{header, read_whole},
        timeout,
    },
    settings::span_or_zero,
    topic, when,
};

#[derive(Clone, Debug, Args)]
pub(super) struct AddOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The job's data; several words are joined by spaces. Without data, or with `-`, each line of stdin is a job. Blank lines
    /// are skipped. Put `--` before data that looks like an option
    #[arg(value_name = "DATA")]
    message: Vec<String>,
    /// Add each line of this file as a job
    #[arg(long, value_name = "FILE", conflicts_with = "message")]
    file: Option<PathBuf>,
    /// Add the whole file or all of stdin unchanged, as one job
    #[arg(short, long)]
    whole: bool,
    /// The job's id. Repeating the command within ten minutes stores nothing [default: random]
    #[arg(long, value_parser = topic::id)]
    id: Option<String>,
    /// The job's name, which tells the worker what to do
    #[arg(long, value_parser = topic::name)]
    name: Option<String>,
    /// The job's key, for order and for lanes
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    key: Option<String>,
    /// Add a header; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Run the job only after this time, such as `10m`
    #[arg(long, value_name = "TIME", value_parser = when::span_ms)]
    delay: Option<u64>,
    /// Run the job only at this time, such as `14:38` or `tomorrow 9:00`
    #[arg(long, value_name = "TIME", value_parser = when::parse_due_time, conflicts_with = "delay")]
    at: Option<i64>,
    /// From -2 to 2. Within a lane, higher priorities start first
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i8,
    /// The job is dead after this many attempts [default: the queue's setting]
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u64>,
    /// A unique name: no other job can have it until this job has ended
    #[arg(long, value_name = "NAME")]
    unique: Option<String>,
    /// What happens to another job with this unique name [default: keep]
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "replace"], requires = "unique")]
    on_duplicate: Option<String>,
    /// With `replace`: however often the job is replaced, it is due at most this long after it was first added
    #[arg(long, value_name = "TIME", value_parser = span_or_zero, requires = "on_duplicate")]
    max_delay: Option<u64>,
    /// How long to keep the job's result. With 0, no result is kept [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = span_or_zero)]
    keep_result: Option<u64>,
    /// Wait for the jobs, and print their results instead of their ids
    #[arg(long)]
    wait: bool,
    /// The time limit for storing a job, and also for --wait [default: 10s to store, no limit to wait]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    timeout: Option<Duration>,
}

/// Rewords the publish errors so that they say "job" instead of "message".
fn explain(error: PublishError) -> anyhow::Error {
    match error {
        PublishError::IdConflict { id } => anyhow!("id_conflict {id}: the id was used for another job"),
        PublishError::TooLarge { max_bytes } => {
            anyhow!("too_large: a job's data has at most {max_bytes} bytes")
        }
        other => other.into(),
    }
}

impl AddOptions {
    pub(super) fn check(&self) -> Result<(), UsageError> {
        declaration::changes(&self.queue.name, GroupChanges::default(), None)?;
        let checked = check_headers(&self.headers)
            .and(self.publish_options().check(None))
            .and(self.job_options().check());
        checked.map_err(|error| usage_error(topic::error_text(error)))?;
        if self.text().is_none() && !self.whole && (self.id.is_some() || self.unique.is_some()) {
            return Err(usage_error(
                "--id and --unique need a single job: words on the command line, or --whole",
            ));
        }
        Ok(())
    }

    fn text(&self) -> Option<String> {
        (!self.message.is_empty() && self.message != ["-"]).then(|| self.message.join(" "))
    }

    /// Returns the file to read, or `None` for stdin.
    fn file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn publish_options(&self) -> PublishOptions {
        PublishOptions {
            key: self.key.clone(),
            delay: self.delay.map(Delay::ForMs).or(self.at.map(Delay::UntilUs)),
            ..PublishOptions::default()
        }
    }

    fn job_options(&self) -> JobOptions {
        let mut options = JobOptions::default();
        (options.name, options.unique) = (self.name.clone(), self.unique.clone());
        (options.priority, options.max_deliveries) = (self.priority, self.max_deliveries);
        (options.max_delay_ms, options.keep_result_ms) = (self.max_delay, self.keep_result);
        if self.on_duplicate.as_deref() == Some("replace") {
            options.on_duplicate = OnDuplicate::Replace;
        }
        options
    }

    fn job(&self, data: Vec<u8>) -> NewJob {
        let message = Publish::new(&self.queue.name, data)
            .options(self.publish_options())
            .deadline(self.timeout.unwrap_or(DEFAULT_PUBLISH_DEADLINE));
        let message = self
            .headers
            .iter()
            .fold(message, |message, (key, value)| message.header(key, value))
            .traced(|name| std::env::var(name.to_ascii_uppercase()).ok());
        NewJob::from(self.id.iter().fold(message, Publish::id)).options(self.job_options())
    }

    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let mut interrupt = Interrupt::new().context("cannot wait for signals")?;
        let (mut awaited, mut count) = (Vec::new(), 0_u64);
        let report = |job: JobHandle| {
            count += 1;
            if job.duplicate() && (self.wait || !is_json) {
                warn(&format!(
                    "nothing was added, because this is a duplicate of the job {}",
                    job.id()
                ));
            }
            if self.wait {
                awaited.push(job);
                Ok(())
            } else if is_json {
                print_json(&serde_json::json!({"id": job.id(), "duplicate": job.duplicate()}))
            } else {
                print(&(one_line(job.id()) + "\n")).map(drop)
            }
        };
        let added = interrupt
            .run_until_ctrl_c(Box::pin(self.add(client, report)))
            .await;
        added.ok_or_else(|| Interrupted(format!("{count} jobs are stored, and the next ones may be")))??;
        let waited = interrupt
            .run_until_ctrl_c(print_results(&self.queue, &awaited, self.timeout, is_json))
            .await;
        let has_all = waited.ok_or_else(|| Interrupted("the jobs are stored, and go on".to_owned()))??;
        ensure!(has_all || self.keep_result == Some(0), "a result is missing");
        Ok(())
    }

    async fn add(
        &self,
        client: &Client,
        mut report: impl FnMut(JobHandle) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let data = match self.text() {
            Some(text) => text.into_bytes(),
            None if self.whole => read_whole(self.file()).await?,
            None => return self.add_lines(client, report).await,
        };
        let added = client.enqueue(&self.queue.name, self.job(data)).await;
        report(added.map_err(explain)?)
    }

    async fn add_lines(
        &self,
        client: &Client,
        mut report: impl FnMut(JobHandle) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut lines = match self.file() {
            Some(path) => Lines::read(
                File::open(path).with_context(|| format!("cannot read {}", path.display()))?,
                true,
            ),
            None => Lines::read(std::io::stdin(), self.file.is_some()),
        };
        let queue = client.queue(&self.queue.name);
        while let Some(batch) = lines.next().await.context("cannot read the jobs")? {
            let texts = batch.iter().map_while(|line| line.text.clone().ok());
            let (stored, failure) = match queue.add_many(texts.map(|text| self.job(text.into()))).await {
                Ok(stored) => (stored, None),
                Err(failure) => (failure.stored, Some((failure.index, failure.error))),
            };
            let unstored = batch.get(stored.len());
            stored.into_iter().try_for_each(&mut report)?;
            let Some(line) = unstored else { continue };
            let (first, last) = (line.number, lines.number());
            let (number, cause) = match failure {
                Some((_, error @ PublishError::Unknown(_))) => {
                    bail!("the lines {first} to {last} may be stored, and later ones are not: {error}")
                }
                Some((index, error)) => (
                    index.map_or(first, |at| batch[at].number),
                    explain(error).to_string(),
                ),
                None => (first, line.text.clone().err().unwrap_or_default().to_owned()),
            };
            bail!("line {number}: {cause}; the lines from {first} on are not stored");
        }
        Ok(())
    }
}
