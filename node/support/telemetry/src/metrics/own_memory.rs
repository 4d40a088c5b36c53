//! Measures the memory of this process against the memory that it can get.
//!
//! On Linux, the process can get what it has, plus its share of the room under its tightest limit ([`super::memory`]).
//! The nodes of a cluster grow alike, so those under one limit get equal shares.
//! Its own memory is `RssAnon` (see `proc(5)`). That figure leaves out mapped files, which the kernel can reclaim.
//!
//! macOS has no control groups, and compresses or swaps out other programs when this one grows. There, the process can
//! get its share of the machine's memory.

use std::{fs, path::Path};

use wiber_protocol::status::MemoryStatus;

use super::{
    memory::{ReadFile, tightest_limit},
    proc_file::number_after,
};

/// Returns the memory of this process, or `None` if the system does not report it. `nodes` is how many nodes
/// run on this machine. Blocks while it reads files.
pub fn measure_own_memory(nodes: u64) -> Option<MemoryStatus> {
    #[cfg(target_os = "macos")]
    if let Some(memory) = on_macos(nodes) {
        return Some(memory);
    }
    from_files(&|path| fs::read_to_string(path).unwrap_or_default(), nodes)
}

fn from_files(read: ReadFile<'_>, nodes: u64) -> Option<MemoryStatus> {
    let status = read(Path::new("/proc/self/status"));
    // Linux has `RssAnon` from 4.5 on.
    let own_kib: u64 = number_after(&status, "RssAnon:").or_else(|| number_after(&status, "VmRSS:"))?;
    let own_bytes = own_kib << 10;
    let limit = tightest_limit(read)?;
    // The other nodes may have limits of their own, as in containers. So count only as many as this one's use can hold.
    let sharing = ((limit.used_bytes + own_bytes / 2) / own_bytes.max(1))
        .min(nodes)
        .max(1);
    Some(MemoryStatus {
        own_bytes,
        allowed_bytes: own_bytes + limit.limit_bytes.saturating_sub(limit.used_bytes) / sharing,
    })
}

#[cfg(target_os = "macos")]
fn on_macos(nodes: u64) -> Option<MemoryStatus> {
    static MACHINE_BYTES: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(|| {
        let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
        let output = sysctl.args(["-n", "hw.memsize"]).output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    });
    Some(MemoryStatus {
        own_bytes: memory_stats::memory_stats()?.physical_mem as u64,
        allowed_bytes: (*MACHINE_BYTES)? / nodes.max(1),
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
        assert_eq!(from_files(&read, 1), Some(expected));
    }

    #[test]
    fn nodes_share_the_room_of_a_limit_only_if_they_are_all_under_it() {
        let allowed_kib = |used_kib: u64| {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/self/status" => "RssAnon:\t 100 kB\n".to_owned(),
                "/proc/meminfo" => format!("MemTotal: 900 kB\nMemAvailable: {} kB\n", 900 - used_kib),
                _ => String::new(),
            };
            from_files(&read, 3).unwrap().allowed_bytes >> 10
        };
        assert_eq!(allowed_kib(300), 300);
        assert_eq!(allowed_kib(600), 200);
        assert_eq!(allowed_kib(110), 890);
    }

    #[test]
    fn this_process_has_some_memory_and_may_have_more() {
        let memory = measure_own_memory(1).unwrap();
        assert!(
            (1..memory.allowed_bytes).contains(&memory.own_bytes),
            "{memory:?}"
        );
    }
}
