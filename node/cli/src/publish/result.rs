//! The options of `wiber pub` for the result of a job, and the wait for it.

use anyhow::Context as _;
use clap::Args;
use wiber_client::{Client, DEFAULT_RESULT_TTL, HEADER_RESULT_TTL, Published};

use super::PubOptions;
use crate::{
    format::escaped,
    output::{print, print_bytes},
    topic, when,
};

#[derive(Clone, Debug, Args)]
pub(super) struct ResultOptions {
    /// Wait for the result of this job for up to --timeout, and print it. Fails if the job is dead, cancelled or lost
    #[arg(long)]
    pub(super) wait_result: bool,
    /// Ask the worker to store each job's result for this time [default with --wait-result: 1h]
    #[arg(long, value_name = "TIME", value_parser = when::span_ms)]
    result_ttl: Option<u64>,
    /// Wait for the result of this group [default: `workers`, or else the topic's only group]
    #[arg(long, value_parser = topic::group, requires = "wait_result")]
    group: Option<String>,
}

impl ResultOptions {
    /// Adds the header that asks for a result, if one is wanted.
    pub(super) fn ask(&self, headers: &mut Vec<(String, String)>) {
        let lacks_header = self.wait_result && !headers.iter().any(|(key, _)| key == HEADER_RESULT_TTL);
        let default_ms = lacks_header.then_some(DEFAULT_RESULT_TTL.as_millis());
        let ttl_ms = self.result_ttl.map(|ms| u128::from(ms.max(1))).or(default_ms);
        headers.extend(ttl_ms.map(|ms| (HEADER_RESULT_TTL.to_owned(), ms.to_string())));
    }
}

/// Waits for the result of a stored job and prints it: its value unchanged, or with `--json` its record.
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
        print(&format!("{}\n", escaped(&serde_json::to_string(&result)?)))?;
    } else {
        print_bytes(&result.body()?)?;
    }
    Ok(())
}
