//! `./dev bench soak`: runs three nodes and a gateway under churn, and fails if their memory, descriptors, threads or
//! files keep growing.
//!
//! Each activity either cleans up after itself, or reaches a fixed limit early in the run. So any growth after the
//! warm-up is a leak. No process is restarted, because a restart would hide a leak.

mod gauges;
mod growth;
mod http;
mod line;
mod nats;

use std::{
    fs::File,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use wiber_protocol::config::NodeSpec;

use self::gauges::Series;
use crate::{
    cluster::Cluster,
    guard::Guard,
    home::{self, BenchEnvironment},
    print_line, wait_for,
};

/// The nodes remember the names of deleted topics, up to `max_topics`. The limit is low, so that they reach it during
/// the warm-up and this growth is not mistaken for a leak.
const SETTINGS: &str = "retention: { max_age: 1m }\nlimits: { max_topics: 1000 }\n";
/// The number of samples in a run. A one-hour run takes a sample every five seconds.
const SAMPLES: u32 = 720;
/// The leader is frozen this often, so that every node leads at times.
const FAILOVER_PERIOD: Duration = Duration::from_mins(4);
/// The run tolerates one failure of an activity per this many rounds, because the failovers cause some failures.
const ROUNDS_PER_FAILURE: u64 = 20;

/// Run a private cluster under churn, and fail if its memory, descriptors or disk keep growing
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SoakOptions {
    /// The length of the run. Memory and disk are checked only in runs of at least 30 minutes
    #[arg(long, default_value_t = 60.0, value_parser = minutes)]
    minutes: f64,
    /// The file for all samples
    #[arg(long, value_name = "FILE", default_value = "target/soak.csv")]
    csv: PathBuf,
    /// Leave connections open on purpose, which must fail the run
    #[arg(long, hide = true)]
    leak: bool,
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    let minutes = text.parse().ok();
    minutes
        .filter(|minutes| (0.1..=1e6).contains(minutes))
        .ok_or("expected a number from 0.1 to 1000000")
}

/// The addresses for one round of an activity. The rounds use the nodes in turn.
struct Round<'a> {
    number: u64,
    node: &'a NodeSpec,
    nats_port: u16,
    gateway_port: u16,
}

struct Activity {
    name: &'static str,
    period: Duration,
    run: fn(&Round<'_>) -> anyhow::Result<()>,
}

const fn activity(name: &'static str, period_ms: u64, run: fn(&Round<'_>) -> anyhow::Result<()>) -> Activity {
    Activity {
        name,
        period: Duration::from_millis(period_ms),
        run,
    }
}

const ACTIVITIES: [Activity; 11] = [
    activity("records under retention", 250, line::publish_for_retention),
    activity("keys, expiry and delays", 500, line::churn_keys),
    activity("topics", 250, line::churn_topics),
    activity("groups", 500, line::churn_groups),
    activity("a lasting queue", 250, line::churn_queue),
    activity("abandoned connections", 250, line::abandon_connections),
    activity("NATS streams and consumers", 1_000, nats::churn_streams),
    activity("NATS buckets and requests", 1_000, nats::churn_buckets),
    activity("gateway clients", 500, http::churn_gateway_clients),
    activity("dashboards", 2_000, http::load_dashboard_pages),
    activity("monitoring", 1_000, http::monitoring),
];
const LEAK: Activity = activity("leaked connections", 20, line::leak);

#[derive(Default)]
struct Tally {
    rounds: u64,
    failures: u64,
    last_error: String,
}

