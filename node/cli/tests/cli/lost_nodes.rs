//! `wiber pub`, `sub` and `history` when nodes fail.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::Stdio,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, Process, TIMEOUT, numbered_lines, wait_for};

#[test]
fn without_a_majority_a_publish_fails_after_its_timeout_and_reports_what_is_known() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    for other in (0..3).filter(|at| *at != leader) {
        cluster.kill(other);
    }
    let begun = Instant::now();
    let (code, out, errors) = cluster.run(&["pub", "t", "hi", "--id", "m-1", "--timeout", "1s"]);
    assert!(begun.elapsed() >= Duration::from_secs(1), "{:?}", begun.elapsed());
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert_eq!(errors.lines().count(), 1);
    assert!(
        errors.contains("it is not known whether") && errors.contains("with --id m-1"),
        "{errors}"
    );
    let (code, _, errors) = cluster.publish_lines(&["t", "--timeout", "500ms"], b"a\nb\n");
    assert_eq!(code, Some(1));
    assert!(
        errors.starts_with("wiber: line") && errors.ends_with(", 0 stored\n"),
        "{errors}"
    );
    let (code, _, errors) =
        cluster.publish_lines(&["t", "--timeout", "500ms"], numbered_lines(1000).as_bytes());
    assert_eq!(code, Some(1));
    assert!(
        errors.ends_with(", 0 stored, stopped after line 256\n"),
        "{errors}"
    );
    cluster.kill(leader);
    let (code, _, errors) = cluster.run(&["pub", "t", "hi", "--timeout", "300ms"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("no node could take the message"), "{errors}");
    let (code, _, errors) = cluster.run(&["history", "t"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("no node could answer the read"), "{errors}");
    let (code, _, errors) = cluster.run(&["request", "t", "hi", "--timeout", "2s"]);
    assert_eq!(code, Some(1));
    for node in 0..3 {
        let node = format!("n{}: ", node + 1);
        assert!(errors.contains(&node), "{errors}");
    }
}

#[test]
fn without_a_majority_the_error_starts_with_the_live_nodes_answer() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let live = (leader + 1) % 3;
    let dead: Vec<usize> = (0..3).filter(|at| *at != live).collect();
    // Kill the leader last. If it were killed first, the other two nodes could elect a new leader.
    cluster.kill((leader + 2) % 3);
    cluster.kill(leader);
    wait_for("it knows no leader", TIMEOUT, || {
        let (_, out, _) = cluster.run(&["status", "--json"]);
        let said: Value = serde_json::from_str(&out).ok()?;
        let status = &said["nodes"][live]["status"];
        (status.is_object() && status["leader"].is_null()).then_some(())
    });
    let reason = format!(
        "n{}: no leader is known; n{}, n{}: cannot be reached",
        live + 1,
        dead[0] + 1,
        dead[1] + 1
    );
    for (words, failed, hint) in [
        (
            &["pub", "t", "hi", "--timeout", "1s"][..],
            "no node could take the message",
            "",
        ),
        (
            &["history", "t"],
            "no node could answer the read",
            " (with --local, a single node is enough)",
        ),
        (&["sub", "t", "--last", "3"], "no node could answer the read", ""),
    ] {
        let (code, out, errors) = cluster.run(words);
        assert_eq!((code, out.as_str()), (Some(1), ""), "{words:?}");
        assert_eq!(errors, format!("wiber: {failed}: {reason}{hint}\n"), "{words:?}");
    }
    // Write more lines than a pipe can hold, so that the write returns only once the command has started reading.
    let mut publisher = Process::spawn(
        cluster
            .command(&["pub", "t", "--timeout", "1h"])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let mut input = publisher.child.stdin.take().expect("piped");
    input
        .write_all(numbered_lines(10_000).as_bytes())
        .expect("it reads");
    publisher.signal(Signal::INT);
    let mut errors = String::new();
    let mut remarks = publisher.child.stderr.take().expect("piped");
    remarks.read_to_string(&mut errors).expect("UTF-8");
    let last = errors.lines().last().expect("a line");
    assert!(
        last == "wiber: interrupted: 0 stored"
            || last == "wiber: interrupted: 256 lines with unknown result, 0 stored, stopped after line 256",
        "{errors}"
    );
    assert_eq!(publisher.wait().code(), Some(130));
    let local = cluster.run(&["history", "t", "--local"]);
    assert_eq!(local, (Some(0), String::new(), String::new()));
    // A consumer-group member keeps trying to join, but prints the reason for the failure only once per node.
    for words in [&["sub", "t", "--group", "g"][..], &["reply", "t", "--echo"]] {
        let mut member = Process::spawn(cluster.command(words).stderr(Stdio::piped()));
        let mut remarks = BufReader::new(member.child.stderr.take().expect("piped")).lines();
        let of_live = format!("wiber: n{}: no leader is known; trying the other nodes", live + 1);
        let heard = remarks.by_ref().map(|remark| remark.expect("UTF-8")).take(3);
        assert!(heard.collect::<Vec<_>>().contains(&of_live), "{of_live}");
        member.signal(Signal::INT);
        assert_eq!(member.wait().code(), Some(0));
    }
    let (code, _, errors) = cluster.publish_lines(&["t", "--timeout", "500ms"], b"a\nb\n");
    assert_eq!(code, Some(1));
    assert!(
        errors.starts_with(&format!(
            "wiber: lines 1 to 2: no node could take the message: {reason}\n"
        )),
        "{errors}"
    );
}

#[test]
fn a_history_waits_for_the_next_leader() {
    let mut cluster = Cluster::start(3);
    cluster.stdout_of(&["pub", "t", "hi"]);
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    assert_eq!(cluster.stdout_of(&["history", "t", "-f", "%s\n"]), "hi\n");
}

/// The leader is killed and restarted repeatedly while lines are published and received.
#[test]
fn ten_thousand_lines_survive_failovers_in_order_and_once_each() {
    const LINES: u32 = 10_000;
    let mut cluster = Cluster::start(3);
    let mut subscriber = Process::spawn(
        cluster
            .command(&["sub", "t", "--from-start", "--count", "10000", "-f", "%o %s\\n"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let mut heard = subscriber.child.stdout.take().expect("piped");
    let heard = std::thread::spawn(move || {
        let mut text = String::new();
        heard.read_to_string(&mut text).expect("UTF-8");
        text
    });
    let mut publisher = Process::spawn(
        cluster
            .command(&["pub", "t", "--timeout", "30s"])
            .stdin(Stdio::piped()),
    );
    let mut input = publisher.child.stdin.take().expect("piped");
    for part in 0..10 {
        for number in part * LINES / 10 + 1..=(part + 1) * LINES / 10 {
            writeln!(input, "line {number}").expect("it reads");
        }
        if part % 3 == 1 {
            let leader = cluster.wait_for_leader();
            cluster.kill(leader);
            cluster.start_node(leader);
        }
    }
    drop(input);
    assert_eq!(publisher.wait().code(), Some(0));
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-n", "100000", "-f", "%s\\n"]),
        numbered_lines(LINES)
    );
    assert_eq!(subscriber.wait().code(), Some(0));
    let heard = heard.join().expect("no panic");
    for (line, number) in heard.lines().zip(1..) {
        assert_eq!(line, format!("{number} line {number}"));
    }
    assert_eq!(heard.lines().count(), 10_000);
}
