//! `wiber topics show`: prints the counts and the settings of one topic.

use anyhow::Context as _;
use wiber_client::{Discard, TopicDetails, TopicSettings};

use super::TopicsOptions;
use crate::{format::escaped, output::print, runtime, topic, units};

pub(super) fn run(name: &str, options: &TopicsOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        let found = client.topic(name).await?;
        let topic =
            found.with_context(|| format!("there is no topic `{name}`; `wiber topics` lists them"))?;
        let text = if options.json {
            escaped(&serde_json::to_string(&topic)?)
        } else {
            lines(&topic).join("\n")
        };
        print(&(text + "\n")).map(drop)
    })
}

fn line(name: &str, value: impl std::fmt::Display) -> String {
    escaped(format!("{name:<16}{value}").trim_end())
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
        Some(settings) => lines.extend(settings_lines(settings)),
        None => lines.push(line("settings", "none; the cluster's retention applies")),
    }
    lines
}

fn settings_lines(settings: &TopicSettings) -> [String; 7] {
    let bound = |name, value: Option<String>| line(name, value.as_deref().unwrap_or("none"));
    let discard = match settings.discard {
        Discard::Old => "old",
        Discard::New => "new",
    };
    [
        bound("max-age", settings.max_age_ms.map(units::exact_span)),
        bound("max-bytes", settings.max_bytes.map(units::exact_size)),
        bound("max-records", settings.max_records.map(|max| max.to_string())),
        line("discard", discard),
        bound("keep-per-key", settings.keep_per_key.map(|max| max.to_string())),
        line("deny-delete", if settings.deny_delete { "yes" } else { "no" }),
        line("description", &settings.description),
    ]
}
