//! `wiber sub`: prints the records of a topic or a pattern of topics as they are committed, until Ctrl-C.
//!
//! When a connection is lost, the client library reconnects and continues at the next record, so the output has neither
//! losses nor repeats. If the program that reads the output is slow, this command waits for it, and the nodes stop
//! sending meanwhile.

mod group;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, anyhow};
use clap::Args;
use wiber_client::{
    Detailed, Read, ReadFrom, RecordDetails, Subscribe, SubscribeStart, Subscription, SubscriptionEvent,
};
use wiber_protocol::{config::NodeSpec, line::Keys};

use self::group::GroupArgs;
use crate::{
    end::ShutdownSignals,
    exit::{UsageError, usage_error},
    exit_codes,
    format::{Format, FormatOptions},
    nodes::NodesOptions,
    output::{print_bytes, warn},
    runtime, topic, when,
};

/// The output buffer is flushed to stdout when it reaches this many bytes, or as soon as no further record is waiting.
const MAX_BUFFERED_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Examples:\n  wiber sub lobby\n  wiber sub 'orders.>' --since 10m -f '%t %o %s\\n'\n  wiber sub orders --keys 'acme.>'\n  wiber sub orders --group billing --from-start\n\n\
         In a pattern, `*` matches one part of a name, and `>` at the end matches all following parts.\n\n",
        exit_codes!(
            "after --count records, or when the output is closed",
            "if the records cannot be read",
            goes_on
        )
    )
)]
pub(crate) struct SubOptions {
    /// The topic, or a pattern of topics such as `orders.*`
    #[arg(value_parser = topic::pattern)]
    topic: String,
    /// Start with the oldest record
    #[arg(long, group = "from")]
    from_start: bool,
    /// Start at this offset (the first offset is 1)
    #[arg(long, value_name = "N", group = "from")]
    offset: Option<u64>,
    /// Start with the newest N records
    #[arg(long, value_name = "N", group = "from")]
    last: Option<u64>,
    /// Start at this time: `2026-11-27 14:38:30` (local, or with a zone), `14:38`, `yesterday`, Unix seconds or
    /// milliseconds, or a time span before now, such as `10m`
    #[arg(long, value_name = "TIME", group = "from", value_parser = when::parse_since, allow_hyphen_values = true)]
    since: Option<i64>,
    /// Start with the current value of every key. A line on stderr says when the table is complete
    #[arg(long, group = "from", conflicts_with_all = ["order", "group"])]
    table: bool,
    /// Only the records with this key. With --table, start with its current value
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true, conflicts_with_all = ["keys", "group"])]
    key: Option<String>,
    /// Only the records whose keys match this pattern, such as `acme.>`
    #[arg(long, value_name = "PATTERN", value_parser = parse_key_pattern, conflicts_with_all = ["last", "group"])]
    keys: Option<String>,
    /// Sort the records by the cluster time of their publication. Each record is held back for up to this time, such as `500ms`.
    /// A record that arrives later than that is printed at once and marked as late
    #[arg(long, value_name = "TIME", value_parser = parse_order_window)]
    order: Option<Duration>,
    /// Stop after this many records
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after this time, such as `10s`. With --count, it is a failure if fewer records came
    #[arg(long, value_name = "TIME", value_parser = crate::publish::timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    group: GroupArgs,
    #[command(flatten)]
    format: FormatOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

fn parse_key_pattern(text: &str) -> Result<String, String> {
    Keys::matching(text).map_err(topic::error_text)?;
    Ok(text.to_owned())
}

fn parse_order_window(text: &str) -> Result<Duration, &'static str> {
    let hold = when::time_span(text)?;
    if (Duration::from_millis(1)..=Duration::from_mins(1)).contains(&hold) {
        Ok(hold)
    } else {
        Err("the time is between 1ms and 60s")
    }
}

impl SubOptions {
    fn check(&self) -> Result<(), UsageError> {
        let of_one_topic = self.offset.is_some() || self.last.is_some();
        Err(usage_error(
            match (topic::is_pattern(&self.topic), self.group.is_given()) {
                (true, true) => topic::NO_GROUP_OF_PATTERN,
                (_, true) if self.order.is_some() => "--order cannot be used with --group",
                _ if self.timeout.is_some() && self.timeout <= self.order => {
                    "--timeout must be longer than --order, which holds the records back"
                }
                (true, _) if self.table => "--table needs a single topic, not a pattern",
                (true, _) if self.key.is_some() || self.keys.is_some() => {
                    "--key and --keys need a single topic, not a pattern"
                }
                (true, false) if of_one_topic => "--offset and --last need a single topic, not a pattern",
                _ => return Ok(()),
            },
        ))
    }
}

