//! Waits for the result of a job that `wiber pub` has published.

use anyhow::Context as _;
use wiber_client::{Client, Published};

use super::PubOptions;
use crate::{
    format::escape_json_controls,
    output::{print, print_bytes},
};

/// Waits for the result of a stored job, and prints the result unchanged. With `--json`, prints the job's details
/// instead.
pub(super) async fn print_result(
    client: &Client,
    options: &PubOptions,
    job: &Published,
) -> anyhow::Result<()> {
    let mut awaited = client.result_of(&options.topic, &job.id).offset(job.offset);
    if let Some(group) = &options.result.group {
        awaited = awaited.group(group);
    }
    let waited = awaited.wait(options.timeout).await;
    let result = waited.with_context(|| format!("published {}", job.id))?;
    if options.json {
        print(&format!(
            "{}\n",
            escape_json_controls(&serde_json::to_string(&result)?)
        ))?;
    } else {
        print_bytes(&result.body()?)?;
    }
    Ok(())
}
