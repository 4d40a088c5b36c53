//! Tests `SUBSCRIBE` with a pattern: the node must deliver the records of all matching topics, in the order of the log.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    line::start_single_node,
    support::{TIMEOUT, cluster::Cluster, conn::Conn, rows::parse_record, wait_for},
};

/// Returns the topic, offset and Lamport time of a record.
fn position(record: &Value) -> (String, u64, u64) {
    let number = |key: &str| record[key].as_u64().expect("a number");
    let topic = record["topic"].as_str().expect("a topic").to_owned();
    (topic, number("offset"), number("logical_time"))
}

fn next_position(conn: &mut Conn) -> (String, u64, u64) {
    position(&parse_record(&conn.skip_while(|line| line.starts_with("LAG "))))
}

/// Subscribes to a pattern. Returns the Lamport time in the node's answer. The node delivers the records after that
/// time.
#[track_caller]
fn subscribe(conn: &mut Conn, pattern: &str, start: &str) -> u64 {
    let answer = conn.ask(&format!("SUBSCRIBE {pattern} {start}"));
    let after = answer.strip_prefix(&format!("OK subscribed {pattern} after "));
    after
        .and_then(|after| after.parse().ok())
        .unwrap_or_else(|| panic!("{answer}"))
}

/// Publishes one message to each of the `topics`, in this order.
fn publish(conn: &mut Conn, topics: &[String]) {
    for some in topics.chunks(500) {
        let lines: Vec<String> = some.iter().map(|topic| format!("PUB {topic} x\n")).collect();
        conn.send(lines.concat());
        for _ in some {
            let answer = conn.line();
            assert!(answer.starts_with("OK published "), "{answer}");
        }
    }
}

#[test]
fn a_pattern_delivers_matching_topics_in_log_order_including_new_topics() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    let topics = |round: usize| {
        let names = ["in.a", "in.b", "out.a", "in.a", "in", "in.a.b"].map(str::to_owned);
        let mut names = names.to_vec();
        names.push(format!("in.new-{round}"));
        names
    };
    publish(&mut publisher, &topics(0));
    assert_eq!(subscribe(&mut conn, "in.*", "--start"), 0);
    for round in 1..=3 {
        publish(&mut publisher, &topics(round));
    }
    let mut positions = Vec::new();
    for round in 0..=3 {
        for expected in ["in.a", "in.b", "in.a", &format!("in.new-{round}")] {
            let position = next_position(&mut conn);
            assert_eq!(position.0, expected, "round {round}");
            positions.push(position);
        }
    }
    assert!(
        positions.windows(2).all(|pair| pair[0].2 < pair[1].2),
        "{positions:?}"
    );
    let mut ends = BTreeMap::new();
    for (topic, offset, _) in &positions {
        let end = ends.entry(topic).or_insert(0);
        *end += 1;
        assert_eq!(offset, end, "{topic} has no gap");
    }
    // Simulate a client that reconnects: subscribe with the Lamport time of the last record received. The node must
    // deliver exactly the records after that record.
    for (at, (_, _, logical_time)) in positions.iter().enumerate() {
        let mut conn = cluster.conn(0);
        let start = format!("--after {logical_time}");
        assert_eq!(subscribe(&mut conn, "in.*", &start), *logical_time);
        for expected in &positions[at + 1..] {
            assert_eq!(next_position(&mut conn), *expected);
        }
    }
    // Without a start option, delivery starts with the next record that is published.
    let mut conn = cluster.conn(0);
    subscribe(&mut conn, ">", "");
    publish(&mut publisher, &["elsewhere".to_owned()]);
    assert_eq!(next_position(&mut conn).0, "elsewhere");
    conn.check_answer("UNSUB >", "OK unsubscribed >");
    publish(&mut publisher, &["elsewhere".to_owned()]);
    conn.check_answer("PING", "PONG");
    assert!(conn.ask("SUBSCRIBE in.* --from 1").starts_with("ERR usage: "));
}

