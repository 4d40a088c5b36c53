//! Tests `BATCH`.

use super::{field_values, offset, publish};
use crate::{line::start_single_node, support::cluster::Cluster};

const MIB: usize = 1 << 20;

fn large_publish_command(bytes: usize) -> String {
    format!("PUBLISH large {bytes}\n{}\n", "x".repeat(bytes))
}

#[test]
fn the_largest_batches_are_stored_in_one_entry_and_only_once() {
    let cluster = Cluster::start_with_long_timeouts();
    let follower = &mut cluster.conn(cluster.follower());
    let leader = &mut cluster.conn(cluster.wait_for_leader());
    let parts: Vec<_> = (0..1_000)
        .map(|at| format!("PUBLISH t{} 0 --id m{at} --expect 0\n", at % 2))
        .collect();
    follower.check_answer("BATCH 1000", "OK batch 1000");
    follower.send(parts.concat());
    (0..1_000).for_each(|at| assert_eq!(offset(&follower.line()), at / 2 + 1));
    assert_eq!(
        field_values(leader, "READ t0 --from 1 --limit 1", "log_index"),
        field_values(leader, "READ t1 --last 1", "log_index")
    );
    leader.check_answer("BATCH 1000", "OK batch 1000");
    leader.send(parts.concat());
    (0..1_000).for_each(|at| leader.expect(&format!("OK duplicate m{at} {}", at / 2 + 1)));

    follower.check_answer("BATCH 2", "OK batch 2");
    follower.send(large_publish_command(MIB).repeat(2));
    assert_eq!([offset(&follower.line()), offset(&follower.line())], [1, 2]);
    let entries = field_values(leader, "READ large", "log_index");
    assert_eq!(entries[0], entries[1]);
}

#[test]
fn a_batch_and_a_finish_store_their_delayed_messages_with_the_others_and_only_once() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.ask("GROUP jobs g --set --start");
    conn.check_answer(
        "BATCH 2\nPUBLISH later 0 --id no --delay 1\nPUBLISH jobs 0 --id j --expect 9",
        "OK batch 2",
    );
    conn.expect("ERR batch_refused no");
    conn.expect("ERR offset_mismatch 0");
    conn.check_answer(
        "BATCH 2\nPUBLISH later 0 --id soon --delay 1\nPUBLISH jobs 0 --id j",
        "OK batch 2",
    );
    conn.expect("OK delayed soon");
    assert_eq!(offset(&conn.line()), 1);

    let job: serde_json::Value =
        serde_json::from_str(&conn.ask("PULL jobs g")["RECORD ".len()..]).expect("a job");
    conn.line();
    let receipt = job["receipt"].as_str().expect("a receipt");
    for _ in 0..2 {
        conn.check_answer(
            &format!("BATCH 1 --ack jobs g --receipt {receipt}\nPUBLISH later 0 --id far --delay 3600000"),
            "OK batch 1",
        );
        conn.expect("OK delayed far");
    }
    cluster.await_answer(0, "READ later --from 1", "RECORD");
    assert_eq!(field_values(conn, "READ later", "id"), ["soon"]);
    assert_eq!(field_values(conn, "TOPICS later", "delayed"), [1]);
}

