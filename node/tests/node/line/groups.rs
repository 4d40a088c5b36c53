//! Tests consumer groups on real nodes: which member receives a record, and what happens until the record is
//! acknowledged.

mod leaders;
mod losses;
mod retention;
mod settings;
mod sharing;

use serde_json::Value;

use crate::{
    line::start_single_node,
    support::{TIMEOUT, cluster::Cluster, conn::Conn, rows::id_in_answer, wait_for},
};

/// A record that a member of a group has received.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Delivery {
    offset: u64,
    /// The delivery attempt, from 1.
    attempt: u64,
    text: String,
}

#[track_caller]
fn parse_delivery(line: &str) -> Delivery {
    let json = line
        .strip_prefix("RECORD ")
        .unwrap_or_else(|| panic!("not a record: `{line}`"));
    let record: Value = serde_json::from_str(json).expect("JSON");
    assert_eq!((&record["topic"], &record["group"]), (&"t".into(), &"g".into()));
    Delivery {
        offset: record["offset"].as_u64().expect("an offset"),
        attempt: record["delivery"].as_u64().expect("a delivery"),
        text: record["text"].as_str().expect("a text").to_owned(),
    }
}

/// Waits for the next record of a member. Returns the record's offset and its delivery attempt.
#[track_caller]
fn next_delivery(conn: &mut Conn) -> (u64, u64) {
    let record = parse_delivery(&conn.line());
    (record.offset, record.attempt)
}

#[track_caller]
fn publish(conn: &mut Conn, texts: std::ops::RangeInclusive<u64>) {
    for text in texts {
        let answer = conn.ask(&format!("PUB t {text}"));
        assert!(
            id_in_answer(&answer, "published").is_some() || answer.starts_with("OK REDIRECTED"),
            "{answer}"
        );
    }
}

/// Opens a connection that is a member of the group `g` of the topic `t`.
#[track_caller]
fn join_group(cluster: &Cluster, at: usize, options: &str) -> Conn {
    let mut conn = cluster.conn(at);
    conn.check_answer(
        &format!("SUBSCRIBE t --group g {options}"),
        "OK subscribed t group g",
    );
    conn
}

#[track_caller]
fn ack(conn: &mut Conn, offset: u64) {
    conn.check_answer(&format!("ACK t g {offset}"), &format!("OK acked t g {offset}"));
}

/// Sends `command`, checks its answer, and returns the next record like [`next_delivery`]. The same commit causes both the
/// answer and the record, so they can arrive in either order.
#[track_caller]
fn ask_and_next_delivery(conn: &mut Conn, command: &str, answer: &str) -> (u64, u64) {
    conn.send(format!("{command}\n"));
    let mut lines = [conn.line(), conn.line()];
    lines.sort();
    assert_eq!(lines[0], answer);
    let record = parse_delivery(&lines[1]);
    (record.offset, record.attempt)
}

/// Returns the entry of the group `g` in the answer to `GROUPS`, or `None` if the group does not exist.
#[track_caller]
fn listed_group(conn: &mut Conn) -> Option<Value> {
    conn.send("GROUPS t\n");
    let mut lines = Vec::new();
    loop {
        let line = conn.line();
        if let Some(count) = line.strip_prefix("OK groups_end ") {
            assert_eq!(count, lines.len().to_string());
            return lines.pop();
        }
        let json = line.strip_prefix("GROUP ").expect("a group");
        lines.push(serde_json::from_str(json).expect("JSON"));
    }
}

/// Waits until every record before `next_offset` is acknowledged or a dead letter.
#[track_caller]
fn await_next_offset(conn: &mut Conn, next_offset: u64) {
    wait_for("the group reaches the offset", TIMEOUT, || {
        (listed_group(conn)?["next_offset"] == next_offset).then_some(())
    });
}
