//! Tests expiry and later delivery across crashes.

use super::{field_values, publish, texts};
use crate::support::{TIMEOUT, cluster::Cluster, wait_for};

/// Connects to a follower and sets timers of two seconds and of one hour. Then runs `crash`, and checks that the timers
/// still work.
fn check_timers_survive(crash: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start_with_long_timeouts();
    let conn = &mut cluster.conn(cluster.follower());
    conn.check_answer("TOPIC aging --create --max-age 2000", "OK topic_created aging");
    publish(conn, "PUBLISH expiring 4 --ttl 3600000\nlong");
    let due = field_values(conn, "READ expiring", "corrected_ts")[0]
        .as_f64()
        .expect("a time")
        + 2.0;
    publish(conn, "PUBLISH expiring 5 --ttl 2000\nshort");
    publish(conn, "PUBLISH aging 0");
    conn.check_answer(
        "PUBLISH later 0 --id gone --delay 2000\nCANCEL later gone --id c",
        "OK delayed gone",
    );
    conn.expect("OK cancelled gone");
    let delayed = "PUBLISH later 0 --id soon --delay 2000 --key k --header h=v";
    conn.check_answer(delayed, "OK delayed soon");
    conn.check_answer(&format!("PUBLISH timed 0 --id at --at {due:.6}"), "OK delayed at");
    conn.check_answer("PUBLISH later 0 --id far --delay 3600000", "OK delayed far");

    crash(&mut cluster);
    for (topic, records) in [("later", 1), ("timed", 1), ("expiring", 1), ("aging", 0)] {
        wait_for(&format!("{topic} has {records} records"), TIMEOUT, || {
            (cluster.settled_history(topic).len() == records).then_some(())
        });
    }
    let conn = &mut cluster.conn(cluster.wait_for_leader());
    conn.check_answer(delayed, "OK delayed soon");
    assert_eq!(field_values(conn, "TOPICS later", "delayed"), [1]);
    assert_eq!(field_values(conn, "READ later", "id"), ["soon"]);
    assert_eq!(field_values(conn, "READ later --key k", "headers")[0]["h"], "v");
    assert_eq!(texts(conn, "expiring"), ["long"]);
    for read in ["READ later", "READ timed"] {
        let delivered = field_values(conn, read, "corrected_ts")[0]
            .as_f64()
            .expect("a time");
        // Allow 0.25 s for the error of cluster time on a busy machine.
        assert!(delivered > due - 0.25, "{read}: {delivered} is before {due}");
    }
    conn.check_answer("CANCEL later gone --id c", "OK cancelled gone");
    conn.check_answer("PUBLISH later 0 --id gone --delay 2000", "ERR id_conflict gone");
    let in_milliseconds = conn.ask("PUBLISH later 0 --at 1798177000000");
    assert!(in_milliseconds.contains("not milliseconds"), "{in_milliseconds}");
    conn.check_answer("CANCEL later soon", "ERR not_delayed soon");
    conn.check_answer("CANCEL later far", "OK cancelled far");
}

#[test]
fn timers_survive_a_crash_of_the_leader() {
    check_timers_survive(|cluster| {
        let leader = cluster.wait_for_leader();
        cluster.kill(leader);
    });
}

#[test]
fn timers_survive_a_crash_of_all_nodes() {
    check_timers_survive(|cluster| {
        cluster.kill_all();
        (0..3).for_each(|at| cluster.start_node(at));
    });
}

/// Regression test: a restart of the node must not reset a job's retry delay. So the node must write the passing time
/// to the log, even while the group has no members.
#[test]
fn the_log_keeps_the_time_while_a_job_waits_for_its_next_attempt() {
    let mut cluster = crate::line::start_single_node();
    let conn = &mut cluster.conn(0);
    conn.ask("GROUP t g --set --start");
    publish(conn, "PUBLISH t 0");
    let job: serde_json::Value =
        serde_json::from_str(&conn.ask("PULL t g")["RECORD ".len()..]).expect("a job");
    conn.line();
    conn.check_answer(
        &format!(
            "NACK t g --receipt {} --delay 3000",
            job["receipt"].as_str().expect("a receipt")
        ),
        "OK nacked t g 1",
    );
    let applied = |cluster: &Cluster| cluster.status(0)?["applied_index"].as_u64();
    let nacked = applied(&cluster).expect("a status");
    wait_for("three seconds are in the log", TIMEOUT, || {
        (applied(&cluster)? >= nacked + 3).then_some(())
    });
    cluster.kill(0);
    cluster.start();
    assert!(cluster.conn(0).ask("PULL t g --wait 2500").starts_with("RECORD"));
}
