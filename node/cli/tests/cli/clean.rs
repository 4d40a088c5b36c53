//! Tests `wiber clean` by searching the nodes' files.

use std::process::Command;

use crate::{
    cluster::{Cluster, TIMEOUT, wait_for},
    jobs::{json_output, worker},
};

pub(crate) fn files_with(cluster: &Cluster, text: &str) -> String {
    let found = Command::new("grep")
        .args(["-rlaF", text])
        .arg(cluster.data_root())
        .output()
        .expect("the program `grep`");
    String::from_utf8_lossy(&found.stdout).into_owned()
}

#[test]
fn what_was_deleted_leaves_every_disk_and_the_rest_stays() {
    let mut cluster = Cluster::start(3);
    for line in [
        "topics create people --keep-per-key 1",
        "pub people --key ada SECRET-replaced",
        "pub people --key ada kept",
        "pub people --key SECRET-key --id SECRET-id -H note=SECRET-header SECRET-purged",
        "topics purge people --key SECRET-key --yes",
        "pub gone SECRET-of-a-topic",
        "topics delete gone --yes",
        "pub plain --delay 1h --id SECRET-delayed SECRET-cancelled",
        "cancel plain SECRET-delayed",
        "pub plain kept",
    ] {
        cluster.ok(line);
    }
    assert_ne!(files_with(&cluster, "SECRET"), "");
    assert_eq!(
        cluster.ok("clean --cancel").trim(),
        "no `wiber clean` is in progress"
    );
    let absent = cluster.follower();
    cluster.kill(absent);
    let (code, _, errors) = cluster.run(&["clean", "--timeout", "3s"]);
    assert!(code == Some(1) && errors.contains("not done yet"), "{errors}");
    cluster.start_node(absent);
    assert!(
        cluster
            .ok("clean --timeout 1m")
            .contains("has left the disks of n1, n2, n3")
    );
    assert_eq!(files_with(&cluster, "SECRET"), "");
    cluster.kill_all();
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.ok("status --wait 1m");
    assert_eq!(
        ["people", "plain"].map(|topic| cluster.ok(&format!("history {topic} -f %o:%s"))),
        ["2:kept", "1:kept"]
    );
}

#[test]
fn cleaning_keeps_the_results_and_errors_of_jobs_and_erases_those_of_purged_ones() {
    let mut cluster = Cluster::start(1);
    cluster.ok("queues set q --keep-done 0s --backoff 1h");
    let worker = worker(
        &cluster,
        "",
        "read name exit; echo $name result; echo $name error >&2; exit $exit",
    );
    for (name, exit) in [("kept", 0), ("SECRET", 0), ("kept", 1), ("SECRET", 1)] {
        let (id, data) = (format!("{name}-{exit}"), format!("{name} {exit}"));
        cluster.run(&[
            "jobs", "add", "q", &data, "--id", &id, "--key", name, "--name", name, "--unique", name,
        ]);
        wait_for("the end of the attempt", TIMEOUT, || {
            json_output(&cluster, &format!("jobs show q {id}"))["attempts"][0]["ended_ms"].as_i64()
        });
    }
    drop(worker);
    cluster.ok("jobs add q successor --id held --unique kept --on-duplicate replace");
    assert_ne!(files_with(&cluster, "SECRET result"), "");
    cluster.ok("topics purge q --key SECRET --yes");
    cluster.ok("clean --timeout 1m");
    assert_eq!(files_with(&cluster, "SECRET"), "");
    cluster.kill_all();
    cluster.start_node(0);
    cluster.ok("status --wait 1m");
    for (id, text) in [
        ("kept-0", "kept result"),
        ("kept-1", "kept error"),
        ("held", "successor"),
    ] {
        let shown = cluster.ok(&format!("jobs show q {id}"));
        assert!(shown.contains(text), "{shown}");
    }
}