#[test]
fn one_refused_part_refuses_its_batch_and_no_other_publish() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer(
        "TOPIC full --create --max-records 1 --discard new",
        "OK topic_created full",
    );
    publish(conn, "PUBLISH full 0 --id known");
    for (part, answer) in [
        ("PUBLISH t 0 --expect 1\n", "ERR offset_mismatch 0"),
        ("PUBLISH t 0 --key k --expect-key 1\n", "ERR key_mismatch 0"),
        ("PUBLISH t 0 --id a\n", "ERR id_conflict a"),
        ("PUBLISH full 0\n", "ERR topic_full full"),
        ("PUBLISH full 0 --id known\n", "OK duplicate known 1"),
        (
            "PUBLISH t 4 --ttl 0\nPING\n",
            "ERR usage: --ttl is at least 1 millisecond",
        ),
        (&large_publish_command(MIB + 1), "ERR too_large 1048576"),
    ] {
        let batch = format!("BATCH 3\nPUBLISH t 0 --id a\n{part}PUBLISH u 0 --id b");
        let before = publish(conn, &format!("PUB single x\n{batch}\nPUB single y"));
        for line in ["OK batch 3", "ERR batch_refused a", answer, "ERR batch_refused b"] {
            conn.expect(line);
        }
        assert_eq!(offset(&conn.line()), before + 1);
    }
    conn.check_answer("BATCH 3", "OK batch 3");
    conn.send([MIB, MIB, 1].map(large_publish_command).concat());
    conn.expect("ERR batch_refused -");
    conn.expect("ERR batch_refused -");
    assert!(
        conn.line()
            .starts_with("ERR usage: a batch has at most 2097152 bytes")
    );
    assert_eq!(field_values(conn, "TOPICS", "topic"), ["full", "single"]);
}

#[test]
fn batches_that_arrive_together_are_decided_and_answered_one_by_one() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.ask("GROUP jobs g --set --start");
    publish(conn, "PUB jobs x");
    let job: serde_json::Value =
        serde_json::from_str(&conn.ask("PULL jobs g")["RECORD ".len()..]).expect("a job");
    conn.line();
    let finish = format!(
        "BATCH 1 --ack jobs g --receipt {}",
        job["receipt"].as_str().expect("a receipt")
    );
    let exchanges = [
        (
            "BATCH 2\nPUBLISH t 0 --id a\nPUBLISH t 0 --id b",
            "OK batch 2|OK published a 1|OK published b 2",
        ),
        (
            "BATCH 1\nPUBLISH t 0 --id c --expect 9",
            "OK batch 1|ERR offset_mismatch 2",
        ),
        (
            &format!("{finish}\nPUBLISH t 0 --id d"),
            "OK batch 1|OK published d 3",
        ),
        ("BATCH 1\nPUBLISH t 0 --ttl 0", "OK batch 1|ERR usage"),
        ("BATCH 1\nPUBLISH t 0 --id e", "OK batch 1|OK published e 4"),
        ("PUBLISH t 0 --id f", "OK published f 5"),
        ("BATCH 1\nPUBLISH t 0 --id g", "OK batch 1|OK published g 6"),
        ("BATCH 2\nPUBLISH t 0 --id h\n", "OK batch 2"),
    ];
    conn.send(exchanges.map(|(commands, _)| commands).join("\n"));
    for start in exchanges.iter().flat_map(|(_, answers)| answers.split('|')) {
        let line = conn.line();
        assert!(line.starts_with(start), "`{line}` instead of `{start}`");
    }
    assert_eq!(publish(conn, "PUBLISH t 0"), 7);
}

#[test]
fn a_batch_without_a_clear_end_stores_nothing() {
    let cluster = start_single_node();
    for line in ["BATCH", "BATCH 0", "BATCH 1001", "BATCH two", "BATCH 1 2"] {
        let mut conn = cluster.conn(0);
        assert!(
            conn.ask(&format!("{line}\nPUBLISH t 0"))
                .starts_with("ERR usage: BATCH <n>")
        );
        conn.expect_end();
    }
    for line in ["", "PUB t x", "BATCH 1", "QUIT", "PUBLISH t many"] {
        let mut conn = cluster.conn(0);
        conn.check_answer(
            &format!("BATCH 2\nPUBLISH t 1 --id a\nx\n{line}\nPUBLISH t 0"),
            "OK batch 2",
        );
        conn.expect("ERR batch_refused a");
        assert!(conn.line().starts_with("ERR usage: "));
        conn.expect_end();
    }
    let mut conn = cluster.conn(0);
    conn.check_answer("BATCH 2\nPUBLISH t 0 --id a\nPUBLISH t 9\nhalf", "OK batch 2");
    conn.end_sending();
    conn.expect("ERR batch_refused a");
    conn.expect_end();
    assert_eq!(publish(&mut cluster.conn(0), "PUB t first"), 1);
}
