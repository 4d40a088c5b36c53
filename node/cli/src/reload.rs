//! `wiber reload`: tells every node to reread its files now, and reports the results.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::future::join_all;
use serde::Deserialize;
use wiber_net::admin::post;
use wiber_protocol::{config::NodeSpec, status::Difference};

use crate::{
    admin::{Refusal, request_json},
    exit_codes,
    format::escape_json_controls,
    nodes::NodesOptions,
    output::print,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Each node reads the files of its own machine. It also does so by itself, two seconds after they have changed.\n\n",
    exit_codes!("if every node uses its current files", "if not")
))]
pub(crate) struct ReloadOptions {
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Deserialize)]
struct Reloaded {
    needs_restart: Vec<String>,
    differences: Vec<Difference>,
}

pub(crate) fn run(options: &ReloadOptions) -> anyhow::Result<()> {
    options.nodes.run(reload)
}

async fn reload(nodes: &[NodeSpec]) -> anyhow::Result<()> {
    let mut problems = Vec::new();
    let mut answers = join_all(nodes.iter().map(reload_one)).await;
    if answers
        .iter()
        .flatten()
        .any(|answer| !answer.differences.is_empty())
    {
        // Ask all nodes a second time. In the first round, a node could have compared its file with a peer that had not
        // reloaded yet, and reported a false difference.
        answers = join_all(nodes.iter().map(reload_one)).await;
    }
    let differences = answers.iter().flatten().flat_map(|answer| &answer.differences);
    let differences: BTreeMap<_, _> = differences
        .map(|one| (one.key.clone(), one.to_string()))
        .collect();
    for (node, answer) in nodes.iter().zip(answers) {
        match answer.map(|answer| escape_json_controls(&answer.needs_restart.join(", "))) {
            Ok(keys) if keys.is_empty() => _ = print(&format!("{}: reloaded\n", node.id))?,
            Ok(keys) => {
                _ = print(&format!(
                    "{}: reloaded; these changes wait for a restart: {keys}\n",
                    node.id
                ))?;
            }
            Err(refusal) => problems.push(refusal.reason),
        }
    }
    for line in differences.values() {
        print(&(escape_json_controls(line) + "\n"))?;
    }
    anyhow::ensure!(problems.is_empty(), "not reloaded: {}", problems.join("; "));
    Ok(())
}

async fn reload_one(node: &NodeSpec) -> Result<Reloaded, Refusal> {
    match request_json(node, post("/reload", "{}")).await {
        // Retry once, because a reload that changes this user's own rights closes the connection.
        Err(refusal) if refusal.may_pass => request_json(node, post("/reload", "{}")).await,
        answer => answer,
    }
}
