//! Tests subscriptions to topics and patterns whose records are replaced or deleted.

use super::*;

#[test]
fn a_replaced_record_is_not_delivered_even_if_its_line_is_cached() {
    let (cluster, mut conn) = start_with_keys("abc");
    let starts = ["t --start", "t --after 0", "> --start", "> --start --order 1"];
    let early = starts.map(|start| {
        let mut early = subscriber(&cluster, 0, start);
        expect_offsets(&mut early, &[1, 2, 3]);
        early
    });
    publish_keys(&mut conn, "t", "b");
    for (start, mut early) in starts.into_iter().zip(early) {
        expect_offsets(&mut early, &[4]);
        expect_offsets(&mut subscriber(&cluster, 0, start), &[1, 3, 4]);
    }
}

#[test]
fn a_subscription_outlives_a_deletion_but_ends_when_the_offsets_begin_at_1_again() {
    let (cluster, mut conn) = start_with_keys("a");
    let mut old = subscriber(&cluster, 0, "t --start");
    expect_offsets(&mut old, &[1]);
    ask_ok(&mut conn, "TOPIC t --delete");
    publish_keys(&mut conn, "t", "b");
    expect_offsets(&mut old, &[2]);
    ask_ok(&mut conn, "TOPIC t --delete");
    ask_ok(&mut conn, "TOPIC t --create --from-one");
    let end = old.line();
    assert!(end.ends_with("offset_out_of_range 1 0"), "{end}");
    publish_keys(&mut conn, "t", "xy");
    for start in ["t --start", "> --start"] {
        assert_eq!(parse_record(&subscriber(&cluster, 0, start).line())["key"], "x");
    }
}

#[test]
fn a_table_subscription_delivers_the_current_values_and_then_every_record() {
    let (cluster, mut conn) = start_with_keys("abac");
    ask_ok(&mut conn, "PUBLISH t 0 --key c --end-key\n");
    let subscribers = [("", 1, [2, 3]), (" --from 3", 3, [3, 5])].map(|(from, first, offsets)| {
        let mut subscriber = cluster.conn(0);
        subscriber.check_answer(
            &format!("SUBSCRIBE t --table{from}"),
            &format!("OK subscribed t {first} table 5"),
        );
        expect_offsets(&mut subscriber, &offsets);
        subscriber.expect("LIVE t");
        subscriber
    });
    ask_ok(&mut conn, "PUBLISH t 0 --key a --end-key\n");
    for mut subscriber in subscribers {
        expect_offsets(&mut subscriber, &[6]);
    }
    subscriber(&cluster, 0, "unknown --table").expect("LIVE unknown");
}

#[test]
fn a_pattern_with_too_many_topics_for_the_index_delivers_each_stored_record_in_order() {
    const TOPICS: usize = 17_000;
    let (cluster, mut conn) = start_with_keys("a");
    ask_all_ok(&mut conn, (0..TOPICS).map(|topic| format!("PUB many.{topic} v")));
    ask_ok(&mut conn, "TOPIC many.0 --delete");
    let mut all = subscriber(&cluster, 0, "many.* --start");
    assert!(all.line().starts_with("LAG many.* "));
    for (topic, line) in (1..).zip(lines(&mut all, TOPICS - 1)) {
        assert_eq!(parse_record(&line)["topic"], format!("many.{topic}"));
    }
}
