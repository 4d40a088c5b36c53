//! The gauges that are sampled for each process and each data folder, and the growth allowed for each gauge.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;

use super::growth::PeriodMedians;
use crate::{cluster::Cluster, machine, print_line};

const MIB: u64 = 1 << 20;
/// Memory and disk are checked only in runs of at least this length. The nodes remember message ids for ten minutes,
/// and these minutes must fit into the warm-up, which is the first third of the run.
pub(super) const FULL_RUN_DURATION: Duration = Duration::from_mins(30);

enum Gauge {
    /// The resident memory that is not backed by a file.
    Memory(u32),
    Descriptors(u32),
    Threads(u32),
    /// The log's folder. It is measured apart from the index's folder, because jumps in the log's size would hide a
    /// growing index.
    Log(PathBuf),
    Index(PathBuf),
    Files(PathBuf),
}

impl Gauge {
    fn name(&self) -> &'static str {
        match self {
            Self::Memory(_) => "memory",
            Self::Descriptors(_) => "descriptors",
            Self::Threads(_) => "threads",
            Self::Log(_) => "log",
            Self::Index(_) => "index",
            Self::Files(_) => "files",
        }
    }

    /// Returns how much the gauge can grow from the first to the last period and still count as noise.
    fn tolerance(&self) -> u64 {
        match self {
            Self::Memory(_) => 2 * MIB,
            Self::Index(_) => MIB,
            Self::Log(_) => 64 * MIB,
            Self::Descriptors(_) => 8,
            Self::Threads(_) | Self::Files(_) => 4,
        }
    }

    fn show(&self, value: u64) -> String {
        match self {
            Self::Memory(_) | Self::Log(_) | Self::Index(_) => {
                format!("{}.{} MiB", value / MIB, value % MIB * 10 / MIB)
            }
            _ => value.to_string(),
        }
    }

    fn read(&self) -> anyhow::Result<u64> {
        let count = |folder: String| Ok(fs::read_dir(folder)?.count() as u64);
        match self {
            Self::Memory(pid) => Ok(machine::memory(*pid).context("the process has ended")?.anonymous),
            Self::Descriptors(pid) => count(format!("/proc/{pid}/fd")),
            Self::Threads(pid) => count(format!("/proc/{pid}/task")),
            Self::Log(folder) | Self::Index(folder) => Ok(file_sizes(folder)?.iter().sum()),
            Self::Files(folder) => Ok(file_sizes(folder)?.len() as u64),
        }
    }
}

/// Returns the disk space of each file below `folder`.
fn file_sizes(folder: &Path) -> io::Result<Vec<u64>> {
    const BLOCK_BYTES: u64 = 512;
    let mut sizes = Vec::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        match file.metadata() {
            Ok(metadata) if metadata.is_dir() => sizes.extend(file_sizes(&file.path())?),
            Ok(metadata) => sizes.push(metadata.blocks() * BLOCK_BYTES),
            // The node has just deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sizes)
}

pub(super) struct Series {
    process: String,
    gauge: Gauge,
    samples: Vec<u64>,
}

impl Series {
    fn name(&self) -> String {
        format!("{} {}", self.process, self.gauge.name())
    }
}

/// Creates an empty series of samples for each gauge of the nodes and the gateway.
pub(super) fn new_series(cluster: &Cluster, gateway: u32) -> anyhow::Result<Vec<Series>> {
    let mut series = Vec::new();
    let mut add = |process: &str, gauges: [Gauge; 3]| {
        series.extend(gauges.map(|gauge| Series {
            process: process.to_owned(),
            gauge,
            samples: Vec::new(),
        }));
    };
    let of_process = |pid| [Gauge::Memory(pid), Gauge::Descriptors(pid), Gauge::Threads(pid)];
    for (at, node) in cluster.nodes().iter().enumerate() {
        let folder = cluster.data_root().join(&node.id);
        let (log, index) = (folder.join("log"), folder.join("index"));
        add(&node.id, of_process(cluster.pid(at)?));
        add(
            &node.id,
            [Gauge::Log(log), Gauge::Index(index), Gauge::Files(folder)],
        );
    }
    add("gateway", of_process(gateway));
    Ok(series)
}

pub(super) fn write_names(series: &[Series], csv: &mut impl Write) -> io::Result<()> {
    let names: Vec<String> = series.iter().map(Series::name).collect();
    writeln!(csv, "seconds,{}", names.join(","))
}

/// Adds a sample to each series, and a line to `csv`.
pub(super) fn sample(series: &mut [Series], elapsed: Duration, csv: &mut impl Write) -> anyhow::Result<()> {
    let mut values = Vec::new();
    for series in series {
        let value = series.gauge.read().with_context(|| series.name())?;
        series.samples.push(value);
        values.push(value.to_string());
    }
    Ok(writeln!(
        csv,
        "{:.1},{}",
        elapsed.as_secs_f64(),
        values.join(",")
    )?)
}

/// Returns a line with the newest memory of each process.
pub(super) fn progress(series: &[Series], elapsed: Duration) -> String {
    let memories = series
        .iter()
        .filter(|series| matches!(series.gauge, Gauge::Memory(_)))
        .filter_map(|series| {
            Some(format!(
                "{} {}",
                series.process,
                series.gauge.show(*series.samples.last()?)
            ))
        });
    let seconds = elapsed.as_secs();
    let memories = memories.collect::<Vec<_>>().join(", ");
    format!("{:3}:{:02}  memory: {memories}", seconds / 60, seconds % 60)
}

/// Prints a line for each series, and returns an error message for each series that keeps growing. Ignores the first
/// third of the run, which is the warm-up.
pub(super) fn report_growth(series: &[Series], length: Duration) -> Vec<String> {
    print_line(format_args!("\nmedians of three periods after the warm-up"));
    let mut growing = Vec::new();
    for series in series {
        let Some(thirds) = PeriodMedians::from_samples(&series.samples[series.samples.len() / 3..]) else {
            continue;
        };
        let [first, second, third] = thirds.0.map(|median| series.gauge.show(median));
        let verdict = if length < FULL_RUN_DURATION && !matches!(series.gauge, Gauge::Descriptors(_)) {
            "not judged in a short run"
        } else if thirds.keeps_growing(series.gauge.tolerance()) {
            growing.push(format!(
                "{} grew from {first} to {second} to {third}",
                series.name()
            ));
            "KEEPS GROWING"
        } else {
            "steady"
        };
        print_line(format_args!(
            "{:20} {first:>11} {second:>11} {third:>11}  {verdict}",
            series.name()
        ));
    }
    growing
}
