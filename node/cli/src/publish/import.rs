//! `wiber import`: stores each line of `wiber export` exactly once.
//!
//! To achieve that, each atomic batch also stores a *mark* for each of its topics, which says how far the import has
//! come in that topic.
//!
//! Deduplication by message id would not work, for two reasons. The cluster forgets ids after a while, so a late retry
//! would store records twice. And the cluster remembers ids even after a topic is purged, so a new import would skip
//! records.

mod mark;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs::File,
    io::Seek as _,
    os::fd::AsFd as _,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use wiber_client::{Client, Discard, TopicAction, TopicChange, TopicChanges, TopicError, TopicSettings};
use wiber_protocol::{
    chat::{
        conversation::people_of,
        message::Event,
        op::{HEADER_DELETED, HEADER_SENDER},
    },
    config::NodeSpec,
    line::check_topic,
};

pub(super) use self::mark::MARKS_TOPIC;
use self::mark::{Line, TopicImport};
use super::{
    batch::input::Batch,
    edge::ExportBoundary,
    lines::{Lines, NumberedLine},
};
use crate::{
    exit_codes,
    from_nats::{self, FromNatsOptions},
    nodes::NodesOptions,
    output::{print, warn},
    progress::Progress,
    topic,
};

/// A batch is sent once it has this many messages. This keeps it within the limit of 1,000 for an atomic batch, because
/// one more input line adds at most three messages.
const BATCH_MESSAGES: usize = 998;
/// A temporary description for a topic whose limits the import has not set yet. If the import is run again, it finds
/// the unfinished topics by this text.
const UNFINISHED_DESCRIPTION: &str = "`wiber import` has not finished this topic, so it has no limits yet";
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "After an interruption or an error, run the same command again. It continues, and stores nothing twice.\n\n",
    exit_codes!("if all records are stored", "if not")
))]
pub(crate) struct ImportOptions {
    /// The output of `wiber export` [default: stdin]. With --from: the streams, such as `ORDERS` or `KV_config` [default: all]
    #[arg(value_name = "FILE | STREAM")]
    inputs: Vec<PathBuf>,
    /// A name for this import. Use a new name to import the same records again
    #[arg(long, value_parser = topic::id)]
    id: Option<String>,
    #[command(flatten)]
    nodes: NodesOptions,
    #[command(flatten)]
    nats: FromNatsOptions,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsLine {
    topic: String,
    settings: TopicSettings,
}

#[derive(Default)]
struct Import {
    id: String,
    parts: BTreeMap<String, TopicImport>,
    /// `read` counts the records that were read. `skipped` counts how many of them an earlier import had already stored.
    read: u64,
    skipped: u64,
    /// How many of them are edits and reactions, which are left out.
    amendments: u64,
    /// By line number, the offsets of the unsent records that a person has written.
    offsets_in_chats: BTreeMap<u64, (String, u64)>,
    /// The first chat in which a record has got another offset.
    moved_chat: Option<String>,
    /// The records that are not sent yet, with their line numbers and their topics.
    batch: Batch,
    numbers: Vec<u64>,
    topics: BTreeSet<String>,
    /// Whether the input has had the start line of an export, but not yet its end line.
    is_open: bool,
    /// How many records had been read at the most recent start line or end line of an export.
    read_before: u64,
    /// `(topic, settings to apply once its records are stored)`.
    unfinished: Vec<(String, TopicChanges)>,
}

pub(crate) fn run(options: &ImportOptions) -> anyhow::Result<()> {
    if options.nats.from.is_empty() {
        ensure!(
            options.inputs.len() <= 1,
            "an import reads one file; streams need --from (see --help)"
        );
        return options.nodes.run(async |nodes| import(options, nodes).await);
    }
    let streams = || {
        options
            .inputs
            .iter()
            .map(|name| name.to_string_lossy().into_owned())
    };
    options
        .nodes
        .run(async |nodes| from_nats::run(&options.nats, streams().collect(), nodes).await)
}

async fn import(options: &ImportOptions, nodes: &[NodeSpec]) -> anyhow::Result<()> {
    let mut file = match options.inputs.first().filter(|path| path.as_os_str() != "-") {
        Some(path) => File::open(path).with_context(|| format!("cannot read {}", path.display()))?,
        None => std::io::stdin().as_fd().try_clone_to_owned()?.into(),
    };
    let about = file.metadata()?;
    let bytes = if about.is_file() {
        Some(about.len().saturating_sub(file.stream_position()?))
    } else {
        None
    };
    let lines = Lines::read(file, true);
    let (mut lines, mut progress) = (lines.for_json(), Progress::new(bytes).with_verb("imported"));
    let client = topic::client(topic::leader_first(nodes.to_vec()).await);
    let mut import = Import {
        id: options.id.clone().unwrap_or_default(),
        ..Import::default()
    };
    let result = async {
        while let Some(lines_now) = lines.next().await.context("cannot read the records")? {
            for line in lines_now {
                import
                    .import_line(&client, &line)
                    .await
                    .with_context(|| format!("line {}", line.number))?;
                if import.numbers.len() + 2 * import.topics.len() >= BATCH_MESSAGES {
                    import.send(&client).await?;
                }
            }
            import.send(&client).await?;
            progress.show(import.read, lines.read_bytes());
        }
        anyhow::Ok(())
    }
    .await;
    progress.clear();
    result?;
    ensure!(lines.number() > 0, "the input is empty");
    ensure!(!import.is_open, "{}", import.truncated_export_error());
    import.finish_topics(&client).await?;
    import.parts.values().try_for_each(TopicImport::check_end)?;
    if import.amendments > 0 {
        warn(&format!(
            "left out {} edits and reactions, because an import changes the offsets that they name; the messages have their first text",
            import.amendments
        ));
    }
    if let Some(chat) = &import.moved_chat {
        warn(&format!(
            "the messages of {chat} have got other offsets, so a record that names a message by its offset now means another one; \
             `wiber chats export` and `wiber chats import` keep offsets"
        ));
    }
    let read = import.read - import.amendments;
    let earlier = import.skipped;
    let skipped = (earlier > 0).then(|| format!("; an earlier import has stored the other {earlier}"));
    print(&format!(
        "imported {} of {read} records{}\n",
        read - earlier,
        skipped.unwrap_or_default()
    ))
    .map(drop)
}

impl Import {
    fn truncated_export_error(&self) -> String {
        format!(
            "the export is not whole: its last line is missing. The {} records before that are stored; export again, and \
             import that to continue",
            self.read
        )
    }

