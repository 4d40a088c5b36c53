//! Reads the machine's load, and the memory and processor time of a process.

use std::{fs, time::Duration};

/// Resident memory of a process in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Memory {
    /// All resident memory, including mapped files.
    pub(super) resident: u64,
    /// The part of the resident memory that is not backed by a file.
    pub(super) anonymous: u64,
}

/// The memory of a process. Available on Linux only.
pub(super) fn memory(pid: u32) -> Option<Memory> {
    parse_memory(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
}

fn parse_memory(status: &str) -> Option<Memory> {
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kib * 1024)
    };
    Some(Memory {
        resident: bytes("VmRSS:")?,
        anonymous: bytes("RssAnon:")?,
    })
}

/// The unit of the processor times in `/proc/<pid>/stat`, which is the same on all supported processors.
const TICK: Duration = Duration::from_millis(10);

/// The processor time that all threads of a process have used. Available on Linux only.
pub(super) fn processor_time(pid: u32) -> Option<Duration> {
    parse_processor_time(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_processor_time(stat: &str) -> Option<Duration> {
    // Skip the process name, which may contain spaces and brackets.
    let (_, fields) = stat.rsplit_once(')')?;
    // `utime` and `stime` are fields 14 and 15, and `fields` starts with field 3. See proc_pid_stat(5).
    let mut ticks = fields.split_whitespace().skip(11);
    let user: u32 = ticks.next()?.parse().ok()?;
    let system: u32 = ticks.next()?.parse().ok()?;
    Some(TICK * user.checked_add(system)?)
}

/// The bytes that a process has read from files, cached or not. Available on Linux only.
pub(super) fn read_bytes(pid: u32) -> Option<u64> {
    let counts = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    counts
        .lines()
        .find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

/// The number of processors that this process may use.
pub(super) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The load average of the last minute, which shows other work on the machine.
pub(super) fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg")
        .ok()?
        .split(' ')
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_kibibytes() {
        let status = "Name:\tx\nVmRSS:\t    2048 kB\nRssAnon:\t    1024 kB\nRssFile:\t 0 kB\n";
        let memory = parse_memory(status).unwrap();
        assert_eq!((memory.resident, memory.anonymous), (2 << 20, 1 << 20));
        assert_eq!(parse_memory("Name:\tx\n"), None);
    }

    #[test]
    fn processor_time_is_user_and_system_time_in_ticks_of_10_ms() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 900 0 3 0 120 45 9 9 20 0 5 0 100";
        assert_eq!(parse_processor_time(stat), Some(Duration::from_millis(1_650)));
        assert_eq!(parse_processor_time("7 (a) S 1"), None);
    }
}
