//! `wiber bench` with real nodes.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::cluster::Cluster;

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
    assert!(elapsed_s >= 0.9, "{elapsed_s}");
}
