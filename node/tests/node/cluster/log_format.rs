//! Tests switching a cluster to a newer log format, and the limits that a switch introduces.

mod pin;

use std::fs;

use serde_json::{Value, json};
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;

use crate::support::{TIMEOUT, cluster::Cluster, node_id, wait_for};

#[track_caller]
fn await_status(cluster: &Cluster, pointer: &str, expected: &Value) {
    for at in cluster.running() {
        wait_for(&format!("{pointer} is {expected}"), TIMEOUT, || {
            (cluster.status(at)?.pointer(pointer)? == expected).then_some(())
        });
    }
}

/// Asks the leader for the newest format. Returns the code and the text of its answer.
fn request_format_switch(cluster: &Cluster) -> (u16, String) {
    let body = json!({ "log_format": NEWEST_LOG_FORMAT }).to_string();
    wait_for("a leader answers", TIMEOUT, || {
        let answer = cluster.post(cluster.leader()?, "/switch-format", &body);
        answer.filter(|(code, _)| *code != 503)
    })
}

/// Returns the log lines of all running nodes.
fn logs(cluster: &Cluster) -> String {
    let read = |at| fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).expect("a log");
    cluster.running().into_iter().map(read).collect()
}

fn start_in_format(format: &str) -> Cluster {
    let mut cluster = Cluster::with_long_timeouts();
    for at in 0..3 {
        cluster.start_node_with(at, &["--first-log-format", format]);
    }
    cluster.wait_for_leader();
    cluster
}

/// Starts a cluster in log format 1, waits until each node has saved the versions of its peers in `peers.json`, and
/// kills all nodes.
fn killed_cluster() -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    for at in 0..3 {
        cluster.start_node_with(at, &["--first-log-format", "1"]);
    }
    cluster.wait_for_leader();
    cluster.await_answer(0, "PUB plain --id 1 x", "OK ");
    for at in 0..3 {
        wait_for("the node saves the versions of the others", TIMEOUT, || {
            let file = fs::read(cluster.node_folder(at).join("peers.json")).ok()?;
            let peers: Value = serde_json::from_slice(&file).expect("JSON");
            let status = cluster.status(at)?;
            let others = status["peers"].as_array()?.iter();
            (others
                .filter_map(|other| peers.get(other["raft_id"].as_str()?))
                .count()
                == 2)
                .then_some(())
        });
    }
    await_status(&cluster, "/record_count", &1.into());
    await_status(&cluster, "/log_format", &1.into());
    cluster.kill_all();
    cluster
}

#[test]
fn a_conversation_switches_the_format_while_a_known_member_is_down() {
    let mut cluster = killed_cluster();
    (1..3).for_each(|at| cluster.start_node(at));
    cluster.await_answer(cluster.follower(), "PUB dm:a:b x", "OK ");
    await_status(&cluster, "/log_format", &2.into());
    cluster.start_node(0);
    await_status(&cluster, "/log_format", &2.into());
}

#[test]
fn a_member_of_unknown_version_prevents_only_the_new_forms() {
    let mut cluster = killed_cluster();
    for at in 0..2 {
        fs::remove_file(cluster.node_folder(at).join("peers.json")).expect("a file");
        cluster.start_node(at);
    }
    for at in 0..2 {
        let refusal = "ERR unavailable this request needs log format 2, but the version of n3 is unknown";
        cluster.await_answer(at, "TOPIC t --create", refusal);
        cluster.await_answer(
            at,
            &format!("PUB dm:a:b from {}\nTOPIC t --create", node_id(at)),
            "OK ",
        );
    }
    await_status(&cluster, "/log_format", &1.into());
    cluster.start_node(2);
    cluster.await_answer(0, "TOPIC t --create", "OK topic_created t");
}

#[test]
fn a_new_cluster_begins_in_the_newest_format() {
    let cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "1");
    await_status(&cluster, "/log_format", &NEWEST_LOG_FORMAT.into());
    assert!(!logs(&cluster).contains("switched to log format 3"));
}

