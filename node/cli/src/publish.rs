//! `wiber pub`: publishes one message from the command line, or each line of a file or of stdin.
//!
//! Lines are sent in batches and stored in order. Each batch is finished before the next batch is read, so memory stays
//! bounded even if the cluster is slow.
//!
//! Publishing stops at Ctrl-C, or when no message was acknowledged for the time `--timeout`. A line that was sent but
//! not answered could have been stored, so it is reported as unknown.

pub(crate) mod batch;
mod edge;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod lines;
pub(crate) mod options;
mod plain_text;
mod record_options;
mod report;
mod result;

use anyhow::{Context as _, anyhow, ensure};
use wiber_client::{GroupChanges, Message, OrderedPublisher, Publish, PublishError, Published};
use wiber_protocol::config::NodeSpec;

pub(crate) use self::options::{PubOptions, timeout};
use self::{
    lines::{Lines, NumberedLine},
    options::{Source, check_text},
    report::Report,
};
use crate::{
    declaration, end::Interrupt, exit::Interrupted, output::warn, progress::Progress, runtime, topic,
};

pub(crate) fn run(options: &PubOptions) -> anyhow::Result<()> {
    let options = &mut options.clone();
    options.result.add_result_header(&mut options.headers);
    let (source, nodes) = (options.source()?, options.nodes.resolve()?);
    let declaration = options
        .queue
        .then(|| declaration::changes(&options.topic, GroupChanges::default(), None))
        .transpose()?;
    let is_single = source != Source::Lines;
    let prints_lines = options.verbose || (is_single && !options.result.wait_result);
    let mut report = Report::new(options.json, prints_lines, is_single);
    let published = runtime::block_on(async {
        if let Some(changes) = declaration {
            let queue = topic::client(nodes.clone()).queue(&options.topic);
            declaration::declare(&queue.settings(changes).deadline(options.timeout)).await?;
        }
        match source {
            Source::Lines => publish_lines(options, nodes, &mut report).await,
            single => publish_one(options, single, nodes, &mut report).await,
        }
    });
    report.print_failures();
    published?;
    ensure!(report.is_success(), report.summary());
    Ok(())
}

/// Publishes a single message, with its headers and its expected offset.
async fn publish_one(
    options: &PubOptions,
    source: Source,
    nodes: Vec<NodeSpec>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let id = options
        .id
        .clone()
        .unwrap_or_else(|| format!("{:016x}-1", rand::random::<u64>()));
    let client = topic::client(topic::leader_first(nodes).await);
    let is_plain = options.headers.is_empty() && options.expect.is_none() && !options.record.is_given();
    if matches!(&source, Source::Text(text) if is_padded(text)) {
        warn("white space at the ends of the message is removed; --whole keeps it");
    }
    let result = match source {
        // Normally use `PUBLISH`, because its reply always includes the offset. But use `PUB` for a text with a
        // backslash or a CR, which the old `HISTORY` command would otherwise return altered. That works only without
        // headers and other options, which `PUB` cannot carry.
        Source::Text(text) if is_plain && text.contains(['\\', '\r']) => {
            let id = Some(id.clone());
            client.publish(&options.topic, &text, id, options.timeout).await
        }
        source => {
            let body = match source {
                Source::Text(text) => text.trim().to_owned().into_bytes(),
                Source::Whole | Source::Lines => options.read_whole().await?,
            };
            client.send(&options.message(&id, body)).await
        }
    };
    let (number, job) = (1, result.clone().ok().filter(|_| options.result.wait_result));
    report.add(&LineResult { number, id, result })?;
    match job {
        Some(job) => result::print_result(&client, options, &job).await,
        None => Ok(()),
    }
}

