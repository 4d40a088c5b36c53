//! Tests a node without a majority: it must answer that it knows no leader, and must not redirect clients to the dead
//! leader.

use crate::support::{TIMEOUT, cluster::Cluster, rows::id_in_answer, wait_for};

fn wait_until_leaderless(cluster: &Cluster, at: usize) {
    wait_for("the node knows no leader", TIMEOUT, || {
        let status = cluster.status(at)?;
        (status["leader"].is_null() && cluster.conn(at).ask("PUB t hello") == "ERR not_leader").then_some(())
    });
}

#[test]
fn a_follower_forgets_a_leader_that_is_silent() {
    let mut cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "m-1");
    let history = cluster.settled_history("t");
    let leader = cluster.wait_for_leader();
    let survivor = cluster.follower();
    let other = (0..3).find(|at| *at != survivor && *at != leader).expect("three");
    // The follower must be killed before the leader. Otherwise, the two followers could elect a new leader.
    cluster.kill(other);
    cluster.kill(leader);
    wait_until_leaderless(&cluster, survivor);
    assert_eq!(
        cluster.conn(survivor).history("t", 9),
        history,
        "local reads still work"
    );

    // The node restarts alone. It has saved a vote for a node that is not running, and must not report that node as the
    // leader.
    cluster.kill(survivor);
    cluster.start_node(survivor);
    wait_for("the node answers", TIMEOUT, || cluster.status(survivor));
    wait_until_leaderless(&cluster, survivor);

    for at in (0..3).filter(|at| *at != survivor) {
        cluster.start_node(at);
    }
    cluster.wait_for_leader();
    assert_eq!(cluster.settled_history("t"), history);
}

#[test]
fn a_node_answers_reads_and_subscriptions_right_after_its_start() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let answer = cluster.conn(leader).ask("PUB t --id m-1 hello");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    let history = cluster.settled_history("t");
    let restarted = cluster.follower();
    cluster.kill(restarted);
    cluster.start_node(restarted);
    let mut conn = wait_for("the node listens", TIMEOUT, || {
        crate::support::conn::Conn::open(cluster.port(restarted)).ok()
    });
    conn.send("HISTORY t 9\nSUB t\n");
    conn.expect(&history[0]);
    conn.expect("OK history_end");
    conn.expect("OK subscribed t");
}
