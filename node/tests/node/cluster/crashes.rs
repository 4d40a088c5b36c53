//! Tests that crashing or stopping nodes never loses an acknowledged message, and never stores a message twice.

use rustix::process::Signal;

use crate::{
    cluster::{addresses, assert_complete},
    support::{
        TIMEOUT,
        cluster::Cluster,
        conn::Conn,
        node_id,
        publisher::Publishers,
        rows::{id_in_answer, parse_rows},
        wait_for,
    },
};

#[test]
fn a_killed_leader_is_replaced_and_catches_up_after_its_restart() {
    let mut cluster = Cluster::start(3);
    let publishers = Publishers::start(3, addresses(&cluster, 3), "t");
    wait_for("some messages", TIMEOUT, || {
        (publishers.acknowledged() >= 100).then_some(())
    });
    let old = cluster.wait_for_leader();
    cluster.kill(old);

    let new = cluster.wait_for_leader();
    assert_ne!(new, old);
    let answer = cluster.conn(new).ask("PUB other after the failover");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    let other = cluster
        .running()
        .into_iter()
        .find(|at| *at != new)
        .expect("a follower");
    let answer = cluster.conn(other).ask("PUB other through the follower");
    assert!(id_in_answer(&answer, "REDIRECTED").is_some(), "{answer}");

    let before = publishers.acknowledged();
    wait_for("more messages", TIMEOUT, || {
        (publishers.acknowledged() >= before + 100).then_some(())
    });
    cluster.start_node(old);
    let before = publishers.acknowledged();
    wait_for("more messages", TIMEOUT, || {
        (publishers.acknowledged() >= before + 100).then_some(())
    });
    let acknowledged = publishers.stop();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert_eq!(cluster.settled_history("other").len(), 2);
}

#[test]
fn acknowledged_messages_survive_a_crash_of_all_nodes() {
    let mut cluster = Cluster::start(3);
    let publishers = Publishers::start(8, addresses(&cluster, 3), "t");
    for run in 1..=2 {
        let before = publishers.acknowledged();
        wait_for("messages", TIMEOUT, || {
            (publishers.acknowledged() >= before + 300 * run).then_some(())
        });
        cluster.kill_all();
        for at in 0..3 {
            cluster.start_node(at);
        }
    }
    let before = publishers.acknowledged();
    wait_for("messages after the last restart", TIMEOUT, || {
        (publishers.acknowledged() >= before + 100).then_some(())
    });
    cluster.kill_all();
    let acknowledged = publishers.stop();
    for at in 0..3 {
        cluster.start_node(at);
    }
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}

#[test]
fn a_node_returns_all_acknowledged_messages_right_after_its_start() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    for at in 0..3 {
        let answer = cluster.conn(leader).ask(&format!("PUB t number {at}"));
        assert!(answer.starts_with("OK published "), "{answer}");
    }
    cluster.kill_all();
    for at in 0..3 {
        cluster.start_node(at);
    }
    // Each node must return the acknowledged messages even before there is a leader.
    for at in 0..3 {
        let port = cluster.port(at);
        let mut conn = wait_for("the node listens", TIMEOUT, || Conn::open(port).ok());
        assert_eq!(conn.history("t", 10).len(), 3, "n{}", at + 1);
    }
}

#[test]
fn five_nodes_continue_without_two() {
    let mut cluster = Cluster::start(5);
    let publishers = Publishers::start(5, addresses(&cluster, 5), "t");
    wait_for("messages", TIMEOUT, || {
        (publishers.acknowledged() >= 200).then_some(())
    });
    for _ in 0..2 {
        let leader = cluster.wait_for_leader();
        cluster.kill(leader);
        let before = publishers.acknowledged();
        wait_for("more messages", TIMEOUT, || {
            (publishers.acknowledged() >= before + 100).then_some(())
        });
    }
    for at in 0..5 {
        if !cluster.running().contains(&at) {
            cluster.start_node(at);
        }
    }
    let acknowledged = publishers.stop();
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}

