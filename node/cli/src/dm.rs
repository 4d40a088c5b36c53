//! `wiber dm`: direct messages between two people. `wiber rooms` sends, reads and deletes in the same way.

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use wiber_client::{
    Client, Consistency, Conversation, ConversationQuery, DirectMessage, Read, ReadError, ReadFrom,
    {ChatMessage, MessagesQuery, Window},
};
use wiber_protocol::chat::{
    conversation::{MAX_CONVERSATIONS, check_person, topic_of},
    data::Data,
    message::{Envelope, Event, EventKind, Reacted},
};

use crate::{
    exit::usage_error,
    exit_codes,
    format::{print_json, without_controls, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    output, runtime, topic,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = exit_codes!("if the command succeeded", "if it failed or its result is unknown"))]
pub(crate) struct DmOptions {
    #[command(subcommand)]
    action: Action,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// List or read from one node, which needs no majority and may be behind. This marks nothing as read
    #[arg(long, global = true)]
    local: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Send a message from one person to another
    #[command(after_help = exit_codes!("if the message is stored", "if not, or if the result is unknown"))]
    Send {
        #[command(flatten)]
        pair: Pair,
        #[command(flatten)]
        message: Message,
    },
    /// List a person's conversations and rooms, newest first, with their unread counts
    #[command(after_help = exit_codes!("if a node answered", "if none did"))]
    List {
        /// Whose conversations to list
        #[arg(value_parser = parse_person)]
        person: String,
    },
    /// Print the newest messages of a conversation, and mark it as read up to them
    #[command(after_help = exit_codes!("if the messages were read and marked", "if not"))]
    Read {
        #[command(flatten)]
        pair: Pair,
        #[command(flatten)]
        reading: Reading,
    },
    /// Delete one message of a conversation for both people
    #[command(after_help = exit_codes!("if the message is deleted", "if not, or if the result is unknown"))]
    Delete {
        /// One of the two people
        #[arg(value_parser = parse_person)]
        person: String,
        /// The other person
        #[arg(value_parser = parse_person)]
        other: String,
        /// The offset of the message, as `wiber dm read` prints it
        offset: u64,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Message {
    /// The message
    pub(crate) text: String,
    /// Store the message once, however often it is sent with this id within ten minutes, or at any time with --seen
    #[arg(long, value_parser = topic::id)]
    id: Option<String>,
    /// The newest offset that the sender had read when writing. Later messages stay unread
    #[arg(long, value_name = "OFFSET")]
    seen: Option<u64>,
    /// Store a message that is never unread and never the last line of the list
    #[arg(long)]
    quiet: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Reading {
    /// How many messages to print
    #[arg(long, short = 'n', default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    last: u64,
    /// Print only messages below this offset
    #[arg(long, value_name = "OFFSET")]
    before: Option<u64>,
    /// Do not move the read marker
    #[arg(long)]
    peek: bool,
    /// Print up to 300 messages as people see them: with their newest text and their reactions, and without quiet records
    #[arg(long)]
    shown: bool,
}

#[derive(Clone, Debug, Args)]
struct Pair {
    /// Who sends or reads
    #[arg(value_parser = parse_person)]
    person: String,
    /// The other person
    #[arg(value_parser = parse_person)]
    other: String,
}

pub(crate) fn parse_person(name: &str) -> Result<String, String> {
    check_person(name).map_err(topic::error_text)?;
    Ok(name.to_owned())
}

const CONVERSATIONS: Listing<Conversation> = Listing {
    noun: "conversation",
    columns: &[
        Column::text("with"),
        Column::number("unread"),
        Column::text("topic"),
        Column::text("last message"),
    ],
    row: |conversation| {
        let last = conversation
            .last
            .as_ref()
            .map(|last| message_line(last.sender.as_deref(), last.text.as_deref()));
        let with = match conversation.participants {
            Some(count) => format!("(room of {count})"),
            None if conversation.blocked => format!("{} (blocked)", conversation.with),
            None => conversation.with.clone(),
        };
        vec![
            Cell::from_untrusted_text(&with),
            Cell::new(conversation.unread.to_string()),
            Cell::from_untrusted_text(&conversation.topic),
            Cell::value_or_dash(last, |line| line),
        ]
    },
};

/// Returns a message as one line that cannot control the terminal.
fn message_line(sender: Option<&str>, text: Option<&str>) -> String {
    let sender = sender.map_or_default(|name| format!("{name}: "));
    without_controls(&(sender + text.unwrap_or("(binary)")), '⏎')
}

pub(crate) fn run(options: &DmOptions) -> anyhow::Result<()> {
    let (nodes, json) = (options.nodes.resolve()?, options.json);
    let consistency = if options.local {
        Consistency::Local
    } else {
        Consistency::Strong
    };
    let wrong = |error| usage_error(topic::error_text(error));
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        match &options.action {
            Action::Send { pair, message } => {
                let new = DirectMessage::new(&pair.person, &pair.other, &message.text).map_err(wrong)?;
                message.send(&client, new, json).await
            }
            Action::List { person } => list(&client, person, consistency, json).await,
            Action::Read { pair, reading } => {
                let topic = topic_of(&pair.person, &pair.other).map_err(wrong)?;
                let reader = (!options.local).then_some(&*pair.person);
                reading.print(&client, &topic, reader, consistency, json).await
            }
            Action::Delete {
                person,
                other,
                offset,
            } => delete(&client, &topic_of(person, other).map_err(wrong)?, *offset, json).await,
        }
    })
}

impl Reading {
    /// Prints the newest messages of `topic`, and marks them as read by `reader`.
    pub(crate) async fn print(
        &self,
        client: &Client,
        topic: &str,
        reader: Option<&str>,
        consistency: Consistency,
        json: bool,
    ) -> anyhow::Result<()> {
        let read = Read::new(topic, ReadFrom::Last)
            .limit(self.last)
            .consistency(consistency);
        let printed = if self.shown {
            self.print_shown(client, topic, json).await?
        } else {
            print(client, &self.before.into_iter().fold(read, Read::before), json).await?
        };
        if let Some((offset, reader)) = printed.zip(reader).filter(|_| !self.peek) {
            client
                .mark_read(topic, reader, offset)
                .await
                .map_err(mark_read_error)?;
        }
        Ok(())
    }

