//! Checks that the timestamps of different nodes agree within their error bounds.
//!
//! This process publishes messages to the nodes in turn. It measures when it sends each message and when it gets the
//! acknowledgement. The node sets the timestamp between these two moments.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use wiber_cli::bench::{Ack, Latencies, Observer as _};
use wiber_protocol::{
    config::NodeSpec,
    line::{RecordDetails, Reply},
};

use super::{Bench, Figure, Row, admin};
use crate::conn::Conn;

const TOPIC: &str = "clocks-stamps";

/// When a message was sent, timestamped and acknowledged.
#[expect(clippy::struct_field_names, reason = "the unit is part of each name")]
#[derive(Clone, Copy, Debug)]
struct Stamp {
    /// When the message was sent, by this process's clock.
    sent_us: i64,
    /// When the message was acknowledged, by this process's clock.
    acknowledged_us: i64,
    /// The record's timestamp, as read from the uncorrected wall clock of the node's machine.
    ts_us: i64,
    /// The record's timestamp in cluster time.
    corrected_us: i64,
    /// The error bound of `corrected_us`; `None` if the node was not synchronised.
    bound_us: Option<i64>,
}

pub(super) fn measure(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let published = match publish(bench) {
        Ok(published) => published,
        Err(error) => {
            bench.ledger.topic(TOPIC).note_unknown();
            return Err(error);
        }
    };
    bench.cluster.await_settled()?;
    let stamps = read(&bench.cluster.nodes()[0], published)?;
    let found = StampComparison::from_stamps(&stamps);
    let name = "records of different nodes that can be compared";
    let figure = Figure::new(Row::Clocks, name, found.comparable_share(), "%").at_least(100.0);
    bench.record_required_figure(figure.with_note(format!(
        "{} of {}, at most {} µs beside their order, least bounds together {} µs; by the machines' clocks {}",
        found.comparable, found.pairs, found.largest_us, found.least_bounds_us, found.comparable_raw
    )));
    let besides = deviations_from_send_times(&stamps);
    let name = "distance of two records beside that of their sendings: p50";
    let figure = Figure::new(Row::Clocks, name, besides.p50_us(), "µs");
    bench.record_figure(figure.with_note(format!(
        "p99 {:.0} max {:.0} µs",
        besides.p99_us(),
        besides.max_us()
    )));
    Ok(())
}

/// Publishes the messages. Returns the id and the times of each message. [`read`] adds the timestamps later.
fn publish(bench: &mut Bench<'_>) -> anyhow::Result<Vec<(String, Stamp)>> {
    let nodes = bench.cluster.nodes();
    let topic = bench.ledger.topic(TOPIC);
    let mut conns = nodes.iter().map(Conn::open).collect::<anyhow::Result<Vec<_>>>()?;
    let mut published = Vec::with_capacity(bench.plan.stamps);
    let began = Instant::now();
    for number in 0..bench.plan.stamps {
        let at = number % nodes.len();
        let line = format!("PUB {TOPIC} {number:012x} taken by {}\n", nodes[at].id);
        // The answer does not contain the error bound of the timestamp. So the bound is read before and after the
        // publish, and the larger value is used.
        let bound_before = bound_us(&nodes[at]);
        let sent_us = micros(began);
        let answer = conns[at].ask(&line, |line| Err(anyhow!("`{}`", String::from_utf8_lossy(line))))?;
        let acknowledged_us = micros(began) + 1;
        let bound_after = bound_us(&nodes[at]);
        let (id, offset) = match Reply::parse(&answer) {
            Some(Reply::Published { id, offset, .. }) => (id, offset),
            Some(Reply::Redirected { id }) => (id, None),
            _ => bail!("`{answer}` to a publish"),
        };
        let ack = Ack {
            id: id.as_bytes(),
            offset,
        };
        topic.acknowledged(number as u64, &ack);
        let stamp = Stamp {
            sent_us,
            acknowledged_us,
            ts_us: 0,
            corrected_us: 0,
            bound_us: bound_before.zip(bound_after).map(|(one, other)| one.max(other)),
        };
        published.push((id.to_owned(), stamp));
    }
    Ok(published)
}

/// Returns the node's error bound in microseconds, plus 2 µs for rounding.
#[expect(clippy::cast_possible_truncation, reason = "a bound is at most 250 ms")]
fn bound_us(node: &NodeSpec) -> Option<i64> {
    let bound_ms = admin::status(node)?.clock.error_bound_ms?;
    Some((bound_ms * 1e3).ceil() as i64 + 2)
}

fn micros(since: Instant) -> i64 {
    i64::try_from(since.elapsed().as_micros()).unwrap_or(i64::MAX)
}

fn read(node: &NodeSpec, published: Vec<(String, Stamp)>) -> anyhow::Result<Vec<Stamp>> {
    let mut records = HashMap::new();
    let command = format!("READ {TOPIC} --from 1 --limit {} --local\n", published.len());
    Conn::open(node)?.ask(&command, |line| {
        let record = RecordDetails::parse(std::str::from_utf8(line)?)?;
        records.insert(record.id.clone(), record);
        Ok(())
    })?;
    let stamps = published.into_iter().map(|(id, stamp)| {
        let record = records.get(&id).with_context(|| format!("{id} is missing"))?;
        Ok(Stamp {
            ts_us: record.ts_us,
            corrected_us: record.corrected_us,
            ..stamp
        })
    });
    stamps.collect()
}

