//! `wiber batch`: publishes the messages of a file or of stdin atomically.

pub(super) mod input;

use std::{fs::File, path::PathBuf, time::Duration};

use anyhow::{Context as _, bail};
use clap::Args;
use wiber_client::PublishError;
use wiber_protocol::config::NodeSpec;

use super::{LineResult, Report, timeout};
use crate::{end::Interrupt, exit::Interrupted, exit_codes, nodes::NodesOptions, runtime, topic};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Each message is a JSON object, for example:\n  \
         {\"topic\":\"orders\",\"text\":\"one tea\"}\n  \
         {\"topic\":\"stock\",\"key\":\"tea\",\"expect_key\":7,\"text\":\"41\"}\n\n\
         Further fields: data (base64), id, headers, expect, end_key, ttl and delay (such as \"1h\"), at. A batch has up to 1,000 \
         messages and 2 MiB.\n\n",
        exit_codes!("if all messages are stored", "if none was stored or the result is unknown")
    )
)]
pub(crate) struct BatchOptions {
    /// The file with the messages, as JSON lines or as a JSON array [default: stdin]
    #[arg(value_name = "FILE")]
    path: Option<PathBuf>,
    /// The same as FILE, as for `wiber pub`
    #[arg(long, conflicts_with = "path")]
    file: Option<PathBuf>,
    /// Messages without an id get the ids ID-1, ID-2 and so on, so that a repeated batch is stored once [default: random]
    #[arg(long, value_parser = topic::id)]
    id: Option<String>,
    /// Give up after this time, such as `10s` or `500ms`
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timeout)]
    timeout: Duration,
    /// Print the result of every message as JSON, one object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &BatchOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    let id = options
        .id
        .clone()
        .unwrap_or_else(|| format!("{:016x}", rand::random::<u64>()));
    let path = options.path.as_ref().or(options.file.as_ref());
    let batch = match path.filter(|path| path.as_os_str() != "-") {
        Some(path) => File::open(path)
            .with_context(|| format!("cannot read {}", path.display()))
            .and_then(|file| input::read(file, &id)),
        None => input::read(std::io::stdin(), &id),
    };
    runtime::block_on(send(options, batch.context("nothing was stored")?, &id, nodes))
}

async fn send(
    options: &BatchOptions,
    batch: input::Batch,
    id: &str,
    nodes: Vec<NodeSpec>,
) -> anyhow::Result<()> {
    let client = topic::client(topic::leader_first(nodes).await);
    let again = format!("send the batch again with --id {id}");
    let mut interrupt = Interrupt::new().context("cannot wait for signals")?;
    let sent = interrupt
        .run_until_ctrl_c(client.send_batch(&batch.messages, options.timeout))
        .await;
    let sent = sent.ok_or_else(|| Interrupted(format!("the result is unknown; {again}")))?;
    let mut report = Report::new(options.json, true, false);
    for (at, id) in batch.ids.into_iter().enumerate() {
        let result = match &sent {
            Ok(stored) => Ok(stored[at].clone()),
            Err(failure) if failure.index.is_some() => Err(PublishError::Rejected(failure.to_string())),
            Err(failure) => Err(failure.error.clone()),
        };
        let number = at as u64 + 1;
        report.add(&LineResult { number, id, result })?;
    }
    match sent {
        Ok(stored) => {
            if batch.has_records && stored.iter().all(|one| one.duplicate) {
                crate::output::warn(
                    "nothing new was stored, because the cluster knows these ids; to fill a purged topic, use `wiber import`",
                );
            }
            Ok(())
        }
        Err(failure) if matches!(failure.error, PublishError::Unknown(_)) => {
            bail!("{failure}; {again}")
        }
        Err(failure)
            if batch.has_records
                && failure.index.is_none()
                && matches!(failure.error, PublishError::Rejected(_)) =>
        {
            bail!("nothing was stored: {failure}; `wiber import` takes any number of records")
        }
        Err(failure) => bail!("nothing was stored: {failure}"),
    }
}
