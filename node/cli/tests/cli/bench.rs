//! `wiber bench` and `wiber bench-suite` with real nodes.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::cluster::{Cluster, node_binary};

fn wiber(words: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_wiber"))
        .args(words)
        .output()
        .expect("the command runs")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_usage_error_is_one_line_with_exit_code_2() {
    for words in [
        &["bench", "--size", "0"][..],
        &["bench", "--topic", "two words", "--addr", "127.0.0.1:1"],
        &["bench", "--config", "no/such.yaml"],
        &[
            "bench",
            "--conns",
            "2",
            "--inflight",
            "1",
            "--addr",
            "127.0.0.1:1",
        ],
        &["no-such-command"],
        &[],
    ] {
        let output = wiber(words);
        assert_eq!(output.status.code(), Some(2), "{words:?}");
        let said = stderr(&output);
        assert!(said.starts_with("wiber: ") && said.lines().count() == 1, "{said}");
    }
}

#[test]
fn without_a_cluster_a_bench_fails_and_lists_the_addresses() {
    let output = wiber(&["bench", "--addr", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(stderr(&output), "wiber: no node answers: tried 127.0.0.1:1\n");
    assert!(output.stdout.is_empty());
}

#[test]
fn a_bench_publishes_the_requested_messages_and_prints_one_line() {
    let cluster = Cluster::start(1);
    let said = cluster.stdout_of(&["bench", "--count", "1000", "--conns", "3", "--inflight", "64"]);
    assert_eq!(said.lines().count(), 1);
    for part in ["msg/s", "MB/s", "p50", "p99", "max", "errors 0", "1000 × 256 B"] {
        assert!(said.contains(part), "{part} in {said}");
    }
    let large = [
        "bench",
        "--count",
        "20",
        "--size",
        "1048576",
        "--inflight",
        "4",
        "--ids",
        "--json",
    ];
    let result: Value = serde_json::from_str(&cluster.stdout_of(&large)).expect("JSON");
    assert_eq!(
        (&result["acknowledged"], &result["errors"]),
        (&json!(20), &json!(0))
    );
    let timed = ["bench", "--seconds", "1", "--inflight", "1", "--json"];
    let result: Value = serde_json::from_str(&cluster.stdout_of(&timed)).expect("JSON");
    assert!(result["acknowledged"].as_u64().expect("a number") > 0);
    let elapsed_s = result["elapsed_s"].as_f64().expect("a number");
    assert!((0.9..30.0).contains(&elapsed_s), "{elapsed_s}");
}

/// Runs the whole suite at its smallest size. The suite starts clusters of its own and tests them under load, during a
/// failover, and with wrong clocks. It also reads the records back from each node.
#[test]
fn the_suite_measures_private_clusters_reads_them_back_and_removes_them() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder on a disk");
    let json = folder.path().join("bench.json");
    let output = Command::new(env!("CARGO_BIN_EXE_wiber"))
        .args([
            "bench-suite",
            "--smoke",
            "pipelined",
            "groups",
            "silence",
            "clocks",
            "topics",
            "keys",
        ])
        .arg("--dir")
        .arg(folder.path())
        .arg("--json")
        .arg(&json)
        .arg("--node-binary")
        .arg(node_binary())
        .output()
        .expect("the command runs");
    assert!(output.status.success(), "{}", stderr(&output));
    let said = String::from_utf8_lossy(&output.stdout);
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
        ["pipelined", "groups", "silence", "clocks", "topics", "keys"]
    );
    let met = |name: &str| {
        let mut named = figures.iter().filter(|figure| figure["name"] == name);
        named.next().map(|figure| figure["met"].clone())
    };
    assert_eq!(
        met("records of different nodes that can be compared"),
        Some(json!(true))
    );
    // This figure needs the true clock offsets, which the nodes know only on Linux.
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
