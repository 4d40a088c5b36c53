//! `wiber topics show`: prints the counts and the settings of one topic.

use anyhow::Context as _;
use wiber_client::TopicDetails;

use super::TopicsOptions;
use crate::{format::escape_json_controls, output::print, runtime, settings::format_value, topic};

pub(super) fn run(name: &str, options: &TopicsOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        let found = client.topic(name).await?;
        let topic =
            found.with_context(|| format!("there is no topic `{name}`; `wiber topics` lists them"))?;
        let text = if options.json {
            escape_json_controls(&serde_json::to_string(&topic)?)
        } else {
            lines(&topic).join("\n")
        };
        print(&(text + "\n")).map(drop)
    })
}

fn line(name: &str, value: impl std::fmt::Display) -> String {
    escape_json_controls(format!("{name:<15} {value}").trim_end())
}

fn lines(topic: &TopicDetails) -> Vec<String> {
    let mut lines = vec![
        line("topic", &topic.topic),
        line("high watermark", topic.high_watermark),
        line("log start", topic.log_start_offset),
        line("records", topic.records),
        line("bytes", topic.bytes),
        line("keys", topic.keys.unwrap_or(0)),
        line("delayed", topic.delayed.unwrap_or(0)),
    ];
    match &topic.settings {
        Some(settings) => lines.extend(
            settings
                .all()
                .0
                .iter()
                .map(|(field, value)| line(field.option, format_value(field, value))),
        ),
        None => lines.push(line("settings", "none; the cluster's retention applies")),
    }
    lines
}
