//! `wiber chats`: what conversations and rooms have in common.

mod import;
mod spool;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde_json::json;
use wiber_client::{Client, Json, Report, SettingsChange};
use wiber_protocol::chat::export::{PAUSE_LINE, RESUME_LINE};

use crate::{dm::parse_person, exit_codes, format::print_json, nodes::NodesOptions, output, runtime, topic};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber chats export > chats.jsonl\n  wiber chats import chats.jsonl\n  wiber chats set team ada --muted true\n\n",
    exit_codes!("if the command succeeded", "if it failed or its result is unknown")
))]
pub(crate) struct ChatsOptions {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Write all conversations and rooms as JSON Lines, with their participants, settings and blocks
    #[command(after_help = exit_codes!("if the export is whole", "if not"))]
    Export {
        /// Write only what this person can see. To log in, set `WIBER_USER`
        #[arg(long = "user", id = "user", value_name = "NAME", value_parser = parse_person)]
        person: Option<String>,
    },
    /// Store the chats of a file with their times and offsets. After an interruption, run it again
    #[command(after_help = exit_codes!("if all chats are stored, or if --dry-run has found no mistake", "if not"))]
    Import {
        /// JSON Lines as `wiber chats export` writes them, or - for stdin
        file: PathBuf,
        /// Only name every line that has a mistake. This needs no cluster
        #[arg(long)]
        dry_run: bool,
    },
    /// Change a person's settings for a conversation or a room
    #[command(after_help = exit_codes!("if the settings are stored", "if not, or if the result is unknown"))]
    Set {
        #[command(flatten)]
        row: Row,
        /// Whether the row is left out of the person's total of unread messages
        #[arg(long, value_name = "true|false", hide_possible_values = true)]
        muted: Option<bool>,
        /// Whether the row leaves the person's list until the next message
        #[arg(long, value_name = "true|false", hide_possible_values = true)]
        hidden: Option<bool>,
        /// Up to 256 bytes of JSON for the application; null removes them
        #[arg(long, value_name = "JSON", value_parser = parse_json)]
        own: Option<Json>,
    },
    /// Add a job with all versions of a message to a queue, in a person's name
    #[command(after_help = exit_codes!("if the report is in the queue", "if not, or if the result is unknown"))]
    Report {
        #[command(flatten)]
        row: Row,
        /// The offset of the message
        offset: u64,
        /// Why the person reports it
        reason: String,
        /// The queue that gets the job
        #[arg(long)]
        queue: String,
    },
}

#[derive(Clone, Debug, Args)]
struct Row {
    /// A room, or the topic of a conversation, such as dm:ada:bob
    channel: String,
    /// A person in it
    #[arg(value_parser = parse_person)]
    person: String,
}

pub(crate) fn parse_json(text: &str) -> Result<Json, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("expected JSON, in which a text has double quotes: {error}"))
}

/// Takes `null` for no value.
pub(crate) fn optional_json(value: &Json) -> Option<Json> {
    (value.as_str() != "null").then(|| value.clone())
}

pub(crate) fn print_change(changed: bool, what: &str, json: bool) -> anyhow::Result<()> {
    if json {
        return print_json(&json!({"changed": changed})).map(drop);
    }
    let verb = if changed {
        "changed"
    } else {
        "nothing to change in"
    };
    output::print(&format!("{verb} {what}\n")).map(drop)
}

pub(crate) fn run(options: &ChatsOptions) -> anyhow::Result<()> {
    if let Action::Import { file, dry_run: true } = &options.action {
        return runtime::block_on(import::dry_run(file));
    }
    let nodes = match &options.action {
        Action::Export { .. } => options.nodes.without_user().resolve()?,
        _ => options.nodes.resolve()?,
    };
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        match &options.action {
            Action::Export { person } => export(&client, person.as_deref()).await,
            Action::Import { file, .. } => import::run(&client, file).await,
            Action::Set {
                row,
                muted,
                hidden,
                own,
            } => {
                let mut change = SettingsChange::default();
                change.muted = *muted;
                change.hidden = *hidden;
                change.own = own.as_ref().map(optional_json);
                let changed = client.set_chat(&row.channel, &row.person, change).await?;
                print_change(
                    changed,
                    &format!("the settings of {} for {}", row.person, row.channel),
                    false,
                )
            }
            Action::Report {
                row,
                offset,
                reason,
                queue,
            } => {
                let report = Report::new(queue, &row.channel, *offset, &row.person, reason);
                let state = if client.report_message(report).await?.duplicate {
                    "already"
                } else {
                    "now"
                };
                output::print(&format!("the report is {state} in the queue {queue}\n")).map(drop)
            }
        }
    })
}

async fn export(client: &Client, person: Option<&str>) -> anyhow::Result<()> {
    if let Some(person) = person {
        output::warn(&format!("the export has only what {person} can see"));
    }
    output::close_stdout_to_others();
    let mut text = format!("{}\n", wiber_import::START_LINE);
    let mut after = None;
    loop {
        let page = client
            .export_chats(person, after.as_deref())
            .await
            .context("the export is not whole")?;
        after = page.next_after;
        let end = after.is_none().then_some(wiber_import::END_LINE);
        let lines = page.lines.iter().map(String::as_str);
        for line in lines
            .filter(|line| ![PAUSE_LINE, RESUME_LINE].contains(line))
            .chain(end)
        {
            text.push_str(line);
            text.push('\n');
        }
        if !output::print(&std::mem::take(&mut text))? || after.is_none() {
            return Ok(());
        }
    }
}
