//! Tests `TOPIC`, the bounds of topics and the limits of the cluster.

use super::{documents, field_values, offset, publish, texts};
use crate::{line::start_single_node, support::cluster::Cluster};

#[test]
fn bounds_drop_the_oldest_records_or_refuse_new_ones() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer("TOPIC t --set --max-records 3", "ERR no_topic t");
    for _ in 0..2 {
        conn.check_answer("TOPIC t --create --max-records 3", "OK topic_created t");
    }
    for text in ["aa", "bb", "cc", "dd"] {
        publish(conn, &format!("PUB t {text}"));
    }
    assert_eq!(texts(conn, "t"), ["bb", "cc", "dd"]);
    conn.check_answer("READ t --from 1", "ERR offset_out_of_range 2 4");
    conn.check_answer("TOPIC t --set --max-bytes 4", "OK topic_set t 1");
    conn.check_answer("PUB t large", "ERR topic_full t");
    conn.check_answer("TOPIC t --set --discard new", "OK topic_set t 0");
    conn.check_answer("PUB t --id e ee", "ERR topic_full t");
    conn.check_answer("TOPIC t --purge --before 4", "OK topic_purged t 1");
    assert_eq!(publish(conn, "PUB t --id e ee"), 5);
    assert_eq!(texts(conn, "t"), ["dd", "ee"]);
}

#[test]
fn the_largest_numbers_are_valid_bounds_and_times() {
    let cluster = start_single_node();
    let (conn, max) = (&mut cluster.conn(0), u64::MAX);
    let bounds = format!("--max-age {max} --max-bytes {max} --max-records {max} --keep-per-key {max}");
    conn.check_answer(&format!("TOPIC t --create {bounds}"), "OK topic_created t");
    conn.check_answer(&format!("PUBLISH t 0 --id d --delay {max}"), "OK delayed d");
    publish(conn, &format!("PUBLISH t 1 --key k --ttl {max}\na"));
    publish(conn, "PUB t b");
    publish(conn, "PUB t c");
    conn.check_answer("TOPIC t --purge --before 0", "OK topic_purged t 0");
    conn.check_answer(&format!("TOPIC t --purge --before {max}"), "OK topic_purged t 3");
    assert_eq!(publish(conn, "PUB t d"), 4);
    assert_eq!(texts(conn, "t"), ["d"]);
}

#[test]
fn a_repeated_delete_spares_the_successor_of_the_topic() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer("TOPIC t --delete", "OK topic_deleted t 0");
    publish(conn, "PUB t --id m old");
    conn.check_answer("PUBLISH t 0 --id later --delay 3600000", "OK delayed later");
    conn.check_answer("TOPIC t --delete --id d", "OK topic_deleted t 2");
    conn.check_answer("CANCEL t later", "ERR not_delayed later");
    assert_eq!(publish(conn, "PUB t --id m new"), 2);
    conn.check_answer("TOPIC t --delete --id d", "OK topic_deleted t 2");
    conn.check_answer("TOPIC t --purge --id d", "ERR id_conflict d");
    assert_eq!(texts(conn, "t"), ["new"]);
}

#[test]
fn a_follower_shows_a_connection_its_own_changes() {
    let cluster = Cluster::start_with_long_timeouts();
    let conn = &mut cluster.conn(cluster.follower());
    for _ in 0..10 {
        conn.check_answer("TOPIC t --create --from-one\nTOPICS", "OK topic_created t");
        assert_eq!(documents(conn)[0]["high_watermark"], 0);
        for expected in 1..=3 {
            assert_eq!(publish(conn, "PUBLISH t 0\nREAD t --last 1 --local"), expected);
            assert_eq!(documents(conn)[0]["offset"], expected);
        }
        conn.check_answer(
            "TOPIC t --set --max-records 1\nREAD t --local",
            "OK topic_set t 2",
        );
        assert_eq!(documents(conn).len(), 1);
        conn.check_answer("TOPIC t --purge\nHISTORY t 9", "OK topic_purged t 1");
        conn.expect("OK history_end");
        conn.check_answer("PUBLISH t 0 --id d --delay 3600000\nTOPICS", "OK delayed d");
        assert_eq!(documents(conn)[0]["delayed"], 1);
        conn.check_answer("TOPIC t --delete\nTOPICS", "OK topic_deleted t 1");
        conn.expect("OK topics_end 0");
    }
    conn.check_answer("TOPIC t --create --from-one\nSUBSCRIBE t", "OK topic_created t");
    conn.expect("OK subscribed t 1");
}

#[test]
fn each_limit_of_the_cluster_is_named_and_a_delete_makes_room() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("limits: { max_topics: 1, max_tracked_records: 2, max_delayed_records: 3 }");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let conn = &mut cluster.conn(0);
    for topic in ["a", "b"] {
        publish(conn, &format!("PUBLISH {topic} 0 --key k"));
        publish(conn, &format!("PUBLISH {topic} 0 --ttl 3600000"));
        conn.check_answer(&format!("PUBLISH {topic} 0 --key l"), "ERR too_many_tracked 2");
        let delayed = format!("PUBLISH {topic} 0 --delay 3600000");
        for _ in 0..3 {
            assert!(conn.ask(&delayed).starts_with("OK delayed "));
        }
        conn.check_answer(&delayed, "ERR too_many_delayed 3");
        conn.check_answer("TOPIC other --create", "ERR too_many_topics 1");
        conn.check_answer(
            &format!("TOPIC {topic} --delete"),
            &format!("OK topic_deleted {topic} 5"),
        );
    }
}

#[test]
fn a_listing_finds_its_page_among_thousands_of_other_names() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    // The node releases its lock after scanning 2,048 names. Put matching topics on both sides of that position, to
    // test that the scan resumes correctly.
    let rare = [0, 2_047, 2_048, 3_000, 4_499];
    for first in (0..4_500).step_by(500) {
        let line = |at| format!("PUB t.{at:04}.{} x\n", if rare.contains(&at) { "a" } else { "b" });
        conn.send((first..first + 500).map(line).collect::<Vec<_>>().concat());
        (0..500).for_each(|_| assert_eq!(offset(&conn.line()), 1));
    }
    conn.check_answer("TOPIC t.3000.a --delete", "OK topic_deleted t.3000.a 1");
    publish(conn, "PUB u x");
    let all = ["t.0000.a", "t.2047.a", "t.2048.a", "t.4499.a"];
    for (arguments, expected) in [
        ("*.*.a", &all[..]),
        ("t.*.a --after s", &all),
        ("t.*.a --after t.0000.a --limit 2", &all[1..3]),
        ("t.2047.a", &all[1..2]),
        ("t.2047.a --after t.2047.a", &[]),
        ("t", &[]),
        ("--after t.4499.a", &["u"]),
    ] {
        assert_eq!(
            field_values(conn, &format!("TOPICS {arguments}"), "topic"),
            expected,
            "{arguments}"
        );
    }
    assert_eq!(field_values(conn, "TOPICS", "topic").len(), 1_000);
}