    /// Returns the offset of the last printed message.
    async fn print_shown(&self, client: &Client, topic: &str, json: bool) -> anyhow::Result<Option<u64>> {
        let mut query = MessagesQuery::new(topic);
        query.limit = self.last;
        query.window = self.before.map_or(Window::Newest, Window::Before);
        let mut printed = None;
        for message in client.messages(query).await?.messages {
            if json {
                print_json(&message)?;
            } else if !output::print(&shown_line(&message))? {
                break;
            }
            printed = Some(message.offset);
        }
        Ok(printed)
    }
}

fn shown_line(message: &ChatMessage) -> String {
    let reactions =
        (message.reactions.iter()).map(|reaction| format!(" [{} {}]", reaction.key, reaction.count));
    let marks: String = message
        .edited
        .map(|_| " (edited)".to_owned())
        .into_iter()
        .chain(reactions)
        .collect();
    let line = message_line(message.user.as_deref(), message.data.as_text());
    format!(
        "{} {} {line}{}\n",
        message.offset,
        zoned_time(message.time),
        without_controls(&marks, '⏎')
    )
}

fn mark_read_error(error: ReadError) -> anyhow::Error {
    let reason = match error {
        ReadError::Unavailable(reasons) => reasons,
        error => error.to_string(),
    };
    let reason = reason
        .trim_start_matches("ERR ")
        .trim_start_matches("usage: ")
        .trim_start_matches("not_marked ");
    anyhow::anyhow!("the messages were not marked as read: {reason}")
}

impl Message {
    /// Sends `message` with these options.
    pub(crate) async fn send(
        &self,
        client: &Client,
        message: DirectMessage,
        json: bool,
    ) -> anyhow::Result<()> {
        let id = self.id.clone().unwrap_or_else(|| client.make_id());
        let message = self
            .seen
            .into_iter()
            .fold(message.id(&id).quiet(self.quiet), DirectMessage::seen);
        let sent = client.send_direct(&message).await.map_err(|error| match error {
            wiber_client::PublishError::Unknown(_) => {
                anyhow::anyhow!("{error}; send it again with --id {id}")
            }
            error => error.into(),
        })?;
        let (topic, offset) = (message.topic(), sent.offset.unwrap_or_default());
        let state = if sent.duplicate { "duplicate" } else { "published" };
        if json {
            return print_json(&json!({"state": state, "topic": topic, "id": id, "offset": offset}));
        }
        output::print(&format!("{state} in {topic} at offset {offset}\n")).map(drop)
    }
}

pub(crate) async fn delete(client: &Client, topic: &str, offset: u64, json: bool) -> anyhow::Result<()> {
    let changed = client.delete_message(topic, offset).await?;
    if json {
        return print_json(&json!({"topic": topic, "offset": offset, "changed": changed}));
    }
    let done = if changed {
        format!("deleted offset {offset} of {topic}")
    } else {
        format!("offset {offset} of {topic} was deleted already")
    };
    output::print(&format!(
        "{done}; `wiber clean` erases deleted data from the disks\n"
    ))
    .map(drop)
}

async fn list(client: &Client, person: &str, consistency: Consistency, json: bool) -> anyhow::Result<()> {
    let (mut query, mut has_ended) = (ConversationQuery::new(person), false);
    (query.limit, query.consistency, query.rooms) = (MAX_CONVERSATIONS, consistency, true);
    let next = async || {
        if has_ended {
            return Ok(None);
        }
        let page = client.conversations(&query).await?;
        (has_ended, query.after) = (page.next_after.is_none(), page.next_after);
        Ok(Some(page.conversations))
    };
    CONVERSATIONS.print_pages(next, json).await
}

/// A record as `--json` prints it.
#[derive(Serialize)]
struct Printed<'a> {
    offset: u64,
    id: &'a str,
    sender: Option<&'a str>,
    text: Option<&'a str>,
    at_ms: i64,
    data: &'a Data,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quiet: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<u64>,
}

