//! Tests nodes that are suspended, hang or have no majority. Such a node must answer every request, and must not
//! present stale data as current.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::{
    TIMEOUT,
    cluster::Cluster,
    rows::{id_in_answer, parse_rows},
    wait_for,
};

#[test]
fn a_leader_that_was_suspended_during_an_election_returns_no_stale_data() {
    let cluster = Cluster::start(3);
    let old = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    let mut suspended = cluster.conn(old);
    let answer = suspended.ask("PUB t --id m-1 before");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    cluster.signal(old, Signal::STOP);
    // The suspended node executes these commands only after it resumes. By then, another node is the leader.
    suspended.send("READ t --strong\nPUB t --id m-3 from the past\n");
    let new = wait_for("another leader", TIMEOUT, || cluster.leader_among(&others));
    let answer = cluster.conn(new).ask("PUB t --id m-2 meanwhile");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    cluster.signal(old, Signal::CONT);

    let mut read = vec![suspended.line()];
    while read.last().is_some_and(|line| line.starts_with("RECORD ")) {
        read.push(suspended.line());
    }
    let end = read.pop().expect("an answer");
    let knows = read.iter().any(|line| line.contains("\"id\":\"m-2\""));
    assert!(
        end.starts_with("ERR unavailable ") || knows,
        "the old leader answered with stale data: {read:?} {end}"
    );
    let answer = suspended.line();
    cluster.wait_for_leader();
    let ids: Vec<String> = parse_rows(&cluster.settled_history("t"))
        .into_iter()
        .map(|row| row.id)
        .collect();
    assert_eq!(ids[..2], ["m-1", "m-2"]);
    if answer.starts_with("OK ") {
        assert_eq!(ids[2..], ["m-3"], "acknowledged with `{answer}`");
    }
}

#[test]
fn a_node_without_a_majority_acknowledges_nothing_and_still_answers_local_reads() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let mut conn = cluster.conn(leader);
    let answer = conn.ask("PUB t --id m-1 hello");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    cluster.settled_history("t");
    for at in (0..3).filter(|at| *at != leader) {
        cluster.kill(at);
    }
    let answer = conn.ask("PUB t --id m-2 hello");
    assert!(
        answer == "ERR timeout_waiting_commit" || answer == "ERR not_leader",
        "{answer}"
    );
    assert_eq!(conn.history("t", 9).len(), 1);
    let answer = conn.ask("READ t --strong");
    assert!(answer.starts_with("ERR unavailable "), "{answer}");
    assert!(conn.ask("READ t --local").starts_with("RECORD "));
    conn.expect("OK read_end 1 1 local 2");
    let (status, _) = cluster.get(leader, "/healthz").expect("an answer");
    assert_eq!(status, 200, "a node without a majority is still healthy");
    wait_for("the node reports that it is not ready", TIMEOUT, || {
        cluster
            .get(leader, "/readyz")
            .filter(|(status, _)| *status == 503)
    });

    for at in (0..3).filter(|at| *at != leader) {
        cluster.start_node(at);
    }
    cluster.wait_for_leader();
    let mut conn = cluster.conn(leader);
    let answer = wait_for("the repeated publish succeeds", TIMEOUT, || {
        Some(conn.ask("PUB t --id m-2 hello")).filter(|answer| answer.starts_with("OK "))
    });
    assert!(answer.contains("m-2"), "{answer}");
    let ids: Vec<String> = parse_rows(&cluster.settled_history("t"))
        .into_iter()
        .map(|row| row.id)
        .collect();
    assert_eq!(ids, ["m-1", "m-2"]);
}

