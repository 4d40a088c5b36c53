//! Tests `FIND` and `HOLD`, which keep the libraries for other languages small.

use std::time::{Duration, Instant};

use super::one;
use crate::support::{TIMEOUT, wait_for};

#[test]
fn a_message_is_found_by_its_id_also_after_a_delay_and_behind_many_others() {
    let cluster = one();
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
    let cluster = one();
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
