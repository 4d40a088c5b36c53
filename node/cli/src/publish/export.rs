//! `wiber export`: prints topics with their settings and records, for `wiber import`.

use std::{collections::BTreeMap, io::IsTerminal as _};

use anyhow::ensure;
use clap::Args;
use serde::Serialize;
use wiber_client::{Client, Consistency, Queue, Read, ReadError, ReadFrom, RecordDetails, TopicDetails};
use wiber_protocol::{
    chat::{
        conversation::people_of,
        message::Event,
        op::{HEADER_DELETED, deleted_offset},
        rooms::MAX_PAGE,
    },
    config::NodeSpec,
    line::{check_headers, check_key},
    pattern::Pattern,
    settings::Retention,
};

use super::edge::ExportBoundary;
use crate::{
    exit_codes,
    format::escape_json_controls,
    nodes::NodesOptions,
    output::{print, warn},
    progress::Progress,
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

/// An export gives up after reading this many times as many records as the topic has, counting at least
/// [`MIN_CATCH_UP_RECORDS`] for the topic.
///
/// Without a limit it could run forever: in a topic that keeps only each key's newest record, it also reads the records
/// written while it runs.
const MAX_CATCH_UP_FACTOR: u64 = 4;
const MIN_CATCH_UP_RECORDS: u64 = 100_000;

pub(crate) fn run(options: &ExportOptions) -> anyhow::Result<()> {
    options
        .nodes
        .run(async |nodes| export(&options.topic, nodes).await)
}

async fn export(pattern: &str, nodes: &[NodeSpec]) -> anyhow::Result<()> {
    crate::output::close_stdout_to_others();
    // Ask the leader first, because a follower's list can lack the newest topics.
    let client = topic::client(topic::leader_first(nodes.to_vec()).await);
    let (mut is_whole, mut records) = (true, 0);
    let mut queues = Vec::new();
    let (mut pages, mut is_found) = (client.topic_pages(Some(pattern)), false);
    while let Some(page) = pages.next().await? {
        for topic in page
            .iter()
            .filter(|topic| topic.topic != super::import::MARKS_TOPIC)
        {
            if !std::mem::replace(&mut is_found, true) {
                print_lines(&[ExportBoundary::Start])?;
                // Ignore an error: the warning then lacks the number of jobs.
                queues = client.queues().await.unwrap_or_default();
                warn_of_rooms(&client, pattern).await;
            }
            warn_of_jobs(topic, &queues);
            let mut progress = if std::io::stdout().is_terminal() {
                Progress::disabled()
            } else {
                Progress::new(Some(topic.records)).with_verb("exported")
            };
            let printed = export_topic(&client, topic, &mut progress, &mut records).await;
            progress.clear();
            is_whole &= printed?;
        }
    }
    ensure!(
        is_found,
        "there is no topic `{pattern}`; `wiber topics` lists them"
    );
    ensure!(
        is_whole,
        "the export is incomplete; `wiber backup` copies everything"
    );
    print_lines(&[ExportBoundary::End { records }])
}

/// Warns once if the export has a room. Ignores errors, because the user may lack the right to list rooms.
async fn warn_of_rooms(client: &Client, pattern: &str) -> Option<()> {
    let (pattern, mut after) = (Pattern::new(pattern).ok()?, None::<String>);
    loop {
        let page = client.rooms(after.as_deref(), MAX_PAGE).await.ok()?;
        if let Some(first) = page.rooms.iter().find(|each| pattern.matches(&each.room)) {
            warn(&format!(
                "{} is a room, and an export leaves out the participants of all rooms. Add them with `wiber rooms add` \
                 before the import, because tokens can open a topic that is no room; `wiber backup` keeps them",
                first.room
            ));
            return Some(());
        }
        after = Some(page.next_after?);
    }
}

/// Warns about the jobs that an import would run again, because each imported record becomes a new job.
fn warn_of_jobs(topic: &TopicDetails, queues: &[Queue]) {
    const ENDED_STATES_TEXT: &str = "done, dead or cancelled";
    let ended = match queues
        .iter()
        .find(|queue| queue.name == topic.topic)
        .map(|queue| queue.counts)
    {
        _ if topic.records == 0 => return,
        Some(jobs) => Some(
            topic
                .records
                .saturating_sub(jobs.waiting + jobs.running + jobs.retrying),
        ),
        None if topic
            .settings
            .as_ref()
            .is_some_and(|of| of.retention == Retention::Done) =>
        {
            None
        }
        None => return,
    };
    let jobs = match (topic.records, ended) {
        (1, Some(0)) => "the job from its start".to_owned(),
        (1, _) => format!("the job from its start, even if it is {ENDED_STATES_TEXT}"),
        (all, Some(0)) => format!("all {all} jobs from their start"),
        (all, Some(1)) => format!("all {all} jobs from their start, including 1 that is {ENDED_STATES_TEXT}"),
        (all, Some(some)) => {
            format!("all {all} jobs from their start, including {some} that are {ENDED_STATES_TEXT}")
        }
        (all, None) => {
            format!("all {all} jobs from their start, including those that are {ENDED_STATES_TEXT}")
        }
    };
    warn(&format!(
        "{}: an import runs {jobs}. States, steps, results, options and schedules are left out; `wiber backup` and \
         `wiber restore --topic` keep them",
        topic.topic
    ));
}

/// Prints the records of `topic`, and adds their number to `total`. Returns whether an import of the output will
/// reproduce the same records.
async fn export_topic(
    client: &Client,
    topic: &TopicDetails,
    progress: &mut Progress,
    total: &mut u64,
) -> anyhow::Result<bool> {
    if let Some(count @ 1..) = topic.delayed {
        warn(&format!("{}: left out {count} delayed messages", topic.topic));
    }
    if let Some(settings) = &topic.settings {
        print_lines(&[serde_json::json!({"topic": topic.topic, "settings": settings})])?;
    }
    let (name, mut problems) = (&topic.topic, BTreeMap::new());
    let replaces = topic
        .settings
        .as_ref()
        .is_some_and(|settings| settings.keep_per_key.is_some());
    let created = client.created_index(name, Consistency::Strong).await?;
    let (mut next, mut end, mut count) = (1, None, 0);
    let mut has_amendments = false;
    while end.is_none_or(|end| next <= end) {
        let read = Read::new(name, ReadFrom::Offset(next))
            .limit(u64::MAX)
            .consistency(Consistency::Strong);
        let mut page = match client.read_page(&read).await {
            Err(ReadError::OffsetOutOfRange { start, .. }) if start > next => {
                if count > 0 {
                    problems
                        .entry("records were deleted before they were read")
                        .or_insert(next);
                }
                next = start;
                continue;
            }
            page => page?,
        };
        ensure!(
            page.high_watermark >= end.unwrap_or(0),
            "{name} was replaced during the export"
        );
        // If the topic keeps only the newest record of each key, move `end` to the current high watermark. Otherwise
        // the export could miss a key that is written while it runs: the key's old record is deleted, and its new
        // record lies beyond the original end.
        (next, end) = (
            page.next_offset,
            end.filter(|_| !replaces).or(Some(page.high_watermark)),
        );
        // An import gives the records new offsets, so the notice of a deletion would name another message.
        page.records.retain(|record| {
            let header = record.headers.get(HEADER_DELETED);
            deleted_offset(&record.id, header.map(String::as_str)).is_none()
        });
        for record in &page.records {
            if let Some(problem) = import_problem(record) {
                problems.entry(problem).or_insert(record.offset);
            }
        }
        has_amendments |= page.records.iter().any(|record| Event::of_line(record).is_some());
        print_lines(&page.records)?;
        count += page.records.len() as u64;
        *total += page.records.len() as u64;
        if replaces
            && next <= page.high_watermark
            && count > MAX_CATCH_UP_FACTOR * topic.records.max(MIN_CATCH_UP_RECORDS)
        {
            problems.insert(
                "keys are written faster than they are exported, so later records are left out",
                next,
            );
            break;
        }
        progress.show(count, count);
    }
    ensure!(
        created == client.created_index(name, Consistency::Strong).await?,
        "{name} was replaced during the export"
    );
    progress.clear();
    if has_amendments {
        warn(&format!(
            "{name}: an import will leave out edits and reactions, because it changes the offsets that they name"
        ));
    }
    for (problem, offset) in &problems {
        warn(&format!("{name}, first at offset {offset}: {problem}"));
    }
    Ok(problems.is_empty())
}

/// Returns a warning if an import could not restore `record` as it is. NATS messages and dead letters can exceed the
/// limits of a publish.
fn import_problem(record: &RecordDetails) -> Option<&'static str> {
    if record.more_headers {
        Some("an import will leave out some headers, because only NATS clients can publish them")
    } else if record.headers.contains_key(HEADER_DELETED) && people_of(&record.topic).is_some() {
        Some("an import will leave out the header wiber-deleted, because a conversation refuses it")
    } else if record.key.as_deref().is_some_and(|key| check_key(key).is_err()) {
        Some("an import will refuse the key, because it has more than 256 bytes")
    } else {
        check_headers(&Vec::from_iter(record.headers.clone()))
            .err()
            .map(|_| "an import will refuse the headers, because there are more than 32, or more than 8 KiB")
    }
}

fn print_lines(lines: &[impl Serialize]) -> anyhow::Result<()> {
    let lines = lines
        .iter()
        .map(|line| Ok(escape_json_controls(&serde_json::to_string(line)?) + "\n"));
    ensure!(
        print(&lines.collect::<anyhow::Result<String>>()?)?,
        "the output was closed before the end"
    );
    Ok(())
}
