//! Measures the `clocks` row of the results: how well three nodes agree on cluster time (`docs/topics/time.md`)
//! although their own clocks are wrong.

mod bounds;
mod stamps;

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use wiber_cli::{
    admin,
    bench::{Latencies, Load},
};
use wiber_protocol::{
    config::NodeSpec,
    status::{ClockFault, ClockState, ClockStatus},
};

use self::bounds::Bounds;
use super::{Bench, Figure, Row, cluster::NodeOptions, figures::format_number, speed::load, wait_for};
use crate::numbers::format_count;

/// The options that set each node's clock wrong. `--allow-faults` lets the suite change a clock's error later.
pub(super) const NODE_OPTIONS: NodeOptions = [
    &["--clock-skew-ms", "250", "--allow-faults"],
    &["--clock-skew-ms", "-40", "--allow-faults"],
    &["--clock-drift-ppm", "30", "--allow-faults"],
];
/// The position of the node whose clock is set wrong during the measurement.
const WRONG_CLOCK_NODE: usize = 2;
/// The error, in milliseconds, that the suite adds to the clock of node [`WRONG_CLOCK_NODE`].
const WRONG_BY_MS: f64 = 5_000.0;
/// Timeout for each step of the measurement. No successful step takes this long.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
/// How many times the error bounds of idle nodes are read. The bounds change with every probe.
const IDLE_READINGS: usize = 20;
/// Time between two readings of the clock status, long enough not to add load to the nodes.
const READ_EVERY: Duration = Duration::from_millis(100);

pub(super) fn measure(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    measure_time_to_sync(bench)?;
    measure_idle_bounds(bench)?;
    measure_bounds_under_load(bench)?;
    measure_falseticker_detection(bench)?;
    stamps::measure(bench)?;
    check_bounds_were_correct(bench)
}

/// Reads the clock status of all nodes; `None` if a node does not answer.
fn read_clock_statuses(nodes: &[NodeSpec]) -> Option<Vec<ClockStatus>> {
    let clock = |node| admin::status(node).map(|status| status.clock);
    nodes.iter().map(clock).collect()
}

fn measure_time_to_sync(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let nodes = bench.cluster.nodes();
    wait_for("all clocks are synchronised", STEP_TIMEOUT, || {
        let is_synchronised = |clock: &ClockStatus| clock.state == ClockState::Synchronised;
        Ok(read_clock_statuses(nodes).filter(|clocks| clocks.iter().all(is_synchronised)))
    })?;
    let took = bench.cluster.started_at().elapsed();
    bench.cluster.await_settled()?;
    let name = "from the last start until all are synchronised";
    bench.record_figure(Figure::new(Row::Clocks, name, took.as_secs_f64(), "s"));
    Ok(())
}

fn measure_idle_bounds(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let settled_at = bench.cluster.started_at() + bench.plan.clocks_settle;
    thread::sleep(settled_at.saturating_duration_since(Instant::now()));
    let age_s = bench.cluster.started_at().elapsed().as_secs();
    let mut bounds = Bounds::default();
    for _ in 0..IDLE_READINGS {
        bounds.add(read_clock_statuses(bench.cluster.nodes()).as_deref());
        thread::sleep(READ_EVERY);
    }
    let name = format!("worst bound of cluster time, idle, after {age_s} s");
    bench.record_figure(
        bounds
            .cluster_time_figure(name)?
            .at_most(200.0)
            .with_note(bounds.to_string()),
    );
    bench.record_figure(bounds.peer_measurement_figure("worst bound of a measured offset, idle")?);
    processor_time(bench);
    if let Some(memory) = bench
        .cluster
        .memory()
        .into_iter()
        .max_by_key(|memory| memory.resident)
    {
        #[expect(clippy::cast_precision_loss, reason = "no memory comes near 53 bits")]
        let [resident, anonymous] = [memory.resident, memory.anonymous].map(|bytes| bytes as f64 / 1e6);
        let figure = Figure::new(Row::Clocks, "resident memory of an idle node", resident, "MB");
        bench.record_figure(figure.with_note(format!("largest of three; anonymous {anonymous:.1}")));
    }
    Ok(())
}

