//! `wiber jobs signal`: sends a signal that ends a job's wait. If the job is not waiting yet, the signal is stored
//! until the wait begins.

use anyhow::ensure;
use clap::Args;
use wiber_client::{Client, JobSignal};

use super::queue::QueueName;
use crate::{
    format::print_json,
    output::{print, warn},
    topic,
};

#[derive(Clone, Debug, Args)]
pub(super) struct SignalOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The job's id
    #[arg(value_parser = topic::id)]
    id: String,
    /// The name that the handler has given its wait
    #[arg(value_parser = topic::name)]
    name: String,
    /// What the wait returns
    #[arg(id = "message", value_name = "DATA")]
    data: Option<String>,
    /// The content type of the data, such as `application/json`
    #[arg(long = "type", value_name = "TYPE", value_parser = topic::name, requires = "message")]
    content_type: Option<String>,
}

impl SignalOptions {
    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let signal = JobSignal {
            name: self.name.clone(),
            data: self.data.clone().unwrap_or_default().into(),
            content_type: self.content_type.clone(),
        };
        let job = client.job(&self.queue.name, &self.id);
        // Ignore errors here. The job's details are needed only for the hint below, and sending the signal reports the
        // same errors.
        let asleep = job.get().await.ok().flatten().and_then(|record| record.sleeps_in);
        let is_known = job
            .signal(&signal)
            .await
            .map_err(|error| self.queue.explain(error))?;
        ensure!(is_known, self.queue.job_not_found_text(&self.id));
        if let Some(step) = asleep.filter(|step| step.name != self.name || step.children.is_some()) {
            warn(&format!(
                "the job keeps this signal, but still sleeps for {}",
                super::steps::describe_wait(&step)
            ));
        }
        if is_json {
            print_json(&serde_json::json!({"status": "signalled"}))
        } else {
            print("signalled\n").map(drop)
        }
    }
}