/// The result of comparing each record's timestamp with that of the next record, which comes from another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StampComparison {
    pairs: usize,
    /// The number of pairs whose cluster times agree within their error bounds.
    comparable: usize,
    /// The number of pairs whose timestamps would be within the error bounds even without the correction to cluster
    /// time. This number should be low, because the nodes' clocks are wrong on purpose.
    comparable_raw: usize,
    /// The largest disagreement between two cluster times, in microseconds.
    largest_us: i64,
    /// The smallest tolerance of any pair, in microseconds. A pair's tolerance is the sum of its two error bounds.
    least_bounds_us: i64,
}

impl StampComparison {
    fn from_stamps(stamps: &[Stamp]) -> Self {
        let mut found = Self {
            least_bounds_us: i64::MAX,
            ..Self::default()
        };
        for pair in stamps.windows(2) {
            let (earlier, later) = (pair[0], pair[1]);
            found.pairs += 1;
            let beside_us = outside_range_us(&earlier, &later, |stamp| stamp.corrected_us);
            found.largest_us = found.largest_us.max(beside_us);
            let Some((one, other)) = earlier.bound_us.zip(later.bound_us) else {
                continue;
            };
            let bounds_us = one + other;
            found.least_bounds_us = found.least_bounds_us.min(bounds_us);
            let raw_us = self::outside_range_us(&earlier, &later, |stamp| stamp.ts_us);
            found.comparable += usize::from(beside_us <= bounds_us);
            found.comparable_raw += usize::from(raw_us <= bounds_us);
        }
        found
    }

    #[expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]
    fn comparable_share(&self) -> f64 {
        100.0 * self.comparable as f64 / self.pairs.max(1) as f64
    }
}

/// Returns how far the time between two timestamps is outside the possible range, in microseconds.
///
/// The range follows from the times at which the two messages were sent and acknowledged, because each message got its
/// timestamp between these times.
fn outside_range_us(earlier: &Stamp, later: &Stamp, time_us: impl Fn(&Stamp) -> i64) -> i64 {
    let apart_us = time_us(later) - time_us(earlier);
    let least_us = later.sent_us - earlier.acknowledged_us;
    let most_us = later.acknowledged_us - earlier.sent_us;
    (least_us - apart_us).max(apart_us - most_us).max(0)
}

/// For each pair of consecutive messages, returns how much the interval between their timestamps differs from the
/// interval between their send times. The result does not decide whether the check passes, because it also includes the
/// messages' time in transit.
fn deviations_from_send_times(stamps: &[Stamp]) -> Latencies {
    let mut besides = Latencies::default();
    for pair in stamps.windows(2) {
        let apart_us = pair[1].corrected_us - pair[0].corrected_us;
        let sent_apart_us = pair[1].sent_us - pair[0].sent_us;
        besides.add(Duration::from_micros(apart_us.abs_diff(sent_apart_us)), 1);
    }
    besides
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns two records whose timestamps in cluster time differ by `apart_us`. Their send and acknowledgement times
    /// show that they were really stored 1,600 to 2,500 µs apart.
    fn pair(apart_us: i64, bounds_us: [Option<i64>; 2]) -> [Stamp; 2] {
        let stamp = |sent_us, acknowledged_us, corrected_us, bound_us| Stamp {
            sent_us,
            acknowledged_us,
            ts_us: corrected_us * 10,
            corrected_us,
            bound_us,
        };
        [
            stamp(1_000, 1_400, 70_000, bounds_us[0]),
            stamp(3_000, 3_500, 70_000 + apart_us, bounds_us[1]),
        ]
    }

    #[test]
    fn stamps_may_exceed_the_allowed_range_by_both_error_bounds() {
        let check = |apart_us, beside_us, comparable| {
            let found = StampComparison::from_stamps(&pair(apart_us, [Some(30), Some(20)]));
            let expected = StampComparison {
                pairs: 1,
                comparable,
                comparable_raw: 0,
                largest_us: beside_us,
                least_bounds_us: 50,
            };
            assert_eq!(found, expected, "{apart_us} µs apart");
        };
        check(1_600, 0, 1);
        check(2_500, 0, 1);
        check(1_550, 50, 1);
        check(1_549, 51, 0);
        check(2_550, 50, 1);
        check(2_551, 51, 0);
        check(-9_000, 10_600, 0);
    }

    #[test]
    fn positive_and_negative_deviations_from_the_sendings_count() {
        for apart_us in [1_960, 2_040] {
            let besides = deviations_from_send_times(&pair(apart_us, [None; 2]));
            assert!((besides.max_us() - 40.0).abs() < 0.1, "{}", besides.max_us());
        }
    }

    #[test]
    fn a_record_without_a_bound_cannot_be_compared() {
        let found = StampComparison::from_stamps(&pair(2_000, [Some(30), None]));
        assert_eq!((found.pairs, found.comparable), (1, 0));
        assert!(found.comparable_share().abs() < f64::EPSILON);
    }
}
