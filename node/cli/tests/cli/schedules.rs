//! `wiber schedules`, with a real node.

use serde_json::Value;

use crate::cluster::{Cluster, TIMEOUT, wait_for};

fn listed(cluster: &Cluster) -> Value {
    serde_json::from_str::<Value>(&cluster.ok("schedules --json")).expect("JSON")["schedules"].take()
}

#[test]
fn schedules_are_declared_listed_and_deleted() {
    let cluster = Cluster::start(1);
    let nightly = [
        "schedules",
        "set",
        "nightly",
        "reports",
        "--cron",
        "30 2 * * *",
        "--zone",
        "Asia/Kolkata",
    ];
    let answer = cluster.stdout_of(&nightly);
    assert!(answer.starts_with("set nightly: next run at 20"), "{answer}");
    assert_eq!(
        listed(&cluster)[0]["next_run_ms"].as_i64().unwrap() % 86_400_000,
        21 * 3_600_000
    );
    cluster.ok("schedules set tick t hello --every 100ms --key k -H a=b --overlap skip");
    cluster.await_output("history t --key k -n 1 -f %s", "hello");
    let table = cluster.ok("schedules");
    assert!(
        table.contains("30 2 * * * in Asia/Kolkata") && table.contains("every 100ms"),
        "{table}"
    );
    assert_eq!(cluster.ok("schedules delete tick"), "deleted tick\n");
    for (line, expected, cause) in [
        ("schedules delete tick", 1, "no such schedule"),
        ("schedules set s t", 2, "--cron"),
        (
            "schedules set s t --cron @daily --zone Mars",
            2,
            "the time zone \"Mars\" is unknown",
        ),
    ] {
        let (code, _, stderr) = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert!(
            code == Some(expected) && stderr.contains(cause),
            "{line}: {code:?} {stderr}"
        );
    }
}

#[test]
fn a_misread_expression_is_accepted_and_reported_until_it_is_corrected() {
    let cluster = Cluster::start(1);
    let set = |cron| {
        cluster.run(&[
            "schedules",
            "set",
            "s",
            "t",
            "--cron",
            cron,
            "--zone",
            "asia/TOKYO",
        ])
    };
    // Declare the schedule twice, as repeated deploys would.
    for _ in 0..2 {
        let (code, _, stderr) = set("*/90 * * * *");
        assert!(code == Some(0) && stderr.contains("--every 90m"), "{stderr}");
    }
    assert_eq!(
        listed(&cluster)[0]["next_run_ms"].as_i64().unwrap() % 3_600_000,
        0
    );
    for line in ["schedules", "schedules --json", "status", "status --json"] {
        assert!(cluster.ok(line).contains("--every 90m"), "{line}");
    }
    assert_eq!(set("0 9 L * *").2, "");
    let (table, status) = (cluster.ok("schedules"), cluster.ok("status"));
    assert!(
        table.contains("L * * in Asia/Tokyo") && !table.contains("warning"),
        "{table}"
    );
    assert!(
        status.contains("\ntime zones: rules 20") && !status.contains("misread"),
        "{status}"
    );
}

#[test]
fn a_restored_backup_goes_on_with_its_schedules_also_after_cleaning() {
    let cluster = Cluster::start(1);
    cluster.ok("schedules set hourly t --every 1h");
    cluster.ok("schedules set tick t --every 200ms");
    // Clean the log, so that the declarations remain only in the snapshot.
    cluster.ok("clean");
    let (before, file) = (listed(&cluster), cluster.path("backup"));
    cluster.stdout_of(&["backup", file.to_str().unwrap()]);

    let mut restored = Cluster::configure(1);
    let (code, _, stderr) = crate::backup::restore(&restored, &file);
    assert_eq!(code, Some(0), "{stderr}");
    restored.start();
    let after = listed(&restored);
    assert_eq!(after[0], before[0]);
    wait_for("a further run", TIMEOUT, || {
        (listed(&restored)[1]["stored"].as_u64() > after[1]["stored"].as_u64()).then_some(())
    });
}

#[test]
fn the_schedules_of_queues_are_steered_by_either_name() {
    let cluster = Cluster::start(1);
    for queue in ["a", "b"] {
        cluster.ok(&format!("queues set {queue}"));
        cluster.ok(&format!(
            "schedules set s --queue {queue} hello --every 1h --job-name greet"
        ));
    }
    cluster.ok("schedules pause a/s");
    let all = listed(&cluster);
    assert!(all[0]["paused"] == true && all[1]["paused"] == false, "{all}");
    assert!(
        all[0]["text"] == "hello" && all[0]["job_name"] == "greet",
        "{all}"
    );
    assert!(cluster.ok("schedules --queue a").contains("paused"));
    let table = cluster.ok("schedules list --queue a");
    assert_eq!(table.split_whitespace().nth(1), Some("queue"), "{table}");
    let id = cluster.ok("schedules run s --queue a").replace("enqueued ", "");
    let runs = cluster.ok("schedules runs a/s");
    assert!(runs.contains(id.trim()) && runs.contains("waiting"), "{runs}");
    for (line, expected, cause) in [
        ("schedules delete s", 2, "<queue>/s"),
        ("schedules run s", 2, "--queue a"),
        ("schedules pause x --queue a", 1, "no such schedule"),
        ("schedules set s --queue c --every 1h", 1, "`wiber queues set c`"),
        ("schedules set s --every 1h", 2, "a topic or --queue"),
    ] {
        let (code, _, stderr) = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert!(
            code == Some(expected) && stderr.contains(cause),
            "{line}: {code:?} {stderr}"
        );
    }
    cluster.ok("schedules delete s --queue b");
    assert!(
        cluster
            .ok("schedules resume s")
            .starts_with("resumed s: next run at")
    );
}