    async fn finish_topics(&self, client: &Client) -> anyhow::Result<()> {
        for (topic, limits) in &self.unfinished {
            let change = TopicChange::new(topic, TopicAction::Set(limits.values()));
            let changed = client.change_topic(&change).await;
            changed.with_context(|| format!("cannot set the limits of {topic}; run the command again"))?;
        }
        Ok(())
    }

    async fn import_line(&mut self, client: &Client, line: &NumberedLine) -> anyhow::Result<()> {
        let text = line.text.as_deref().map_err(|reason| anyhow!(*reason))?.trim();
        let mut fields: serde_json::Map<String, Value> = serde_json::from_str(text).map_err(|error| {
            anyhow!(
                "expected one JSON object on each line; the mistake is at column {}",
                error.column().max(1)
            )
        })?;
        if fields.contains_key("export") {
            let edge = serde_json::from_value(fields.into())?;
            let read = self.read - std::mem::replace(&mut self.read_before, self.read);
            match (
                edge,
                std::mem::replace(&mut self.is_open, edge == ExportBoundary::Start),
            ) {
                (ExportBoundary::Start, true) => {
                    self.send(client).await?;
                    bail!(self.truncated_export_error());
                }
                (ExportBoundary::End { records }, _) if records != read => {
                    warn(&format!(
                        "the export had {records} records, but the input has {read}"
                    ));
                }
                _ => {}
            }
            return Ok(());
        }
        if fields.contains_key("settings") {
            self.unfinished.extend(create(client, fields.into()).await?);
            return Ok(());
        }
        // The records get new offsets, so an event would name another message. A gateway's download has the notices of
        // deletions, too.
        let id = fields.get("id").and_then(Value::as_str).unwrap_or_default();
        if let Some(event) = Event::find(id, |name| fields.get("headers")?[name].as_str()) {
            if event.amended().is_some() {
                self.read += 1;
                self.amendments += 1;
            }
            return Ok(());
        }
        let topic = fields
            .get("topic")
            .and_then(Value::as_str)
            .context("`topic` must be the name of a topic")?
            .to_owned();
        check_topic(&topic).context("`topic`")?;
        ensure!(topic != MARKS_TOPIC, "`topic`: {MARKS_TOPIC} is reserved");
        // A message from before 0.5.0 can have this header, which a conversation refuses now.
        if people_of(&topic).is_some()
            && let Some(Value::Object(headers)) = fields.get_mut("headers")
        {
            headers.remove(HEADER_DELETED);
        }
        let record = Line::from_fields(&fields)?;
        if self.parts.is_empty() {
            mark::create_topic(client)
                .await
                .with_context(|| format!("cannot create the topic {MARKS_TOPIC}"))?;
        }
        let part = match self.parts.entry(topic.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(
                TopicImport::find(client, &topic, &record, &self.id)
                    .await
                    .with_context(|| format!("cannot look up earlier imports in {MARKS_TOPIC}"))?,
            ),
        };
        self.read += 1;
        if part.is_new(record)? {
            fields.remove("id");
            let has_sender = fields
                .get("headers")
                .is_some_and(|headers| headers.get(HEADER_SENDER).is_some());
            if let Some(offset) = fields.get("offset").and_then(Value::as_u64)
                && (has_sender || people_of(&topic).is_some())
            {
                self.offsets_in_chats.insert(line.number, (topic.clone(), offset));
            }
            self.batch.add(fields.into(), client.make_id())?;
            self.numbers.push(line.number);
            self.topics.insert(topic);
        } else {
            self.skipped += 1;
        }
        Ok(())
    }

