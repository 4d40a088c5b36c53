//! `wiber export`: prints topics with their settings and records, for `wiber import`.

use std::{io::IsTerminal as _, process::ExitCode};

use anyhow::ensure;
use clap::Args;
use wiber_client::{Client, Consistency, Read, ReadFrom, TopicDetails};
use wiber_protocol::config::NodeSpec;

use super::progress::Progress;
use crate::{
    exit_codes,
    format::escaped,
    nodes::NodesOptions,
    output::{print, warn},
    topic,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber export 'orders.>' > orders.jsonl\n  wiber export lobby | wiber import --addr 10.0.0.1:9101\n\n",
    exit_codes!("if all records were printed", "if not, or if there is no such topic")
))]
pub(crate) struct ExportOptions {
    /// The topic, or a pattern of topics such as `orders.*`
    #[arg(value_parser = topic::pattern)]
    topic: String,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &ExportOptions) -> ExitCode {
    options
        .nodes
        .run(async |nodes| export(&options.topic, nodes).await)
}

async fn export(pattern: &str, nodes: &[NodeSpec]) -> anyhow::Result<()> {
    // A follower's list can lack the newest topics.
    let client = topic::client(topic::leader_first(nodes.to_vec()).await);
    let (mut pages, mut is_found) = (client.topic_pages(Some(pattern)), false);
    while let Some(page) = pages.next().await? {
        for topic in page.iter().filter(|topic| topic.topic != super::import::MARKS) {
            is_found = true;
            let mut progress = if std::io::stdout().is_terminal() {
                Progress::none()
            } else {
                Progress::new(Some(topic.records)).with_verb("exported")
            };
            let printed = export_topic(&client, topic, &mut progress).await;
            progress.clear();
            printed?;
        }
    }
    ensure!(
        is_found,
        "there is no topic `{pattern}`; `wiber topics` lists them"
    );
    Ok(())
}

async fn export_topic(client: &Client, topic: &TopicDetails, progress: &mut Progress) -> anyhow::Result<()> {
    if let Some(count @ 1..) = topic.delayed {
        warn(&format!("{}: left out {count} delayed messages", topic.topic));
    }
    if let Some(settings) = &topic.settings {
        print_lines(&[serde_json::json!({"topic": topic.topic, "settings": settings})])?;
    }
    let (mut pages, mut count) = (
        client.read_all(
            Read::new(&topic.topic, ReadFrom::Offset(1))
                .limit(u64::MAX)
                .consistency(Consistency::Strong),
        ),
        0,
    );
    while let Some(records) = pages.next_page_detailed().await? {
        print_lines(&records)?;
        count += records.len() as u64;
        progress.show(count, count);
    }
    Ok(())
}

fn print_lines(lines: &[impl serde::Serialize]) -> anyhow::Result<()> {
    let lines = lines
        .iter()
        .map(|line| Ok(escaped(&serde_json::to_string(line)?) + "\n"));
    ensure!(
        print(&lines.collect::<anyhow::Result<String>>()?)?,
        "the output was closed before the end"
    );
    Ok(())
}
