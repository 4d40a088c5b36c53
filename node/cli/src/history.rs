//! `wiber history`: prints a topic's newest records, or its records from a given offset or time on. The oldest of them
//! is printed first.

use std::ops::RangeInclusive;

use anyhow::{anyhow, bail};
use clap::Args;
use wiber_client::{Client, Consistency, Read, ReadError, ReadFrom};
use wiber_protocol::config::NodeSpec;

use crate::{
    exit::usage_error,
    exit_codes,
    format::{Format, FormatOptions},
    nodes::NodesOptions,
    output::{print_bytes, warn},
    runtime, topic, when,
};

/// The number of records to print if no option sets the number or the start.
const DEFAULT_RECORDS: u64 = 10;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Examples:\n  wiber history lobby -n 100\n  wiber history orders --since 10m --json\n  wiber history orders --offset 5000 -n 20\n  \
         wiber history prices --key tea\n  wiber history prices --table\n\n",
        exit_codes!("if the topic was read, even if it has no records", "if it could not be read")
    )
)]
pub(crate) struct HistoryOptions {
    /// The topic (for a pattern of topics, use `wiber sub`)
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// Print the newest N records [default: 10]. With --since or --offset, print the first N from there [default: all]
    #[arg(short = 'n', long = "last", value_name = "N")]
    count: Option<u64>,
    /// Start at this time: `2026-11-27 14:38:30` (local, or with a zone), `14:38`, `yesterday`, Unix seconds or
    /// milliseconds, or a time span before now, such as `10m`
    #[arg(long, value_name = "TIME", group = "from", value_parser = when::parse_since, allow_hyphen_values = true)]
    since: Option<i64>,
    /// Start at this offset (the first offset is 1)
    #[arg(long, value_name = "N", group = "from")]
    offset: Option<u64>,
    /// Print the newest records below this offset, to page backwards
    #[arg(long, value_name = "N", group = "from", conflicts_with = "key")]
    before: Option<u64>,
    /// Print the current value of this key; with -n or --offset, the key's stored records
    #[arg(long, value_parser = topic::key, conflicts_with = "since", allow_negative_numbers = true)]
    key: Option<String>,
    /// Print the current value of every key
    #[arg(long, conflicts_with_all = ["from", "count", "key"])]
    table: bool,
    /// Read from any single node. Needs no majority, but the newest records may be missing
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    format: FormatOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &HistoryOptions) -> anyhow::Result<()> {
    let (format, nodes) = (options.format.resolve()?, options.nodes.resolve()?);
    runtime::block_on(show(options, &format, nodes)).map_err(|error| match error.downcast_ref() {
        Some(ReadError::Unavailable(_)) if !options.local => {
            anyhow!("{error:#} (with --local, a single node is enough)")
        }
        _ => error,
    })
}

/// Returns a message if retention has already deleted some of the requested records. `first` is the first printed
/// offset. `kept` is the range of the topic's offsets when the read began.
fn deleted_records_warning(
    options: &HistoryOptions,
    first: u64,
    kept: &RangeInclusive<u64>,
) -> Option<String> {
    let (start, end) = (*kept.start(), *kept.end());
    let wanted = match (options.since, options.offset, options.count) {
        (Some(_), ..) if first == start && start > 1 => {
            return Some(format!(
                "retention already deleted offsets 1 to {}; some of those records may be as recent as requested",
                start - 1
            ));
        }
        (Some(_), ..) | (None, None, None) => return None,
        (None, Some(offset), _) => offset.max(1),
        (None, None, Some(count)) => {
            let before = end.saturating_add(1).min(options.before.unwrap_or(u64::MAX));
            before.saturating_sub(count).max(1)
        }
    };
    (wanted < start).then(|| format!("retention already deleted offsets {wanted} to {}", start - 1))
}

