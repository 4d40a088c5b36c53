//! Declares a queue. Shared by the commands that create or change a queue.

use anyhow::Context as _;
use wiber_client::{GroupChanges, Queue, QueueChanges, QueueHandle};
use wiber_protocol::line::JobsCommand;

use crate::{
    exit::{UsageError, usage_error},
    output::warn,
    topic,
};

/// Builds the `QueueChanges` for declaring the queue `name`. Returns a usage error if the name or a setting is invalid.
pub(crate) fn changes(
    name: &str,
    group: GroupChanges,
    keep_done_ms: Option<u64>,
) -> Result<QueueChanges, UsageError> {
    let mut changes = QueueChanges::default();
    (changes.group, changes.keep_done_ms) = (group, keep_done_ms);
    let command = JobsCommand::Queue {
        name: name.to_owned(),
        changes: changes.clone(),
    };
    command
        .check()
        .map_err(|error| usage_error(topic::error_text(error)))?;
    Ok(changes)
}

/// Declares a queue. If the cluster's answer includes a notice, prints the notice as a warning.
pub(crate) async fn declare(queue: &QueueHandle) -> anyhow::Result<Queue> {
    let queue = queue.declare().await.context("cannot declare the queue")?;
    if let Some(notice) = &queue.notice {
        warn(notice);
    }
    Ok(queue)
}