/// Measures how much processor time the nodes use while they get no requests.
fn processor_time(bench: &mut Bench<'_>) {
    let before = bench.cluster.processor_times();
    let began = Instant::now();
    thread::sleep(bench.plan.clocks_idle);
    let elapsed_s = began.elapsed().as_secs_f64();
    let after = bench.cluster.processor_times();
    let used = before.iter().zip(&after);
    let used_ms_per_s: Vec<f64> = used
        .map(|(before, after)| after.saturating_sub(*before).as_secs_f64() * 1e3 / elapsed_s)
        .collect();
    // Some systems do not report the processor time of processes. On these systems, leave the figure out.
    let Some(largest) = used_ms_per_s.iter().copied().reduce(f64::max) else {
        return;
    };
    let each: Vec<String> = used_ms_per_s.iter().map(|one| format!("{one:.1}")).collect();
    let figure = Figure::new(Row::Clocks, "processor time of an idle node", largest, "ms/s");
    let note = format!("largest of {} over {elapsed_s:.0} s", each.join(", "));
    bench.record_figure(figure.with_note(note));
}

fn measure_bounds_under_load(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let nodes = bench.cluster.nodes().to_vec();
    let load = Load {
        time_limit: Some(bench.plan.clocks_load),
        ..load("clocks-load", 256, 256, 1, u64::MAX)
    };
    let is_over = AtomicBool::new(false);
    let (outcome, bounds) = thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut bounds = Bounds::default();
            while !is_over.load(Relaxed) {
                bounds.add(read_clock_statuses(&nodes).as_deref());
                thread::sleep(READ_EVERY);
            }
            bounds
        });
        let outcome = bench.publish(&load);
        is_over.store(true, Relaxed);
        (outcome, reader.join().expect("reading bounds does not panic"))
    });
    let note = format!("{} msg/s; {bounds}", format_number(outcome?.per_second()));
    let figure = bounds.cluster_time_figure("worst bound of cluster time, under load")?;
    bench.record_figure(figure.with_note(note));
    bench.record_figure(bounds.peer_measurement_figure("worst bound of a measured offset, under load")?);
    Ok(())
}

fn measure_falseticker_detection(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let nodes = bench.cluster.nodes();
    let names = |clock: &ClockStatus| {
        clock
            .falsetickers
            .iter()
            .any(|one| one.id == nodes[WRONG_CLOCK_NODE].id)
    };
    let mut latencies = Latencies::default();
    for _ in 0..bench.plan.clock_faults {
        let began = Instant::now();
        set_clock(&nodes[WRONG_CLOCK_NODE], WRONG_BY_MS)?;
        wait_for(
            "all nodes report the wrong clock as a falseticker",
            STEP_TIMEOUT,
            || Ok(read_clock_statuses(nodes).filter(|clocks| clocks.iter().all(names))),
        )?;
        latencies.add(began.elapsed(), 1);
        set_clock(&nodes[WRONG_CLOCK_NODE], 0.0)?;
        wait_for(
            "no node reports the corrected clock as a falseticker",
            STEP_TIMEOUT,
            || Ok(read_clock_statuses(nodes).filter(|clocks| !clocks.iter().any(names))),
        )?;
    }
    let name = "clock set wrong by 5 s, until all name it: max";
    let figure = Figure::new(Row::Clocks, name, latencies.max_us() / 1e3, "ms").at_most(3_000.0);
    let note = format!("p50 {:.0} ms of {}", latencies.p50_us() / 1e3, latencies.count());
    bench.record_figure(figure.with_note(note));
    Ok(())
}

fn set_clock(node: &NodeSpec, skew_ms: f64) -> anyhow::Result<()> {
    let fault = ClockFault {
        skew_ms: Some(skew_ms),
        drift_ppm: None,
    };
    let answer = admin::post(node, "/faults/clock", serde_json::to_string(&fault)?);
    let (code, body) = answer.with_context(|| format!("{} does not answer", node.id))?;
    ensure!(code == 200, "HTTP {code}: {}", String::from_utf8_lossy(&body));
    Ok(())
}

/// Checks that all error bounds since the start of the nodes were correct.
#[expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]
fn check_bounds_were_correct(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let clocks = read_clock_statuses(bench.cluster.nodes()).context("a node does not answer")?;
    let peers = || clocks.iter().flat_map(|clock| &clock.peers);
    let checked: u64 = peers().map(|peer| peer.truth_checked).sum();
    let inside: u64 = peers().map(|peer| peer.truth_inside).sum();
    // A node can verify its error bounds only against a node that it knows to be on the same machine. If no node could
    // do that, do not report this figure.
    if checked == 0 {
        return Ok(());
    }
    let name = "measurements that held the truth";
    let figure = Figure::new(Row::Clocks, name, 100.0 * inside as f64 / checked as f64, "%");
    let note = format!("{} of {}", format_count(inside), format_count(checked));
    bench.record_required_figure(figure.at_least(100.0).with_note(note));
    Ok(())
}
