//! Tests a cluster of three nodes after two of its data folders were restored from an old backup. The start order
//! decides the outcome: either the restored nodes catch up, or the intact node stops serving. No committed message is
//! overwritten.

use std::{fs, path::Path};

use crate::support::{
    TIMEOUT,
    cluster::Cluster,
    conn::Conn,
    rows::{Row, parse_rows},
    wait_for,
};

const INTACT_NODE: usize = 0;
const RESTORED_NODES: [usize; 2] = [1, 2];

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("a copy");
        }
    }
}

fn publish(cluster: &Cluster, at: usize, ids: std::ops::Range<usize>) {
    let mut conn = cluster.conn(at);
    for id in ids {
        let answer = conn.ask(&format!("PUB t --id m-{id} message"));
        assert!(answer.starts_with("OK "), "{answer}");
    }
}

/// Returns a stopped cluster with the messages 0 to 59. Two nodes were restored from a backup that ends at message 19.
fn partly_restored_cluster() -> Cluster {
    let mut cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    publish(&cluster, leader, 0..20);
    cluster.settled_history("t");
    cluster.kill_all();
    let backup = |at: usize| cluster.path(&format!("backup-{at}"));
    for at in RESTORED_NODES {
        copy_folder(&cluster.node_folder(at), &backup(at));
    }
    let backups = RESTORED_NODES.map(|at| (at, backup(at)));
    for at in 0..3 {
        cluster.start_node(at);
    }
    let leader = cluster.wait_for_leader();
    publish(&cluster, leader, 20..60);
    cluster.settled_history("t");
    // Stop this node cleanly, because a killed node may not know that its last entry was committed.
    cluster.stop(INTACT_NODE);
    cluster.kill_all();
    for (at, backup) in backups {
        fs::remove_dir_all(cluster.node_folder(at)).expect("a folder");
        copy_folder(&backup, &cluster.node_folder(at));
    }
    cluster
}

fn ids(rows: &[Row]) -> Vec<&str> {
    rows.iter().map(|row| row.id.as_str()).collect()
}

/// Regression: a node that was still catching up found no record after the requested start time. It then delivered the
/// topic from its first record.
#[test]
fn a_subscription_from_a_time_gets_no_older_records_from_a_node_that_is_behind() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let (leader, behind) = (cluster.wait_for_leader(), cluster.follower());
    cluster.settled_history("t");
    cluster.kill(behind);
    let (mut conn, text) = (cluster.conn(leader), "x".repeat(500_000));
    for _ in 0..40 {
        let answer = conn.ask(&format!("PUB t {text}"));
        assert!(answer.starts_with("OK "), "{answer}");
    }
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock after 1970");
    cluster.start_node(behind);
    let answer = wait_for("the node takes the subscription", TIMEOUT, || {
        cluster.status(behind)?;
        let answer = cluster
            .conn(behind)
            .ask(&format!("SUBSCRIBE t --since {}", now.as_secs() + 1));
        (!answer.starts_with("ERR unavailable")).then_some(answer)
    });
    assert!(
        answer.starts_with("OK subscribed") && answer.ends_with(" 41"),
        "{answer}"
    );
}

#[test]
fn restored_nodes_catch_up_from_the_intact_node() {
    let mut cluster = partly_restored_cluster();
    for at in [INTACT_NODE, RESTORED_NODES[0], RESTORED_NODES[1]] {
        cluster.start_node(at);
    }
    let leader = cluster.wait_for_leader();
    publish(&cluster, leader, 60..70);
    let all = parse_rows(&cluster.settled_history("t"));
    let expected: Vec<String> = (0..70).map(|id| format!("m-{id}")).collect();
    assert_eq!(ids(&all), expected);
}

#[test]
fn a_node_that_contradicts_a_majority_stops_serving_and_keeps_its_messages() {
    let mut cluster = partly_restored_cluster();
    for at in RESTORED_NODES {
        cluster.start_node(at);
    }
    let leader = cluster.wait_for_leader();
    publish(&cluster, leader, 100..110);
    cluster.start_node(INTACT_NODE);
    let reason = wait_for("the intact node is out of service", TIMEOUT, || {
        let status = cluster.status(INTACT_NODE)?;
        let reason = status["out_of_service"].as_str()?;
        // Wait until the reason lists offsets. At first, the node is still counting its messages.
        reason.contains("offsets").then(|| reason.to_owned())
    });
    for words in [
        "n2 and n3",
        "40 messages",
        "t 21 to 60",
        "--force-new-cluster",
        "--rebuild",
    ] {
        assert!(reason.contains(words), "`{words}` is missing: {reason}");
    }
    let (code, text) = cluster.get(INTACT_NODE, "/readyz").expect("an answer");
    assert_eq!(code, 503, "{text}");
    let mut conn = cluster.conn(INTACT_NODE);
    for command in [
        "PUB t x",
        "HISTORY t 10",
        "READ t --last 1",
        "READ t --last 1 --local",
        "SUBSCRIBE t",
    ] {
        let answer = conn.ask(command);
        assert!(answer.starts_with("ERR unavailable "), "to `{command}`: {answer}");
    }
    // The two restored nodes are a majority, so they keep accepting messages. Their history differs from the intact
    // node's.
    publish(&cluster, leader, 110..120);
    let history = cluster.conn(leader).history("t", 1_000);
    assert_eq!(history.len(), 40);

    // The intact node must still have all its messages. Restart it alone to read them, so that no other node can
    // overwrite them.
    cluster.kill_all();
    cluster.start_node(INTACT_NODE);
    let kept = wait_for("the intact node answers", TIMEOUT, || {
        let mut conn = Conn::open(cluster.port(INTACT_NODE)).ok()?;
        (conn.try_ask("PING").ok()? == "PONG").then(|| conn.history("t", 1_000))
    });
    assert_eq!(kept.len(), 60);
    for at in RESTORED_NODES {
        cluster.start_node(at);
    }
    wait_for("the intact node is out of service again", TIMEOUT, || {
        cluster.status(INTACT_NODE)?["out_of_service"]
            .as_str()
            .map(|_| ())
    });

    // Recover by giving up the messages that only the intact node has.
    cluster.kill(INTACT_NODE);
    cluster.start_node_with(INTACT_NODE, &["--rebuild"]);
    wait_for("the rebuilt node is a member", TIMEOUT, || {
        let status = cluster.status(INTACT_NODE)?;
        (status["role"] == "follower" && status["out_of_service"].is_null()).then_some(())
    });
    assert_eq!(cluster.settled_history("t").len(), 40);
}