    async fn send(&mut self, client: &Client) -> anyhow::Result<()> {
        let (mut messages, numbers) = (
            std::mem::take(&mut self.batch).messages,
            std::mem::take(&mut self.numbers),
        );
        let Some(first) = numbers.first() else {
            return Ok(());
        };
        let topics = std::mem::take(&mut self.topics);
        messages.extend(topics.iter().flat_map(|topic| self.parts[topic].marks()));
        let failure = match client.send_batch(&messages, TIMEOUT).await {
            Ok(stored) => {
                for (number, stored) in numbers.iter().zip(&stored) {
                    if let Some((chat, offset)) = self.offsets_in_chats.remove(number)
                        && stored.offset != Some(offset)
                    {
                        self.moved_chat.get_or_insert(chat);
                    }
                }
                for (topic, mark) in topics.into_iter().zip(stored[numbers.len()..].iter().step_by(2)) {
                    let offset = mark
                        .offset
                        .context("the node did not name the offset of a mark")?;
                    self.parts
                        .entry(topic)
                        .and_modify(|part| part.mark_offset = offset);
                }
                return Ok(());
            }
            Err(failure) => failure,
        };
        match failure.index.map_or(Some(first), |at| numbers.get(at)) {
            Some(number) => bail!(
                "line {number}: {}; remove the cause or the line, and run the command again to continue",
                failure.error
            ),
            None => bail!(
                "cannot write to {MARKS_TOPIC}, perhaps because the same import runs twice: {}",
                failure.error
            ),
        }
    }
}

/// Creates a topic for the import. Leaves out limits that would make the topic refuse records, because the export can
/// exceed them. Returns those limits, which the caller must set after the import.
async fn create(client: &Client, line: Value) -> anyhow::Result<Option<(String, TopicChanges)>> {
    let known = serde_json::json!(TopicSettings::default());
    for (name, value) in line["settings"].as_object().into_iter().flatten() {
        ensure!(known.get(name).is_some(), "unknown setting `{name}`");
        TopicSettings::deserialize(serde_json::json!({name: value})).with_context(|| format!("`{name}`"))?;
    }
    let SettingsLine { topic, settings } = serde_json::from_value(line)?;
    let is_created = async |settings: TopicSettings| {
        let from_one = false;
        match client
            .change_topic(&TopicChange::new(
                &topic,
                TopicAction::Create { settings, from_one },
            ))
            .await
        {
            Err(TopicError::Exists) => Ok(false),
            created => created.map(|_| true),
        }
    };
    let mut unlimited = settings.clone();
    (unlimited.max_bytes, unlimited.max_records, unlimited.description) =
        (None, None, UNFINISHED_DESCRIPTION.to_owned());
    if settings.discard == Discard::New && is_created(unlimited).await? {
        let mut limits = TopicChanges::default();
        (limits.max_bytes, limits.max_records) = (Some(settings.max_bytes), Some(settings.max_records));
        limits.description = Some(settings.description);
        return Ok(Some((topic, limits)));
    }
    if !is_created(settings).await? {
        warn(&format!("{topic} exists with other settings, and keeps them"));
    }
    Ok(None)
}
