//! Tests `FIND` and `HOLD`. The node implements these commands so that the client libraries for other languages can
//! stay small.

use std::time::{Duration, Instant};

use super::start_single_node;
use crate::support::{TIMEOUT, wait_for};

#[test]
fn a_message_is_found_by_its_id_also_after_a_delay_and_behind_many_others() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    for (id, delay) in [("due", 1), ("later", 600_000), ("gone", 600_000)] {
        conn.ask(&format!("PUBLISH t 1 --id {id} --delay {delay}\nx"));
    }
    conn.ask("CANCEL t gone");
    let due = r#"OK found {"is":"stored","offset":1}"#;
    wait_for("it is due", TIMEOUT, || {
        (conn.ask("FIND t due") == due).then_some(())
    });
    for _ in 0..90 {
        conn.send("PUB t x\n".repeat(100));
        assert!((0..100).all(|_| conn.line().starts_with("OK ")));
    }
    for (asked, found) in [
        ("t later", r#""delayed""#),
        ("t gone", r#""cancelled""#),
        ("t due", r#""earlier","offset":810"#),
        ("t due --before 810", r#""stored","offset":1"#),
        ("t other --before 810", r#""unknown""#),
        ("none due", r#""unknown""#),
    ] {
        assert_eq!(
            conn.ask(&format!("FIND {asked}")),
            format!(r#"OK found {{"is":{found}}}"#)
        );
    }
}

#[test]
fn a_silent_member_keeps_its_job_for_as_long_as_the_node_holds_it() {
    let cluster = start_single_node();
    let (conn, worker) = (&mut cluster.conn(0), &mut cluster.conn(0));
    cluster.await_answer(0, "QUEUE q --ack-timeout 1000", "OK queue");
    assert_eq!(worker.ask("HOLD q workers --for 3000"), "OK holding false");
    worker.ask("WORK q workers");
    assert_eq!(worker.ask("HOLD q workers --for 3000"), "OK holding true");
    let began = Instant::now();
    conn.ask("PUB q x");
    assert!(worker.line().starts_with("RECORD "));
    assert_eq!(worker.line(), "ENDED q timed_out");
    assert!(began.elapsed() > Duration::from_secs(3), "{:?}", began.elapsed());
}

fn parse_job(record: &str) -> serde_json::Value {
    serde_json::from_str(record.trim_start_matches("RECORD ")).expect("a record")
}

fn offset_and_attempt(record: &str) -> (u64, u64) {
    let number = |field| parse_job(record)[field].as_u64().expect("a number");
    (number("offset"), number("delivery"))
}

fn receipt(record: &str) -> String {
    parse_job(record)["receipt"]
        .as_str()
        .expect("a receipt")
        .to_owned()
}

#[test]
fn a_job_that_has_not_reached_its_worker_goes_to_another_one_and_the_running_job_stays() {
    let cluster = start_single_node();
    let [conn, frozen, other] = &mut [0; 3].map(|at| cluster.conn(at));
    cluster.await_answer(0, "QUEUE q --ack-timeout 5000", "OK queue");
    frozen.ask("WORK q workers");
    frozen.ask("HOLD q workers --for 3600000");
    conn.ask("PUB q runs");
    let running = frozen.line();
    assert_eq!(frozen.ask("TAKEN q workers"), "OK holding true");
    // Delay the job. When it is delivered, the worker's last command is then too old to prove that the worker is alive.
    conn.ask("PUBLISH q 1 --id unseen --delay 100\nx");
    assert_eq!(offset_and_attempt(&frozen.line()), (2, 1));

    other.ask("WORK q workers");
    assert_eq!(offset_and_attempt(&other.line()), (2, 1));

    // The frozen worker resumes, and must get new jobs in addition to the job that it still holds.
    other.ask("HOLD q workers --for 3600000");
    other.ask("DRAIN q workers");
    assert_eq!(frozen.ask("PING"), "PONG");
    conn.ask("PUB q later");
    assert_eq!(offset_and_attempt(&frozen.line()), (3, 1));
    let ack = format!("ACK q workers --receipt {}", receipt(&running));
    assert_eq!(conn.ask(&ack), "OK acked q workers 1");
}

/// A worker's answer to one job must not count as proof that the worker is still alive when it gets the next job.
#[test]
fn a_released_worker_that_freezes_after_a_job_does_not_hold_the_next_one() {
    let cluster = start_single_node();
    let [conn, frozen, other] = &mut [0; 3].map(|at| cluster.conn(at));
    cluster.await_answer(0, "QUEUE q --ack-timeout 3000", "OK queue");
    frozen.ask("WORK q workers");
    frozen.ask("HOLD q workers --for 3600000");
    // Delay each job by 400 ms, so that the pings are as far apart as those of the 0.2.0 client libraries.
    for id in 0..6 {
        conn.ask(&format!("PUBLISH q 1 --id {id} --delay 400\nx"));
        conn.ask(&format!("ACK q workers --receipt {}", receipt(&frozen.line())));
        assert_eq!(frozen.ask("PING"), "PONG");
    }
    conn.ask("PUBLISH q 1 --id unseen --delay 6000\nx");
    assert_eq!(offset_and_attempt(&frozen.line()), (7, 1));
    other.ask("WORK q workers");
    assert_eq!(offset_and_attempt(&other.line()), (7, 1));
}

#[test]
fn a_cancelled_job_and_its_neighbour_stay_held_until_their_answers() {
    let cluster = start_single_node();
    let [conn, worker] = &mut [0; 2].map(|at| cluster.conn(at));
    cluster.await_answer(0, "QUEUE q --ack-timeout 6000 --max-deliveries 1", "OK queue");
    worker.ask("WORK q workers --max-in-flight 2");
    worker.ask("HOLD q workers --for 3600000");
    for _ in 0..4 {
        conn.ask("PUB q x");
    }
    let (cancelled, neighbour) = (worker.line(), worker.line());
    assert!(conn.ask("CANCEL q workers --offsets 1").starts_with("OK "));
    assert!(conn.ask("PULL q workers").starts_with("RECORD "));
    assert_eq!(conn.line(), "OK pulled 1");
    wait_for("the later job has timed out", TIMEOUT, || {
        conn.ask("JOBS q workers --limit 0")
            .contains(r#""dead":1"#)
            .then_some(())
    });
    let nack = format!("NACK q workers --receipt {}", receipt(&cancelled));
    assert!(conn.ask(&nack).starts_with("ERR cancelled"));
    assert_eq!(offset_and_attempt(&worker.line()), (4, 1));
    let ack = format!("ACK q workers --receipt {}", receipt(&neighbour));
    assert_eq!(conn.ask(&ack), "OK acked q workers 2");
}

#[test]
fn a_held_job_survives_its_old_deadline_when_the_queue_gets_a_longer_one() {
    let cluster = start_single_node();
    let [conn, worker] = &mut [0; 2].map(|at| cluster.conn(at));
    cluster.await_answer(0, "QUEUE q --ack-timeout 6000 --max-deliveries 1", "OK queue");
    worker.ask("WORK q workers --max-in-flight 1");
    worker.ask("HOLD q workers --for 3600000");
    conn.ask("PUB q held");
    conn.ask("PUB q abandoned");
    assert!(conn.ask("PULL q workers").starts_with("RECORD "));
    assert_eq!(conn.line(), "OK pulled 1");
    conn.ask("QUEUE q --ack-timeout 600000");
    let counts = wait_for("the later job has timed out", TIMEOUT, || {
        Some(conn.ask("JOBS q workers --limit 0")).filter(|counts| !counts.contains(r#""dead":0"#))
    });
    assert!(counts.contains(r#""running":1"#), "{counts}");
}
