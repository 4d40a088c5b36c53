//! Tests with the data that commit a2336d8 wrote, in log format 1.

use std::fs;

use serde_json::{Value, json};

use super::{groups, read_topic, receive_deliveries, restored_from};
use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, rows::parse_record, wait_for};

/// Makes a backup of the released data in `archive`, and restores it as a new cluster of `count` nodes.
fn restore_archive(archive: &str, count: usize) -> Cluster {
    restored_from(Cluster::open_released(archive), count)
}

/// Publishes a message to `topic` and checks that its offset is `end`. Also checks that all nodes have the same
/// messages. Returns the messages before the new one, in log order.
#[track_caller]
fn read_all(cluster: &Cluster, topic: &str, end: u64) -> Vec<Value> {
    let answer = cluster
        .conn(cluster.wait_for_leader())
        .ask(&format!("PUB {topic} --id new-1 a new message"));
    assert!(
        answer.starts_with(&format!("OK published new-1 {end} ")),
        "{answer}"
    );
    let mut logs: Vec<Vec<Value>> = cluster
        .running()
        .into_iter()
        .map(|at| read_node(&mut cluster.conn(at)))
        .collect();
    let log = logs.pop().expect("a running node");
    assert!(
        logs.iter().all(|other| *other == log),
        "the nodes have different messages"
    );
    let times: Vec<Option<u64>> = log.iter().map(|record| record["logical_time"].as_u64()).collect();
    assert!(
        times.is_sorted_by(|earlier, later| earlier < later),
        "the Lamport times do not increase"
    );
    log
}

/// Returns all messages in a node's log before the message `new-1`.
fn read_node(conn: &mut Conn) -> Vec<Value> {
    let answer = conn.ask("SUBSCRIBE > --start");
    assert!(answer.starts_with("OK subscribed > after "), "{answer}");
    let mut records = Vec::new();
    loop {
        let record = parse_record(&conn.skip_while(|line| line.starts_with("LAG ")));
        if record["id"] == "new-1" {
            return records;
        }
        records.push(record);
    }
}

/// Checks the topic, the offset, the id and the text of a message.
#[track_caller]
fn assert_message(record: &Value, topic: &str, offset: u64, id: &str, text: &str) {
    let found = (&record["topic"], &record["offset"], &record["id"]);
    assert_eq!(found, (&topic.into(), &offset.into(), &id.into()));
    assert!(record["text"] == text, "the text of {topic} {offset} has changed");
}

#[test]
fn messages_headers_and_group_positions_of_a2336d8_are_kept() {
    check_messages(&Cluster::open_released("a2336d8.tar.gz"));
    check_messages(&restore_archive("a2336d8.tar.gz", 3));
}

fn check_messages(cluster: &Cluster) {
    let mut conn = cluster.conn(cluster.wait_for_leader());
    assert_eq!(
        groups(&mut conn),
        [json!({
            "topic": "jobs", "group": "workers", "next_offset": 6, "outstanding": 5, "lag": 15, "redelivered": 0,
            "dead_letters": 0, "ack_timeout_ms": 30_000, "max_deliveries": 5, "members": 0,
        })]
    );

    let log = read_all(cluster, "jobs", 21);
    assert_eq!(log.len(), 221);
    let direct = |offset: u64| format!("alice: message {offset} ünï ☃");
    for (record, offset) in log.iter().zip(1..=200) {
        assert_message(
            record,
            "dm:alice:bob",
            offset,
            &format!("dm-{offset}"),
            &direct(offset),
        );
    }
    let bytes: Vec<u8> = (0..2048_u16).map(|at| at.to_le_bytes()[0]).collect();
    assert_message(&log[200], "files", 1, "bin-1", &String::from_utf8_lossy(&bytes));
    assert_eq!(
        log[200]["headers"],
        json!({ "type": "application/octet-stream", "note": "two words" })
    );
    for (record, offset) in log[201..].iter().zip(1..=20) {
        // These messages were published without ids, so the node created the ids.
        let id = format!("n1-ddc83e074508-{offset}");
        assert_message(record, "jobs", offset, &id, &format!("job {offset}"));
    }
    assert_eq!(
        log[0],
        json!({
            "topic": "dm:alice:bob", "id": "dm-1", "offset": 1, "ts": 1_797_540_737.161_733,
            "corrected_ts": 1_797_540_737.161_733, "logical_time": 111, "clock_type": "logical", "node": "n1",
            "log_index": 2, "text": direct(1),
        })
    );

    for offset in [1, 200] {
        conn.check_answer(
            &format!("PUB dm:alice:bob --id dm-{offset} {}", direct(offset)),
            &format!("OK duplicate dm-{offset}"),
        );
    }
    // The answer `duplicate` proves that the stored message has the same bytes and the same headers.
    conn.send(
        "PUBLISH files 2048 --id bin-1 --header type=application/octet-stream --header note=two%20words\n",
    );
    conn.send(&bytes);
    conn.expect("OK duplicate bin-1 1");

    assert_eq!(
        receive_deliveries(cluster, "jobs", "workers", 7),
        [(6, 2), (7, 2), (8, 2), (9, 2), (10, 2), (11, 1), (12, 1)]
    );
}

