//! Measures the latency and throughput of publishes for the results table: with few or many messages in flight, and
//! with large messages.

use wiber_cli::bench::{Load, Outcome, publish};

use super::{Bench, Figure, Plan, Row};

/// The number of warm-up messages before each measurement.
const WARM_UP_MESSAGES: u64 = 500;

impl Bench<'_> {
    /// Publishes `load` through the leader, and records the acknowledged messages in `self.ledger`. Fails if any
    /// message fails.
    pub(super) fn publish(&mut self, load: &Load) -> anyhow::Result<Outcome> {
        let leader = self.cluster.leader()?;
        let node = self.cluster.nodes()[leader].clone();
        let topic = self.ledger.topic(&load.topic);
        let outcome = publish(load, &[node], topic)?;
        if let Some(error) = &outcome.first_error {
            topic.note_unknown();
            anyhow::bail!("{} messages failed; the first error: {error}", outcome.errors);
        }
        Ok(outcome)
    }
}

/// Returns a load whose messages have no ids, so that the nodes generate the ids.
pub(super) fn load(topic: &str, size_bytes: usize, inflight: usize, conns: usize, count: u64) -> Load {
    Load {
        topic: topic.to_owned(),
        size_bytes,
        inflight,
        conns,
        count,
        time_limit: None,
        own_ids: None,
    }
}

/// Returns the load of [`Row::Parallel`]. Other rows use the same load, so that their results can be compared.
pub(super) fn parallel_load(topic: &str, count: u64) -> Load {
    load(topic, 256, 4096, 8, count)
}

/// Returns the workload for one of the speed measurements, each of which is a row of the results table.
pub(super) fn load_of(row: Row, plan: &Plan) -> Load {
    let load = match row {
        Row::Latency => load(row.name(), 256, 1, 1, plan.latency_messages),
        Row::Pipelined => load(row.name(), 256, 256, 1, plan.messages),
        Row::Kilobyte => load(row.name(), 1 << 10, 1_024, 1, plan.messages / 4),
        Row::Large => load(row.name(), 16 << 10, 64, 1, plan.large_messages),
        _ => parallel_load(row.name(), plan.messages),
    };
    Load {
        time_limit: Some(plan.load_limit),
        ..load
    }
}

pub(super) fn warm_up(load: &Load) -> Load {
    Load {
        count: WARM_UP_MESSAGES,
        ..load.clone()
    }
}

/// Returns the label, the value and the unit to show in the results table for one speed measurement.
pub(super) fn headline(row: Row, load: &Load, outcome: &Outcome) -> (&'static str, f64, &'static str) {
    let rate = outcome.per_second();
    match row {
        Row::Latency => ("256 B, 1 in flight: p50", outcome.latencies.p50_us(), "µs"),
        Row::Pipelined => ("256 B, 256 in flight, 1 connection", rate, "msg/s"),
        Row::Kilobyte => ("1 KiB, 1,024 in flight, 1 connection", rate, "msg/s"),
        Row::Large => (
            "16 KiB, 64 in flight, 1 connection",
            outcome.mb_per_second(load),
            "MB/s",
        ),
        _ => ("256 B, 4,096 in flight, 8 connections", rate, "msg/s"),
    }
}

pub(super) fn format_latencies(outcome: &Outcome) -> String {
    let latencies = &outcome.latencies;
    let (p50, p99, max) = (latencies.p50_us(), latencies.p99_us(), latencies.max_us());
    format!("p50 {p50:.0} p99 {p99:.0} max {max:.0} µs")
}

pub(super) fn measure(row: Row, bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let load = load_of(row, bench.plan);
    bench.publish(&warm_up(&load))?;
    let outcome = bench.publish(&load)?;
    let floor = bench.results.floor;
    let (name, value, unit) = headline(row, &load, &outcome);
    let figure = Figure::new(row, name, value, unit)
        .with_floor_ratio(outcome.mb_per_second(&load) / floor.per_node_mb_per_s())
        .with_note(format_latencies(&outcome));
    bench.record_figure(match row {
        Row::Latency => figure.with_floor(floor.shared_flush_us),
        _ => figure,
    });
    Ok(())
}
