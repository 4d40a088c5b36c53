//! Tests the switch that brings an old log to a format that is served, and the pin.

use std::fs;

use wiber_protocol::upkeep::{NEWEST_LOG_FORMAT, OLDEST_SERVED_FORMAT, PIN_VARIABLE};

use crate::{
    released::{format_2, format_7},
    support::{TIMEOUT, cluster::Cluster, wait_for},
};

/// Returns the format that the files of a node's log have. They get it before the switch is committed.
fn format_of_files(cluster: &Cluster, at: usize) -> Option<u8> {
    fs::read(cluster.node_folder(at).join("log/start"))
        .ok()?
        .get(4)
        .copied()
}

#[test]
fn a_new_cluster_begins_in_the_newest_format() {
    Cluster::start(3).await_log_format(NEWEST_LOG_FORMAT);
}

#[test]
fn an_old_log_is_not_served_before_its_switch_which_needs_only_a_majority() {
    let mut cluster = Cluster::unpack_released(format_2::ARCHIVE);
    cluster.start_node(0);
    let reason = format!("the log has format 2, and this node serves only format {OLDEST_SERVED_FORMAT}");
    for command in ["READ jobs --from 1 --local", "TOPICS", "FORMAT"] {
        cluster.await_answer(0, command, &format!("ERR unavailable {reason}"));
    }
    let (code, text) = cluster.get(0, "/readyz").expect("an answer");
    assert!(code == 503 && text.contains(&reason), "{code} {text}");

    cluster.start_node(1);
    cluster.await_log_format(OLDEST_SERVED_FORMAT);
    cluster.start_node(2);
    cluster.await_served();
    format_2::check_released_data(&cluster);
}

#[test]
fn a_kill_during_the_switch_loses_nothing() {
    let mut cluster = Cluster::unpack_released(format_7::ARCHIVE);
    (0..3).for_each(|at| cluster.start_node(at));
    // `wait_for` pauses between its tries for longer than the switch takes.
    let until = std::time::Instant::now() + TIMEOUT;
    while (0..3).all(|at| format_of_files(&cluster, at) == Some(7)) {
        assert!(
            std::time::Instant::now() < until,
            "no leader has begun the switch"
        );
        std::thread::yield_now();
    }
    cluster.kill_all();
    cluster.start();
    cluster.await_served();
    format_7::check_released_data(&cluster);
}

#[test]
fn a_wrong_pin_or_one_below_the_served_formats_refuses_the_start_and_changes_nothing() {
    let mut cluster = Cluster::unpack_released(format_7::ARCHIVE);
    let too_old = format!("{PIN_VARIABLE} is 7, but this version switches every cluster to log format 8");
    let wrong = format!("{PIN_VARIABLE} must be the number of a log format, such as 8, not `json`");
    for (pin, reason) in [("7", too_old), ("json", wrong)] {
        cluster.set_variable(0, PIN_VARIABLE, pin);
        cluster.start_node(0);
        assert!(!cluster.wait_for_exit(0).success());
        let errors = fs::read_to_string(cluster.path("n1.stderr")).expect("a file");
        assert!(errors.contains(&reason), "{errors}");
    }
    assert_eq!(format_of_files(&cluster, 0), Some(7));
    cluster.set_variable(0, PIN_VARIABLE, "8");
    cluster.start();
    wait_for("the switch is logged", TIMEOUT, || {
        let log = |at| fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).ok();
        (0..3)
            .filter_map(log)
            .find(|log| log.contains("switched from log format 7 to 8"))
    });
}
