//! `wiber switch-format`: switches the cluster to the newest log format.

use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use serde::Deserialize;
use wiber_net::admin;
use wiber_protocol::{config::NodeSpec, upkeep::NEWEST_LOG_FORMAT};

use crate::{exit_codes, members, nodes::NodesOptions, output::print};

/// Timeout for the leader's answer. It is longer than the leader's own timeout for a commit.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Every member must run this version. Afterwards, older versions can no longer open the cluster's data.\n\n",
    exit_codes!("if the cluster has the newest format now", "if not")
))]
pub(crate) struct SwitchFormatOptions {
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Answer {
    Switched { before: u32, log_format: u32 },
    Refused { detail: String },
}

pub(crate) fn run(options: &SwitchFormatOptions) -> anyhow::Result<()> {
    options
        .nodes
        .run(async |nodes| print(&switch(nodes).await?).map(drop))
}

async fn switch(nodes: &[NodeSpec]) -> anyhow::Result<String> {
    let leader = members::leader(nodes).await?;
    let body = serde_json::json!({ "log_format": NEWEST_LOG_FORMAT }).to_string();
    let answer = admin::fetch(&leader, admin::post("/switch-format", body.into_bytes()), TIMEOUT).await;
    let (status, body) = answer.map_err(|error| anyhow!("the leader {}: {error}", leader.id))?;
    match serde_json::from_slice(&body) {
        Ok(Answer::Switched { before, log_format }) if before == log_format => {
            Ok(format!("the cluster has log format {log_format} already\n"))
        }
        Ok(Answer::Switched { before, log_format }) => {
            Ok(format!("switched from log format {before} to {log_format}\n"))
        }
        // A leader that runs an older version answers 400 or 404, because it lacks this route or this log format.
        _ if matches!(status.as_u16(), 400 | 404) => bail!("{} runs an older version: upgrade it", leader.id),
        Ok(Answer::Refused { detail }) => bail!("{}: {detail}", leader.id),
        Err(_) => bail!("{}: HTTP {}", leader.id, status.as_u16()),
    }
}
