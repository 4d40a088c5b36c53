//! Tests what `SUB`, `READ` and `SUBSCRIBE` deliver, even if the reader is slow or disconnects.

use serde_json::Value;

use crate::{
    line::start_single_node,
    support::{
        TIMEOUT,
        conn::Conn,
        rows::{assert_gapless, id_in_answer, parse_row, parse_rows},
        wait_for,
    },
};

#[test]
fn a_subscription_delivers_new_records_and_the_connection_takes_other_commands() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    publisher.ask("PUB t before");
    conn.check_answer("SUB t", "OK subscribed t");
    publisher.ask("PUB t --id m-2 after");
    publisher.ask("PUB u elsewhere");
    publisher.ask("PUB t --id m-3 later");
    let (two, three) = (parse_row(&conn.line()), parse_row(&conn.line()));
    assert_eq!(
        (two.kind.as_str(), two.offset, two.id.as_str(), two.text.as_str()),
        ("MSG", 2, "m-2", "after")
    );
    assert_eq!(
        (three.kind.as_str(), three.offset, three.id.as_str()),
        ("MSG", 3, "m-3")
    );
    let same: Vec<String> = publisher
        .history("t", 2)
        .iter()
        .map(|line| line.replacen("HISTORY", "MSG", 1))
        .collect();
    assert_eq!(
        parse_rows(&same),
        [two, three],
        "MSG and HISTORY show the same record"
    );

    conn.check_answer("PING", "PONG");
    conn.check_answer("SUB u", "OK subscribed u");
    publisher.ask("PUB u again");
    assert_eq!(parse_row(&conn.line()).text, "again");
    // The duplicate adds no record, so the subscriber receives `last` next.
    publisher.check_answer("PUB t --id m-3 later", "OK duplicate m-3");
    publisher.ask("PUB t last");
    assert_eq!(parse_row(&conn.line()).text, "last");
    conn.check_answer("QUIT", "OK bye");
    conn.expect_end();
}

#[test]
fn a_subscriber_receives_its_own_messages() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    conn.send("SUB t\nPUB t --id m-1 a\nPUB t --id m-2 b\nPING\n");
    conn.expect("OK subscribed t");
    let lines: Vec<String> = (0..5).map(|_| conn.line()).collect();
    let answers: Vec<String> = lines
        .iter()
        .filter(|line| !line.starts_with("MSG "))
        .cloned()
        .collect();
    assert_eq!(id_in_answer(&answers[0], "published").as_deref(), Some("m-1"));
    assert_eq!(id_in_answer(&answers[1], "published").as_deref(), Some("m-2"));
    assert_eq!(answers[2..], ["PONG"]);
    let messages: Vec<String> = lines
        .into_iter()
        .filter(|line| line.starts_with("MSG "))
        .collect();
    let texts: Vec<(u64, String)> = parse_rows(&messages)
        .into_iter()
        .map(|row| (row.offset, row.text))
        .collect();
    assert_eq!(texts, [(1, "a".to_owned()), (2, "b".to_owned())]);
}

