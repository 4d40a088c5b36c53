//! The `jobs` benchmark: a queue under a realistic load, with many connections that each hold one job. Every system is
//! restarted from scratch for each round.

mod libraries;
mod loads;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;

use self::libraries::{BULLMQ, Redis};
use super::{
    Figure, Row,
    cluster::Cluster,
    figures::{Results, median},
    guard::Guard,
    home::BenchEnvironment,
    plan::Plan,
    print_line,
};

/// How the measured time of a load is interpreted.
#[derive(Clone, Copy)]
enum TimeMeaning {
    /// All jobs took this time.
    Rate,
    /// All steps took this time.
    StepRate,
    /// Like `Rate`, with a target: Wiber should reach this multiple of the rate of `BullMQ`.
    RateAbovePeer(f64),
    /// The time is the median delay until a job's result arrives.
    Lateness,
}

const MAX_LATENESS_MS: f64 = 10.0;

/// One result of a round.
struct Measured {
    name: String,
    reading: TimeMeaning,
    /// The result of the load: jobs per second, or the lateness in milliseconds.
    value: f64,
    /// The processor time of all servers for one job.
    processor_us: f64,
}

/// Times the benchmark's workloads on one of the compared systems.
struct Round<'a> {
    system: &'a str,
    processor_time: &'a dyn Fn() -> Duration,
    all: &'a mut Vec<Measured>,
}

impl Round<'_> {
    /// Runs `load` and records the measurement. `load` processes `count` jobs, and returns the time that they took.
    fn measure(
        &mut self,
        reading: TimeMeaning,
        name: &str,
        count: u64,
        load: impl FnOnce() -> anyhow::Result<Duration>,
    ) -> anyhow::Result<()> {
        let (name, used) = (format!("{name}: {}", self.system), (self.processor_time)());
        let (took, count) = (load().context(name.clone())?, f64::from(u32::try_from(count)?));
        self.all.push(Measured {
            name,
            reading,
            value: match reading {
                TimeMeaning::Rate | TimeMeaning::StepRate | TimeMeaning::RateAbovePeer(_) => {
                    count / took.as_secs_f64()
                }
                TimeMeaning::Lateness => took.as_secs_f64() * 1e3,
            },
            processor_us: (self.processor_time)().saturating_sub(used).as_secs_f64() * 1e6 / count,
        });
        Ok(())
    }
}

pub(super) fn measure(
    plan: &Plan,
    base: Option<&Path>,
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
    results: &mut Results,
) -> anyhow::Result<()> {
    let (libraries, mut all) = (libraries::installed_libraries(plan), Vec::new());
    let base = base.map(|base| ("base", Arc::new(home.with_binary(base))));
    for _ in 0..plan.rounds.min(3) {
        for (system, home) in [("Wiber", home.clone())].into_iter().chain(base.clone()) {
            let cluster = Cluster::start(&home, guard.clone(), [&[]; 3], false, "")?;
            let leader = &cluster.nodes()[cluster.await_settled()?];
            let mut round = Round {
                system,
                processor_time: &|| cluster.processor_times().into_iter().sum(),
                all: &mut all,
            };
            if loads::run(leader, plan, &mut round)? {
                let address = format!("{}:{}", leader.host, leader.port);
                (libraries.iter()).try_for_each(|library| library.run("wiber", &address, &mut round))?;
            }
            cluster.end()?;
            rustix::fs::sync();
        }
        for library in &libraries {
            for peer in library.peers {
                let redis = Redis::start(peer, &home.folder().join("redis"), guard)?;
                let mut round = Round {
                    system: peer.name,
                    processor_time: &|| redis.processor_time(),
                    all: &mut all,
                };
                library.run(peer.name, &redis.address, &mut round)?;
            }
        }
    }
    report(all, results);
    if plan.only.is_empty()
        && libraries
            .iter()
            .filter(|library| !library.peers.is_empty())
            .count()
            < 3
    {
        print_line(format_args!(
            "  the peers need redis-server, node and python3 with celery[redis]"
        ));
    }
    Ok(())
}

/// Records the median of each load's rounds as a figure, and compares Wiber's median with the median of `BullMQ`.
fn report(mut all: Vec<Measured>, results: &mut Results) {
    while let Some((name, reading)) = all.first().map(|first| (first.name.clone(), first.reading)) {
        let rounds: Vec<_> = all.extract_if(.., |measured| measured.name == name).collect();
        let value = median(rounds.iter().map(|round| round.value).collect());
        let processor_us = median(rounds.iter().map(|round| round.processor_us).collect());
        let figure = |unit| Figure::new(Row::Jobs, &name, value, unit);
        let own_load = name.strip_suffix(": Wiber");
        results.record_figure(match reading {
            TimeMeaning::Lateness if own_load.is_some() => figure("ms").at_most(MAX_LATENESS_MS),
            TimeMeaning::Lateness => figure("ms"),
            _ => figure(if let TimeMeaning::StepRate = reading {
                "steps/s"
            } else {
                "jobs/s"
            })
            .with_note(format!("the servers take {processor_us:.1} µs each")),
        });
        if let (TimeMeaning::RateAbovePeer(target), Some(load)) = (reading, own_load) {
            let peer = format!("{load}: {}", BULLMQ.name);
            let of_peer = all.iter().filter(|round| round.name == peer);
            let rates: Vec<_> = of_peer.map(|round| round.value).collect();
            if !rates.is_empty() {
                let name = format!("{name} by {}", BULLMQ.name);
                results
                    .record_figure(Figure::new(Row::Jobs, name, value / median(rates), "×").at_least(target));
            }
        }
    }
}