#[test]
fn the_requests_of_format_4_take_an_older_cluster_no_further() {
    let cluster = start_in_format("3");
    for request in ["QUEUE q", "PAUSE q workers", "CANCEL q workers --key k"] {
        cluster.await_answer(0, request, "OK ");
    }
    await_status(&cluster, "/log_format", &4.into());
    assert_eq!(request_format_switch(&cluster).0, 200);
    await_status(&cluster, "/log_format", &NEWEST_LOG_FORMAT.into());
}

#[test]
fn only_the_operator_takes_an_older_cluster_to_the_newest_format_and_each_switch_names_its_cause() {
    let mut cluster = start_in_format("1");
    let await_switch = |cluster: &Cluster, format: u32, cause: &str| {
        await_status(cluster, "/log_format", &format.into());
        let line = format!(
            "switched to log format {format}: older versions can no longer open this cluster's data; the cause is {cause}"
        );
        wait_for(&line, TIMEOUT, || logs(cluster).contains(&line).then_some(()));
    };
    let create = "TOPIC t --create --max-age 9000000 --max-bytes 9000 --max-records 9 --discard new --keep-per-key 2 --deny-delete yes --description d";
    cluster.await_answer(1, create, "OK topic_created t");
    await_switch(&cluster, 2, "a change of the topic t, through n2");

    let set = "GROUP t g --set --ack-timeout 900 --max-deliveries 7 --backoff 1,2 --order key --on-exhausted hold --keys a.*";
    cluster.await_answer(0, set, "OK group_set ");
    await_switch(&cluster, 3, "a request to the group g of the topic t, through n1");
    cluster.await_answer(2, &set.replace("t g", "t h"), "OK group_set ");
    await_status(&cluster, "/log_format", &3.into());

    let settings = |cluster: &Cluster, group: &str| {
        let line = format!("GROUP t {group} --set");
        cluster.await_answer(0, &line, "OK group_set ");
        cluster.conn(0).ask(&line).replace(&format!("\"{group}\""), "")
    };
    let before = settings(&cluster, "g");
    assert_eq!(request_format_switch(&cluster).0, 200);
    await_switch(&cluster, NEWEST_LOG_FORMAT, "an operator's `wiber switch-format`");
    cluster.await_answer(cluster.follower(), &set.replace("t g", "t i"), "OK group_set ");
    cluster.kill_all();
    cluster.start();
    assert_eq!(
        [settings(&cluster, "g"), settings(&cluster, "i")],
        [before.as_str(); 2]
    );
}

#[test]
fn a_large_purge_switches_to_format_3_and_is_answered_when_it_is_complete() {
    const KEYS: usize = 20_000;
    let cluster = start_in_format("2");
    let mut conn = cluster.conn(cluster.follower());
    for first in (0..KEYS).step_by(2_000) {
        for key in first..first + 2_000 {
            conn.send(format!("PUBLISH t 1 --key k{key}\nx\n"));
        }
        (0..2_000).for_each(|_| assert!(conn.line().starts_with("OK published ")));
    }
    await_status(&cluster, "/log_format", &2.into());
    let entries = || cluster.status(cluster.wait_for_leader()).expect("a status")["last_log_index"].as_u64();
    let before = entries().expect("a number");
    conn.check_answer("TOPIC t --purge --before 18001", "OK topic_purged t 18000");
    let end = conn.ask("READ t --from 1");
    assert_eq!(end, format!("ERR offset_out_of_range 18001 {KEYS}"));
    assert!(entries() >= Some(before + 5), "the purge took one entry");
    await_status(&cluster, "/log_format", &3.into());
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
fn the_limit_of_ended_jobs_waits_for_format_5_and_reaching_it_is_no_warning() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("limits: { max_ended_jobs: 1 }\n");
    cluster.set_variable(0, "WIBER_MAX_LOG_FORMAT", "4");
    cluster.start();
    cluster.await_answer(0, "QUEUE q", "OK ");
    cluster.stop(0);
    cluster.set_variable(0, "WIBER_MAX_LOG_FORMAT", "");
    cluster.start();
    await_status(&cluster, "/open_log_format", &NEWEST_LOG_FORMAT.into());
    assert_eq!(cluster.status(0).unwrap().get("ended_jobs"), None);
    cluster.switch_format();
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
