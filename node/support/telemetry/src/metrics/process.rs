//! The `process_` metrics, with the names that the client libraries of Prometheus use. They come from `/proc` (see
//! `proc(5)`). A metric is left out if its file cannot be read, as on macOS.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::{Kind, Page, proc_file::number_after};

/// The unit of times in `/proc`, `USER_HZ`. It does not depend on the kernel's timer frequency.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the metrics of this process. Blocks while it lists the open files.
pub fn render_process(page: &mut Page) {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    render_files(
        page,
        &read("/proc/self/stat"),
        &read("/proc/self/status"),
        &read("/proc/stat"),
    );
    super::memory::render(page);
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        page.write_single_metric(
            Kind::Gauge,
            "process_open_fds",
            "Open files and connections.",
            open.count(),
        );
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        page.write_single_metric(
            Kind::Gauge,
            "process_max_fds",
            "Limit of open files and connections.",
            limit,
        );
    }
}

/// Returns the resident memory of this process.
pub fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    Some(number_after::<u64>(&status, "VmRSS:")? << 10)
}

fn render_files(page: &mut Page, stat: &str, status: &str, system: &str) {
    // `proc(5)` numbers the fields from 1. Field 2 is the program's name in parentheses and can contain any character,
    // even spaces. So count the fields after the last `)`, starting with field 3.
    let seconds = |field: usize| {
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(field - 3)?;
        Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)
    };
    if let Some((user, kernel)) = seconds(14).zip(seconds(15)) {
        let help = "Processor time of the process, in seconds.";
        page.write_single_metric(Kind::Counter, "process_cpu_seconds_total", help, user + kernel);
    }
    let bytes = |key| Some(number_after::<f64>(status, key)? * 1024.0);
    let started = number_after::<f64>(system, "btime").zip(seconds(22));
    let gauges = [
        (
            "process_resident_memory_bytes",
            "Resident memory, in bytes.",
            bytes("VmRSS:"),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory, in bytes.",
            bytes("VmSize:"),
        ),
        (
            "process_threads",
            "Threads of the process.",
            number_after(status, "Threads:"),
        ),
        (
            "process_start_time_seconds",
            "Start of the process, in seconds since the Unix epoch.",
            started.map(|(boot, since_boot)| boot + since_boot),
        ),
    ];
    for (name, help, value) in gauges {
        if let Some(value) = value {
            page.write_single_metric(Kind::Gauge, name, help, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_to_seconds_and_bytes_or_left_out() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 150 25 0 0 20 0 4 0 250 8192 1";
        let mut page = Page::default();
        render_files(
            &mut page,
            stat,
            "VmRSS:\t  4 kB\nThreads:\t4\n",
            "cpu 1\nbtime 1000\n",
        );
        let samples: Vec<_> = page.text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            "process_cpu_seconds_total 1.75",
            "process_resident_memory_bytes 4096",
            "process_threads 4",
            "process_start_time_seconds 1002.5",
        ];
        assert_eq!(samples, expected);
    }
}
