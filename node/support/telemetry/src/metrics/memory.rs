//! Measures how close this process is to running out of memory.
//!
//! Memory can be limited by the machine, by the process's control group, and by the parent groups. This module reports
//! the limit that has the least free memory. The reported usage includes all processes under that limit. It excludes
//! the page cache, because the log fills that cache and the kernel can reclaim it. See `proc(5)`, and the kernel's
//! `cgroup-v2.rst` and `cgroup-v1/memory.rst`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{Page, proc_file::number_after};

/// A memory limit, and how much of it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

impl Memory {
    /// Reads `/proc` and the control groups. Returns `None` on systems without them.
    pub fn measure() -> Option<Self> {
        tightest_limit(&|path| fs::read_to_string(path).unwrap_or_default())
    }

    /// Returns whether over 90% are in use. The alert `WiberMemoryLow` has the same threshold.
    pub fn is_low(self) -> bool {
        self.used_bytes > self.limit_bytes / 10 * 9
    }
}

pub(super) fn render(page: &mut Page) {
    let memory = Memory::measure();
    for (name, help, bytes) in [
        (
            "wiber_memory_limit_bytes",
            "The memory of the control group or of the machine, whichever has less room left.",
            memory.map(|memory| memory.limit_bytes),
        ),
        (
            "wiber_memory_used_bytes",
            "The memory that all processes under that limit use, without the page cache.",
            memory.map(|memory| memory.used_bytes),
        ),
    ] {
        page.gauge(name, help);
        if let Some(bytes) = bytes {
            page.sample(name, &[], bytes);
        }
    }
}

/// A function that reads a file as text. It returns an empty string if the file is missing.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> String;

pub(super) fn tightest_limit(read: ReadFile<'_>) -> Option<Memory> {
    let info = read(Path::new("/proc/meminfo"));
    let bytes = |key| Some(number_after::<u64>(&info, key)? << 10);
    let machine = (bytes("MemTotal:").zip(bytes("MemAvailable:"))).map(|(total, available)| Memory {
        used_bytes: total.saturating_sub(available),
        limit_bytes: total,
    });
    let groups = cgroup_folders(read)
        .into_iter()
        .filter_map(|folder| cgroup_memory(read, &folder));
    (machine.into_iter().chain(groups))
        .min_by_key(|memory| memory.limit_bytes.saturating_sub(memory.used_bytes))
}

/// Returns the folders of the process's control groups, and of their visible ancestors.
fn cgroup_folders(read: ReadFile<'_>) -> Vec<PathBuf> {
    let (own, mounts) = (
        read(Path::new("/proc/self/cgroup")),
        read(Path::new("/proc/self/mountinfo")),
    );
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let of_mount = |line: &str| {
        let (mount, system) = line.split_once(" - ")?;
        let is_v2 = system.starts_with("cgroup2 ");
        if !(is_v2 || system.starts_with("cgroup ") && has_memory(system.rsplit(' ').next()?)) {
            return None;
        }
        let path = own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            (is_v2 && controllers.is_empty() || !is_v2 && has_memory(controllers)).then_some(path)
        })?;
        // Make the control group's path relative to the mount's root, because a container can mount just its own part
        // of the hierarchy.
        let mut fields = mount.split(' ').skip(3);
        let (root, point) = (fields.next()?, Path::new(fields.next()?));
        let below = Path::new(path).strip_prefix(root).ok()?;
        Some(below.ancestors().map(|part| point.join(part)).collect::<Vec<_>>())
    };
    mounts.lines().filter_map(of_mount).flatten().collect()
}

/// Returns the memory limit and usage of a control group. If the group has no limit, the result is `None` with cgroup
/// v2, and a huge limit with cgroup v1.
fn cgroup_memory(read: ReadFile<'_>, folder: &Path) -> Option<Memory> {
    let number = |file: &str| read(&folder.join(file)).trim().parse::<u64>().ok();
    let stat = read(&folder.join("memory.stat"));
    let (limit_bytes, charged, cache) = match number("memory.current") {
        // Treat `memory.high` as a limit too, because above it the kernel throttles the process until it is unusable.
        Some(charged) => (
            ["memory.max", "memory.high"]
                .into_iter()
                .filter_map(number)
                .min()?,
            charged,
            &["active_file ", "inactive_file ", "slab_reclaimable "][..],
        ),
        None => (
            number_after(&stat, "hierarchical_memory_limit ")?,
            number("memory.usage_in_bytes")?,
            &["total_active_file ", "total_inactive_file "][..],
        ),
    };
    let cached: u64 = cache
        .iter()
        .filter_map(|key| number_after::<u64>(&stat, key))
        .sum();
    Some(Memory {
        used_bytes: charged.saturating_sub(cached),
        limit_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_memory(files: &[(&str, &str)], used_bytes: u64, limit_bytes: u64) {
        let machine = [("/proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 60 kB\n")];
        let read = |path: &Path| {
            let found = files
                .iter()
                .chain(&machine)
                .find(|(name, _)| Path::new(name) == path);
            found.map_or(String::new(), |(_, text)| (*text).to_owned())
        };
        let expected = Memory {
            used_bytes,
            limit_bytes,
        };
        assert_eq!(tightest_limit(&read), Some(expected));
    }

    #[test]
    fn the_limit_with_the_least_room_counts_without_the_page_cache() {
        let mut files = vec![
            ("/proc/self/cgroup", "0::/pod/node\n"),
            (
                "/proc/self/mountinfo",
                "3 2 0:4 / /cg rw shared:1 - cgroup2 cgroup2 rw\n",
            ),
            ("/cg/pod/node/memory.current", "500\n"),
            ("/cg/pod/node/memory.max", "max\n"),
        ];
        assert_memory(&files, 40 << 10, 100 << 10);
        files.extend([
            ("/cg/pod/memory.current", "990\n"),
            ("/cg/pod/memory.max", "1000\n"),
            (
                "/cg/pod/memory.stat",
                "anon 300\ninactive_file 600\nactive_file 90\n",
            ),
        ]);
        assert_memory(&files, 300, 1_000);
        files.push(("/cg/pod/node/memory.high", "600\n"));
        assert_memory(&files, 500, 600);
    }

    #[test]
    fn a_container_with_version_1_finds_its_group_at_the_mount_point() {
        let files = |stat| {
            [
                ("/proc/self/cgroup", "5:cpu:/\n4:memory:/docker/7\n0::/\n"),
                (
                    "/proc/self/mountinfo",
                    "3 2 0:4 /docker/7 /cg ro - cgroup cgroup rw,memory\n",
                ),
                ("/cg/memory.usage_in_bytes", "900\n"),
                ("/cg/memory.stat", stat),
            ]
        };
        assert_memory(
            &files("hierarchical_memory_limit 1000\ntotal_inactive_file 200\n"),
            700,
            1_000,
        );
        assert_memory(
            &files("hierarchical_memory_limit 9223372036854771712\n"),
            40 << 10,
            100 << 10,
        );
    }
}