pub(crate) fn run(options: &SubOptions) -> anyhow::Result<()> {
    options.check()?;
    let (format, nodes) = (options.format.resolve()?, options.nodes.resolve()?);
    runtime::block_on(follow(options, format, nodes))
}

async fn follow(options: &SubOptions, format: Format, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
    end.deadline = options
        .timeout
        .map(|timeout| tokio::time::Instant::now() + timeout);
    follow_until(options, format, nodes, &mut end).await?;
    match (options.count, options.timeout, end.deadline) {
        (_, Some(timeout), None) if !end.has_connected => Err(anyhow!("no node answered within {timeout:?}")),
        (Some(count), Some(timeout), None) => {
            Err(anyhow!("fewer records than {count} came within {timeout:?}"))
        }
        _ => Ok(()),
    }
}

async fn follow_until(
    options: &SubOptions,
    format: Format,
    nodes: Vec<NodeSpec>,
    end: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    let client = topic::long_running_client(nodes, &options.nodes);
    let is_pattern = topic::is_pattern(&options.topic);
    let start = match (options.from_start, options.offset, options.last, options.since) {
        (true, ..) => SubscribeStart::Beginning,
        (_, Some(offset), ..) => SubscribeStart::From(offset),
        (_, _, Some(count), _) => {
            let read = Read::new(&options.topic, ReadFrom::Last).limit(count);
            let mut newest = client.read_all(options.key.iter().fold(read, Read::key));
            match end.run_until_signal(newest.first_offset()).await {
                Some(offset) => SubscribeStart::From(offset?),
                None => return Ok(()),
            }
        }
        (_, _, _, Some(us)) => SubscribeStart::Since(us),
        (false, None, None, None) => SubscribeStart::New,
    };
    if options.group.is_given() {
        let records = Records::new(format, options.count);
        return group::follow(&options.topic, &options.group, start, &client, records, end).await;
    }
    let mut subscribe = Subscribe::new(&options.topic).start(start);
    if let Some(hold) = options.order {
        subscribe = subscribe.order(hold);
    }
    if options.table {
        subscribe = subscribe.table();
    }
    if let Some(key) = &options.key {
        subscribe = subscribe.key(key);
    }
    if let Some(pattern) = &options.keys {
        subscribe = subscribe.keys(pattern);
    }
    let subscription = client
        .subscribe_to(&subscribe)
        .map_err(|error| anyhow!(topic::error_text(error)))?;
    let format = if is_pattern { format.with_topics() } else { format };
    let mut output = Output {
        records: Records::new(format, options.count),
        connection: ConnectionReport::default(),
        is_pattern,
        lag_records: 0,
    };
    show(subscription, &mut output, end).await
}

async fn show(
    mut subscription: Subscription,
    output: &mut Output,
    end: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    loop {
        // Write the buffer when no event is waiting or when it is full, so that many records are written at once.
        let ready = async {
            tokio::select! {
                biased;
                event = subscription.next_detailed() => Some(event),
                () = std::future::ready(()) => None,
            }
        };
        let Some(ready) = end.run_until_signal(ready).await else {
            break;
        };
        let event = match ready {
            Some(event) => event,
            None if !output.records.write()? => return Ok(()),
            None => match end.run_until_signal(subscription.next_detailed()).await {
                Some(event) => event,
                None => break,
            },
        };
        if matches!(event, Detailed::Other(SubscriptionEvent::Disconnected { .. }))
            && let Some(denial) = subscription.denial()
        {
            output.records.write()?;
            return Err(anyhow!(denial));
        }
        end.has_connected |= !matches!(event, Detailed::Other(SubscriptionEvent::Disconnected { .. }));
        if let Some(restart) = subscription.restart() {
            if !output.records.write()? {
                return Ok(());
            }
            let next = match event {
                Detailed::Other(SubscriptionEvent::Skipped { to, .. }) if !output.is_pattern => {
                    format!("continuing at offset {to}")
                }
                _ => "continuing with its new records".to_owned(),
            };
            warn(&format!("{restart}; {next}"));
        } else if !output.handle_event(event)? {
            break;
        }
    }
    output.records.write()?;
    Ok(())
}

/// Prints the events of a subscription: records on stdout, and messages about the connection and missing records on
/// stderr.
struct Output {
    records: Records,
    connection: ConnectionReport,
    is_pattern: bool,
    /// The lag that the last `Lagging` event reported, in records; 0 before the first such event.
    lag_records: u64,
}

