//! Tests changes of topics, keys, times and batches.

mod batches;
mod changes;
mod key_subscriptions;
mod keys;
mod times;

use serde_json::Value;

use crate::support::conn::Conn;

/// Sends a publish and returns its offset.
#[track_caller]
fn publish(conn: &mut Conn, command: &str) -> u64 {
    offset(&conn.ask(command))
}

#[track_caller]
fn offset(answer: &str) -> u64 {
    let offset = answer
        .strip_prefix("OK published ")
        .and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    offset.expect(answer)
}

/// Receives the answer to a `READ` or `TOPICS`, and returns its documents.
#[track_caller]
fn documents(conn: &mut Conn) -> Vec<Value> {
    let mut found = Vec::new();
    loop {
        let line = conn.line();
        match line.split_once(' ') {
            Some(("RECORD" | "TOPIC", json)) => found.push(serde_json::from_str(json).expect("JSON")),
            Some(("OK", _)) => return found,
            _ => panic!("unexpected answer {line}"),
        }
    }
}

/// Sends a `READ` or `TOPICS`, and returns one field of each document.
#[track_caller]
fn field_values(conn: &mut Conn, command: &str, field: &str) -> Vec<Value> {
    conn.send(format!("{command}\n"));
    documents(conn)
        .iter()
        .map(|document| document[field].clone())
        .collect()
}

#[track_caller]
fn texts(conn: &mut Conn, topic: &str) -> Vec<Value> {
    field_values(conn, &format!("READ {topic} --last 10000"), "text")
}
