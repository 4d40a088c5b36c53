//! Sends a request that changes a topic, and prints the result.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::json;
use wiber_client::{Client, TopicAction, TopicChange, TopicError};
use wiber_protocol::{command::Command, line::TopicCommand};

use crate::{
    end::Interrupt,
    exit::{Interrupted, usage_error},
    format::escape_json_controls,
    nodes::NodesOptions,
    output::print,
    publish::timeout,
    topic,
};

// The arguments shared by all commands that change a topic. This is not a doc comment, because clap would print a doc
// comment as the command's help.
#[derive(Clone, Debug, Args)]
pub(super) struct Target {
    /// The topic
    #[arg(value_parser = topic::topic_name)]
    pub(super) topic: String,
    /// The id of this change. A repeat with the same id changes nothing [default: random]
    #[arg(long, value_parser = topic::id)]
    id: Option<String>,
    /// Give up after this time, such as `10s` or `500ms`
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timeout)]
    timeout: Duration,
}

impl Target {
    pub(super) fn change(&self, op: &TopicAction, json: bool, nodes: &NodesOptions) -> anyhow::Result<()> {
        let command = Command::Topic(TopicCommand {
            topic: &self.topic,
            op: op.clone(),
            id: None,
            is_flagged: false,
        });
        command
            .write(&mut Vec::new())
            .map_err(|error| usage_error(topic::error_text(error)))?;
        nodes.run(async |nodes| {
            let client = topic::client(topic::leader_first(nodes.to_vec()).await);
            self.send(op, json, &client)
                .await
                .with_context(|| self.topic.clone())
        })
    }

    async fn send(&self, op: &TopicAction, json: bool, client: &Client) -> anyhow::Result<()> {
        let name = &self.topic;
        // Reject a pattern, because a deletion does not expand patterns. The node would treat the pattern as an unknown
        // topic and report success. The user would then think that the matching topics are gone.
        if *op == TopicAction::Delete && topic::is_pattern(name) && client.topic(name).await?.is_none() {
            bail!(usage_error(format!(
                "`{name}` is a pattern; delete each topic by its name"
            )));
        }
        let id = self.id.clone().unwrap_or_else(|| client.make_id());
        let change = TopicChange::new(name, op.clone()).id(&id).deadline(self.timeout);
        let again = format!("repeat the command with --id {id}");
        let mut interrupt = Interrupt::new().context("cannot wait for signals")?;
        let removed = match interrupt.run_until_ctrl_c(client.change_topic(&change)).await {
            None => bail!(Interrupted(format!("the result is unknown; {again}"))),
            Some(Err(error @ TopicError::Unknown(_))) => bail!("{error}; {again}"),
            Some(result) => result?,
        };
        if matches!(op, TopicAction::Purge { before: None, .. }) {
            topic::warn_of_delayed(client, name).await;
        }
        print(&(escape_json_controls(&result_line(name, op, removed, json)) + "\n")).map(drop)
    }
}

fn result_line(topic: &str, op: &TopicAction, removed: u64, json: bool) -> String {
    let state = op.done_word();
    match (op, removed) {
        _ if json => json!({ "state": state, "topic": topic, "removed": removed }).to_string(),
        (TopicAction::Cancel { id }, _) => format!("{state} {id} of {topic}"),
        (TopicAction::Create { .. } | TopicAction::Set(_), 0) => format!("{state} {topic}"),
        (_, 1) => format!("{state} {topic}: 1 record removed"),
        _ => format!("{state} {topic}: {removed} records removed"),
    }
}
