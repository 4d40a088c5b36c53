//! Tests consumer groups when another node becomes the leader of the cluster.

use std::io;

use rustix::process::Signal;

use super::*;
use crate::support::rows::parse_record;

#[test]
fn a_member_of_a_follower_keeps_its_records_and_gets_those_of_a_frozen_leader() {
    let cluster = Cluster::start_with_long_timeouts();
    let old = cluster.wait_for_leader();
    let mut lost = join_group(&cluster, old, "--ack-timeout 600000");
    let mut heir = join_group(&cluster, cluster.follower(), "");
    publish(&mut cluster.conn(old), 1..=2);
    assert_eq!(
        [next_delivery(&mut lost), next_delivery(&mut heir)],
        [(1, 1), (2, 1)]
    );
    cluster.signal(old, Signal::STOP);
    assert_eq!(next_delivery(&mut heir), (1, 2));
    cluster.signal(old, Signal::CONT);
    lost.expect("ENDED t not_leader");
    assert_eq!(
        ask_and_next_delivery(&mut heir, "NACK t g 2", "OK nacked t g 2"),
        (2, 2)
    );
}

/// Joins the consumer group at the current leader. If the leader changes in the meantime, tries again.
#[track_caller]
fn join_at_leader(cluster: &Cluster) -> Conn {
    wait_for("the leader accepts a member", TIMEOUT, || {
        let at = cluster.leader()?;
        let mut conn = cluster.conn(at);
        let answer = conn.try_ask("SUBSCRIBE t --group g").ok()?;
        (answer == "OK subscribed t group g").then_some(conn)
    })
}

#[test]
fn a_group_keeps_its_state_under_the_next_leader_and_after_a_crash_of_all_nodes() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let first = cluster.wait_for_leader();
    let mut conn = cluster.conn(cluster.follower());
    let mut a = join_group(&cluster, first, "--ack-timeout 60000");
    publish(&mut conn, 1..=4);
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((1, 1), (2, 1)));
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((3, 1), (4, 1)));
    ack(&mut conn, 1);
    ack(&mut conn, 3);
    cluster.kill(first);
    assert!(matches!(a.try_line(), Err(error) if error.kind() != io::ErrorKind::WouldBlock));
    let mut b = join_at_leader(&cluster);
    assert_eq!((next_delivery(&mut b), next_delivery(&mut b)), ((2, 2), (4, 2)));
    ack(&mut b, 2);

    cluster.kill_all();
    for at in 0..3 {
        cluster.start_node(at);
    }
    cluster.wait_for_leader();
    let mut c = join_at_leader(&cluster);
    assert_eq!(
        next_delivery(&mut c),
        (4, 3),
        "acknowledgements and delivery attempts must be kept"
    );
    ack(&mut c, 4);
    let group = listed_group(&mut c).expect("the group");
    assert_eq!(
        (
            &group["next_offset"],
            &group["ack_timeout_ms"],
            &group["redelivered"]
        ),
        (&5.into(), &60_000.into(), &3.into())
    );
}

/// Regression test: when the leader changed during a record's last delivery attempt, the new leader made the record a
/// dead letter at once. The member could no longer acknowledge it.
#[test]
fn a_record_in_its_last_attempt_can_be_acknowledged_under_the_next_leader() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let first = cluster.wait_for_leader();
    let mut conn = cluster.conn(cluster.follower());
    let mut a = join_group(&cluster, first, "--ack-timeout 60000 --max-deliveries 1");
    publish(&mut conn, 1..=1);
    assert_eq!(next_delivery(&mut a), (1, 1));
    cluster.kill(first);
    let mut b = join_at_leader(&cluster);
    publish(&mut cluster.conn(cluster.wait_for_leader()), 2..=2);
    // With the bug, record 1 became a dead letter at this moment.
    assert_eq!(next_delivery(&mut b), (2, 1));
    ack(&mut conn, 1);
    ack(&mut b, 2);
    await_next_offset(&mut conn, 3);
    assert_eq!(listed_group(&mut conn).expect("the group")["dead_letters"], 0);
}

#[test]
fn a_record_in_its_last_attempt_becomes_a_dead_letter_if_it_is_not_acknowledged() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let first = cluster.wait_for_leader();
    let mut conn = cluster.conn(cluster.follower());
    let mut a = join_group(&cluster, first, "--ack-timeout 2000 --max-deliveries 1");
    publish(&mut conn, 1..=1);
    assert_eq!(next_delivery(&mut a), (1, 1));
    cluster.kill(first);
    let _b = join_at_leader(&cluster);
    await_next_offset(&mut conn, 2);
    conn.send("READ dead.t.g --from 1\n");
    let record = parse_record(&conn.line());
    assert_eq!(
        (&record["text"], &record["headers"]["dead-reason"]),
        (&"1".into(), &"not_acknowledged".into())
    );
}

#[test]
fn a_leader_that_was_cut_off_dismisses_nobody_afterwards() {
    let mut cluster = Cluster::with_long_timeouts();
    (0..3).for_each(|at| cluster.start_node_with(at, &["--allow-faults"]));
    let old = cluster.wait_for_leader();
    let _lost = join_group(&cluster, old, "--ack-timeout 600000");
    let mut heir = join_group(&cluster, cluster.follower(), "");
    publish(&mut cluster.conn(old), 1..=2);
    assert_eq!(next_delivery(&mut heir), (2, 1));
    cluster.set_cut(old, 1);
    assert_eq!(next_delivery(&mut heir), (1, 2));
    cluster.set_cut(old, 0);
    // Wait until all decisions of the old leader are applied. To detect that, join the group at the old leader and
    // leave at once. Leaving is committed after those decisions, so once the member is gone, they are applied.
    drop(wait_for("a member at the old leader", TIMEOUT, || {
        let mut conn = cluster.conn(old);
        conn.try_ask("SUBSCRIBE t --group g")
            .ok()?
            .starts_with("OK")
            .then_some(conn)
    }));
    let mut conn = cluster.conn(cluster.wait_for_leader());
    wait_for("only one member is left", TIMEOUT, || {
        (listed_group(&mut conn)?["members"].as_u64()? < 2).then_some(())
    });
    assert_eq!(
        ask_and_next_delivery(&mut heir, "NACK t g 2", "OK nacked t g 2"),
        (2, 2)
    );
}
