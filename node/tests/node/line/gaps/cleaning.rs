//! Tests that readers get the same records after cleaning has copied them.

use super::*;

/// This many large records overflow a connection's buffers, so a subscriber that does not read is stalled partway
/// through them.
const LARGE_RECORDS: u64 = 14;

/// Checks all ways to read the topics `s.*`, whose records are `stored`.
fn check_node(cluster: &Cluster, at: usize, stored: &[String]) {
    let mut conn = wait_for("the node answers a strong read", TIMEOUT, || {
        let mut conn = Conn::connect(cluster.address(at)).ok()?;
        conn.can_read_strongly("s.plain").then_some(conn)
    });
    assert_eq!(read(&mut conn, "s.plain --from 1").0, [1, 2, 3]);
    assert_eq!(read(&mut conn, "s.keys --last 9").0, [2, 5, 6]);
    assert_eq!(read(&mut conn, "s.keys --table").0, [2, 5, 6]);
    assert_eq!(read(&mut conn, "s.keys --key b").0, [2]);
    let after = |at: usize| format!("--after {}", parse_record(&stored[at])["logical_time"]);
    let seconds = |at: usize| {
        parse_record(&stored[at])["corrected_ts"]
            .as_f64()
            .expect("a time")
    };
    expect_offsets(
        &mut subscriber(cluster, at, &format!("s.plain {}", after(1))),
        &[2, 3],
    );
    for (start, first) in [
        ("--start".to_owned(), 0),
        ("--since 1 --order 1".to_owned(), 0),
        (format!("--since {:.6}", seconds(1).midpoint(seconds(2))), 2),
        (after(0), 1),
        (after(2), 3),
    ] {
        let mut pattern = subscriber(cluster, at, &format!("s.* {start}"));
        assert_eq!(
            lines(&mut pattern, stored.len() - first),
            stored[first..],
            "{start}"
        );
    }
}

#[test]
fn copied_records_are_read_once_and_in_order_after_cleaning_a_restart_and_a_rebuild() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let (leader, rebuilt) = (cluster.wait_for_leader(), cluster.follower());
    let mut conn = cluster.conn(leader);
    cluster.await_answer(leader, "TOPIC s.keys --create --keep-per-key 1", "OK ");
    cluster.kill(rebuilt);
    let large = "x".repeat(1_000_000);
    publish_keys(&mut conn, "s.keys", "abac");
    ask_ok(&mut conn, "PUB s.plain first");
    ask_ok(&mut conn, "PUBLISH s.plain 1 --delay 6000000\nv");
    for _ in 0..LARGE_RECORDS {
        ask_ok(&mut conn, &format!("PUB large.kept {large}"));
    }
    publish_keys(&mut conn, "s.keys", "c");
    ask_ok(&mut conn, "PUB s.plain second");
    let mut stored = lines(&mut subscriber(&cluster, leader, "s.* --start"), 5);
    let slow = ["large.kept --start", "large.* --start"].map(|start| subscriber(&cluster, leader, start));
    for n in LARGE_RECORDS..69 {
        cluster.await_answer(leader, &format!("PUB filler --id {n} {large}"), "OK ");
    }
    ask_ok(&mut conn, "TOPIC filler --delete");
    for at in cluster.running() {
        wait_for("cleaning deletes the start of the log", TIMEOUT, || {
            (cluster.status(at)?["first_log_index"].as_u64()? > 1).then_some(())
        });
    }
    ask_ok(&mut conn, "PUB large.kept last");
    for mut overtaken in slow {
        expect_offsets(&mut overtaken, &(1..=LARGE_RECORDS + 1).collect::<Vec<_>>());
    }

    // Overwrite a key whose record was already copied by log cleaning.
    let mut live = subscriber(&cluster, leader, "s.*");
    publish_keys(&mut conn, "s.keys", "a");
    ask_ok(&mut conn, "PUB s.plain third");
    stored.remove(1);
    stored.extend(lines(&mut live, 2));
    check_node(&cluster, leader, &stored);

    cluster.start_node_with(rebuilt, &["--rebuild"]);
    check_node(&cluster, rebuilt, &stored);
    cluster.wait_for_leader();
    cluster.kill_all();
    (0..3).for_each(|at| cluster.start_node(at));
    (0..3).for_each(|at| check_node(&cluster, at, &stored));
    let mut member = subscriber(&cluster, cluster.wait_for_leader(), "s.keys --group g --start");
    expect_offsets(&mut member, &[2, 5, 6]);
}

#[test]
fn a_pattern_is_out_of_range_only_for_records_that_retention_deleted() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.start();
    let mut conn = cluster.conn(0);
    ask_ok(&mut conn, "TOPIC s.kept --create --max-records 2");
    publish_keys(&mut conn, "s.lost", "a");
    publish_keys(&mut conn, "s.kept", "abc");
    let mut idle = subscriber(&cluster, 0, "*.lost");
    let large = "x".repeat(1_000_000);
    for _ in 0..71 {
        ask_ok(&mut conn, &format!("PUB filler {large}"));
    }
    wait_for("cleaning deletes the start of the log", TIMEOUT, || {
        (cluster.status(0)?["first_log_index"].as_u64()? > 1).then_some(())
    });
    for start in [
        "s.* --start",
        "s.* --after 0 --kept",
        "*.kept --after 0",
        "*.kept --since 1",
        "s.kept --after 0",
    ] {
        expect_offsets(&mut subscriber(&cluster, 0, start), &[2, 3]);
    }
    for start in ["s.* --after 0", "s.* --since 1", "s.lost --after 0"] {
        let answer = conn.ask(&format!("SUBSCRIBE {start}"));
        assert!(
            answer.starts_with("ERR offset_out_of_range "),
            "{start}: {answer}"
        );
    }
    // While this subscription was idle, retention deleted records that it had not reached. None of them matched the
    // subscription, so it must continue.
    publish_keys(&mut conn, "s.lost", "b");
    expect_offsets(&mut idle, &[2]);
}
