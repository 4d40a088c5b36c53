//! Tests `SUBSCRIBE --order`: the node sorts records by publish time. It delays each record for a limited time, so that
//! older records can overtake it.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{
    line::start_single_node,
    support::{TIMEOUT, cluster::Cluster, conn::Conn, node_id, rows::parse_record, wait_for},
};

#[test]
fn a_record_is_held_back_for_the_requested_time() {
    const HOLD_BACK_TIME: Duration = Duration::from_millis(400);
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    conn.check_answer("SUBSCRIBE t --order 400", "OK subscribed t 1");
    let before = Instant::now();
    publisher.ask("PUB t --id m-1 x");
    publisher.ask("PUB t --id m-2 x");
    conn.check_answer("PING", "PONG");
    let ids = [parse_record(&conn.line()), parse_record(&conn.line())].map(|record| record["id"].clone());
    assert_eq!(ids, ["m-1", "m-2"]);
    assert!(before.elapsed() >= HOLD_BACK_TIME, "{:?}", before.elapsed());
    conn.check_answer("UNSUB t", "OK unsubscribed t");
    assert!(conn.ask("SUBSCRIBE t --order 0").starts_with("ERR usage: "));
}

/// Returns the newest record of a topic.
#[track_caller]
fn newest(conn: &mut Conn, topic: &str) -> Value {
    conn.send(format!("READ {topic} --last 1\n"));
    let newest = parse_record(&conn.line());
    assert!(conn.line().starts_with("OK read_end "));
    newest
}

/// Publishes messages with the ids `<id>-1`, `<id>-2` … until `accept` returns true for the newest record of the topic.
#[track_caller]
fn publish_until(conn: &mut Conn, topic: &str, id: &str, accept: impl Fn(&Value) -> bool) {
    let mut attempt = 0;
    wait_for("the node publishes a matching record", TIMEOUT, || {
        attempt += 1;
        let answer = conn.ask(&format!("PUB {topic} --id {id}-{attempt} x"));
        assert!(answer.starts_with("OK published "), "{answer}");
        accept(&newest(conn, topic)).then_some(())
    });
}

/// The node holds a record back for up to 60 seconds. But as soon as a record with a timestamp 60 seconds later
/// arrives, the node must deliver the held record.
#[test]
fn a_much_newer_record_releases_the_older_ones() {
    const HOLD_S: f64 = 60.0;
    let mut cluster = Cluster::with_nodes(1);
    cluster.start_node_with(0, &["--allow-faults"]);
    cluster.wait_for_leader();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    conn.check_answer("SUBSCRIBE t --order 60000", "OK subscribed t 1");
    publisher.ask("PUB t --id m-1 x");
    publisher.ask("PUB t --id m-2 x");
    conn.check_answer("PING", "PONG");
    let last_s = timestamp_seconds(&newest(&mut publisher, "t"));
    // The test sets the node's clock three minutes ahead, so the next records get much later timestamps.
    let fault = json!({"skew_ms": 3.0 * HOLD_S * 1_000.0}).to_string();
    let (code, body) = cluster.post(0, "/faults/clock", &fault).expect("an answer");
    assert_eq!(code, 200, "{body}");
    publish_until(&mut publisher, "t", "newer", |record| {
        timestamp_seconds(record) >= last_s + HOLD_S
    });
    let records = [parse_record(&conn.line()), parse_record(&conn.line())];
    assert_eq!(
        records.each_ref().map(|record| record["id"].clone()),
        ["m-1", "m-2"]
    );
    assert!(records.iter().all(|record| record.get("late").is_none()));
}

fn timestamp_seconds(record: &Value) -> f64 {
    record["corrected_ts"].as_f64().expect("a time")
}

/// The test restarts a node with a clock that is one minute behind. The node uses this clock until it knows cluster
/// time, so its first record is late.
#[test]
fn a_late_record_is_delivered_and_marked() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    let behind = cluster.follower();
    let mut publisher = cluster.conn(leader);
    let (mut of_topic, mut of_pattern) = (cluster.conn(leader), cluster.conn(leader));
    of_topic.check_answer("SUBSCRIBE t.a --order 1", "OK subscribed t.a 1");
    let answer = of_pattern.ask("SUBSCRIBE t.* --order 1");
    assert!(answer.starts_with("OK subscribed t.* after "), "{answer}");
    publisher.ask("PUB t.a --id in-time x");
    for conn in [&mut of_topic, &mut of_pattern] {
        let record = parse_record(&conn.line());
        assert_eq!((&record["id"], record.get("late")), (&"in-time".into(), None));
    }
    // Publish through the restarted node before it has synchronised its clock, so that the record is late. If the node
    // synchronises first, restart it and try again.
    let mut sent = 0;
    let late = wait_for("a record from before the synchronisation", TIMEOUT, || {
        cluster.kill(behind);
        cluster.start_node_with(behind, &["--clock-skew-ms", "-60000", "--allow-faults"]);
        wait_for("the node takes a message", TIMEOUT, || {
            let mut conn = Conn::open(cluster.port(behind)).ok()?;
            let answer = conn.try_ask(&format!("PUB t.a --id late-{sent} x")).ok()?;
            answer.starts_with("OK ").then_some(())
        });
        sent += 1;
        let newest = newest(&mut publisher, "t.a");
        assert_eq!(newest["node"], node_id(behind));
        newest.get("bound").is_none().then_some(newest)
    });
    for conn in [&mut of_topic, &mut of_pattern] {
        for at in 0..sent {
            let shown = parse_record(&conn.line());
            assert_eq!(shown["id"], format!("late-{at}"));
            if shown["id"] == late["id"] {
                assert_eq!(shown["late"], true, "{shown}");
            }
        }
    }
    // After the late record, delivery must continue as before: the next record is not late.
    publisher.ask("PUB t.a --id last x");
    for conn in [&mut of_topic, &mut of_pattern] {
        let record = parse_record(&conn.line());
        assert_eq!((&record["id"], record.get("late")), (&"last".into(), None));
    }
}

/// Three nodes publish at the same time, so the order in the log differs from the order of the timestamps.
#[test]
fn all_records_of_several_nodes_are_delivered_by_time_of_origin() {
    const ROUNDS: usize = 150;
    let cluster = Cluster::start_with_long_timeouts();
    let mut conn = cluster.conn(0);
    let answer = conn.ask("SUBSCRIBE t.* --order 1000");
    assert!(answer.starts_with("OK subscribed t.* after "), "{answer}");
    let mut publishers: Vec<_> = (0..3).map(|at| cluster.conn(at)).collect();
    for round in 0..ROUNDS {
        for (at, publisher) in publishers.iter_mut().enumerate() {
            publisher.send(format!("PUB t.{at} --id m-{round}-{at} x\n"));
        }
        for publisher in &mut publishers {
            let answer = publisher.line();
            assert!(answer.starts_with("OK "), "{answer}");
        }
    }
    let mut last = None;
    let mut ids = std::collections::BTreeSet::new();
    for _ in 0..3 * ROUNDS {
        let record = parse_record(&conn.line());
        let key = (
            record["corrected_ts"].to_string(),
            record["logical_time"].as_u64(),
            record["node"].to_string(),
        );
        assert!(ids.insert(record["id"].to_string()), "delivered twice: {record}");
        if record.get("late").is_none() {
            assert!(last.as_ref() < Some(&key), "{last:?} before {key:?}");
            last = Some(key);
        } else {
            assert!(
                last.as_ref() > Some(&key),
                "{key:?} is marked as late, but follows {last:?}"
            );
        }
    }
    conn.check_answer("UNSUB t.*", "OK unsubscribed t.*");
}