#[test]
fn the_retention_cut_of_a2336d8_is_kept() {
    check_retention_cut(&Cluster::open_released("a2336d8-cut.tar.gz"));
    check_retention_cut(&restore_archive("a2336d8-cut.tar.gz", 1));
}

#[test]
fn the_data_of_a2336d8_takes_settings_is_cleaned_and_is_restored_on_several_nodes() {
    let mut cluster = Cluster::open_released("a2336d8-cut.tar.gz");
    let first_index = |cluster: &Cluster| cluster.status(0)?["first_log_index"].as_u64();
    let before = first_index(&cluster);
    // The oldest index segment ends near offset 8,400, and the topic will keep its records from 8,301 on. So log
    // cleaning must copy some records out of that segment before it can delete the segment.
    let kept = read_topic(&mut cluster.conn(0), "bulk", 8_301);
    cluster
        .conn(0)
        .check_answer("TOPIC bulk --set --max-records 1700", "OK topic_set bulk 4100");
    wait_for("cleaning cuts the log", TIMEOUT, || {
        (first_index(&cluster) > before).then_some(())
    });
    let cleaning = &cluster.status(0).expect("a status")["cleaning"];
    assert!(cleaning["copied_bytes"].as_u64() > Some(16_000), "{cleaning}");
    cluster.kill(0);
    cluster.start_node_with(0, &["--force-new-cluster"]);
    cluster.wait_for_leader();

    // The second node gets a snapshot.
    let cluster = restored_from(cluster, 2);
    for at in 0..2 {
        assert!(
            read_topic(&mut cluster.conn(at), "bulk", 8_301) == kept,
            "the records have changed"
        );
        let start = fs::read(cluster.node_folder(at).join("log/start")).expect("a file");
        assert_eq!(start[4], 8, "the version of the log's files");
    }
}

fn check_retention_cut(cluster: &Cluster) {
    const FIRST_OFFSET: u64 = 4201;
    let mut conn = cluster.conn(0);
    conn.check_answer("READ bulk --from 4200", "ERR offset_out_of_range 4201 10000");
    conn.check_answer("READ early --from 1", "ERR offset_out_of_range 2 1");

    cluster
        .conn(0)
        .check_answer("SUBSCRIBE > --start", "OK subscribed > after 5246");

    let bulk = read_topic(&mut conn, "bulk", FIRST_OFFSET);
    let text = "x".repeat(16_000);
    assert_eq!(bulk.len(), 5_800);
    for (record, offset) in bulk.iter().zip(FIRST_OFFSET..=10_000) {
        assert_message(record, "bulk", offset, &format!("b-{offset}"), &text);
    }
    let late = read_topic(&mut conn, "late", 1);
    assert_eq!(late.len(), 1);
    assert_message(&late[0], "late", 1, "l-1", "last of all");

    // The cluster must recognise the id of every earlier message as a duplicate, even if retention has deleted that
    // message.
    conn.check_answer("PUB early --id e-1 first of all", "OK duplicate e-1");
    for offset in [1, FIRST_OFFSET - 1, FIRST_OFFSET, 10_000] {
        conn.check_answer(
            &format!("PUB bulk --id b-{offset} {text}"),
            &format!("OK duplicate b-{offset}"),
        );
    }
    conn.check_answer("PUB bulk --id b-1 another text", "ERR id_conflict b-1");
    let answer = conn.ask("PUB early --id e-2 the second");
    assert!(answer.starts_with("OK published e-2 2 "), "{answer}");
    assert_message(
        &read_topic(&mut conn, "early", 2)[0],
        "early",
        2,
        "e-2",
        "the second",
    );
}

