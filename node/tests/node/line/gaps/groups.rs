//! Tests consumer groups on topics whose records are replaced or deleted.

use super::*;

#[test]
fn a_group_passes_a_gap_that_is_longer_than_its_window() {
    let (cluster, mut conn) = start_with_keys(&format!("a{}c", "b".repeat(3_000)));
    let mut member = subscriber(&cluster, 0, "t --group g --start --max-in-flight 2");
    expect_offsets(&mut member, &[1, 3_001]);
    ask_ok(&mut conn, "TOPIC t --purge --key b");
    ask_ok(&mut conn, "ACK t g 1 --through 3001");
    expect_offsets(&mut member, &[3_002]);
    let group = conn.ask("GROUPS t");
    assert!(
        group.contains(r#""next_offset":3002,"#) && group.contains(r#""lag":1,"#),
        "{group}"
    );
}

#[test]
fn deleting_a_topic_ends_its_members_even_if_it_is_created_again_at_once() {
    let (cluster, mut conn) = start_with_keys("a");
    let mut old = subscriber(&cluster, 0, "t --group g");
    let again = ["TOPIC t --delete", "PUB t new", "SUBSCRIBE t --group g --start"];
    ask_all_ok(&mut conn, again.into_iter().map(str::to_owned));
    let end = old.line();
    assert!(end.contains("no_group"), "{end}");
    expect_offsets(&mut conn, &[2]);
}

#[test]
fn a_dead_letter_keeps_its_key_but_not_its_time_to_live_or_expectation() {
    let (cluster, mut conn) = start_with_keys("a");
    ask_ok(&mut conn, "PUBLISH t 1 --key a --expect-key 1 --ttl 600000\nv");
    let mut member = subscriber(&cluster, 0, "t --group g --start --max-deliveries 1");
    expect_offsets(&mut member, &[2]);
    ask_ok(&mut member, "NACK t g 2");
    let letter = parse_record(&subscriber(&cluster, 0, "dead.t.g --start").line());
    assert_eq!((letter["key"].as_str(), letter.get("ttl_ms")), (Some("a"), None));
}
