//! `wiber cancel`: deletes a delayed message before it is delivered.

use clap::Args;
use wiber_client::TopicAction;

use super::change::Target;
use crate::{exit_codes, nodes::NodesOptions, topic};

#[derive(Clone, Debug, Args)]
#[command(after_help = exit_codes!("if the message was cancelled", "if it no longer waits or the result is unknown"))]
pub(crate) struct CancelOptions {
    #[command(flatten)]
    target: Target,
    /// The id that `wiber pub` printed for the delayed message
    #[arg(value_parser = topic::id)]
    message_id: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &CancelOptions) -> anyhow::Result<()> {
    let id = options.message_id.clone();
    options
        .target
        .change(&TopicAction::Cancel { id }, options.json, &options.nodes)
}