#[test]
fn a_pattern_can_start_at_a_time() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    let mut member = cluster.conn(0);
    member.check_answer("SUBSCRIBE t.0 --group g --start", "OK subscribed t.0 group g");
    for at in 0..10 {
        publish(&mut publisher, &[format!("t.{}", at % 3), "other".to_owned()]);
        if at % 3 == 0 {
            // Each acknowledgement adds a log entry without a record. The search for the first record must skip these
            // entries.
            let offset = parse_record(&member.line())["offset"].to_string();
            for _ in 0..3 {
                member.check_answer(
                    &format!("ACK t.0 g {offset}"),
                    &format!("OK acked t.0 g {offset}"),
                );
            }
        }
    }
    subscribe(&mut conn, "t.*", "--start");
    let records: Vec<Value> = (0..10).map(|_| parse_record(&conn.line())).collect();
    for (at, wanted) in records.iter().enumerate() {
        let time = &wanted["corrected_ts"];
        let is_later = |earlier: &Value| earlier["corrected_ts"].as_f64() < time.as_f64();
        if records[..at].iter().all(is_later) {
            let mut conn = cluster.conn(0);
            subscribe(&mut conn, "t.*", &format!("--since {time}"));
            assert_eq!(next_position(&mut conn), position(wanted), "since {time}");
        }
    }
    let mut conn = cluster.conn(0);
    subscribe(&mut conn, "t.*", "--since 99999999999");
    publish(&mut publisher, &["t.new".to_owned()]);
    assert_eq!(next_position(&mut conn).0, "t.new");
}

/// The log is so long that the oldest part of its index is only on disk. The node must search that part, too.
#[test]
fn a_rare_topic_is_found_in_a_long_log_and_the_lag_is_reported() {
    const RARE_RECORDS: u64 = 40;
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    let text = "x".repeat(100_000);
    for round in 0..RARE_RECORDS {
        let lines: Vec<String> = (0..20)
            .map(|at| format!("PUB busy.{} {text}\n", at % 7))
            .collect();
        publisher.send(lines.concat());
        publisher.send(format!("PUB rare.{} x\n", round % 3));
        for _ in 0..=20 {
            let answer = publisher.line();
            assert!(answer.starts_with("OK published "), "{answer}");
        }
    }
    subscribe(&mut conn, "rare.*", "--start");
    let positions: Vec<_> = (0..RARE_RECORDS).map(|_| next_position(&mut conn)).collect();
    assert!(positions.windows(2).all(|pair| pair[0].2 < pair[1].2));
    let (_, _, middle) = positions[20];
    let mut again = cluster.conn(0);
    subscribe(&mut again, "rare.*", &format!("--after {middle}"));
    assert_eq!(next_position(&mut again), positions[21]);
    let many: Vec<String> = (0..6_000).map(|at| format!("many.{}", at % 50)).collect();
    publish(&mut publisher, &many);
    let mut behind = cluster.conn(0);
    subscribe(&mut behind, "many.*", "--start");
    behind.expect("LAG many.* 6000");
    for _ in 0..6_000 {
        assert!(next_position(&mut behind).0.starts_with("many."));
    }
}

#[test]
fn a_pattern_whose_next_records_were_deleted_ends_with_the_range_that_is_kept() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    publish(&mut publisher, &["t.first".to_owned()]);
    subscribe(&mut conn, "t.*", "--start");
    let text = "x".repeat(1_000_000);
    for at in 0..100 {
        publisher.ask(&format!("PUB t.{} {text}", at % 3));
    }
    let range = wait_for("retention deletes the oldest records", TIMEOUT, || {
        let mut asked = cluster.conn(0);
        let answer = asked.ask("SUBSCRIBE t.* --after 1");
        answer.strip_prefix("ERR offset_out_of_range ").map(str::to_owned)
    });
    let ended = conn.skip_while(|line| line.starts_with("RECORD ") || line.starts_with("LAG "));
    assert_eq!(ended, format!("ENDED t.* offset_out_of_range {range}"));
    conn.check_answer("UNSUB t.*", "ERR not_subscribed t.*");
    let (start, end) = range.split_once(' ').expect("two times");
    assert_eq!(
        subscribe(&mut conn, "t.*", &format!("--after {start}")).to_string(),
        start
    );
    let kept = next_position(&mut conn);
    assert_eq!(
        subscribe(&mut cluster.conn(0), "t.*", "--start").to_string(),
        start
    );
    let mut last = kept;
    while last.2.to_string() != end {
        let position = next_position(&mut conn);
        assert!(position.2 > last.2);
        last = position;
    }
    // No record of `u.*` was deleted, so a subscription can still start after the Lamport time 1.
    publish(&mut publisher, &["u.new".to_owned()]);
    subscribe(&mut conn, "u.*", "--after 1");
    assert_eq!(next_position(&mut conn).0, "u.new");
}
