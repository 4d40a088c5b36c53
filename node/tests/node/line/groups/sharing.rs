//! Tests that a consumer group delivers each record to only one of its members.

use super::*;

#[test]
fn members_share_the_records_and_acknowledged_records_are_not_delivered_again() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    publish(&mut publisher, 1..=3);
    let (mut a, mut b) = (join_group(&cluster, 0, "--start"), join_group(&cluster, 0, ""));
    publish(&mut publisher, 4..=20);
    // Records can be acknowledged on a different connection than the one that received them.
    let mut offsets = Vec::new();
    for _ in 0..3 {
        let (offset, attempt) = next_delivery(&mut a);
        assert_eq!(attempt, 1);
        ack(&mut publisher, offset);
        offsets.push(offset);
    }
    a.send("UNSUB t\n");
    loop {
        let line = a.line();
        if line == "OK unsubscribed t" {
            break;
        }
        parse_delivery(&line);
    }
    while offsets.len() < 20 {
        let (offset, _) = next_delivery(&mut b);
        assert!(
            !offsets.contains(&offset),
            "record {offset} was delivered after its acknowledgement"
        );
        offsets.push(offset);
        b.send(format!("ACK t g {offset}\n"));
        // Records can arrive before the answer to `ACK`.
        let mut line = b.line();
        while line.starts_with("RECORD ") {
            let offset = parse_delivery(&line).offset;
            publisher.ask(&format!("ACK t g {offset}"));
            if !offsets.contains(&offset) {
                offsets.push(offset);
            }
            line = b.line();
        }
        assert_eq!(line, format!("OK acked t g {offset}"));
    }
    offsets.sort_unstable();
    assert_eq!(offsets, (1..=20).collect::<Vec<_>>());
    await_next_offset(&mut publisher, 21);
}

#[test]
fn a_new_group_starts_with_the_next_record() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    publish(&mut publisher, 1..=3);
    let mut conn = join_group(&cluster, 0, "");
    publish(&mut publisher, 4..=4);
    assert_eq!(next_delivery(&mut conn), (4, 1));
    // The option `--from 1` has no effect, because the group exists already.
    let mut other = join_group(&cluster, 0, "--from 1");
    publish(&mut publisher, 5..=6);
    let mut offsets = vec![next_delivery(&mut other).0, next_delivery(&mut conn).0];
    offsets.sort_unstable();
    assert_eq!(offsets, [5, 6]);
}

#[test]
fn a_record_that_was_never_delivered_cannot_be_acknowledged() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, 1..=3);
    conn.check_answer("ACK t g 1", "ERR no_group t g");
    let mut a = join_group(&cluster, 0, "--start --max-in-flight 2");
    assert_eq!((next_delivery(&mut a), next_delivery(&mut a)), ((1, 1), (2, 1)));
    conn.check_answer("ACK t g 1 --through 3", "ERR not_delivered 3");
    conn.check_answer("ACK t g 1 --through 2", "OK acked t g 2");
    conn.check_answer("ACK t g 1", "OK acked t g 1");
    assert_eq!(next_delivery(&mut a), (3, 1));
}

#[test]
fn a_member_that_does_not_read_does_not_delay_the_others() {
    let cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    let _slow = join_group(
        &cluster,
        0,
        "--max-in-flight 4 --ack-timeout 500 --max-deliveries 1000",
    );
    let mut fast = join_group(&cluster, 0, "");
    let text = "x".repeat(100_000);
    for _ in 0..100 {
        publisher.ask(&format!("PUB t {text}"));
    }
    let mut done = std::collections::BTreeSet::new();
    while done.len() < 100 {
        let (offset, _) = next_delivery(&mut fast);
        ack(&mut publisher, offset);
        done.insert(offset);
    }
}

#[test]
fn members_that_acknowledge_and_leave_cost_no_record_an_attempt_unseen() {
    let cluster = start_single_node();
    publish(&mut cluster.conn(0), 1..=400);
    // This member receives only one record. It stays in the group, so that the coordinator keeps running.
    let mut staying = join_group(&cluster, 0, "--start --max-deliveries 1 --limit 1");
    assert_eq!(next_delivery(&mut staying), (1, 1));
    let mut seen = vec![1];
    for round in 0..40 {
        let mut conn = join_group(&cluster, 0, "--max-in-flight 1");
        let (offset, _) = next_delivery(&mut conn);
        seen.push(offset);
        if round % 2 == 0 {
            ack(&mut conn, offset);
            conn.send("UNSUB t\n");
        } else {
            conn.send(format!("ACK t g {offset}\nUNSUB t\n"));
        }
        let lines = conn.read_lines_until("OK unsubscribed t");
        let records = lines.iter().filter(|line| line.starts_with("RECORD "));
        seen.extend(records.map(|line| parse_delivery(line).offset));
    }
    // Records can arrive out of order after their member has left. So receive records until no offset up to `highest`
    // is missing.
    let highest = *seen.iter().max().unwrap();
    let mut last = join_group(&cluster, 0, "--max-in-flight 100");
    while (1..=highest).any(|offset| !seen.contains(&offset)) {
        seen.push(next_delivery(&mut last).0);
    }
}
