//! `wiber bench`: publishes as fast as the cluster stores the messages, and prints throughput and latencies.
//!
//! A single thread serves all connections, to leave more processor time to a cluster on the same machine.

mod answers;
mod connection;
mod latencies;
mod lines;
mod load;
mod report;
mod socket;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use wiber_protocol::{line::check_topic, quantity, record::LARGEST_BODY_BYTES};

pub use self::{
    answers::{Ack, Observer, parse_decimal},
    latencies::Latencies,
    lines::{NATS_INBOX, parse_sequence_number},
    load::{Load, Outcome, publish, publish_to_nats},
};
use crate::{
    exit::{Interrupted, UsageError, usage_error},
    interrupt,
    nodes::{self, NodesOptions},
};

/// Maximum value of `--inflight`. It is limited because every message in flight takes memory.
const MAX_INFLIGHT: u64 = 1 << 20;
const MAX_CONNS: u64 = 1024;
/// The number of messages if neither `--count` nor `--seconds` is given.
const DEFAULT_COUNT: u64 = 1_000_000;

#[derive(Clone, Debug, Args)]
#[command(after_help = crate::exit_codes!("if every message was stored", "if a message failed"))]
pub struct BenchOptions {
    /// The size of each message, such as `256` or `16KiB`
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = parse_size_arg)]
    pub(crate) size: u64,
    /// The most messages in flight (sent and not yet acknowledged), over all connections
    #[arg(long, value_name = "N", default_value_t = 256,
        value_parser = clap::value_parser!(u64).range(1..=MAX_INFLIGHT))]
    pub(crate) inflight: u64,
    /// The number of messages [default: 1000000; with --seconds, no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Stop after this many seconds, or a time such as `2m`, even if the count is not reached
    #[arg(long, value_name = "S", value_parser = parse_seconds_arg)]
    pub(crate) seconds: Option<u64>,
    /// The number of connections, which share the messages and the --inflight limit
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=MAX_CONNS))]
    pub(crate) conns: u64,
    /// The topic to publish to
    #[arg(long, value_name = "TOPIC", default_value = "bench")]
    pub(crate) topic: String,
    /// Send an id with every message, which the cluster checks for duplicates
    #[arg(long)]
    pub(crate) ids: bool,
    /// Distribute the connections over all nodes instead of connecting to the leader only
    #[arg(long)]
    pub(crate) spread: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) nodes: NodesOptions,
}

fn parse_size_arg(text: &str) -> Result<u64, &'static str> {
    let bytes = text.trim().parse().ok().or_else(|| quantity::size(text));
    bytes
        .filter(|bytes| (1..=LARGEST_BODY_BYTES as u64).contains(bytes))
        .ok_or("expected 1 to 8388608 bytes, such as 256, 16KB or 16KiB")
}

fn parse_seconds_arg(text: &str) -> Result<u64, &'static str> {
    let whole = quantity::time_span_or_seconds(text).filter(|time| time.subsec_nanos() == 0);
    whole
        .map(|time| time.as_secs())
        .filter(|seconds| (1..=86_400).contains(seconds))
        .ok_or("expected 1 to 86400 whole seconds, such as 10 or 2m")
}

impl BenchOptions {
    fn load(&self) -> Result<Load, UsageError> {
        check_topic(&self.topic).map_err(usage_error)?;
        if self.conns > self.inflight {
            return Err(usage_error(format!(
                "--conns {} needs at least that many messages in flight, but --inflight is {}",
                self.conns, self.inflight
            )));
        }
        let small = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Ok(Load {
            topic: self.topic.clone(),
            size_bytes: small(self.size),
            inflight: small(self.inflight),
            conns: small(self.conns),
            count: self.count.unwrap_or(if self.seconds.is_some() {
                u64::MAX
            } else {
                DEFAULT_COUNT
            }),
            time_limit: self.seconds.map(Duration::from_secs),
            own_ids: self.ids.then(|| format!("{:016x}", rand::random::<u64>())),
        })
    }
}

/// An observer that ignores the acknowledgements, and stops the load at Ctrl-C.
struct UntilInterrupted(Arc<AtomicBool>);

impl Observer for UntilInterrupted {
    fn acknowledged(&mut self, _: u64, _: &Ack<'_>) {}

    fn goes_on(&self) -> bool {
        !self.0.load(Ordering::Relaxed)
    }
}

pub(crate) fn run(options: &BenchOptions) -> anyhow::Result<()> {
    let (load, nodes) = (options.load()?, options.nodes.resolve()?);
    let nodes = if options.spread {
        nodes::all_of_one_cluster(nodes)?
    } else {
        vec![nodes::leader_or_any(&nodes)?]
    };
    let mut observer = UntilInterrupted(interrupt::ctrl_c_flag().context("cannot wait for signals")?);
    let outcome = publish(&load, &nodes, &mut observer)?;
    let report = report::Report::new(&load, &nodes, &outcome);
    if options.json {
        println!("{}", report.json());
    } else {
        println!("{}", report.line());
    }
    if let Some(error) = &outcome.first_error {
        bail!("{} messages failed; the first error: {error}", outcome.errors);
    }
    ensure!(
        observer.goes_on(),
        Interrupted("this is the result until then".to_owned())
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct TestArgs {
        #[command(flatten)]
        bench: BenchOptions,
    }

    fn options(words: &[&str]) -> BenchOptions {
        let words = [&["bench"], words].concat();
        TestArgs::try_parse_from(words).unwrap().bench
    }

    fn load(words: &[&str]) -> Result<Load, String> {
        options(words).load().map_err(|error| error.to_string())
    }

    #[test]
    fn the_defaults_are_256_bytes_and_256_messages_in_flight_on_one_connection() {
        let options = options(&[]);
        assert_eq!(
            (options.size, options.inflight, options.conns, options.count),
            (256, 256, 1, None)
        );
        assert!(!options.ids && options.nodes.addr.is_empty());
    }

    #[test]
    fn addresses_may_be_given_as_a_list_or_as_repeated_options() {
        let options = options(&["--addr", "a:1,b:2", "--addr", "c:3"]);
        assert_eq!(options.nodes.addr, ["a:1", "b:2", "c:3"]);
    }

    #[test]
    fn a_time_limit_alone_removes_the_default_count() {
        assert_eq!(load(&[]).unwrap().count, DEFAULT_COUNT);
        assert_eq!(load(&["--seconds", "3"]).unwrap().count, u64::MAX);
        assert_eq!(load(&["--seconds", "3", "--count", "7"]).unwrap().count, 7);
    }

    #[test]
    fn wrong_options_are_rejected_before_anything_is_sent() {
        assert!(
            load(&["--topic", "two words"])
                .unwrap_err()
                .contains("a topic has")
        );
        let error = load(&["--conns", "8", "--inflight", "4"]).unwrap_err();
        assert_eq!(
            error,
            "--conns 8 needs at least that many messages in flight, but --inflight is 4"
        );
    }
}