/// The leader must remain the leader, even if its followers do not answer for longer than its lease.
#[test]
fn messages_sent_while_no_majority_answers_are_published_when_it_answers_again() {
    const LINES: usize = 2000;
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let [stalled, other] = (0..3).filter(|at| *at != leader).collect::<Vec<_>>()[..] else {
        panic!("two followers")
    };
    cluster.settled_history("t");
    cluster.kill(other);
    let status = |key: &str| cluster.status(leader).expect("a status")[key].clone();
    let term = status("term");
    cluster.signal(stalled, Signal::STOP);
    // Publish a message that the suspended follower misses. That follower's log is then too short to win an election
    // later.
    let last = status("last_log_index").as_u64();
    let mut early = cluster.conn(leader);
    early.send("PUB t --id m-early before the lease ends\n");
    wait_for("the message is in the log of the leader", TIMEOUT, || {
        (status("last_log_index").as_u64() > last).then_some(())
    });
    wait_for("the lease ends", TIMEOUT, || {
        let answer = cluster.conn(leader).ask("READ t --strong");
        answer.starts_with("ERR unavailable ").then_some(())
    });
    let mut late = cluster.conn(leader);
    let lines: Vec<String> = (0..LINES)
        .map(|at| format!("PUB t --id m-{at} text {at}\n"))
        .collect();
    late.send(lines.concat());
    late.expect_silence(Duration::from_millis(200));
    cluster.signal(stalled, Signal::CONT);
    assert_eq!(
        id_in_answer(&early.line(), "published").as_deref(),
        Some("m-early")
    );
    for at in 0..LINES {
        assert_eq!(id_in_answer(&late.line(), "published"), Some(format!("m-{at}")));
    }
    assert_eq!(status("term"), term, "there was an election");
    let ids: Vec<String> = parse_rows(&cluster.settled_history("t"))
        .into_iter()
        .map(|row| row.id)
        .collect();
    let sent = std::iter::once("m-early".to_owned()).chain((0..LINES).map(|at| format!("m-{at}")));
    assert_eq!(ids, sent.collect::<Vec<_>>());
}

#[test]
fn a_new_subscription_on_a_lagging_node_delivers_no_old_records() {
    const RECORDS: usize = 3000;
    let cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let lagging = cluster.follower();
    cluster.conn(leader).ask("PUB t --id m-0 seen");
    cluster.settled_history("t");
    let mut subscribers: Vec<_> = (0..8).map(|_| cluster.conn(lagging)).collect();
    cluster.signal(lagging, Signal::STOP);
    let mut conn = cluster.conn(leader);
    for start in (1..RECORDS).step_by(100) {
        let lines: Vec<String> = (start..start + 100)
            .map(|at| format!("PUB t --id m-{at} missed\n"))
            .collect();
        conn.send(lines.concat());
        for _ in 0..100 {
            let answer = conn.line();
            assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
        }
    }
    // The suspended node executes these commands only after it resumes. By then, it lacks the newest records.
    for (at, conn) in subscribers.iter_mut().enumerate() {
        conn.send(if at % 2 == 0 { "SUB t\n" } else { "SUBSCRIBE t\n" });
    }
    cluster.signal(lagging, Signal::CONT);
    for conn in &mut subscribers {
        let answer = conn.line();
        assert!(answer.starts_with("OK subscribed t"), "{answer}");
    }
    let new = wait_for("a message is published", TIMEOUT, || {
        let answer = cluster.conn(leader).ask("PUB t --id new at last");
        answer.starts_with("OK ").then_some("new")
    });
    for conn in &mut subscribers {
        let line = conn.line();
        let id = match line.strip_prefix("RECORD ") {
            Some(json) => serde_json::from_str::<serde_json::Value>(json).expect("JSON")["id"].clone(),
            None => parse_rows(&[line])[0].id.clone().into(),
        };
        assert_eq!(id, new);
    }
}

#[test]
fn a_lagging_node_without_a_leader_learns_from_another_one_which_records_are_old() {
    const RECORDS: usize = 200;
    let mut cluster = Cluster::start_with_long_timeouts();
    let (leader, lagging) = (cluster.wait_for_leader(), cluster.follower());
    cluster.publish_until_acknowledged("t", "first");
    cluster.settled_history("t");
    let mut subscriber = cluster.conn(lagging);
    cluster.signal(lagging, Signal::STOP);
    // Publish more data than fits into the socket buffers of the connection to the suspended node.
    let (mut conn, command) = (cluster.conn(leader), format!("PUB t {}", "x".repeat(100_000)));
    for _ in 1..RECORDS {
        assert!(conn.ask(&command).starts_with("OK published"));
    }
    let current = 3 - leader - lagging;
    wait_for("the third node has all records", TIMEOUT, || {
        cluster.conn(current).can_read_strongly("t").then_some(())
    });
    subscriber.send("SUBSCRIBE t\n");
    cluster.kill(leader);
    cluster.signal(lagging, Signal::CONT);
    let answer = subscriber.line();
    let is_right =
        answer == format!("OK subscribed t {}", RECORDS + 1) || answer.starts_with("ERR unavailable");
    assert!(is_right, "{answer}");
}