/// Builds a `Read` for the last `count` records before the offset `before`, oldest first. To find the first of them, it
/// pages backwards using `newest`.
async fn ending_before(
    client: &Client,
    newest: Read,
    mut before: u64,
    count: u64,
) -> Result<Read, ReadError> {
    let mut found = 0;
    while found < count {
        let page = client
            .read_page(&newest.clone().limit(count - found).before(before))
            .await?;
        let Some(first) = page.records.first() else { break };
        (before, found) = (first.offset, found + page.records.len() as u64);
    }
    Ok(newest.from(ReadFrom::Offset(before.max(1))).limit(found))
}

/// Reads and prints the records one page at a time, so that memory stays bounded.
async fn show(options: &HistoryOptions, format: &Format, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let consistency = if options.local {
        Consistency::Local
    } else {
        Consistency::Strong
    };
    let client = topic::client(nodes);
    let (from, all) = match (options.since, options.offset) {
        (Some(us), _) => (ReadFrom::Since(us), u64::MAX),
        (None, Some(offset)) => (ReadFrom::Offset(offset), u64::MAX),
        (None, None) => (ReadFrom::Last, DEFAULT_RECORDS),
    };
    let range = Read::new(&options.topic, from).limit(options.count.unwrap_or(all));
    let read = match &options.key {
        Some(key) if options.count.or(options.offset).is_some() => range.key(key),
        Some(key) => Read::value(&options.topic, key),
        None if options.table => Read::table(&options.topic),
        None => range,
    };
    let mut read = read.consistency(consistency);
    if let Some(before) = options.before {
        read = ending_before(&client, read, before, options.count.unwrap_or(all)).await?;
    }
    let mut pages = client.read_all(read);
    let mut is_first = true;
    while let Some(mut records) = pages.next_page().await? {
        // Drop the records at or after `--before`. The read can include them if older records were deleted in the
        // meantime.
        records.retain(|record| options.before.is_none_or(|before| record.offset < before));
        if let (true, Some(first), Some(kept)) = (is_first, records.first(), pages.kept())
            && let Some(deleted) = deleted_records_warning(options, first.offset, &kept)
        {
            warn(&deleted);
        }
        is_first = false;
        let mut text = Vec::new();
        for record in &records {
            format.write(record, &mut text)?;
        }
        if !print_bytes(&text)? {
            break;
        }
    }
    match pages.kept().map(RangeInclusive::into_inner) {
        Some((1, 0)) if topic::is_pattern(&options.topic) => bail!(usage_error(format!(
            "`{}` is a pattern, but history needs a single topic; use: wiber sub '{0}' --from-start",
            options.topic
        ))),
        Some((start, end)) if start > end && end > 0 => warn(&format!(
            "retention already deleted offsets 1 to {end}; the next record of {} gets offset {start}",
            options.topic
        )),
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct TestArgs {
        #[command(flatten)]
        history: HistoryOptions,
    }

    #[test]
    fn requested_records_that_retention_deleted_are_reported() {
        let check = |words: &[&str], first, expected: Option<&str>| {
            let words = [&["history", "t"], words].concat();
            let options = TestArgs::try_parse_from(&words).unwrap().history;
            let told = deleted_records_warning(&options, first, &(6..=20));
            assert_eq!(told.as_deref(), expected, "{words:?}");
        };
        check(&[], 11, None);
        check(&["-n", "15"], 6, None);
        check(&["-n", "16"], 6, Some("retention already deleted offsets 5 to 5"));
        check(
            &["-n", "1000"],
            6,
            Some("retention already deleted offsets 1 to 5"),
        );
        check(
            &["--offset", "3"],
            6,
            Some("retention already deleted offsets 3 to 5"),
        );
        check(&["--offset", "7", "-n", "1000"], 7, None);
        check(&["--since", "1h"], 7, None);
        check(
            &["--since", "1h"],
            6,
            Some(
                "retention already deleted offsets 1 to 5; some of those records may be as recent as requested",
            ),
        );
    }
}