/// Runs the soak test. Returns a description of each failed check, so an empty list means that the run passed.
pub(super) fn run(options: &SoakOptions, home: &Arc<BenchEnvironment>) -> anyhow::Result<Vec<String>> {
    ensure!(cfg!(target_os = "linux"), "it reads /proc, so it needs Linux");
    let mut csv =
        File::create(&options.csv).with_context(|| format!("cannot write {}", options.csv.display()))?;
    wiber_net::open_files::raise_limit();
    let length = Duration::from_secs_f64(options.minutes * 60.0);
    let guard = Arc::new(Guard::start(home.folder(), length + Duration::from_mins(10))?);
    let gateway_port = home::free_ports(1)?[0];
    let cluster = Cluster::start(home, guard.clone(), [&[]; 3], true, SETTINGS)?;
    let nats_ports = cluster.nats_ports();
    cluster.await_settled()?;
    let mut gateway = start_gateway(home, &cluster, gateway_port)?;
    guard.watch(gateway.id())?;
    wait_for("the gateway answers", Duration::from_mins(1), || {
        Ok(http::is_healthy(gateway_port).then_some(()))
    })?;
    line::prepare(&cluster.nodes()[0])?;

    let is_over = AtomicBool::new(false);
    let repeat = |activity: &Activity| {
        let mut tally = Tally::default();
        for at in (0..nats_ports.len())
            .cycle()
            .take_while(|_| !is_over.load(Relaxed))
        {
            let began = Instant::now();
            tally.rounds += 1;
            if let Err(error) = (activity.run)(&Round {
                number: tally.rounds,
                node: &cluster.nodes()[at],
                nats_port: nats_ports[at],
                gateway_port,
            }) {
                tally.failures += 1;
                tally.last_error = format!("{error:#}");
            }
            thread::sleep(activity.period.saturating_sub(began.elapsed()));
        }
        tally
    };
    let (series, mut wrong) = thread::scope(|scope| {
        let activities = ACTIVITIES.iter().chain(options.leak.then_some(&LEAK));
        let threads: Vec<_> = activities
            .map(|activity| (activity.name, scope.spawn(|| repeat(activity))))
            .collect();
        let series = observe(&cluster, gateway.id(), length, &mut csv);
        is_over.store(true, Relaxed);
        let tallies = threads
            .into_iter()
            .filter_map(|(name, thread)| report(name, &thread.join().expect("no activity panics")));
        (series, tallies.collect::<Vec<_>>())
    });
    let series = series.with_context(|| cluster.last_error_line())?;
    for node in cluster.nodes() {
        wrong.extend(
            line::check(node, length)
                .err()
                .map(|error| format!("{}: {error:#}", node.id)),
        );
    }
    wrong.extend(gauges::report_growth(&series, length));
    gateway.kill()?;
    gateway.wait()?;
    guard.forget(gateway.id())?;
    cluster.end()?;
    Ok(wrong)
}

fn start_gateway(home: &BenchEnvironment, cluster: &Cluster, port: u16) -> anyhow::Result<Child> {
    let binary = home.node_binary().with_file_name("wiber-gateway");
    Command::new(&binary)
        .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
        .arg("--config")
        .arg(cluster.config())
        .arg("--data-root")
        .arg(cluster.data_root())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start {}", binary.display()))
}

/// Samples the processes for `length`, and makes the leader change at times. Fails if a process has ended.
fn observe(cluster: &Cluster, gateway: u32, length: Duration, csv: &mut File) -> anyhow::Result<Vec<Series>> {
    let mut series = gauges::new_series(cluster, gateway)?;
    gauges::write_names(&series, csv)?;
    let began = Instant::now();
    let mut failover = FAILOVER_PERIOD;
    for sample in 1..=SAMPLES {
        thread::sleep((length * sample / SAMPLES).saturating_sub(began.elapsed()));
        gauges::sample(&mut series, began.elapsed(), csv)?;
        if sample % (SAMPLES / 12) == 0 {
            print_line(format_args!("{}", gauges::progress(&series, began.elapsed())));
        }
        if began.elapsed() > failover && sample < SAMPLES {
            failover += FAILOVER_PERIOD;
            let leader = cluster.leader()?;
            cluster.signal(leader, Signal::STOP)?;
            thread::sleep(Duration::from_secs(2));
            cluster.signal(leader, Signal::CONT)?;
        }
    }
    Ok(series)
}

/// Prints how many rounds of an activity ran and failed. Returns an error message if so many failed that the run proves
/// nothing about the activity.
fn report(name: &str, tally: &Tally) -> Option<String> {
    let mut line = format!("{name}: {} rounds, {} failed", tally.rounds, tally.failures);
    if tally.failures > 0 {
        line = format!("{line}, the last with: {}", tally.last_error);
    }
    print_line(format_args!("{line}"));
    (tally.failures * ROUNDS_PER_FAILURE > tally.rounds).then_some(line)
}