fn record_line(envelope: &Envelope<'_>, data: &Data) -> String {
    let line = |text: Option<&str>| message_line(envelope.user(), text);
    let Some(Event { kind, target }) = envelope.event else {
        return line(data.as_text());
    };
    match (kind, Reacted::from_body(data.as_bytes())) {
        (EventKind::Deleted, _) => format!("(message {target} was deleted)"),
        (EventKind::Reacted, Some(Reacted { key, on: true })) => {
            format!("(reaction to message {target}) {}", line(Some(&key)))
        }
        (EventKind::Reacted, Some(Reacted { key, on: false })) => {
            format!("(reaction to message {target} taken back) {}", line(Some(&key)))
        }
        _ => format!("(message {target} was edited) {}", line(data.as_text())),
    }
}

/// Prints messages, and returns the offset of the last printed one.
async fn print(client: &Client, read: &Read, json: bool) -> anyhow::Result<Option<u64>> {
    let mut printed = None;
    for record in client.read_page(read).await?.records {
        let body = record.body()?;
        let envelope = Envelope::new(&record.topic, &record.id, &body, record.headers.iter());
        let offset = record.offset;
        let at_ms = record.corrected_us / 1_000;
        let data = envelope.data();
        if json {
            let deletion = envelope.event.filter(|event| event.kind == EventKind::Deleted);
            print_json(&Printed {
                offset,
                id: &record.id,
                sender: envelope.user(),
                text: data.as_text(),
                at_ms,
                data: &data,
                encoding: data.encoding(),
                quiet: envelope.is_quiet,
                deletes: deletion.map(|event| event.target),
                event: envelope.event.map(|event| event.kind.name()),
                target: envelope.event.map(|event| event.target),
            })?;
        } else if !output::print(&format!(
            "{offset} {} {}\n",
            zoned_time(at_ms),
            record_line(&envelope, &data)
        ))? {
            break;
        }
        printed = Some(offset);
    }
    Ok(printed)
}
