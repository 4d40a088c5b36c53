//! The measuring suite with real nodes.

use std::{path::Path, process::Command};

use serde_json::{Value, json};

const SUITE: &str = env!("CARGO_BIN_EXE_wiber-bench-suite");

/// Runs the whole suite at its smallest size. The suite starts clusters of its own and tests them under load, during a
/// failover, and with wrong clocks. It also reads the records back from each node.
#[test]
fn the_suite_measures_private_clusters_reads_them_back_and_removes_them() {
    let _ports = lock_suite_ports();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder on a disk");
    let json = folder.path().join("bench.json");
    let output = Command::new(Path::new(SUITE).with_file_name("wiber"))
        .args([
            "bench-suite",
            "--smoke",
            "pipelined",
            "groups",
            "silence",
            "clocks",
            "topics",
            "keys",
            "work",
            "applications",
            "jobs",
            "delayed",
        ])
        .arg("--dir")
        .arg(folder.path())
        .arg("--json")
        .arg(&json)
        .output()
        .expect("the command runs");
    let [said, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{said}{errors}");
    assert!(said.contains("no record missing or duplicated"), "{said}");
    let result: Value = serde_json::from_slice(&std::fs::read(&json).expect("figures")).expect("JSON");
    let figures = result["figures"].as_array().expect("a list");
    let mut rows: Vec<&str> = figures
        .iter()
        .filter_map(|figure| figure["row"].as_str())
        .collect();
    rows.dedup();
    assert_eq!(
        rows,
        [
            "pipelined",
            "groups",
            "silence",
            "clocks",
            "topics",
            "keys",
            "work",
            "applications",
            "jobs",
            "delayed"
        ]
    );
    let met = |name: &str| {
        let mut named = figures.iter().filter(|figure| figure["name"] == name);
        named.next().map(|figure| figure["met"].clone())
    };
    assert_eq!(
        met("records of different nodes that can be compared"),
        Some(json!(true))
    );
    // Check this figure only on Linux, because it needs the true clock offsets, and the nodes can find those only on
    // Linux.
    if cfg!(target_os = "linux") {
        assert_eq!(met("measurements that held the truth"), Some(json!(true)));
    }
    assert!(result["floor"]["flush_us"].as_f64().expect("a number") > 0.0);
    assert_eq!(result["broken"].as_array().map(Vec::len), Some(0));
    for readback in result["readback"].as_array().expect("a list") {
        assert_eq!(readback["nodes"], 3);
        assert_eq!(readback["records_per_node"], readback["acknowledged"]);
    }
    let left: Vec<_> = std::fs::read_dir(folder.path()).expect("the folder").collect();
    assert_eq!(left.len(), 1, "only the figures are left: {left:?}");
}

/// Checks that every activity of the soak test works, and that the soak test detects the deliberate leak of `--leak`.
#[cfg(target_os = "linux")]
#[test]
fn the_soak_fails_for_leaked_descriptors() {
    let _ports = lock_suite_ports();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder on a disk");
    let output = Command::new(SUITE)
        .args(["soak", "--minutes", "0.25", "--leak", "--dir"])
        .arg(folder.path())
        .arg("--csv")
        .arg(folder.path().join("soak.csv"))
        .output()
        .expect("the command runs");
    let said = String::from_utf8_lossy(&output.stdout);
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}{complaints}");
    assert!(complaints.contains("descriptors grew from"), "{said}{complaints}");
    // On a busy machine, some rounds can fail. But each activity must succeed in at least one round.
    let tallies: Vec<_> = said
        .lines()
        .filter_map(|line| line.split_once(" rounds, "))
        .collect();
    assert_eq!(tallies.len(), 12, "{said}");
    for (activity, failures) in tallies {
        assert_ne!(activity.rsplit(' ').next(), failures.split(' ').next(), "{said}");
    }
}

#[test]
fn the_soak_of_a_queue_counts_every_job() {
    let _ports = lock_suite_ports();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder on a disk");
    let output = Command::new(SUITE)
        .args([
            "soak-queue",
            "--jobs",
            "3000",
            "--retrying",
            "2000",
            "--children",
            "1500",
            "--with-results",
            "1000",
            "--dir",
        ])
        .arg(folder.path())
        .output()
        .expect("the command runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success()
            && said.contains("done: 3000")
            && said.contains("2000 retrying jobs")
            && said.contains("2000 sleeping jobs")
            && said.contains("1500 children")
            && said.contains("1000 kept jobs"),
        "{said}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Acquires a lock, so that only one run of the suite uses the ports at a time. Every run picks the first free ports of
/// the same range, so a second run could pick the ports of a node that is restarting.
fn lock_suite_ports() -> std::fs::File {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/suite-ports.lock");
    let file = std::fs::File::create(path).expect("the folder can be written");
    file.lock().expect("the file can be locked");
    file
}
