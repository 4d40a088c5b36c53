//! Tests what a consumer group does when retention deletes records that the group still needs.

use super::*;
use crate::support::rows::parse_record;

#[test]
fn members_are_told_which_records_were_deleted_and_receive_the_next_ones() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let mut publisher = cluster.conn(0);
    let mut slow = join_group(&cluster, 0, "--max-in-flight 1 --ack-timeout 60000");
    // The group `empty` has no member while retention deletes records.
    let mut empty = cluster.conn(0);
    empty.check_answer("SUBSCRIBE t --group empty", "OK subscribed t group empty");
    empty.check_answer("UNSUB t", "OK unsubscribed t");
    let text = "x".repeat(1_000_000);
    for _ in 0..100 {
        let answer = publisher.ask(&format!("PUB t {text}"));
        assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    }
    assert_eq!(next_delivery(&mut slow), (1, 1));
    let start = wait_for("retention deletes the oldest records", TIMEOUT, || {
        let answer = cluster.conn(0).ask("READ t --from 1 --limit 1 --local");
        let range = answer.strip_prefix("ERR offset_out_of_range ")?;
        range.split_once(' ')?.0.parse::<u64>().ok()
    });
    // Record 1 was delivered before retention deleted it. It can still be acknowledged.
    ack(&mut publisher, 1);
    slow.expect(&format!("SKIPPED t g 2 {}", start - 1));
    assert_eq!(next_delivery(&mut slow), (start, 1));
    ack(&mut publisher, start);
    assert_eq!(next_delivery(&mut slow), (start + 1, 1));

    empty.check_answer("SUBSCRIBE t --group empty", "OK subscribed t group empty");
    empty.expect(&format!("SKIPPED t empty 1 {}", start - 1));
    assert_eq!(parse_record(&empty.line())["offset"], start);
}
