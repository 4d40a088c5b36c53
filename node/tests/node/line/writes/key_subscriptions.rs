//! Tests subscriptions that are limited to a key or to a pattern of keys.

use std::fmt::Write as _;

use wiber_protocol::line::RecordDetails;

use super::{offset, publish};
use crate::{
    line::start_single_node,
    support::{cluster::Cluster, conn::Conn},
};

fn subscribed(cluster: &Cluster, options: &str) -> Conn {
    let mut conn = cluster.conn(0);
    let answer = conn.ask(&format!("SUBSCRIBE t {options}"));
    assert!(answer.starts_with("OK subscribed t "), "{options}: {answer}");
    conn
}

#[track_caller]
fn expect_offsets(conn: &mut Conn, offsets: &[u64]) {
    for offset in offsets {
        let line = conn.skip_while(|line| line.starts_with("LAG "));
        assert_eq!(RecordDetails::parse(&line).expect(&line).offset, *offset);
    }
}

fn publish_keys(conn: &mut Conn, keys: &[&str]) {
    for key in keys {
        publish(conn, &format!("PUBLISH t 0 --key {key}"));
    }
}

#[test]
fn stored_and_new_records_come_only_for_the_named_keys() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    let keys = ["a.1", "b.1", "a.%20", "a.>.x", "a.*"];
    publish_keys(conn, &keys);
    publish(conn, "PUBLISH t 0");
    let mut subscribers = [
        ("--start --key a.1", &[1, 7][..]),
        ("--key a.%20", &[9]),
        ("--start --key a.>.x", &[4, 10]),
        ("--start --key a.*", &[5, 11]),
        ("--from 2 --keys a.*", &[3, 5, 7, 9, 11]),
        ("--start --keys *.1 --order 1", &[1, 2, 7, 8]),
        ("--from 5 --keys >", &[5, 6, 7]),
    ]
    .map(|(options, offsets)| (subscribed(&cluster, options), offsets));
    publish_keys(conn, &keys);
    for (subscriber, offsets) in &mut subscribers {
        expect_offsets(subscriber, offsets);
    }
}

#[test]
fn a_delayed_record_and_a_batch_wake_the_subscriber_of_their_key() {
    let cluster = start_single_node();
    let (conn, subscriber) = (&mut cluster.conn(0), &mut subscribed(&cluster, "--key k"));
    conn.check_answer("PUBLISH t 0 --id d --key k --delay 1", "OK delayed d");
    expect_offsets(subscriber, &[1]);
    conn.check_answer(
        "BATCH 3\nPUBLISH u 0 --key k\nPUBLISH t 0 --key j\nPUBLISH t 0 --key k",
        "OK batch 3",
    );
    expect_offsets(subscriber, &[3]);
}

#[test]
fn a_table_by_key_begins_with_the_current_values() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    publish_keys(conn, &["a.1", "a.2", "b.1", "a.1", "a.3", "a.3 --end-key"]);
    let mut subscribers = [
        ("--keys a.>", &[2, 4][..]),
        ("--key a.1", &[4]),
        ("--from 5 --keys a.>", &[6]),
    ]
    .map(|(options, offsets)| (subscribed(&cluster, &format!("--table {options}")), offsets));
    for (subscriber, offsets) in &mut subscribers {
        expect_offsets(subscriber, offsets);
        subscriber.expect("LIVE t");
    }
    publish_keys(conn, &["b.1", "a.1"]);
    for (subscriber, _) in &mut subscribers {
        expect_offsets(subscriber, &[8]);
    }
}

#[test]
fn deleting_the_records_of_other_keys_does_not_end_a_waiting_subscription() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer("TOPIC t --create --max-records 2", "OK topic_created t");
    let subscriber = &mut subscribed(&cluster, "--key k");
    publish_keys(conn, &["k"]);
    expect_offsets(subscriber, &[1]);
    publish_keys(conn, &["a", "b", "c", "d", "k"]);
    expect_offsets(subscriber, &[6]);

    conn.check_answer("TOPIC t --delete", "OK topic_deleted t 2");
    conn.check_answer("TOPIC t --create --from-one", "OK topic_created t");
    publish_keys(conn, &["k"]);
    subscriber.expect("ENDED t offset_out_of_range 1 1");
}

#[test]
fn a_search_goes_on_behind_more_other_keys_than_one_step_visits() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    for thousand in 0..17 {
        let mut commands = String::new();
        for number in 0..1_000 {
            writeln!(commands, "PUBLISH t 0 --key {thousand}-{number}.no").unwrap();
        }
        conn.send(commands);
        assert_eq!(
            (0..1_000).map(|_| offset(&conn.line())).max(),
            Some((thousand + 1) * 1_000)
        );
    }
    publish_keys(conn, &["last.yes"]);
    for start in ["--start", "--table"] {
        expect_offsets(
            &mut subscribed(&cluster, &format!("{start} --keys *.yes")),
            &[17_001],
        );
    }
}

#[test]
fn keys_that_cannot_apply_are_refused_with_the_cause() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    for (command, cause) in [
        ("t.* --key k", "need a single topic"),
        ("t --keys k --group g", "the group's own setting"),
        ("t --keys a.>.b", "must be the last part"),
        ("t --key k --keys k", "[--key <key> | --keys <pattern>]"),
        ("t --key", "[--key <key> | --keys <pattern>]"),
    ] {
        let answer = conn.ask(&format!("SUBSCRIBE {command}"));
        assert!(
            answer.starts_with("ERR usage: ") && answer.contains(cause),
            "{command}: {answer}"
        );
    }
}
