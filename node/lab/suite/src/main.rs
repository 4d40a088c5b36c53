//! The measuring suite, which `./dev bench` runs: starts clusters of real nodes, measures them, and checks that they
//! lost no acknowledged record.
//!
//! The suite also measures the disk and the loopback interface without a cluster (the floor). Results relative to the
//! floor can be compared between machines.

mod applications;
mod clocks;
mod cluster;
mod conn;
mod conversations;
mod failover;
mod figures;
mod floor;
mod groups;
mod guard;
mod history;
mod home;
mod jetstream;
mod jobs;
mod ledger;
mod machine;
mod numbers;
mod plan;
mod queue;
mod readback;
mod soak;
mod speed;
mod subscribers;
mod table;
mod topics;

use std::{path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context as _;
use clap::Parser;
use wiber_cli::exit;

use self::{
    cluster::{Cluster, NodeOptions},
    figures::{Figure, Results},
    floor::HardwareFloor,
    guard::Guard,
    home::BenchEnvironment,
    ledger::Ledger,
    plan::{Plan, Row, Scale},
};

/// Measure a private cluster and check that it lost no record
#[derive(Clone, Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct SuiteOptions {
    #[command(subcommand)]
    other: Option<SoakCommand>,
    /// The rows to measure [default: all]
    #[arg(value_name = "ROW")]
    rows: Vec<Row>,
    /// Fewer messages and repetitions
    #[arg(long)]
    quick: bool,
    /// A minimal run, to test the suite itself
    #[arg(long, hide = true, conflicts_with = "quick")]
    smoke: bool,
    /// The folder for the nodes' data, on a real disk
    #[arg(
        long,
        global = true,
        env = "WIBER_BENCH_DIR",
        value_name = "FOLDER",
        default_value = "target"
    )]
    dir: PathBuf,
    /// The file for the results
    #[arg(long, value_name = "FILE", default_value = "target/bench.json")]
    json: PathBuf,
    /// The wiber-node executable [default: the one beside this executable]
    #[arg(long, global = true, env = "WIBER_NODE_BIN", value_name = "FILE")]
    node_binary: Option<PathBuf>,
    /// Another wiber-node, as a further column of the rows `jobs`, `jetstream` and `applications`
    #[arg(long, value_name = "FILE")]
    base: Option<PathBuf>,
    /// In the rows `jobs` and `conversations`, run only the loads whose names contain this text, for example to profile
    /// one
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum SoakCommand {
    Soak(soak::SoakOptions),
    SoakQueue(queue::QueueOptions),
}

fn main() -> ExitCode {
    wiber_panics::record("wiber-bench-suite");
    let options = &SuiteOptions::parse();
    let home = match BenchEnvironment::prepare(&options.dir, options.node_binary.as_deref()) {
        Ok(home) => Arc::new(home),
        Err(error) => return exit::report_usage_error(format!("{error:#}")),
    };
    if let Some(other) = &options.other {
        let result = match other {
            SoakCommand::Soak(options) => soak::run(options, &home),
            SoakCommand::SoakQueue(options) => queue::run(options, &home),
        };
        return match result {
            Ok(wrong) if wrong.is_empty() => ExitCode::SUCCESS,
            Ok(wrong) => exit::report_failure(wrong.join("; ")),
            Err(error) => exit::report_failure(format!("{error:#}")),
        };
    }
    // Check now that the results file can be written. Otherwise, an error would appear only after minutes of measuring.
    if let Err(error) = std::fs::write(&options.json, "{}") {
        return exit::report_usage_error(format!("cannot write {}: {error}", options.json.display()));
    }
    match measure(options, &home) {
        Ok(results) if !results.broken.is_empty() => {
            exit::report_failure(format!("{} guarantees were violated", results.broken.len()))
        }
        Ok(results) if !results.failed.is_empty() => {
            exit::report_failure(format!("{} rows could not be measured", results.failed.len()))
        }
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => exit::report_failure(format!("{error:#}")),
    }
}

/// Runs the measurements, then prints and writes the results, even if only some of the measurements succeeded.
fn measure(options: &SuiteOptions, home: &Arc<BenchEnvironment>) -> anyhow::Result<Results> {
    let scale = match (options.quick, options.smoke) {
        (true, _) => Scale::Quick,
        (_, true) => Scale::Smoke,
        _ => Scale::Full,
    };
    // Raise the limit of open files, because each subscriber needs a connection.
    wiber_net::open_files::raise_limit();
    let mut plan = Plan::new(&options.rows, scale);
    plan.only.clone_from(&options.only);
    let guard = Arc::new(Guard::start(home.folder(), plan.time_limit)?);
    print_line(format_args!(
        "the floor: disk and loopback in {}",
        home.folder().display()
    ));
    let floor = HardwareFloor::measure(home.folder(), plan.floor_write_bytes)?;
    print_line(format_args!("{floor}"));
    let mut results = Results::new(floor, scale);
    let mut ended = Ok(());
    for session in plan.sessions() {
        ended = measure_session(
            &session,
            options.base.as_deref(),
            &plan,
            home,
            &guard,
            &mut results,
        );
        if ended.is_err() {
            break;
        }
    }
    results.record_load_after();
    println!("\n{}", table::render(&results));
    std::fs::write(&options.json, results.json().to_string())
        .with_context(|| format!("cannot write {}", options.json.display()))?;
    println!("written: {}", options.json.display());
    ended.map(|()| results)
}