async fn publish_lines(
    options: &PubOptions,
    nodes: Vec<NodeSpec>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut interrupt = Interrupt::new().context("cannot wait for signals")?;
    // Show no progress line if the command prints the stored messages, because the two would mix.
    let is_quiet = !options.verbose && !options.json;
    let mut progress = Progress::disabled();
    // In a file, a lone CR can end a line. `--file -` reads stdin, but follows the rule for files.
    let is_file = options.file.is_some();
    let mut lines = if let Some(path) = options.file() {
        let file = std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if is_quiet {
            progress = Progress::new(file.metadata().ok().map(|about| about.len()));
        }
        Lines::read(file, is_file)
    } else {
        if is_quiet {
            progress = Progress::new(None);
        }
        Lines::read(std::io::stdin(), is_file)
    };
    let client = topic::long_running_client(topic::leader_first(nodes).await, &options.nodes);
    let mut publisher = client
        .publish_in_order(&options.topic)
        .map_err(|error| anyhow!(error))?;
    if is_file {
        publisher = publisher.keep_white_space();
    }
    let (id_prefix, mut warns_of_trimming) = (format!("{:016x}", rand::random::<u64>()), !is_file);
    loop {
        let Some(batch) = interrupt.run_until_ctrl_c(lines.next()).await else {
            report.set_stopped_after(lines.number());
            break;
        };
        let Some(batch) = batch.context("cannot read the messages")? else {
            break;
        };
        if warns_of_trimming
            && let Some(NumberedLine { number, .. }) = batch
                .iter()
                .find(|line| line.text.as_deref().is_ok_and(is_padded))
        {
            progress.clear();
            warn(&format!(
                "white space at the ends of lines is removed, first in line {number}; --file - keeps it"
            ));
            warns_of_trimming = false;
        }
        let id = |number: u64| format!("{id_prefix}-{number}");
        let results = publish_batch(batch, id, options, &mut publisher, &mut interrupt).await;
        if results.iter().any(|line| line.result.is_err()) {
            // Remove the progress line, so that the error messages start on a line of their own.
            progress.clear();
        }
        let gave_up_at = results
            .last()
            .filter(|_| results.iter().any(LineResult::is_cluster_failure));
        let stopped_after = gave_up_at.map(|last| last.number);
        for result in results {
            report.add(&result)?;
        }
        if let Some(number) = stopped_after {
            if !lines.has_no_more() {
                report.set_stopped_after(number);
            }
            break;
        }
        progress.show(report.stored(), lines.read_bytes());
    }
    progress.clear();
    // After Ctrl-C, fail with the summary, because messages that were in flight may have been stored.
    ensure!(!interrupt.was_pressed(), Interrupted(report.summary()));
    Ok(())
}

/// Returns whether `text` begins or ends with white space. Trimming that white space can lose data, such as an empty
/// field of tab-separated values.
fn is_padded(text: &str) -> bool {
    text.trim().len() < text.len()
}

/// The result of publishing one message: a line of the input, or the command's single message.
struct LineResult {
    /// The line's number in the input, counted from 1.
    number: u64,
    id: String,
    result: Result<Published, PublishError>,
}

impl LineResult {
    /// Returns whether the line failed because of a problem with the cluster. A line that the cluster stored or
    /// rejected does not count.
    fn is_cluster_failure(&self) -> bool {
        matches!(
            self.result,
            Err(PublishError::Unknown(_) | PublishError::Unavailable(_))
        )
    }
}

async fn publish_messages(
    messages: &[Message],
    options: &PubOptions,
    publisher: &mut OrderedPublisher,
) -> Vec<Result<Published, PublishError>> {
    if !options.record.is_given() {
        return publisher.publish(messages, options.timeout).await;
    }
    let with_options = |Message { id, text, .. }: &Message| {
        let text = if options.file.is_some() { text } else { text.trim() };
        options.message(id, text.into())
    };
    let messages: Vec<Publish> = messages.iter().map(with_options).collect();
    publisher.send(&messages, options.timeout).await
}

async fn publish_batch(
    batch: Vec<NumberedLine>,
    id: impl Fn(u64) -> String,
    options: &PubOptions,
    publisher: &mut OrderedPublisher,
    interrupt: &mut Interrupt,
) -> Vec<LineResult> {
    let mut messages = Vec::with_capacity(batch.len());
    let mut lines = Vec::with_capacity(batch.len());
    for NumberedLine { number, text } in batch {
        let id = id(number);
        let checked = text.and_then(|text| check_text(&text).map(|()| text));
        lines.push((number, id.clone(), checked.as_ref().err().copied()));
        messages.extend(checked.map(|text| Message {
            id,
            text,
            headers: options.headers.clone(),
        }));
    }
    let results = interrupt
        .run_until_ctrl_c(publish_messages(&messages, options, publisher))
        .await;
    let unknown = || vec![Err(PublishError::Unknown("interrupted".to_owned())); messages.len()];
    let mut results = results.unwrap_or_else(unknown).into_iter();
    let line_result = |(number, id, refused): (u64, String, Option<&'static str>)| LineResult {
        number,
        id,
        result: match refused {
            Some(reason) => Err(PublishError::Rejected(reason.to_owned())),
            None => results.next().expect("a result for each message"),
        },
    };
    lines.into_iter().map(line_result).collect()
}
