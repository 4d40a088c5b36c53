//! Tests `READ`: limits, start times, the offset of the next page, and the JSON output.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use serde_json::Value;

use crate::{
    line::start_single_node,
    support::{
        TIMEOUT,
        conn::Conn,
        rows::{parse_record, parse_row},
        wait_for,
    },
};

/// Sends a `READ` command. Returns the records and the last line of the answer.
fn read(conn: &mut Conn, command: &str) -> (Vec<Value>, String) {
    let mut line = conn.ask(command);
    let mut records = Vec::new();
    while line.starts_with("RECORD ") {
        records.push(parse_record(&line));
        line = conn.line();
    }
    (records, line)
}

fn offsets(records: &[Value]) -> Vec<u64> {
    records
        .iter()
        .map(|record| record["offset"].as_u64().expect("an offset"))
        .collect()
}

fn publish(conn: &mut Conn, topic: &str, count: usize) {
    for at in 1..=count {
        conn.ask(&format!("PUB {topic} --id m-{at} text {at}"));
    }
}

#[test]
fn the_final_line_of_a_read_has_the_offset_of_the_next_page() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, "t", 7);
    let mut next = 1;
    let mut read_offsets = Vec::new();
    for expected in [[1, 2, 3].as_slice(), &[4, 5, 6], &[7], &[]] {
        let (records, end) = read(&mut conn, &format!("READ t --from {next} --limit 3"));
        assert_eq!(offsets(&records), expected);
        let (rest, after) = end.rsplit_once(' ').expect("words");
        assert_eq!(rest, "OK read_end 7 1 strong");
        next = after.parse().expect("an offset");
        read_offsets.extend(offsets(&records));
    }
    assert_eq!(read_offsets, (1..=7).collect::<Vec<u64>>());
    assert_eq!(read(&mut conn, "READ t --last 2").1, "OK read_end 7 1 strong 8");
    assert_eq!(read(&mut conn, "READ t --last 0").1, "OK read_end 7 1 strong 8");
    assert_eq!(
        read(&mut conn, "READ t --from 3 --limit 0").1,
        "OK read_end 7 1 strong 3"
    );
    assert_eq!(read(&mut conn, "READ u").1, "OK read_end 0 1 strong 1");
}

/// Regression: while a single-threaded node served a read of 32 MiB, it answered neither other clients nor other nodes.
#[test]
fn a_long_read_does_not_keep_other_clients_waiting() {
    const RECORDS: usize = 24;
    const BYTES: usize = 1_000_000;
    let cluster = start_single_node();
    let (mut conn, mut other) = (cluster.conn(0), cluster.conn(0));
    for _ in 0..RECORDS {
        conn.send(format!("PUBLISH t {BYTES}\n{}", "x".repeat(BYTES)));
        assert!(conn.line().starts_with("OK published"));
    }
    let received = AtomicUsize::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            conn.send("READ t --from 1\n");
            while conn.line().starts_with("RECORD") {
                received.fetch_add(1, Ordering::Relaxed);
            }
        });
        wait_for("the first record", TIMEOUT, || {
            (received.load(Ordering::Relaxed) > 0).then_some(())
        });
        other.check_answer("PING", "PONG");
        assert!(received.load(Ordering::Relaxed) < RECORDS);
    });
}

#[test]
fn a_read_returns_at_most_the_requested_bytes_but_at_least_one_record() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, "t", 9);
    conn.send("READ t --local\n");
    let line_bytes: Vec<usize> = (1..=9).map(|_| conn.line().len() + 1).collect();
    conn.expect("OK read_end 9 1 local 10");
    let all: usize = line_bytes.iter().sum();
    for bytes in [0, 1, line_bytes[0], all / 2, all - 1, all] {
        let fit = |lines: &mut dyn Iterator<Item = &usize>| {
            let mut left = bytes;
            let fits = lines.take_while(|line| left.checked_sub(**line).map(|rest| left = rest).is_some());
            fits.count().max(1) as u64
        };
        let first = fit(&mut line_bytes.iter());
        let (records, end) = read(&mut conn, &format!("READ t --from 1 --bytes {bytes}"));
        assert_eq!(offsets(&records), (1..=first).collect::<Vec<_>>(), "{bytes}");
        assert_eq!(end, format!("OK read_end 9 1 strong {}", first + 1));
        let newest = fit(&mut line_bytes.iter().rev());
        let (records, end) = read(&mut conn, &format!("READ t --last 9 --bytes {bytes}"));
        assert_eq!(
            offsets(&records),
            (10 - newest..=9).collect::<Vec<_>>(),
            "{bytes}"
        );
        assert_eq!(end, "OK read_end 9 1 strong 10");
    }
}

#[test]
fn a_read_can_start_at_a_time() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, "t", 20);
    let times: Vec<String> = conn
        .history("t", 20)
        .iter()
        .map(|line| parse_row(line).corrected_ts)
        .collect();
    for (at, time) in times.iter().enumerate() {
        // If several records have the same timestamp, `--since` must start with the first of them.
        let first = times.iter().position(|other| other >= time).expect("itself");
        let (records, end) = read(&mut conn, &format!("READ t --since {time} --limit 2"));
        assert_eq!(offsets(&records)[0], first as u64 + 1, "since {at}");
        let shown = records.len() as u64;
        assert_eq!(
            end,
            format!("OK read_end 20 1 strong {}", first as u64 + 1 + shown)
        );
    }
    assert_eq!(
        offsets(&read(&mut conn, "READ t --since 0").0),
        (1..=20).collect::<Vec<_>>()
    );
    assert_eq!(
        read(&mut conn, "READ t --since 99999999999").1,
        "OK read_end 20 1 strong 21"
    );
    assert_eq!(read(&mut conn, "READ u --since 0").1, "OK read_end 0 1 strong 1");
}

#[test]
fn a_read_in_json_returns_only_json_documents() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish(&mut conn, "t", 3);
    conn.send("READ t --last 2\n");
    let records = [conn.line(), conn.line()].map(|line| parse_record(&line));
    conn.expect("OK read_end 3 1 strong 4");
    let json = |line: String| serde_json::from_str::<Value>(&line).expect("JSON");
    conn.send("READ t --last 2 --json\n");
    assert_eq!([json(conn.line()), json(conn.line())], records);
    conn.expect(
        r#"{"read_end":{"high_watermark":3,"log_start_offset":1,"consistency":"strong","next_offset":4}}"#,
    );
    conn.send("READ t --from 4 --local --json\n");
    conn.expect(
        r#"{"read_end":{"high_watermark":3,"log_start_offset":1,"consistency":"local","next_offset":4}}"#,
    );
}