#[test]
fn a_slow_subscriber_delays_no_other_and_loses_nothing() {
    const RECORDS: usize = 3000;
    let cluster = start_single_node();
    let (mut slow, mut fast, mut publisher) = (cluster.conn(0), cluster.conn(0), cluster.conn(0));
    slow.check_answer("SUB t", "OK subscribed t");
    fast.check_answer("SUB t", "OK subscribed t");
    let text = "x".repeat(8000);
    for start in (0..RECORDS).step_by(100) {
        let lines: Vec<String> = (start..start + 100)
            .map(|at| format!("PUB t --id m-{at} {text}\n"))
            .collect();
        publisher.send(lines.concat());
        for _ in 0..100 {
            assert!(id_in_answer(&publisher.line(), "published").is_some());
        }
    }
    for conn in [&mut fast, &mut slow] {
        for at in 0..RECORDS {
            assert_eq!(parse_row(&conn.line()).id, format!("m-{at}"));
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_sockets_of_disconnected_subscribers_are_closed_without_a_new_message() {
    let cluster = start_single_node();
    let mut connected = cluster.conn(0);
    connected.check_answer("SUB t", "OK subscribed t");
    let before = cluster.open_files(0);
    for at in 0..40 {
        let mut conn = cluster.conn(0);
        let (verb, answer) = if at % 2 == 0 {
            ("SUB", "OK subscribed t")
        } else {
            ("SUBSCRIBE", "OK subscribed t 1")
        };
        conn.check_answer(&format!("{verb} t"), answer);
    }
    wait_for("the unused sockets are closed", TIMEOUT, || {
        // Allow three extra descriptors, because the node can also open log files during the test.
        (cluster.open_files(0) <= before + 3).then_some(())
    });
    cluster.conn(0).ask("PUB t a");
    assert_eq!(parse_row(&connected.line()).text, "a");
}

#[test]
fn records_offsets_and_subscriptions_continue_after_a_restart() {
    let mut cluster = start_single_node();
    let mut publisher = cluster.conn(0);
    for at in 1..=3 {
        publisher.ask(&format!("PUB t text {at}"));
    }
    cluster.kill(0);
    publisher.expect_end();
    cluster.start_node(0);
    cluster.wait_for_leader();
    let mut conn = cluster.conn(0);
    let rows = wait_for("the records are available again", TIMEOUT, || {
        Some(parse_rows(&conn.history("t", 9))).filter(|rows| rows.len() == 3)
    });
    assert_gapless(&rows);
    conn.check_answer("SUB t", "OK subscribed t");
    cluster.conn(0).ask("PUB t text 4");
    let fourth = parse_row(&conn.line());
    assert_eq!(fourth.offset, 4);
    assert!(
        fourth.logical_time > rows[2].logical_time,
        "the Lamport time must increase after a restart"
    );
}

/// Sends a `READ` command. Returns the records and the last line of the answer.
fn read(conn: &mut Conn, command: &str) -> (Vec<Value>, String) {
    let mut line = conn.ask(command);
    let mut records = Vec::new();
    while let Some(json) = line.strip_prefix("RECORD ") {
        records.push(serde_json::from_str(json).expect("JSON"));
        line = conn.line();
    }
    (records, line)
}

#[test]
fn a_read_returns_its_range_and_consistency() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    for at in 1..=5 {
        conn.ask(&format!("PUB t --id m-{at} text \"{at}\""));
    }
    let offsets = |records: &[Value]| {
        records
            .iter()
            .map(|record| record["offset"].clone())
            .collect::<Vec<_>>()
    };
    let (records, end) = read(&mut conn, "READ t");
    assert_eq!(
        (offsets(&records), end.as_str()),
        (
            vec![1, 2, 3, 4, 5].into_iter().map(Value::from).collect(),
            "OK read_end 5 1 strong 6"
        )
    );
    let (records, end) = read(&mut conn, "READ t --last 2 --local");
    assert_eq!(
        (offsets(&records), end.as_str()),
        (vec![4.into(), 5.into()], "OK read_end 5 1 local 6")
    );
    let (records, end) = read(&mut conn, "READ t --from 2 --limit 2");
    assert_eq!(
        (offsets(&records), end.as_str()),
        (vec![2.into(), 3.into()], "OK read_end 5 1 strong 4")
    );
    assert_eq!(read(&mut conn, "READ t --from 6").1, "OK read_end 5 1 strong 6");
    assert_eq!(
        read(&mut conn, "READ nobody"),
        (vec![], "OK read_end 0 1 strong 1".to_owned())
    );
    assert!(conn.ask("READ t --last 1 --from 2").starts_with("ERR usage: "));

    conn.send("READ t --last 1\n");
    let line = conn.line();
    let history = parse_row(&{
        conn.expect("OK read_end 5 1 strong 6");
        conn.history("t", 1).remove(0)
    });
    let json = line.strip_prefix("RECORD ").expect("a record");
    let record: Value = serde_json::from_str(json).expect("JSON");
    let keys = [
        "topic",
        "id",
        "offset",
        "ts",
        "corrected_ts",
        "logical_time",
        "clock_type",
        "node",
        "log_index",
        "text",
    ];
    for key in keys {
        assert!(record.get(key).is_some(), "{key} in {record}");
    }
    assert_eq!(
        (&record["id"], &record["node"], &record["text"]),
        (&"m-5".into(), &"n1".into(), &"text \"5\"".into())
    );
    assert_eq!(record["logical_time"], history.logical_time);
    assert!(
        json.contains(&format!(
            "\"ts\":{},\"corrected_ts\":{},",
            history.ts, history.corrected_ts
        )),
        "{json}"
    );
    assert!(record["log_index"].as_u64() > Some(0));
}

/// An answer has a maximum size. If the records are large, it contains fewer of them than requested.
#[test]
fn a_read_of_large_records_stops_at_the_maximum_size() {
    const RECORDS: u64 = 40;
    const MAX_BYTES: usize = 33 << 20;
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    let text = "x".repeat(1_000_000);
    for at in 1..=RECORDS {
        let answer = conn.ask(&format!("PUB t --id m-{at} {text}"));
        assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    }
    for (command, newest) in [
        ("READ t --last 10000", true),
        ("READ t --from 1 --limit 10000", false),
    ] {
        let (records, end) = read(&mut conn, command);
        let ends = format!("OK read_end {RECORDS} 1 strong ");
        assert!(end.starts_with(&ends), "{end}");
        let bytes: usize = records.iter().map(|record| record.to_string().len()).sum();
        assert!(bytes <= MAX_BYTES, "{command}: {bytes} bytes");
        assert!(records.len() >= 30, "{command}: only {}", records.len());
        let offsets: Vec<u64> = records
            .iter()
            .filter_map(|record| record["offset"].as_u64())
            .collect();
        assert!(
            offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]),
            "{offsets:?}"
        );
        let (first, last) = (offsets[0], offsets[offsets.len() - 1]);
        assert_eq!(
            if newest { last } else { first },
            if newest { RECORDS } else { 1 },
            "{command}"
        );
    }
    // Two large records and 50 small ones fit into one answer.
    for at in 1..=50 {
        conn.ask(&format!("PUB t --id small-{at} text {at}"));
    }
    let (records, _) = read(&mut conn, "READ t --last 52");
    assert_eq!(records.len(), 52);
}

#[test]
fn a_subscribe_resumes_at_an_offset() {
    let cluster = start_single_node();
    let (mut publisher, mut conn) = (cluster.conn(0), cluster.conn(0));
    for at in 1..=3 {
        publisher.ask(&format!("PUB t text {at}"));
    }
    let next = |conn: &mut Conn| {
        let line = conn.line();
        let record: Value = serde_json::from_str(line.strip_prefix("RECORD ").expect(&line)).expect("JSON");
        record["offset"].as_u64().expect("an offset")
    };
    conn.check_answer("SUBSCRIBE t --from 2", "OK subscribed t 2");
    assert_eq!([next(&mut conn), next(&mut conn)], [2, 3]);
    let mut tail = cluster.conn(0);
    tail.check_answer("SUBSCRIBE t", "OK subscribed t 4");
    tail.check_answer("PING", "PONG");
    publisher.ask("PUB t text 4");
    assert_eq!([next(&mut conn), next(&mut tail)], [4, 4]);
}
