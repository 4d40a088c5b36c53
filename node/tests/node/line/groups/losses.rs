//! Tests that a consumer group redelivers a record after a nack, after a timeout, and after its member has left.

use super::*;

#[test]
fn a_record_that_times_out_is_delivered_to_another_member() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    let mut a = join_group(&cluster, 0, "--ack-timeout 300");
    publish(&mut publisher, 1..=1);
    assert_eq!(next_delivery(&mut a), (1, 1));
    let mut b = join_group(&cluster, 0, "");
    assert_eq!(next_delivery(&mut b), (1, 2));
    // `a` did not acknowledge the record before the timeout, so the group redelivered it to `b`. Either member can
    // acknowledge it now.
    ack(&mut a, 1);
    ack(&mut b, 1);
    await_next_offset(&mut publisher, 2);
    let group = listed_group(&mut publisher).expect("the group");
    assert_eq!((&group["redelivered"], &group["lag"]), (&1.into(), &0.into()));
}

#[test]
fn the_records_of_a_member_that_leaves_are_delivered_to_others() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    let mut a = join_group(&cluster, 0, "");
    publish(&mut publisher, 1..=2);
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((1, 1), (2, 1)));
    ack(&mut a, 1);
    let mut b = join_group(&cluster, 0, "");
    drop(a);
    assert_eq!(next_delivery(&mut b), (2, 2));
    // After `UNSUB`, the group redelivers the records that the member did not acknowledge, as it does after a lost
    // connection. The connection itself stays open.
    b.check_answer("UNSUB t", "OK unsubscribed t");
    let mut c = join_group(&cluster, 0, "");
    assert_eq!(next_delivery(&mut c), (2, 3));
    b.check_answer("NACK t g 2", "ERR not_delivered 2");
    b.check_answer("PING", "PONG");
}

#[test]
fn a_nacked_record_is_delivered_again_at_once() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    let mut a = join_group(&cluster, 0, "--max-in-flight 1");
    publish(&mut publisher, 1..=2);
    assert_eq!(next_delivery(&mut a), (1, 1));
    publisher.check_answer("NACK t g 1", "ERR not_delivered 1");
    a.check_answer("NACK t g 2", "ERR not_delivered 2");
    a.check_answer("NACK t other 1", "ERR not_delivered 1");
    assert_eq!(
        ask_and_next_delivery(&mut a, "NACK t g 1", "OK nacked t g 1"),
        (1, 2)
    );
    assert_eq!(
        ask_and_next_delivery(&mut a, "ACK t g 1", "OK acked t g 1"),
        (2, 1)
    );
    a.check_answer("NACK t g 1", "ERR not_delivered 1");
}

#[test]
fn a_record_without_an_acknowledgement_becomes_a_dead_letter_and_is_done() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    publisher.send("PUBLISH t 3 --id m --header kind=x\na\nb");
    assert!(id_in_answer(&publisher.line(), "published").is_some());
    let mut a = join_group(&cluster, 0, "--start --max-deliveries 2");
    assert_eq!(next_delivery(&mut a), (1, 1));
    assert_eq!(
        ask_and_next_delivery(&mut a, "NACK t g 1", "OK nacked t g 1"),
        (1, 2)
    );
    a.check_answer("NACK t g 1", "OK nacked t g 1");
    await_next_offset(&mut publisher, 2);
    publisher.send("READ dead.t.g --from 1\n");
    let line = publisher.line();
    let record: Value = serde_json::from_str(line.strip_prefix("RECORD ").expect("a record")).expect("JSON");
    assert_eq!(record["text"], "a\nb");
    let headers = serde_json::json!({
        "kind": "x", "dead-topic": "t", "dead-group": "g", "dead-offset": "1", "dead-deliveries": "2", "dead-reason": "nack",
        "dead-id": "m",
    });
    assert_eq!(record["headers"], headers);
    assert!(publisher.line().starts_with("OK read_end 1 1 "));
    assert_eq!(
        listed_group(&mut publisher).expect("the group")["dead_letters"],
        1
    );
    // Record 1 is now a dead letter, so the group delivers the next record.
    publish(&mut publisher, 2..=2);
    assert_eq!(next_delivery(&mut a), (2, 1));
}