#[test]
fn sigterm_hands_leadership_over_and_exits_0() {
    let mut cluster = Cluster::start(3);
    let old = cluster.wait_for_leader();
    let term = cluster.status(old).expect("a status")["term"]
        .as_u64()
        .expect("a term");
    let publishers = Publishers::start(3, addresses(&cluster, 3), "t");
    wait_for("messages", TIMEOUT, || {
        (publishers.acknowledged() >= 50).then_some(())
    });
    cluster.signal(old, Signal::TERM);
    let status = cluster.wait_for_exit(old);
    assert_eq!(status.code(), Some(0), "{status:?}");
    let new = cluster.wait_for_leader();
    let status = cluster.status(new).expect("a status");
    assert_eq!(
        status["term"].as_u64(),
        Some(term + 1),
        "the first candidate must win the election"
    );
    let before = publishers.acknowledged();
    wait_for("more messages", TIMEOUT, || {
        (publishers.acknowledged() >= before + 50).then_some(())
    });
    cluster.start_node(old);
    let acknowledged = publishers.stop();
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    for at in 0..3 {
        cluster.signal(at, Signal::TERM);
    }
    for at in 0..3 {
        assert_eq!(cluster.wait_for_exit(at).code(), Some(0));
    }
}

#[test]
fn leadership_is_not_handed_to_a_node_that_is_gone() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    cluster.settled_history("t");
    let mut others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    // Sort the followers by id, and kill the one with the greater id. A stopping leader must hand its leadership to the
    // live follower, and not simply to the follower with the greatest id.
    others.sort_by_key(|at| cluster.status(*at).expect("a status")["raft_id"].to_string());
    let [alive, gone] = others[..] else {
        panic!("two followers")
    };
    cluster.kill(gone);
    wait_for("the leader misses the follower", TIMEOUT, || {
        let status = cluster.status(leader)?;
        let peer = status["peers"]
            .as_array()?
            .iter()
            .find(|peer| peer["id"] == node_id(gone).as_str())?;
        // Wait until the leader counts the killed follower as unavailable. In a steady cluster, that happens 2 seconds
        // after the follower's last answer. `last_ack_ms` is missing if the follower was killed before its first
        // answer.
        let is_missed = peer["last_ack_ms"].as_u64().is_none_or(|ago_ms| ago_ms > 3_000);
        is_missed.then_some(())
    });
    cluster.signal(leader, Signal::TERM);
    assert_eq!(cluster.wait_for_exit(leader).code(), Some(0));
    let console = cluster.node_folder(leader).join("logs").join("console.log");
    let console = std::fs::read_to_string(console).expect("a console");
    let expected = format!("handing leadership over to {}", node_id(alive));
    assert!(
        console.contains(&expected),
        "the log does not contain `{expected}`:\n{console}"
    );
}

#[test]
fn messages_of_one_connection_stay_in_order_when_the_leader_crashes() {
    const LINES: usize = 4000;
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let follower = cluster.follower();
    let mut conn = cluster.conn(follower);
    let mut acknowledged = Vec::new();
    for start in (0..LINES).step_by(20) {
        let lines: Vec<String> = (start..start + 20)
            .map(|at| format!("PUB t --id m-{at} text {at}\n"))
            .collect();
        conn.send(lines.concat());
        if start == LINES / 2 {
            cluster.kill(leader);
        }
    }
    for at in 0..LINES {
        let answer = conn.line();
        if id_in_answer(&answer, "published")
            .or(id_in_answer(&answer, "REDIRECTED"))
            .is_some()
        {
            acknowledged.push(format!("m-{at}"));
        }
    }
    cluster.wait_for_leader();
    let rows = parse_rows(&cluster.settled_history("t"));
    assert_complete(&rows, &acknowledged);
    let sent: Vec<usize> = rows
        .iter()
        .map(|row| row.id[2..].parse().expect("a number"))
        .collect();
    assert!(
        sent.windows(2).all(|pair| pair[0] < pair[1]),
        "the stored messages are not in the order in which they were sent"
    );
}

/// A clean stop must log no error, because operators alert on errors in the log.
#[test]
fn a_new_cluster_and_clean_stops_of_its_leaders_log_no_error_and_the_first_leader_once() {
    let mut cluster = Cluster::start_with_long_timeouts();
    for _ in 0..3 {
        let leader = cluster.wait_for_leader();
        cluster.stop(leader);
        cluster.start_node(leader);
    }
    for at in 0..3 {
        let log = std::fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).expect("a log");
        assert!(!log.contains("ERROR"), "{log}");
        let first_run = log.split("starting node").nth(1).expect("a start");
        assert!(first_run.matches("follows n1 in term 1\n").count() <= 1, "{log}");
    }
}
