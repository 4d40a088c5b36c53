//! Tests that deleting records frees full disks. Each node has a small tmpfs in a mount namespace of its own.

use std::{fs, os::unix::fs::PermissionsExt as _};

use wiber_protocol::upkeep::OLDEST_SERVED_FORMAT;

use crate::{
    released::format_7,
    support::{NODE, TIMEOUT, cluster::Cluster, wait_for},
};

/// Starts a node on each disk. The nodes have NATS ports.
pub(crate) fn start_on_disks(disks_mib: &[u32]) -> Cluster {
    let mut cluster = Cluster::with_nodes(disks_mib.len());
    cluster.open_nats_ports();
    fs::create_dir(cluster.data_root()).expect("a folder");
    for (at, mib) in disks_mib.iter().enumerate() {
        // `$6`, the sixth argument of the node's command line, is its data root. Mount the tmpfs there.
        start_after(
            &mut cluster,
            at,
            &format!(r#"mount -t tmpfs -o size={mib}m tmpfs "$6""#),
        );
    }
    cluster
}

/// Starts a node in a mount namespace of its own, after the shell has run `mounting` there.
fn start_after(cluster: &mut Cluster, at: usize, mounting: &str) {
    let inside = format!(r#"set -eu; {mounting}; exec "$0" "$@" >&2"#);
    let path = cluster.path(&format!("start-{at}"));
    fs::write(
        &path,
        format!("#!/bin/sh\nexec unshare -rm sh -c '{inside}' '{NODE}' \"$@\"\n"),
    )
    .expect("a file");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a file");
    cluster.use_binary(path);
    cluster.start_node(at);
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn an_old_log_is_switched_on_full_disks() {
    let mut cluster = Cluster::unpack_released(format_7::ARCHIVE);
    // The shell's working folder still shows the files that the mount covers. `cat` fails when no byte is free.
    let mounting =
        r#"cd "$6"; mount -t tmpfs -o size=150m tmpfs "$6"; cp -r . "$6"; ! cat /dev/zero >"$6/filler""#;
    (0..3).for_each(|at| start_after(&mut cluster, at, mounting));
    cluster.await_log_format(OLDEST_SERVED_FORMAT);
    cluster.await_served();
    for at in 0..3 {
        let pid = &cluster.status(at).expect("a status")["pid"];
        let inside = format!("/proc/{pid}/root{}", cluster.data_root().display());
        fs::remove_file(inside + "/filler").expect("a filler");
        wait_for("the disk has space again", TIMEOUT, || {
            (cluster.status(at)?["storage"]["is_full"] == false).then_some(())
        });
    }
    format_7::check_released_data(&cluster);
}

/// Fills the disks with the topic `big`, sends `command`, and checks that all nodes accept messages again.
fn check_freed_by(command: &str, disks_mib: &[u32]) {
    let cluster = start_on_disks(disks_mib);
    let text = "x".repeat(500_000);
    cluster.await_answer(0, &format!("PUB kept --id 1 {text}"), "OK ");
    cluster.await_answer(0, "GROUP kept g --set", "OK ");
    wait_for("a majority of the disks is full", 2 * TIMEOUT, || {
        let mut conn = cluster.conn(0);
        conn.send(format!("PUB big {text}\n").repeat(4));
        let refused = (0..4).filter(|_| conn.line().contains("disk is full")).count();
        let is_full = |at: &usize| {
            cluster
                .status(*at)
                .is_some_and(|status| status["storage"]["is_full"] == true)
        };
        (refused > 0 && (0..disks_mib.len()).filter(is_full).count() * 2 > disks_mib.len()).then_some(())
    });
    cluster.await_answer(0, "GROUP kept g --delete", "OK ");
    cluster.await_answer(0, command, "OK topic_");
    cluster.await_answer(0, &format!("PUB kept --id 2 {text}"), "OK ");
    for at in cluster.running() {
        wait_for("the disk has space again", TIMEOUT, || {
            (cluster.status(at)?["storage"]["is_full"] == false).then_some(())
        });
    }
    assert_eq!(cluster.settled_history("kept").len(), 2);
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn deleting_the_big_topic_frees_full_disks() {
    check_freed_by("TOPIC big --delete", &[120, 120, 120]);
    // Here the leader's disk is larger. So the leader keeps appending records while its followers, whose disks are
    // full, refuse them.
    check_freed_by("TOPIC big --purge", &[200, 120, 122]);
    check_freed_by("TOPIC big --set --max-age 3000", &[120]);
}

/// To free a disk, cleaning must first copy the live records at the start of the log. There must be space for these
/// copies even on a full disk, or the disk would stay full.
#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn a_warning_comes_first_and_deleting_behind_live_records_frees_full_disks() {
    let cluster = start_on_disks(&[100]);
    let text = "x".repeat(500_000);
    let status = || cluster.status(0).expect("a status");
    // Wait until the node has taken its first sample of disk usage. Otherwise it could not see that the usage grows.
    cluster.await_answer(0, "PUB first message", "OK ");
    wait_for("a second has passed", TIMEOUT, || {
        (status()["uptime_ms"].as_u64() > Some(1_500)).then_some(())
    });
    assert_eq!(status()["warnings"], serde_json::json!([]));
    for number in 0..140 {
        let topic = if number < 60 { "kept" } else { "big" };
        cluster.await_answer(0, &format!("PUB {topic} --id {number} {text}"), "OK ");
    }
    wait_for("the status warns", TIMEOUT, || {
        let warnings = status()["warnings"].to_string();
        [
            "the disk is filling",
            "at the recent growth",
            "topics: big (38 MiB), kept (28 MiB)",
        ]
        .iter()
        .all(|words| warnings.contains(words))
        .then_some(())
    });
    wait_for("the log warns", TIMEOUT, || {
        let log = fs::read_to_string(cluster.path("n1.stderr")).ok()?;
        log.contains("the disk is filling").then_some(())
    });
    let mut conn = cluster.conn(0);
    while conn
        .try_ask(&format!("PUB big {text}"))
        .expect("an answer")
        .starts_with("OK ")
    {}
    let (code, refusal) = cluster.post(0, "/clean", "{}").expect("an answer");
    assert!(
        code == 409 && format!("{refusal:?}").contains("n1 is full"),
        "{refusal:?}"
    );
    cluster.await_answer(0, "TOPIC big --delete", "OK topic_");
    for number in 0..60 {
        cluster.await_answer(0, &format!("PUB kept --id later-{number} {text}"), "OK ");
    }
    assert_eq!(cluster.settled_history("kept").len(), 120);
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn full_disks_cost_a_running_job_no_attempt() {
    let cluster = start_on_disks(&[100]);
    cluster.await_answer(0, "PUB jobs --id 1 job", "OK ");
    cluster.await_answer(
        0,
        "GROUP jobs g --set --start --max-deliveries 1 --ack-timeout 15000",
        "OK ",
    );
    let (mut worker, mut conn, text) = (cluster.conn(0), cluster.conn(0), "x".repeat(500_000));
    assert!(worker.ask("WORK jobs g").starts_with("OK "));
    let job: serde_json::Value = serde_json::from_str(&worker.line()["RECORD ".len()..]).unwrap();
    let extend = format!("EXTEND jobs g --receipt {}", job["receipt"].as_str().unwrap());
    while conn.ask(&format!("PUB big {text}")).starts_with("OK ") {
        conn.ask(&extend);
    }
    worker.expect("ENDED jobs timed_out");
    cluster.await_answer(0, "TOPIC big --delete", "OK topic_");
    cluster.await_answer(0, "PULL jobs g", "RECORD");
}

/// Workers must be able to drain a queue on full disks: they can join, jobs with results can finish, and rate limits
/// and retries keep working.
#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn a_queue_on_full_disks_is_worked_off() {
    let cluster = start_on_disks(&[50]);
    cluster.await_answer(0, "QUEUE q --rate 50/1000 --backoff 100", "OK ");
    cluster.await_answer(0, "PAUSE q workers", "OK ");
    let (mut conn, mut worker, text) = (cluster.conn(0), cluster.conn(0), "x".repeat(300_000));
    let mut jobs = 0;
    while conn.ask(&format!("PUB q {text}")).starts_with("OK ") {
        jobs += 1;
    }
    assert!(worker.ask("WORK q workers --max-in-flight 1").starts_with("OK "));
    assert!(conn.ask("RESUME q workers").starts_with("OK "));
    let mut next_job = || {
        let job: serde_json::Value = serde_json::from_str(&worker.line()["RECORD ".len()..]).unwrap();
        format!("q workers --receipt {}", job["receipt"].as_str().unwrap())
    };
    // Send a publish and a `NACK` together. The full disk may refuse the publish, but the `NACK` must still succeed.
    conn.send(format!("PUB q late\nNACK {}\n", next_job()));
    let (late, nacked) = (conn.line(), conn.line());
    assert!(nacked.starts_with("OK "), "{nacked}");
    // Count the late job if its publish succeeded. That can happen, because closing a file can free a little disk
    // space.
    jobs += u32::from(late.starts_with("OK "));
    assert!(conn.ask(&format!("REJECT {}", next_job())).starts_with("OK "));
    // The results are larger than their jobs, so not all of them fit on the disk.
    let result = text.repeat(3);
    for number in 1..jobs {
        let finish = format!(
            "BATCH 1 --ack {}\nPUBLISH results.q {} --key j{number}\n{result}",
            next_job(),
            result.len()
        );
        wait_for("the job is done", TIMEOUT, || {
            assert!(conn.ask(&finish).starts_with("OK "));
            conn.line().starts_with("OK ").then_some(())
        });
    }
    // Which results fit on the disk depends on when log cleaning runs.
    let is_missing = |offset| {
        let result = cluster
            .conn(0)
            .ask(&format!("READ results.q --from {offset} --limit 1"));
        result.contains(r#""result-error":"the disk was full""#)
    };
    assert!((1..jobs).rev().any(is_missing));
    cluster.await_answer(0, "TOPIC results.q --delete", "OK topic_");
    cluster.await_answer(0, &format!("PUB q {text}"), "OK ");
    cluster.await_answer(0, "READ dead.q.workers --last 1", "RECORD");
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn full_disks_drop_other_results_before_those_that_a_parent_needs() {
    let cluster = start_on_disks(&[50]);
    cluster.await_answer(0, "QUEUE q --ack-timeout 600000", "OK ");
    let (mut conn, text) = (cluster.conn(0), "x".repeat(300_000));
    let mut worker = cluster.conn(0);
    assert!(worker.ask("WORKER w --steps").starts_with("OK "));
    let mut answer = |verb: &str, rest: &str| {
        let job = crate::support::rows::parse_record(&worker.ask("PULL q workers --wait 20000"));
        worker.expect("OK pulled 1");
        let command = format!("{verb} --receipt {}{rest}", job["receipt"].as_str().unwrap());
        wait_for("the answer is stored", TIMEOUT, || {
            worker.ask(&command).starts_with("OK ").then_some(())
        });
    };
    conn.ask("ENQUEUE q 1 --id parent\nx");
    answer(
        "STEP q 0",
        &format!(" --join j --with 6\n{}", "\nENQUEUE q 1\nx".repeat(6)),
    );
    let mut others = 0..50;
    for other in others.clone() {
        conn.ask(&format!("ENQUEUE q 1 --id other-{other} --priority -1\nx"));
    }
    while conn.ask(&format!("PUB backlog {text}")).starts_with("OK ") {}
    for _ in 0..6 {
        answer("DONE q 300000", &format!("\n{text}"));
    }
    answer("STEP q 0", " --wait w\n");
    // Finish jobs until a result is dropped. The node keeps each result that still fits on the disk.
    assert!(others.any(|other| {
        answer("DONE q 300000", &format!("\n{text}"));
        let job = conn.ask(&format!("JOB q other-{other}"));
        job.contains("the disk was full")
    }));
    assert!(
        conn.ask("CHILDREN q --id parent --join j --from 5")
            .contains(&text)
    );
}