impl Output {
    /// Handles an event. Returns false if the command is done, because `--count` is reached or stdout is closed.
    fn handle_event(&mut self, event: Detailed<SubscriptionEvent>) -> anyhow::Result<bool> {
        let event = match event {
            Detailed::Record(record) => return self.records.add_record(&record),
            Detailed::Live => {
                let is_read = self.records.write()?;
                warn("the table is complete; changes follow");
                return Ok(is_read);
            }
            Detailed::Other(event) => event,
        };
        match event {
            SubscriptionEvent::Record(record) => return self.records.add_record(&record),
            SubscriptionEvent::Connected { node, next_offset } => {
                self.connection.connected(&format!(
                    "connected to {node}, continuing at offset {next_offset}"
                ));
            }
            SubscriptionEvent::ConnectedAfter { node, .. } => {
                self.connection.connected(&format!("connected to {node}"));
            }
            SubscriptionEvent::Lagging { records } => {
                // Warn only if the lag has grown. While the command catches up, each event reports a smaller lag.
                if std::mem::replace(&mut self.lag_records, records) < records {
                    warn(&format!("{records} records behind the newest committed record"));
                }
            }
            SubscriptionEvent::Skipped { from, to } => {
                warn(&skipped_records_warning(self.is_pattern, from, to));
            }
            SubscriptionEvent::Disconnected { reason } => self.connection.disconnected(&reason),
        }
        Ok(true)
    }
}

/// Reports connection failures on stderr. Each node is reported only once between two successful connections.
#[derive(Debug, Default)]
pub(crate) struct ConnectionReport {
    /// The failures reported since the last successful connection, so that they are not repeated. Each node can have
    /// two: "wrong cluster" (`true`), and any other failure (`false`).
    reported: BTreeSet<(String, bool)>,
}

impl ConnectionReport {
    pub(crate) fn disconnected(&mut self, reason: &str) {
        if self.is_first_failure(reason) {
            warn(&format!("{reason}; trying the other nodes"));
        }
    }

    /// Returns true for the node's first failure since the last successful connection. `reason` must start with the
    /// node's name and a colon.
    fn is_first_failure(&mut self, reason: &str) -> bool {
        let node = reason.split(": ").next().unwrap_or_default();
        self.reported
            .insert((node.to_owned(), reason.contains("at this address is in")))
    }

    /// Called after a successful connection. Prints `message` if a failure was reported before.
    pub(crate) fn connected(&mut self, message: &str) {
        if !std::mem::take(&mut self.reported).is_empty() {
            warn(message);
        }
    }
}

/// The output buffer of formatted records.
struct Records {
    format: Format,
    buffered: Vec<u8>,
    /// The number of records still to print; `None` without `--count`.
    left: Option<u64>,
}

impl Records {
    fn new(format: Format, count: Option<u64>) -> Self {
        Self {
            format,
            buffered: Vec::new(),
            left: count,
        }
    }

    /// Returns the number of records still to print; `None` without `--count`.
    fn remaining_count(&self) -> Option<u64> {
        self.left
    }

    /// Adds a record to the buffer. Returns false if `--count` is reached or stdout is closed.
    fn add_record(&mut self, record: &RecordDetails) -> anyhow::Result<bool> {
        self.format.write(record, &mut self.buffered)?;
        self.left = self.left.map(|left| left - 1);
        if self.left == Some(0) {
            return Ok(false);
        }
        if self.buffered.len() >= MAX_BUFFERED_BYTES {
            return self.write();
        }
        Ok(true)
    }

    /// Writes the buffer to stdout. Returns false if stdout is closed.
    fn write(&mut self) -> anyhow::Result<bool> {
        if self.buffered.is_empty() {
            return Ok(true);
        }
        let is_read = print_bytes(&self.buffered)?;
        self.buffered.clear();
        Ok(is_read)
    }
}

/// Returns the warning that retention deleted records before the command received them. `from` and `to` are the
/// positions before and after the gap: offsets, or Lamport times for a pattern of topics.
fn skipped_records_warning(is_pattern: bool, from: Option<u64>, to: u64) -> String {
    match from {
        Some(from) if !is_pattern => format!("retention already deleted offsets {from} to {}", to - 1),
        Some(from) => {
            format!("retention deleted records after Lamport time {from}: continuing after Lamport time {to}")
        }
        None => "retention deleted some of these records: starting with the oldest one left".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_connection_is_reported_once_for_each_node_until_one_succeeds() {
        let mut connection = ConnectionReport::default();
        let mut reported = |reasons: &[&str]| -> Vec<bool> {
            let heard = reasons.iter().map(|reason| connection.is_first_failure(reason));
            let heard = heard.collect();
            connection.connected("connected");
            heard
        };
        let first = [
            "n1: the node closed the connection",
            "n1: cannot connect",
            "n2: no leader is known",
        ];
        assert_eq!(reported(&first), [true, false, true]);
        assert_eq!(reported(&["n2: no leader is known"]), [true]);
        let addresses = ["127.0.0.1:1: cannot connect", "127.0.0.1:2: cannot connect"];
        assert_eq!(reported(&addresses), [true, true]);
    }
}
