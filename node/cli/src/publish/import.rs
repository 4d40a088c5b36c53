//! `wiber import`: stores the lines of `wiber export`, each once.
//!
//! Each atomic batch also sets a *mark*, which says how far the import has come. The mark's key is the hash of the first record.
//! Message ids would not do: the cluster forgets them, and still knows them after a purge.

use std::{fs::File, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wiber_client::{Client, Consistency, Publish, Read, TopicError, TopicSettings};
use wiber_protocol::config::NodeSpec;

use super::{
    batch::input::Batch,
    lines::{Lines, NumberedLine},
    progress::Progress,
};
use crate::{
    exit_codes,
    nodes::NodesOptions,
    output::{print, warn},
    topic,
};

/// The topic with the marks.
pub(super) const MARKS: &str = "_imports";
/// An atomic batch has up to 1,000 messages, and one is the mark.
const BATCH_RECORDS: usize = 999;
const TIMEOUT: Duration = Duration::from_secs(30);
const DIFFERS: &str =
    "the input begins like an earlier import, but is not the same; to store all of it anyhow, add --again";

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "After an interruption or an error, run the same command again. It continues, and stores nothing twice.\n\n",
    exit_codes!("if all records are stored", "if not")
))]
pub(crate) struct ImportOptions {
    /// The output of `wiber export` [default: stdin]
    file: Option<PathBuf>,
    /// Store all records, even those that an earlier import has stored
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

/// The records that an import has stored.
#[derive(Default, Serialize, Deserialize)]
struct Mark {
    records: u64,
    hash: String,
    /// Their topic, if all have the same.
    topic: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsLine {
    topic: String,
    settings: TopicSettings,
}

#[derive(Default)]
struct Import {
    again: bool,
    /// The key of the mark, and its offset.
    key: String,
    offset: u64,
    earlier: Mark,
    /// The records that were read so far.
    read: Mark,
    hasher: blake3::Hasher,
    /// The records that are not sent yet, and their line numbers.
    batch: Batch,
    numbers: Vec<u64>,
}

pub(crate) fn run(options: &ImportOptions) -> ExitCode {
    options.nodes.run(async |nodes| import(options, nodes).await)
}

async fn import(options: &ImportOptions, nodes: &[NodeSpec]) -> anyhow::Result<()> {
    let (bytes, lines) = match options.file.as_ref().filter(|path| path.as_os_str() != "-") {
        Some(path) => {
            let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            (Some(file.metadata()?.len()), Lines::read(file, true))
        }
        None => (None, Lines::read(std::io::stdin(), true)),
    };
    let (mut lines, mut progress) = (lines.of_json(), Progress::new(bytes).with_verb("imported"));
    let client = topic::client(topic::leader_first(nodes.to_vec()).await);
    let mut import = Import {
        again: options.again,
        ..Import::default()
    };
    let result = async {
        while let Some(lines_now) = lines.next().await.context("cannot read the records")? {
            for line in lines_now {
                import
                    .take(&client, &line)
                    .await
                    .with_context(|| format!("line {}", line.number))?;
                if import.numbers.len() == BATCH_RECORDS {
                    import.send(&client).await?;
                }
            }
            import.send(&client).await?;
            progress.show(import.read.records, lines.read_bytes());
        }
        anyhow::Ok(())
    }
    .await;
    progress.clear();
    result?;
    ensure!(lines.number() > 0, "the input is empty");
    let (read, earlier) = (import.read.records, import.earlier.records);
    ensure!(read >= earlier, DIFFERS);
    let skipped = (earlier > 0).then(|| format!("; an earlier import has stored the first {earlier}"));
    print(&format!(
        "imported {} of {read} records{}\n",
        read - earlier,
        skipped.unwrap_or_default()
    ))
    .map(drop)
}

impl Import {
    async fn take(&mut self, client: &Client, line: &NumberedLine) -> anyhow::Result<()> {
        let text = line.text.as_deref().map_err(|reason| anyhow!(*reason))?.trim();
        let mut fields: serde_json::Map<String, Value> = serde_json::from_str(text).map_err(|error| {
            anyhow!(
                "expected one JSON object; the mistake is at column {}",
                error.column()
            )
        })?;
        if fields.contains_key("settings") {
            return create(client, fields.into()).await;
        }
        self.hasher.update(text.as_bytes());
        let topic = fields.get("topic").and_then(Value::as_str);
        if self.read.records == 0 {
            self.read.topic = topic.map(str::to_owned);
            self.find_mark(client)
                .await
                .with_context(|| format!("cannot use the topic {MARKS}"))?;
        }
        self.read.topic.take_if(|first| Some(first.as_str()) != topic);
        self.read.records += 1;
        if self.read.records > self.earlier.records {
            fields.remove("id");
            self.batch.add(fields.into(), client.make_id())?;
            self.numbers.push(line.number);
        }
        ensure!(
            self.read.records != self.earlier.records || self.hash() == self.earlier.hash,
            DIFFERS
        );
        Ok(())
    }

    fn hash(&self) -> String {
        self.hasher.finalize().to_string()
    }

    async fn find_mark(&mut self, client: &Client) -> anyhow::Result<()> {
        if client.topic(MARKS).await?.is_none() {
            let settings = TopicSettings {
                keep_per_key: Some(1),
                description: "How far each `wiber import` has come".to_owned(),
                ..TopicSettings::default()
            };
            client.create_topic(MARKS, settings).await?;
        }
        self.key = self.hash();
        let Some(record) = client
            .read_all(Read::value(MARKS, &self.key).consistency(Consistency::Strong))
            .next()
            .await?
        else {
            return Ok(());
        };
        let mark: Mark = serde_json::from_str(&record.text)?;
        self.offset = record.offset;
        // If the topic has only later records, it was purged or deleted.
        if let Some(topic) = &mark.topic {
            let oldest = Read::new(topic, wiber_client::ReadFrom::Offset(1))
                .limit(1)
                .consistency(Consistency::Strong);
            self.again |= client
                .read_all(oldest)
                .next()
                .await?
                .is_none_or(|oldest| oldest.log_index > record.log_index);
        }
        if !self.again {
            self.earlier = mark;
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
        self.read.hash = self.hash();
        messages.push(
            Publish::new(MARKS, serde_json::to_vec(&self.read)?)
                .key(&self.key)
                .expect_key(self.offset),
        );
        let failure = match client.send_batch(&messages, TIMEOUT).await {
            Ok(stored) => {
                self.offset = stored
                    .last()
                    .and_then(|mark| mark.offset)
                    .context("the node did not name the offset of the mark")?;
                return Ok(());
            }
            Err(failure) => failure,
        };
        match failure.index.map_or(Some(first), |at| numbers.get(at)) {
            Some(number) => bail!(
                "line {number}: {}; run the command again to continue",
                failure.error
            ),
            None => bail!(
                "cannot write to {MARKS}, perhaps because the same import runs twice: {}",
                failure.error
            ),
        }
    }
}

async fn create(client: &Client, line: Value) -> anyhow::Result<()> {
    let known = serde_json::json!(TopicSettings::default());
    for (name, value) in line["settings"].as_object().into_iter().flatten() {
        ensure!(known.get(name).is_some(), "unknown setting `{name}`");
        TopicSettings::deserialize(serde_json::json!({name: value})).with_context(|| format!("`{name}`"))?;
    }
    let SettingsLine { topic, settings } = serde_json::from_value(line)?;
    match client.create_topic(&topic, settings).await {
        Err(TopicError::Exists) => warn(&format!("{topic} exists with other settings, and keeps them")),
        created => created?,
    }
    Ok(())
}
