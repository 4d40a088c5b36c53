//! `wiber restore`: makes a new cluster of a backup.

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
    process::ExitCode,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use chrono::DateTime;
use clap::Args;
use wiber_folder::restore;
use wiber_protocol::config::{ClusterConfig, NodeSpec};

use crate::{exit, exit_codes, nodes, output::print};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Run it on the machine of the node that gets the data. No node of the configuration may run with data.\n\n\
     Examples:\n  wiber restore monday.wiber\n  zstd -dc monday.wiber.zst | wiber restore -\n\n",
    exit_codes!("if the node is ready to start", "if not")
))]
pub(crate) struct RestoreOptions {
    /// A file that `wiber backup` wrote; `-` reads from stdin
    file: PathBuf,
    /// The new cluster's configuration file [default: `WIBER_CONFIG`, else config/cluster.yaml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Folder that contains the nodes' data folders
    #[arg(long, value_name = "FOLDER", default_value = nodes::DEFAULT_DATA_ROOT)]
    data_root: PathBuf,
    /// The node that gets the data; the others copy it [default: the first node of the configuration]
    #[arg(long)]
    id: Option<String>,
}

impl RestoreOptions {
    fn config(&self) -> PathBuf {
        let named = self.config.clone().or_else(nodes::config_from_environment);
        named.unwrap_or_else(|| nodes::DEFAULT_CONFIG.into())
    }
}

pub(crate) fn run(options: &RestoreOptions) -> ExitCode {
    if restore::is_stdin(&options.file) && io::stdin().is_terminal() {
        return exit::refuse("a backup is binary data: name a file, or send it to stdin");
    }
    let (config, own) = match read_config(options) {
        Ok(found) => found,
        Err(error) => return exit::refuse(format!("{error:#}")),
    };
    match restore_to(options, &config, &own) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::fail(format!("{error:#}")),
    }
}

fn read_config(options: &RestoreOptions) -> anyhow::Result<(ClusterConfig, NodeSpec)> {
    let file = options.config();
    let (config, path) = (nodes::read_config(&file)?.cluster(), file.display());
    let own = match &options.id {
        Some(id) => config
            .node(id)
            .with_context(|| format!("--id: {path} has no node `{id}`"))?,
        None => config.nodes.first().context("there is no node")?,
    };
    let own = own.clone();
    Ok((config, own))
}

fn restore_to(options: &RestoreOptions, config: &ClusterConfig, own: &NodeSpec) -> anyhow::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let now_us = i64::try_from(now.as_micros())?;
    let restored = restore::restore(&options.file, own, config, &options.data_root, now_us)?;
    let start = |node: &NodeSpec| nodes::node_command(&node.id, &options.config(), &options.data_root);
    let made_at = DateTime::from_timestamp_micros(restored.header.made_at_us).unwrap_or_default();
    let mut text = format!(
        "restored the backup of {} to {}, as the new cluster {}\nstart this node first:\n  {}\n",
        made_at.format("%Y-%m-%d %H:%M:%S UTC"),
        restored.folder.display(),
        restored.cluster_id,
        start(own),
    );
    let others: Vec<String> = config
        .nodes
        .iter()
        .filter(|node| node.id != own.id)
        .map(|node| format!("  {} --rebuild\n", start(node)))
        .collect();
    if !others.is_empty() {
        text += "then the others, which copy the data:\n";
        text += &others.concat();
    }
    print(&text).map(|_| ())
}
