//! Measures typical application workloads with the unmodified client async-nats. Each round restarts each system from
//! scratch. The producer and the worker move on to the next nodes in each round, whichever node leads.

mod jobs;

use std::{fs, path::Path, process::Command, sync::Arc, time::Duration};

use anyhow::Context as _;

use self::jobs::{JOBS, Measured};
use super::{
    Figure, Row,
    figures::Results,
    guard::Guard,
    home::BenchEnvironment,
    jetstream::{SERVER, Servers, start_wiber},
    machine,
    plan::Plan,
    print_line,
};

enum System {
    Wiber(Arc<BenchEnvironment>),
    Nats { flushes: bool },
}

pub(super) fn measure(
    plan: &Plan,
    base: Option<&Path>,
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
    results: &mut Results,
) -> anyhow::Result<()> {
    let mut systems = vec![("Wiber", System::Wiber(home.clone()))];
    systems.extend(base.map(|base| ("base", System::Wiber(home.with_binary(base).into()))));
    if Command::new(SERVER).arg("--version").output().is_ok() {
        systems.extend(
            [("fsync always", true), ("no fsync", false)]
                .map(|(name, flushes)| (name, System::Nats { flushes })),
        );
    } else {
        print_line(format_args!("  without a peer: {SERVER} is not on PATH"));
    }
    let mut all = vec![Vec::new(); systems.len()];
    for round in 0..plan.rounds {
        for ((name, system), rounds) in systems.iter().zip(&mut all) {
            rounds.push(run(system, round, plan, home, guard).context(*name)?);
            rustix::fs::sync();
        }
    }
    for (at, (job, unit)) in JOBS.into_iter().enumerate() {
        let median = |rounds: &[Vec<Measured>], of: fn(&Measured) -> f64| {
            crate::figures::median(rounds.iter().map(|round| of(&round[at])).collect())
        };
        for ((name, _), rounds) in systems.iter().zip(&all) {
            let (value, processor_us) = (
                median(rounds, |measured| measured.value),
                median(rounds, |measured| measured.processor_us),
            );
            let figure = Figure::new(Row::Applications, format!("{job}: {name}"), value, unit);
            results.record_figure(figure.with_note(format!("the servers take {processor_us:.1} µs each")));
        }
    }
    Ok(())
}

fn run(
    system: &System,
    round: usize,
    plan: &Plan,
    home: &BenchEnvironment,
    guard: &Arc<Guard>,
) -> anyhow::Result<Vec<Measured>> {
    match system {
        System::Wiber(home) => {
            let (cluster, nodes) = start_wiber(home, guard)?;
            let measured = jobs::run(&nodes, round, plan, &|| {
                cluster.processor_times().into_iter().sum()
            })?;
            cluster.end().map(|()| measured)
        }
        System::Nats { flushes } => {
            let folder = home.folder().join("applications");
            let servers = Servers::start(&folder, guard, *flushes)?;
            let used = || {
                servers
                    .running
                    .iter()
                    .filter_map(|child| machine::processor_time(child.id()))
                    .sum::<Duration>()
            };
            let measured = jobs::run(&servers.nodes, round, plan, &used)?;
            drop(servers);
            fs::remove_dir_all(folder)?;
            Ok(measured)
        }
    }
}
