//! Tests `SUBSCRIBE` with a single topic: the start of a subscription, the `LAG` lines, and the end with `UNSUB`.

use std::time::Duration;

use crate::{
    line::start_single_node,
    support::{
        TIMEOUT,
        cluster::Cluster,
        conn::Conn,
        rows::{parse_record, parse_row},
        wait_for,
    },
};

/// How long a test waits to check that a connection receives nothing.
const SILENCE_DURATION: Duration = Duration::from_millis(300);

fn next_offset_received(conn: &mut Conn) -> u64 {
    parse_record(&conn.line())["offset"].as_u64().expect("an offset")
}

/// Publishes `count` records and waits until they are committed.
fn publish(conn: &mut Conn, topic: &str, count: usize, text: &str) {
    let lines: Vec<String> = (0..count).map(|_| format!("PUB {topic} {text}\n")).collect();
    for some in lines.chunks(500) {
        conn.send(some.concat());
        for _ in some {
            let answer = conn.line();
            assert!(answer.starts_with("OK published "), "{answer}");
        }
    }
}

#[test]
fn a_subscription_starts_at_the_requested_position() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    for at in 1..=4 {
        publisher.ask(&format!("PUB other text {at}"));
        publisher.ask(&format!("PUB t text {at}"));
    }
    let rows: Vec<_> = publisher
        .history("t", 4)
        .iter()
        .map(|line| parse_row(line))
        .collect();
    conn.check_answer("SUBSCRIBE t --start", "OK subscribed t 1");
    assert_eq!(
        [1, 2, 3, 4].map(|_| next_offset_received(&mut conn)),
        [1, 2, 3, 4]
    );
    for (at, row) in rows.iter().enumerate() {
        let offset = at as u64 + 1;
        let begins = |option: &str, offset: u64| {
            let mut conn = cluster.conn(0);
            conn.check_answer(
                &format!("SUBSCRIBE t {option}"),
                &format!("OK subscribed t {offset}"),
            );
            if offset <= 4 {
                assert_eq!(next_offset_received(&mut conn), offset, "{option}");
            }
        };
        let time = &row.corrected_ts;
        if rows[..at].iter().all(|earlier| earlier.corrected_ts < *time) {
            begins(&format!("--since {time}"), offset);
        }
        begins(&format!("--after {}", row.logical_time), offset + 1);
        begins(&format!("--after {}", row.logical_time - 1), offset);
    }
    let mut conn = cluster.conn(0);
    conn.check_answer("SUBSCRIBE none --start", "OK subscribed none 1");
    conn.check_answer("SUBSCRIBE t --after 0", "OK subscribed t 1");
    conn.send("SUBSCRIBE u --after 999999999999\n");
    let answer = conn.skip_while(|line| line.starts_with("RECORD "));
    assert!(answer.starts_with("ERR unavailable "), "{answer}");
}

#[test]
fn nothing_is_delivered_after_an_unsub() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    publish(&mut publisher, "t", 3_000, &"x".repeat(1_000));
    for round in 0..20 {
        conn.check_answer("SUBSCRIBE t --start", "OK subscribed t 1");
        conn.send("SUB t\n");
        let is_delivery = |line: &str| line.starts_with("RECORD ") || line.starts_with("LAG ");
        assert_eq!(conn.skip_while(is_delivery), "OK subscribed t", "{round}");
        // `UNSUB` arrives while the node is still delivering records.
        conn.send("UNSUB t\nPING\n");
        assert_eq!(conn.skip_while(is_delivery), "OK unsubscribed t");
        conn.expect("PONG");
    }
    publish(&mut publisher, "t", 10, "later");
    conn.expect_silence(SILENCE_DURATION);
    conn.check_answer("UNSUB t", "ERR not_subscribed t");
    conn.check_answer("SUB t", "OK subscribed t");
    publish(&mut publisher, "t", 1, "again");
    assert_eq!(parse_row(&conn.line()).text, "again");
}

#[test]
fn a_lagging_subscriber_is_told_its_lag() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    publish(&mut publisher, "t", 6_000, "text");
    conn.check_answer("SUBSCRIBE t --from 2", "OK subscribed t 2");
    conn.expect("LAG t 5999");
    for offset in 2..=6_000 {
        let line = conn.skip_while(|line| line.starts_with("LAG "));
        assert_eq!(parse_record(&line)["offset"], offset);
    }
    conn.check_answer("SUBSCRIBE t --from 1905", "OK subscribed t 1905");
    assert_eq!(
        next_offset_received(&mut conn),
        1905,
        "a lag of 4,096 records is not reported"
    );
}

#[test]
fn a_subscription_whose_next_records_were_deleted_ends_with_the_range_that_is_kept() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let mut publisher = cluster.conn(0);
    let (mut new, mut old) = (cluster.conn(0), cluster.conn(0));
    new.check_answer("SUBSCRIBE t --start", "OK subscribed t 1");
    old.check_answer("SUB t", "OK subscribed t");
    publish(&mut publisher, "t", 100, &"x".repeat(1_000_000));
    publisher.ask("PUB u --id last x");
    let start = wait_for("retention deletes the oldest records", TIMEOUT, || {
        let answer = cluster.conn(0).ask("READ t --from 1 --limit 1 --local");
        let range = answer.strip_prefix("ERR offset_out_of_range ")?;
        range.split_once(' ')?.0.parse::<u64>().ok()
    });
    let ended = new.skip_while(|line| line.starts_with("RECORD ") || line.starts_with("LAG "));
    assert_eq!(ended, format!("ENDED t offset_out_of_range {start} 100"));
    let ended = old.skip_while(|line| line.starts_with("MSG "));
    assert_eq!(ended, format!("ERR offset_out_of_range {start} 100"));
    for conn in [&mut new, &mut old] {
        conn.check_answer("UNSUB t", "ERR not_subscribed t");
        conn.check_answer("PING", "PONG");
    }
    // Retention has deleted some of the records after the Lamport time 1, so `--after 1` is refused.
    let answer = new.ask("SUBSCRIBE t --after 1");
    assert_eq!(answer, format!("ERR offset_out_of_range {start} 100"));
    new.check_answer("SUBSCRIBE t --start", &format!("OK subscribed t {start}"));
    assert_eq!(next_offset_received(&mut new), start);
}