/// Starts a cluster, measures the rows that share it, and then reads all records back.
fn measure_session(
    rows: &[Row],
    base: Option<&std::path::Path>,
    plan: &Plan,
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
    results: &mut Results,
) -> anyhow::Result<()> {
    if let &[row @ (Row::Jobs | Row::Jetstream | Row::Applications | Row::Conversations)] = rows {
        print_line(format_args!("{}: {}", row.name(), row.description()));
        let measured = match row {
            Row::Jetstream => jetstream::measure(plan, base, home, guard, results),
            Row::Jobs => jobs::measure(plan, base, home, guard, results),
            Row::Conversations => conversations::measure(plan, home, guard, results),
            _ => applications::measure(plan, base, home, guard, results),
        };
        if let Err(error) = measured {
            print_line(format_args!("  FAILED: {error:#}"));
            results.record_failure(row, format!("{error:#}"));
        }
        return Ok(());
    }
    let has_false_clocks = rows.contains(&Row::Clocks);
    let options: NodeOptions = if has_false_clocks {
        clocks::NODE_OPTIONS
    } else {
        [&[]; 3]
    };
    let mut cluster = Cluster::start(home, Arc::clone(guard), options, false, "")?;
    // Do not wait for the cluster in the `clocks` row, because that row measures how long the clocks take to agree
    // after the start.
    if !has_false_clocks {
        cluster.await_settled()?;
    }
    let mut ledger = Ledger::default();
    for row in rows {
        print_line(format_args!("{}: {}", row.name(), row.description()));
        let mut bench = Bench {
            plan,
            cluster: &mut cluster,
            ledger: &mut ledger,
            results,
        };
        let measured = match row {
            Row::Latency | Row::Pipelined | Row::Parallel | Row::Kilobyte | Row::Large => {
                speed::measure(*row, &mut bench)
            }
            Row::Groups => groups::measure(&mut bench),
            Row::Work => groups::measure_work_row(&mut bench),
            Row::Jobs | Row::Jetstream | Row::Applications | Row::Conversations => {
                unreachable!("this row has a session of its own")
            }
            Row::History => history::measure(&mut bench),
            Row::Subscribers => subscribers::measure(&mut bench),
            Row::Failover => failover::measure_kill_and_stop(&mut bench),
            Row::Silence => failover::measure_frozen_leader(&mut bench),
            Row::Topics => topics::many_topics(&mut bench),
            Row::Keys => topics::keys(&mut bench),
            Row::Delayed => topics::ids_and_delayed(&mut bench),
            Row::Clocks => clocks::measure(&mut bench),
        };
        if let Err(error) = measured {
            // Do not return the error, because the check for lost records must still run.
            let reason = format!("{error:#}; {}", cluster.last_error_line());
            print_line(format_args!("  FAILED: {reason}"));
            results.record_failure(*row, reason);
            cluster.restart_and_resume_nodes()?;
        }
    }
    print_line(format_args!("reading everything back from each node"));
    let read = readback::check(&cluster, &ledger).context("reading back")?;
    print_line(format_args!("{read}"));
    results.record_readback(read);
    cluster.end()
}

/// Everything that the measurement of a row needs: the cluster, the settings, and the results so far.
struct Bench<'a> {
    plan: &'a Plan,
    cluster: &'a mut Cluster,
    ledger: &'a mut Ledger,
    results: &'a mut Results,
}

impl Bench<'_> {
    fn record_figure(&mut self, figure: Figure) {
        self.results.record_figure(figure);
    }

    /// Records a figure. The whole run fails if the figure misses its target.
    fn record_required_figure(&mut self, figure: Figure) {
        if figure.is_met() == Some(false) {
            self.results.broken.push(figure.line());
        }
        self.record_figure(figure);
    }
}

fn print_line(what: std::fmt::Arguments<'_>) {
    println!("{what}");
}

/// Calls `ask` every few milliseconds until it returns a value. Fails after the time `within`, with `what` in the
/// error.
fn wait_for<T>(
    what: &str,
    within: Duration,
    mut ask: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let until = std::time::Instant::now() + within;
    loop {
        if let Some(value) = ask()? {
            return Ok(value);
        }
        anyhow::ensure!(std::time::Instant::now() < until, "not within {within:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
