//! Tests the actions that streams take without a request: expiring messages, and publishing schedules, markers and
//! advisories. These must work across restarts, and when no client is connected to the leader.

use std::time::Duration;

use super::*;

#[test]
fn messages_age_while_the_cluster_is_down_but_the_records_of_topics_do_not() {
    const MAX_AGE: Duration = Duration::from_mins(10);
    let mut cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({ "max_age": MAX_AGE.as_nanos() }));
    let publish = format!("PUBLISH t 1 --ttl {}\nx", MAX_AGE.as_millis());
    assert!(cluster.conn(0).ask(&publish).starts_with("OK"));
    client.request("S", "", "old");
    cluster.kill_all();
    let downtime_ms = (2 * MAX_AGE).as_millis().to_string();
    (0..3).for_each(|at| cluster.start_node_with(at, &["--clock-skew-ms", &downtime_ms, "--allow-faults"]));
    let mut client = Client::connect_to(&cluster, cluster.wait_for_leader());
    assert_eq!(client.request("S", "", "new")["seq"], 2);
    client.await_state("S", [1, 2]);
    assert!(cluster.conn(0).ask("READ t").starts_with("RECORD"));
}

#[test]
fn a_leader_without_a_nats_port_publishes_schedules_markers_and_advisories() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let follower = cluster.follower();
    cluster.open_nats_ports();
    cluster.stop(follower);
    cluster.start_node(follower);
    cluster.await_answer(follower, "PING", "PONG");
    let [mut client, mut listener] = [follower; 2].map(|at| Client::connect_to(&cluster, at));
    let second = 1_000_000_000;
    client.add_stream("ALARMS", json!({ "subjects": ["$JS.EVENT.ADVISORY.>"] }));
    client.add_stream(
        "S",
        json!({ "subjects": ["s.*"], "allow_msg_schedules": true, "subject_delete_marker_ttl": second }),
    );
    client.request(
        "s.plan",
        "Nats-Schedule: @at 2020-01-01T00:00:00Z\nNats-Schedule-Target: s.due\nNats-Schedule-TTL: 1s\n",
        "x",
    );
    client.await_state("S", [0, 3]);

    listener.send_and_flush("SUB copy.> 1");
    client.add_stream("R", json!({ "republish": { "src": ">", "dest": "copy.>" } }));
    let copy = wait_for("a republished message", TIMEOUT, || {
        client.request("R", "", "x");
        Some(listener.send_and_flush("PONG")).filter(|lines| !lines.is_empty())
    });
    assert!(copy.contains(&"Nats-Stream: R".to_owned()), "{copy:?}");
    client.add_consumer(
        "R",
        "c",
        json!({ "ack_policy": "explicit", "max_deliver": 1, "ack_wait": second }),
    );
    listener.send_and_flush("PUB $JS.API.CONSUMER.MSG.NEXT.R.c copy.job 0\n");
    client.await_state("ALARMS", [1, 1]);
}
