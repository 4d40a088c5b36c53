//! Tests `WIBER_MAX_LOG_FORMAT`, the environment variable that limits the log format of a node.

use serde_json::json;
use wiber_protocol::upkeep::NEWEST_LOG_FORMAT;

use super::{await_status, request_format_switch};
use crate::support::{TIMEOUT, cluster::Cluster, node_id, wait_for};

const PIN_VARIABLE: &str = "WIBER_MAX_LOG_FORMAT";

/// Starts three nodes, and pins the log format of the last to `pin`. Returns when one of the unpinned nodes is the
/// leader.
fn with_pinned_follower(pin: &str) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    cluster.set_variable(2, PIN_VARIABLE, pin);
    cluster.start();
    cluster.publish_until_acknowledged("t", "1");
    if cluster.wait_for_leader() == 2 {
        cluster.stop(2);
        cluster.wait_for_leader();
        cluster.start_node(2);
    }
    cluster
}

#[test]
fn a_pinned_follower_holds_back_the_founding_and_the_operator_also_while_it_is_down() {
    let mut cluster = with_pinned_follower("3");
    await_status(&cluster, "/log_format", &3.into());
    cluster.await_log_line(2, &format!("{PIN_VARIABLE} allows log formats up to 3"));
    let refusal = format!("{} runs with {PIN_VARIABLE}=3", node_id(2));
    let (code, text) = request_format_switch(&cluster);
    assert!(code == 409 && text.contains(&refusal), "{code} {text}");

    // The unpinned nodes must remember the follower's pin after a restart.
    cluster.kill_all();
    (0..2).for_each(|at| cluster.start_node(at));
    let (code, text) = request_format_switch(&cluster);
    assert!(code == 409 && text.contains(&refusal), "{code} {text}");

    cluster.set_variable(2, PIN_VARIABLE, "");
    cluster.start_node(2);
    wait_for("the switch succeeds", TIMEOUT, || {
        (request_format_switch(&cluster).0 == 200).then_some(())
    });
    await_status(&cluster, "/log_format", &json!(NEWEST_LOG_FORMAT));
}

#[test]
fn a_request_beyond_the_pin_is_refused_on_every_node() {
    let cluster = with_pinned_follower("2");
    for at in 0..3 {
        let refusal =
            format!("ERR needs_upgrade this request needs log format 3, but n3 runs with {PIN_VARIABLE}=2");
        cluster.await_answer(at, "GROUP t g --set --order key", &refusal);
        let conn = &mut cluster.conn(at);
        conn.check_answer("BATCH 1\nPUBLISH t 0 --delay 1", "OK batch 1");
        let answer = conn.line();
        assert!(
            answer.starts_with(&refusal.replace("format 3", "format 4")),
            "{answer}"
        );
    }
    cluster.await_answer(0, "TOPIC u --create", "OK topic_created u");
    await_status(&cluster, "/log_format", &2.into());
}

#[test]
fn a_node_does_not_start_with_a_wrong_pin_or_one_below_its_folder() {
    let mut cluster = Cluster::start(1);
    cluster.publish_until_acknowledged("t", "1");
    cluster.stop(0);
    let below = format!("the data folder has log format {NEWEST_LOG_FORMAT}, but {PIN_VARIABLE} is 3");
    let wrong = format!("{PIN_VARIABLE} must be the number of a log format, such as 3, not `json`");
    for (pin, reason) in [("3", below), ("json", wrong)] {
        cluster.set_variable(0, PIN_VARIABLE, pin);
        cluster.start_node(0);
        assert!(!cluster.wait_for_exit(0).success());
        let errors = std::fs::read_to_string(cluster.path("n1.stderr")).expect("a file");
        assert!(errors.contains(&reason), "{errors}");
    }
}
