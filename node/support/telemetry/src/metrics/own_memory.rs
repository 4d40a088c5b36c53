//! Measures the memory of this process against the memory that it can get.
//!
//! On Linux, the process can get what it has, plus the room that is left under its tightest limit ([`super::memory`]).
//! Its own memory is `RssAnon` (see `proc(5)`). That figure leaves out mapped files, which the kernel can reclaim.
//!
//! macOS has no control groups, and compresses or swaps out other programs when this one grows. There, the process can
//! get the machine's memory.

use std::{fs, path::Path};

use wiber_protocol::status::MemoryStatus;

use super::{
    memory::{ReadFile, tightest_limit},
    proc_file::number_after,
};

/// Returns the memory of this process, or `None` if the system does not report it. Blocks while it reads files.
pub fn measure_own_memory() -> Option<MemoryStatus> {
    #[cfg(target_os = "macos")]
    if let Some(memory) = on_macos() {
        return Some(memory);
    }
    from_files(&|path| fs::read_to_string(path).unwrap_or_default())
}

fn from_files(read: ReadFile<'_>) -> Option<MemoryStatus> {
    let status = read(Path::new("/proc/self/status"));
    // Linux has `RssAnon` from 4.5 on.
    let own_kib: u64 = number_after(&status, "RssAnon:").or_else(|| number_after(&status, "VmRSS:"))?;
    let own_bytes = own_kib << 10;
    let limit = tightest_limit(read)?;
    Some(MemoryStatus {
        own_bytes,
        allowed_bytes: own_bytes + limit.limit_bytes.saturating_sub(limit.used_bytes),
    })
}

#[cfg(target_os = "macos")]
fn on_macos() -> Option<MemoryStatus> {
    static MACHINE_BYTES: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(|| {
        let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
        let output = sysctl.args(["-n", "hw.memsize"]).output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    });
    Some(MemoryStatus {
        own_bytes: memory_stats::memory_stats()?.physical_mem as u64,
        allowed_bytes: (*MACHINE_BYTES)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_processes_under_the_limit_of_a_parent_group_count_and_the_page_cache_does_not() {
        let read = |path: &Path| {
            let text = match path.to_str().unwrap() {
                "/proc/self/status" => "VmRSS:\t 9 kB\nRssAnon:\t 2 kB\n",
                "/proc/meminfo" => "MemTotal: 100 kB\nMemAvailable: 60 kB\n",
                "/proc/self/cgroup" => "0::/pod/node\n",
                "/proc/self/mountinfo" => "3 2 0:4 / /cg rw - cgroup2 cgroup2 rw\n",
                "/cg/pod/memory.max" | "/cg/pod/memory.current" => "10000\n",
                "/cg/pod/memory.stat" => "anon 3048\ninactive_file 6952\n",
                _ => "",
            };
            text.to_owned()
        };
        let expected = MemoryStatus {
            own_bytes: 2_048,
            allowed_bytes: 9_000,
        };
        assert_eq!(from_files(&read), Some(expected));
    }

    #[test]
    fn this_process_has_some_memory_and_may_have_more() {
        let memory = measure_own_memory().unwrap();
        assert!(
            (1..memory.allowed_bytes).contains(&memory.own_bytes),
            "{memory:?}"
        );
    }
}
