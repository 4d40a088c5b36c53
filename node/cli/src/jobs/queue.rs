//! The queue argument of `wiber jobs` and `wiber queues`, and the error messages that mention the queue.

use anyhow::anyhow;
use clap::Args;
use wiber_client::WorkError;

use crate::topic;

#[derive(Clone, Debug, Args)]
pub(crate) struct QueueName {
    /// The queue
    #[arg(id = "topic", value_name = "QUEUE", value_parser = topic::queue_name)]
    pub(crate) name: String,
}

impl QueueName {
    pub(crate) fn queue_not_found_text(&self) -> String {
        format!("there is no queue {}; `wiber queues` lists them", self.name)
    }

    pub(super) fn explain(&self, error: WorkError) -> anyhow::Error {
        match error {
            WorkError::NoSuchGroup => anyhow!(self.queue_not_found_text()),
            other => other.into(),
        }
    }

    /// Returns the error message for a job that the cluster does not know.
    pub(super) fn job_not_found_text(&self, id: &str) -> String {
        format!(
            "{0} has no job with the id {id}, or keeps it no longer; `wiber jobs list {0}` lists its jobs",
            self.name
        )
    }
}
