//! Tests the cluster's limits, and a purge that is too large for one entry.

use serde_json::{Value, json};
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;

use crate::support::{TIMEOUT, cluster::Cluster, wait_for};

#[track_caller]
fn await_status(cluster: &Cluster, pointer: &str, expected: &Value) {
    for at in cluster.running() {
        wait_for(&format!("{pointer} is {expected}"), TIMEOUT, || {
            (cluster.status(at)?.pointer(pointer)? == expected).then_some(())
        });
    }
}

#[test]
fn a_large_purge_is_answered_when_it_is_complete() {
    const KEYS: usize = 20_000;
    let cluster = Cluster::start_with_long_timeouts();
    let mut conn = cluster.conn(cluster.follower());
    for first in (0..KEYS).step_by(2_000) {
        for key in first..first + 2_000 {
            conn.send(format!("PUBLISH t 1 --key k{key}\nx\n"));
        }
        (0..2_000).for_each(|_| assert!(conn.line().starts_with("OK published ")));
    }
    let entries = || cluster.status(cluster.wait_for_leader()).expect("a status")["last_log_index"].as_u64();
    let before = entries().expect("a number");
    conn.check_answer("TOPIC t --purge --before 18001", "OK topic_purged t 18000");
    let end = conn.ask("READ t --from 1");
    assert_eq!(end, format!("ERR offset_out_of_range 18001 {KEYS}"));
    assert!(entries() >= Some(before + 5), "the purge took one entry");
}

#[test]
fn a_configured_limit_is_announced_enforced_and_can_be_raised() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("limits: { max_topics: 5, max_tracked_records: 6, max_delayed_records: 7 }\n");
    cluster.start();
    let publish = |cluster: &Cluster, number| cluster.await_answer(0, &format!("PUB t{number} x"), "OK ");
    let warning = "the cluster has 4 of at most 5 topics; delete some, or raise limits.max_topics";
    (1..=3).for_each(|number| publish(&cluster, number));
    assert!(
        !cluster
            .get(0, "/status")
            .expect("a status")
            .1
            .contains("max_topics")
    );
    publish(&cluster, 4);
    assert!(cluster.get(0, "/status").expect("a status").1.contains(warning));
    cluster.await_log_line(0, warning);
    publish(&cluster, 5);
    cluster.conn(0).check_answer("PUB t6 x", "ERR too_many_topics 5");
    let (_, metrics) = cluster.get(0, "/metrics").expect("metrics");
    for sample in [
        &format!("wiber_log_format {NEWEST_LOG_FORMAT}"),
        "wiber_limit_used{limit=\"topics\"} 5",
        "wiber_limit_max{limit=\"tracked_records\"} 6",
        "wiber_limit_max{limit=\"delayed_records\"} 7",
    ] {
        assert!(metrics.lines().any(|line| line == sample), "{sample}");
    }
    cluster.stop(0);
    cluster.configure_nodes(1);
    cluster.start();
    publish(&cluster, 6);
    await_status(
        &cluster,
        "/limits/topics",
        &json!({ "used": 6, "max": 2_000_000 }),
    );
}

#[test]
fn reaching_the_limit_of_ended_jobs_is_no_warning() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("limits: { max_ended_jobs: 1 }\n");
    cluster.start();
    cluster.await_answer(0, "QUEUE q", "OK ");
    await_status(&cluster, "/ended_jobs", &json!({"used": 0, "max": 1}));
    cluster.await_answer(0, "PUB q x", "OK ");
    cluster.await_answer(0, "SEARCH q --state waiting --cancel", "OK ");
    await_status(&cluster, "/ended_jobs/used", &1.into());
    assert!(
        !cluster.status(0).unwrap()["warnings"]
            .to_string()
            .contains("ended")
    );
    let (_, metrics) = cluster.get(0, "/metrics").unwrap();
    assert!(metrics.contains("\nwiber_ended_jobs_max 1\n") && !metrics.contains("limit=\"ended"));
}
