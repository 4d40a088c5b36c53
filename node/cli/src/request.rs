//! `wiber request`: publishes a request and prints the reply.

use std::time::Duration;

use clap::Args;
use wiber_client::RecordDetails;
use wiber_protocol::config::NodeSpec;

use crate::{
    exit_codes, format::FormatOptions, nodes::NodesOptions, output::print_bytes, publish::timeout, runtime,
    topic,
};

/// The default output format of `wiber request`: only the reply's text.
const DEFAULT_TEMPLATE: &str = "%s\\n";

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Examples:\n  wiber request prices apples\n  wiber request prices apples --timeout 500ms --json\n\n\
         Another client must answer the request: see wiber reply.\n\n",
        exit_codes!("if a reply arrived", "if none arrived in time")
    )
)]
pub(crate) struct RequestOptions {
    /// The topic for the request
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The request; several words are joined by spaces
    #[arg(required = true)]
    message: Vec<String>,
    /// The time to wait for the reply, such as `10s` or `500ms`
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timeout)]
    timeout: Duration,
    #[command(flatten)]
    format: FormatOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &RequestOptions) -> anyhow::Result<()> {
    let (format, nodes) = (
        options.format.resolve_or(DEFAULT_TEMPLATE)?,
        options.nodes.resolve()?,
    );
    let reply = runtime::block_on(send_request(options, nodes))?;
    let mut text = Vec::new();
    format.write(&reply, &mut text)?;
    print_bytes(&text).map(drop)
}

async fn send_request(options: &RequestOptions, nodes: Vec<NodeSpec>) -> anyhow::Result<RecordDetails> {
    let client = topic::client(topic::leader_first(nodes).await);
    let body = options.message.join(" ");
    Ok(client.request(&options.topic, body, options.timeout).await?)
}