#[test]
fn group_states_and_the_full_list_of_topics_of_a2336d8_are_kept() {
    check_groups(&Cluster::open_released("a2336d8-groups.tar.gz"));
    check_groups(&restore_archive("a2336d8-groups.tar.gz", 3));
}

fn check_groups(cluster: &Cluster) {
    let mut conn = cluster.conn(cluster.wait_for_leader());
    let group = |group: &str, numbers: [u64; 7]| {
        let [
            next,
            outstanding,
            lag,
            redelivered,
            dead_letters,
            timeout_ms,
            max_deliveries,
        ] = numbers;
        json!({
            "topic": "jobs", "group": group, "next_offset": next, "outstanding": outstanding, "lag": lag,
            "redelivered": redelivered, "dead_letters": dead_letters, "ack_timeout_ms": timeout_ms,
            "max_deliveries": max_deliveries, "members": 0,
        })
    };
    assert_eq!(
        groups(&mut conn),
        [
            group("moved", [15, 0, 6, 0, 0, 30_000, 5]),
            group("nacked", [3, 1, 18, 1, 1, 60_000, 2]),
            group("timed-out", [2, 0, 19, 0, 1, 100, 1]),
            group("working", [6, 5, 14, 1, 0, 60_000, 5]),
        ]
    );
    conn.check_answer("ACK jobs deleted 1", "ERR no_group jobs deleted");

    let log = read_all(cluster, "jobs", 21);
    assert_eq!(log.len(), 20 + 2 + 9_997);
    for (record, offset) in log.iter().zip(1..=20) {
        assert_message(
            record,
            "jobs",
            offset,
            &format!("job-{offset}"),
            &format!("job {offset}"),
        );
    }
    for (record, (group, deliveries, reason)) in log[20..]
        .iter()
        .zip([("nacked", "2", "nack"), ("timed-out", "1", "ack_timeout")])
    {
        assert_eq!(record["topic"], format!("dead.jobs.{group}"));
        assert_eq!((&record["offset"], &record["text"]), (&1.into(), &"job 1".into()));
        assert_eq!(
            record["headers"],
            json!({
                "dead-topic": "jobs", "dead-group": group, "dead-offset": "1", "dead-deliveries": deliveries,
                "dead-reason": reason,
            })
        );
    }
    for (record, number) in log[22..].iter().zip(1..=9_997) {
        let number = number.to_string();
        assert_message(record, &format!("t-{number}"), 1, &number, &number);
    }
    conn.check_answer("PUB t-9997 --id 9997 9997", "OK duplicate 9997");
    conn.check_answer("PUB jobs --id job-1 job 1", "OK duplicate job-1");

    assert_eq!(
        receive_deliveries(cluster, "jobs", "working", 5),
        [(6, 2), (8, 3), (9, 2), (10, 2), (11, 1)]
    );
    assert_eq!(receive_deliveries(cluster, "jobs", "nacked", 2), [(3, 2), (4, 1)]);
    assert_eq!(
        receive_deliveries(cluster, "jobs", "moved", 2),
        [(15, 1), (16, 1)]
    );
    assert_eq!(
        receive_deliveries(cluster, "jobs", "timed-out", 2),
        [(2, 1), (3, 1)]
    );

    // The log contains a publish to this topic that the old release refused. A replay must refuse it too, despite the
    // different limits of log format 2. So this new message gets offset 1.
    let answer = conn.ask("PUB one-too-many --id more x");
    assert!(answer.starts_with("OK published more 1 "), "{answer}");
}
