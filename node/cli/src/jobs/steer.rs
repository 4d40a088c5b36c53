//! `wiber jobs retry` and `cancel`, by ids or by a filter.

use anyhow::{bail, ensure};
use clap::Args;
use wiber_client::{Client, JobFilter, JobStatus, Steered, Steering};

use super::{filter::FilterOptions, queue::QueueName};
use crate::{
    exit::{UsageError, usage_error},
    format::print_json,
    output::{print, warn},
    topic,
};

#[derive(Clone, Debug, Args)]
pub(super) struct SteerOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The ids of the jobs. Without ids, the options select the jobs
    #[arg(value_name = "ID", value_parser = topic::id)]
    ids: Vec<String>,
    #[command(flatten)]
    filter: FilterOptions,
    /// All jobs of the queue
    #[arg(long)]
    all: bool,
}

impl SteerOptions {
    /// Fails unless the jobs are selected either by ids or by options. An empty list of ids, for example from an empty
    /// shell variable, must not select every job.
    pub(super) fn check(&self) -> Result<(), UsageError> {
        let selects = self.filter.resolve(None)? != JobFilter::default() || self.all;
        if selects == self.ids.is_empty() {
            Ok(())
        } else {
            Err(usage_error(
                "name the jobs either by their ids, or by options such as --state, --key or --all",
            ))
        }
    }

    pub(super) async fn run(
        &self,
        client: &Client,
        steering: Steering,
        kills: bool,
        is_json: bool,
    ) -> anyhow::Result<()> {
        let word = if steering == Steering::Retry {
            "retried"
        } else {
            "cancelled"
        };
        let mut total = Steered::default();
        let steered = if self.ids.is_empty() {
            self.by_filter(client, steering, &mut total).await
        } else {
            self.by_ids(client, steering, kills, &mut total).await
        };
        let mut problems = match steered {
            Err(error) if total.count > 0 => {
                bail!("stopped after {} jobs were {word}: {error:#}", total.count)
            }
            steered => steered?,
        };
        if is_json {
            print_json(&total)?;
        } else {
            print(&format!("{word}: {}\n", total.count))?;
        }
        let last = problems.pop();
        for problem in problems {
            warn(&problem);
        }
        ensure!(last.is_none(), last.unwrap_or_default());
        Ok(())
    }

    /// Retries or cancels the jobs that match the filter, and adds the counts to `total`. Returns the reasons why any
    /// jobs were skipped.
    async fn by_filter(
        &self,
        client: &Client,
        steering: Steering,
        total: &mut Steered,
    ) -> anyhow::Result<Vec<String>> {
        let mut filter = self.filter.resolve(None)?;
        loop {
            let step = client.steer_step(&self.queue.name, &filter, steering).await;
            let step = step.map_err(|error| self.queue.explain(error))?;
            total.count += step.count;
            total.skipped += step.skipped;
            filter.next = step.next;
            if filter.next.is_none() {
                let problem = format!(
                    "skipped {} of the dead jobs, because other jobs have their unique names",
                    total.skipped
                );
                return Ok(Vec::from_iter((total.skipped > 0).then_some(problem)));
            }
        }
    }

    /// Like [`Self::by_filter`].
    async fn by_ids(
        &self,
        client: &Client,
        steering: Steering,
        kills: bool,
        total: &mut Steered,
    ) -> anyhow::Result<Vec<String>> {
        let mut problems = Vec::new();
        for id in &self.ids {
            let job = client.job(&self.queue.name, id);
            let step = match steering {
                Steering::Retry => job.retry().await,
                Steering::Cancel if kills => job.kill().await,
                Steering::Cancel => job.cancel().await,
            };
            let step = step.map_err(|error| self.queue.explain(error))?;
            total.count += step.count;
            total.skipped += step.skipped;
            problems.push(match (steering, step.state) {
                _ if step.count > 0 => continue,
                _ if step.skipped > 0 => {
                    format!("the job {id} stays dead, because another job has its unique name")
                }
                (_, None) => self.queue.job_not_found_text(id),
(Steering::Retry, Some(JobStatus::Sleeping)) => format!("the job {id} sleeps, and a retry does not wake it; `wiber jobs show` says what it waits for"),
                (Steering::Retry, Some(state)) if state.has_ended() => {
                    format!(
                        "the job {id} is {}, so it cannot run again; add a new job",
                        state.word()
                    )
                }
                (Steering::Cancel, Some(state @ (JobStatus::Done | JobStatus::Lost))) => {
                    format!("the job {id} is {} already", state.word())
                }
                (Steering::Retry, Some(state)) => {
                    warn(&format!("the job {id} is {}, so it needs no retry", state.word()));
                    continue;
                }
                _ => continue,
            });
        }
        Ok(problems)
    }
}
