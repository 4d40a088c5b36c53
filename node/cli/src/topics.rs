//! `wiber topics`: lists the topics with their offsets, sizes and rates, or acts on one topic.

mod action;
pub(crate) mod cancel;
mod change;
mod delayed;
mod show;

use anyhow::bail;
use clap::Args;
use wiber_client::TopicDetails;
use wiber_protocol::config::NodeSpec;

use crate::{
    exit::usage_error,
    exit_codes,
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    runtime, topic, units,
};

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber topics\n  wiber topics 'orders.>' --json\n  wiber topics create metrics --max-age 7d\n\n\
         Rates are measured by one node, the leader if possible, over the last ten to twenty seconds.\n\n",
        exit_codes!("if a node answered", "if no node answered")
    )
)]
pub(crate) struct TopicsOptions {
    #[command(subcommand)]
    action: Option<action::Action>,
    /// List only the topics that match this name or pattern, such as `orders.*`
    #[arg(value_parser = topic::pattern)]
    pattern: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

const TOPICS: Listing<TopicDetails> = Listing {
    noun: "topic",
    columns: &[
        Column::text("topic"),
        Column::number("high watermark"),
        Column::number("log start"),
        Column::number("bytes"),
        Column::number("records/s"),
        Column::number("bytes/s"),
    ],
    row,
};

fn row(topic: &TopicDetails) -> Vec<Cell> {
    vec![
        Cell::from_untrusted_text(&topic.topic),
        Cell::new(topic.high_watermark.to_string()),
        Cell::new(topic.log_start_offset.to_string()),
        Cell::new(topic.bytes.to_string()),
        Cell::new(units::rate(topic.records_per_s)),
        Cell::new(units::rate(topic.bytes_per_s)),
    ]
}

pub(crate) fn run(options: &TopicsOptions) -> anyhow::Result<()> {
    match (&options.action, &options.pattern) {
        (Some(_), Some(word)) => bail!(usage_error(format!(
            "unexpected `{word}` before the action (see --help)"
        ))),
        (Some(action), None) => action.run(options),
        (None, _) => runtime::block_on(list(options, options.nodes.resolve()?)),
    }
}

async fn list(options: &TopicsOptions, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let client = topic::client(topic::leader_first(nodes).await);
    TOPICS.warn_of_list(options.pattern.as_deref());
    let mut pages = client.topic_pages(options.pattern.as_deref());
    TOPICS
        .print_pages(async || Ok(pages.next().await?), options.json)
        .await
}

#[cfg(test)]
mod tests {
    use wiber_client::TopicDetails;

    use super::*;
    use crate::grid::Style;

    fn topic(name: &str) -> TopicDetails {
        TopicDetails {
            topic: name.to_owned(),
            high_watermark: 10_000,
            log_start_offset: 1,
            bytes: 98_894,
            records_per_s: 12.34,
            bytes_per_s: 120.7,
            ..TopicDetails::default()
        }
    }

    #[test]
    fn topics_are_printed_as_a_table() {
        let small = TopicDetails {
            bytes: 5,
            records_per_s: 0.0,
            bytes_per_s: 0.0,
            ..topic("dm:ada:bo")
        };
        let expected = "\
topic      high watermark  log start  bytes  records/s  bytes/s
lobby               10000          1  98894       12.3      121
dm:ada:bo           10000          1      5          0        0
";
        let topics = [topic("lobby"), small].map(TopicDetails::from);
        assert_eq!(TOPICS.table(&topics, Style::default()), expected);
        assert_eq!(TOPICS.table(&[], Style::default()), "no topics\n");
    }
}
