//! Tests readers of topics whose records are replaced, deleted, or copied by cleaning.

mod cleaning;
mod groups;
mod reads;
mod subscriptions;

use crate::{
    line::start_single_node,
    support::{TIMEOUT, cluster::Cluster, conn::Conn, rows::parse_record, wait_for},
};

/// Sends a command that must succeed.
#[track_caller]
fn ask_ok(conn: &mut Conn, command: &str) -> String {
    let answer = conn.ask(command);
    assert!(answer.starts_with("OK "), "{answer}");
    answer
}

/// Sends the commands in batches, so that they share log entries. Every command must succeed.
#[track_caller]
fn ask_all_ok(conn: &mut Conn, commands: impl Iterator<Item = String>) {
    for commands in commands.collect::<Vec<_>>().chunks(500) {
        conn.send(commands.join("\n") + "\n");
        for command in commands {
            let answer = conn.line();
            assert!(answer.starts_with("OK "), "{answer} to {command}");
        }
    }
}

/// Publishes one record for each letter of `keys`, with that letter as its key.
#[track_caller]
fn publish_keys(conn: &mut Conn, topic: &str, keys: &str) {
    ask_all_ok(
        conn,
        keys.chars()
            .map(|key| format!("PUBLISH {topic} 1 --key {key}\nv")),
    );
}

/// Starts a node whose topic `t` keeps the newest record of each key. Then publishes one record for each letter of
/// `keys`.
#[track_caller]
fn start_with_keys(keys: &str) -> (Cluster, Conn) {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    ask_ok(&mut conn, "TOPIC t --create --keep-per-key 1");
    publish_keys(&mut conn, "t", keys);
    (cluster, conn)
}

#[track_caller]
fn offset(line: &str) -> u64 {
    parse_record(line)["offset"].as_u64().expect("an offset")
}

/// Returns the offsets of the records that a `READ` returns, and its `next_offset`.
#[track_caller]
fn read(conn: &mut Conn, arguments: &str) -> (Vec<u64>, u64) {
    let (mut line, mut offsets) = (conn.ask(&format!("READ {arguments}")), Vec::new());
    while !line.starts_with("OK read_end ") {
        offsets.push(offset(&line));
        line = conn.line();
    }
    (
        offsets,
        line.rsplit(' ')
            .next()
            .and_then(|next| next.parse().ok())
            .expect("an offset"),
    )
}

#[track_caller]
fn subscriber(cluster: &Cluster, at: usize, arguments: &str) -> Conn {
    let mut conn = cluster.conn(at);
    ask_ok(&mut conn, &format!("SUBSCRIBE {arguments}"));
    conn
}

fn lines(conn: &mut Conn, count: usize) -> Vec<String> {
    (0..count)
        .map(|_| conn.skip_while(|line| line.starts_with("LAG ")))
        .collect()
}

#[track_caller]
fn expect_offsets(conn: &mut Conn, expected: &[u64]) {
    let offsets: Vec<_> = lines(conn, expected.len())
        .iter()
        .map(|line| offset(line))
        .collect();
    assert_eq!(offsets, expected);
}
