//! Tests that sockets share their subscriptions at the nodes, and that sharing does not change what a socket receives.

use std::{
    io::{Read as _, Write as _},
    ops::RangeInclusive,
};

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::connect,
    monitoring::gateway_metric,
    socket::Socket,
    topics::{batch, call},
};

fn open(home: &TestGateway, path: &str) -> Socket {
    let mut socket = Socket::open(home.port, &format!("/live/records/{path}"));
    socket.json_where(|frame| frame["event"] == "connected");
    socket
}

#[track_caller]
fn expect(socket: &mut Socket, offsets: impl IntoIterator<Item = u64>) {
    for offset in offsets {
        let frame = socket.json_where(|frame| frame["event"] == "record" || frame["event"] == "skipped");
        assert_eq!(frame["payload"]["offset"], offset);
    }
}

/// Lists the connections that have subscriptions. Returns the node and the number of subscriptions for each of them.
fn subscribers(home: &TestGateway) -> Vec<(Value, u64)> {
    let (listed, mut found) = (home.get("/api/clients").json(), Vec::new());
    for node in listed["nodes"].as_array().unwrap() {
        let counts = node["clients"].as_array().unwrap().iter();
        let counts =
            counts.filter_map(|client| client["subscription_count"].as_u64().filter(|count| *count > 0));
        found.extend(counts.map(|count| (node["node"].clone(), count)));
    }
    found
}

fn await_subscriptions(home: &TestGateway, count: u64) {
    wait_for(&format!("{count} subscriptions at the nodes"), TIMEOUT, || {
        (subscribers(home).iter().map(|(_, count)| count).sum::<u64>() == count).then_some(())
    });
}

/// Publishes to `t`. The key is `k.0` at even offsets, and `k.1` at odd ones.
fn publish(home: &TestGateway, offsets: RangeInclusive<u64>, bytes: usize) {
    for offset in offsets {
        let path = format!("/api/topics/t/records?id=m{offset}&key=k.{}", offset % 2);
        wait_for("a publish", TIMEOUT, || {
            (home.post(&path, &"x".repeat(bytes)).status == 200).then_some(())
        });
    }
}

#[test]
fn topics_are_read_once_over_a_few_connections_and_outlive_their_node() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&[]);
    publish(&home, 1..=1, 1);
    let mut sockets: Vec<_> = (0..60)
        .map(|at| open(&home, &format!("own.{}", at % 30)))
        .collect();
    await_subscriptions(&home, 30);
    let connections = subscribers(&home);
    assert!(
        connections.len() <= 3 && connections.iter().any(|(node, _)| *node != connections[0].0),
        "{connections:?}"
    );
    home.post(
        &format!("/api/nodes/{}/kill", connections[0].0.as_str().unwrap()),
        "",
    );
    publish(&home, 2..=2, 1);
    batch(
        &home,
        (0..60).map(|at| json!({"topic": format!("own.{}", at % 30), "text": "hi"})),
        200,
    );
    for socket in &mut sockets {
        expect(socket, 1..=2);
    }
    drop(sockets);
    await_subscriptions(&home, 0);
    assert_eq!(gateway_metric(&home, "feeds"), 0);
}

#[test]
fn late_and_stalled_readers_join_again_without_a_gap_or_a_double() {
    let home = real_node("");
    publish(&home, 1..=4, 1);
    let kinds = [("t?", 1), ("t?key=k.1&", 2), ("t?keys=*.1&", 2), ("*?", 1)];
    let mut stalled = kinds.map(|(path, step)| (open(&home, &format!("{path}start=true")), step));
    let (mut quick, mut of_pattern) = (open(&home, "t?since=0"), open(&home, "*"));
    publish(&home, 5..=6, 1);
    expect(&mut quick, 1..=6);
    expect(&mut of_pattern, 5..=6);
    await_subscriptions(&home, 3);
    drop(of_pattern);
    // Publish more data than the gateway keeps in memory for its three feeds.
    for offset in 7..=24 {
        publish(&home, offset..=offset, 1_000_000);
        expect(&mut quick, [offset]);
        assert!(gateway_metric(&home, "feed_bytes") < 40 << 20);
    }
    for (socket, step) in &mut stalled {
        expect(socket, (1..=24).step_by(*step));
    }
    publish(&home, 25..=25, 1);
    for (socket, _) in &mut stalled {
        expect(socket, [25]);
    }
    await_subscriptions(&home, 3);
}

#[test]
fn a_new_reader_gets_no_record_that_was_deleted_after_the_feed_had_it() {
    let home = real_node("");
    let mut first = open(&home, "t");
    publish(&home, 1..=4, 1);
    expect(&mut first, 1..=4);
    call(&home, "POST t/purge", r#"{"key":"k.0"}"#, 200);
    let (mut second, mut third) = (open(&home, "t?from=1"), open(&home, "t"));
    publish(&home, 5..=5, 1);
    expect(&mut second, [1, 3, 5]);
    expect(&mut third, [5]);
}

#[test]
fn records_that_are_deleted_before_the_feed_reads_them_are_reported() {
    let home = real_node("");
    let mut socket = open(&home, "t");
    call(&home, "PUT t", r#"{"max_records":2}"#, 200);
    batch(&home, vec![json!({"topic": "t", "text": "hi"}); 5], 200);
    assert_eq!(socket.json(), json!({"event": "skipped", "from": 1, "to": 4}));
    expect(&mut socket, 4..=5);
}

#[test]
fn the_copies_of_a_large_record_for_stalled_readers_stay_within_the_budget() {
    let home = real_node("");
    let _stalled: Vec<_> = (0..200).map(|_| open(&home, "t")).collect();
    let max_bytes = gateway_metric(&home, "output_max_bytes");
    publish(&home, 1..=1, 1_000_000);
    wait_for("stalled readers give way", TIMEOUT, || {
        assert!(gateway_metric(&home, "output_bytes") <= max_bytes);
        (gateway_metric(&home, r#"slow_clients_total{cause="memory"}"#) > 0).then_some(())
    });
    expect(&mut open(&home, "t?from=1"), [1]);
}

#[test]
fn a_node_that_is_cut_off_does_not_say_where_a_topic_ends() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&["--allow-faults"]);
    // Find out which node the gateway tries first. A subscription with `table=true` connects to that node, and its
    // `connected` frame names the node.
    let first = Socket::open(home.port, "/live/records/t?table=true")
        .json_where(|frame| frame["event"] == "connected")["node"]
        .take();
    for other in ["n1", "n2", "n3"]
        .map(Value::from)
        .iter()
        .filter(|id| **id != first)
    {
        for (node, to) in [(&first, other), (other, &first)] {
            let cut = json!({"kind": "cut", "node": node, "to": to, "amount": 1});
            call(&home, "POST /api/faults", &cut.to_string(), 200);
        }
    }
    wait_for("a publish that the gateway does not see", TIMEOUT, || {
        let (mut other, mut answer) = (connect(home.nodes[usize::from(first == "n1")].1), [0; 2]);
        other.write_all(b"PUB t hi\n").unwrap();
        (other.read_exact(&mut answer).is_ok() && answer == *b"OK").then_some(())
    });
    // Retry, because on a busy machine the gateway can time out while it waits for a majority of the nodes.
    wait_for("a socket that starts behind the record", TIMEOUT, || {
        (Socket::open(home.port, "/live/records/t").json()["next_offset"].as_u64() > Some(1)).then_some(())
    });
}
