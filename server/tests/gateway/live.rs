//! Tests the WebSocket `/live/records/{pattern}`, which delivers the records of topics and consumer groups.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use wiber_protocol::line::Reply;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    socket::{Socket, upgrade},
};

fn with_records(topic: &str, count: u64) -> TestGateway {
    let home = real_node("");
    for number in 1..=count {
        publish(&home, topic, &number.to_string());
    }
    home
}

fn publish(home: &TestGateway, topic: &str, body: &str) {
    let stored = home.post(&format!("/api/topics/{topic}/records"), body);
    assert_eq!(stored.status, 200, "{}", stored.text());
}

/// Checks that the next frame contains the record with this offset and this text.
#[track_caller]
fn expect_record(socket: &mut Socket, offset: u64, text: &str) {
    let frame = socket.json();
    assert_eq!(
        (
            &frame["event"],
            &frame["payload"]["offset"],
            &frame["payload"]["text"]
        ),
        (&json!("record"), &json!(offset), &json!(text)),
        "{frame}"
    );
}

#[test]
fn a_topic_is_delivered_from_any_offset_and_resumed_without_gap_or_repeat() {
    let home = with_records("t", 3);
    let mut first = Socket::open(home.port, "/live/records/t?start=true");
    assert_eq!(
        first.greeting(),
        r#"{"event":"connected","node":"n1","next_offset":1}"#
    );
    expect_record(&mut first, 1, "1");
    let second = first.json();
    assert_eq!(
        second["payload"],
        home.get("/api/topics/t/records?from=2&limit=1").json()["records"][0],
        "the socket and the HTTP API use the same JSON"
    );
    drop(first);
    publish(&home, "t", "4");
    let mut resumed = Socket::open(home.port, "/live/records/t?from=3");
    resumed.json_where(|frame| frame["event"] == "connected");
    expect_record(&mut resumed, 3, "3");
    expect_record(&mut resumed, 4, "4");
    publish(&home, "t", "5");
    expect_record(&mut resumed, 5, "5");
    resumed.send(r#"{"ack":5}"#);
    publish(&home, "t", "6");
    expect_record(&mut resumed, 6, "6");
    let mut new = Socket::open(home.port, "/live/records/t");
    assert_eq!(
        new.greeting(),
        r#"{"event":"connected","node":"n1","next_offset":7}"#
    );
}

#[test]
fn a_pattern_delivers_in_log_order_and_resumes_after_a_lamport_time() {
    let home = with_records("orders.eu", 1);
    for topic in ["orders.us", "lobby", "orders.eu"] {
        publish(&home, topic, topic);
    }
    let mut all = Socket::open(home.port, "/live/records/orders.*?start=true");
    assert_eq!(
        all.greeting(),
        r#"{"event":"connected","node":"n1","logical_time":0}"#
    );
    let times = ["orders.eu", "orders.us", "orders.eu"].map(|topic| {
        let payload = all.json()["payload"].take();
        assert_eq!(payload["topic"], topic);
        payload["logical_time"].as_u64().unwrap()
    });
    assert!(times.is_sorted(), "{times:?}");
    let mut rest = Socket::open(home.port, &format!("/live/records/%3E?after={}", times[1]));
    rest.json_where(|frame| frame["event"] == "connected");
    assert_eq!(rest.json()["payload"]["topic"], "lobby");
    assert_eq!(rest.json()["payload"]["logical_time"], times[2]);
}

/// Starts a fake node that answers a subscription with these lines.
fn with_script(lines: &str) -> TestGateway {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    std::fs::write(home.node_folder("n1").join("subscribed"), lines).unwrap();
    home
}

#[test]
fn records_are_sorted_by_timestamp_if_requested() {
    let mut lines = Vec::new();
    Reply::SubscribedAfter {
        pattern: "a.*",
        logical_time: 0,
    }
    .write(&mut lines);
    let records = [(1, 1), (2, 3), (3, 2)].map(|(number, second)| {
let record = json!({
    "topic": "a.x", "id": number.to_string(), "offset": number, "ts": second, "corrected_ts": second,
    "logical_time": number, "clock_type": "logical", "node": "n1", "log_index": number, "text": number.to_string(),
});
format!("RECORD {record}\n")
});
    let home = with_script(&(String::from_utf8(lines).unwrap() + &records.concat()));
    let mut socket = Socket::open(home.port, "/live/records/a.*?start=true&order=300");
    socket.json_where(|frame| frame["event"] == "connected");
    for text in ["1", "3", "2"] {
        let payload = socket.json()["payload"].clone();
        assert_eq!(
            (&payload["text"], payload.get("late")),
            (&json!(text), None),
            "{payload}"
        );
    }
}

#[test]
fn a_browser_that_reads_late_misses_no_record() {
    let home = with_records("t", 0);
    let mut socket = Socket::open(home.port, "/live/records/t?start=true");
    let text = |number: u64| format!("{number} {}", "x".repeat(1_000_000));
    // These messages do not fit into the buffers, so the node must wait for the reader.
    for number in 1..=20 {
        publish(&home, "t", &text(number));
    }
    socket.json_where(|frame| frame["event"] == "connected");
    for number in 1..=20 {
        let payload = socket.json_where(|frame| frame["event"] != "lagging")["payload"].take();
        assert!(
            payload["offset"] == number && payload["text"] == text(number),
            "{number}"
        );
    }
}

#[test]
fn deleted_records_are_reported() {
    let home = with_records("t", 5);
    home.post("/api/topics/t/purge", r#"{"before":4}"#);
    let mut socket = Socket::open(home.port, "/live/records/t?from=2");
    assert_eq!(socket.text(), r#"{"event":"skipped","from":2,"to":4}"#);
    assert_eq!(
        socket.greeting(),
        r#"{"event":"connected","node":"n1","next_offset":4}"#
    );
    expect_record(&mut socket, 4, "4");
}

#[test]
fn a_lag_is_reported() {
    let mut lines = Vec::new();
    Reply::Lag {
        pattern: "t.*",
        records: 5_000,
    }
    .write(&mut lines);
    let home = with_script(str::from_utf8(&lines).unwrap());
    let mut socket = Socket::open(home.port, "/live/records/t.*");
    assert_eq!(socket.text(), r#"{"event":"lagging","records":5000}"#);
}

#[test]
fn the_loss_and_the_return_of_a_node_are_reported() {
    let home = with_records("t", 1);
    let mut socket = Socket::open(home.port, "/live/records/t");
    socket.json_where(|frame| frame["event"] == "connected");
    home.post("/cluster/node/n1/kill", "");
    let lost = socket.json();
    assert_eq!(lost["event"], "disconnected");
    assert!(lost["detail"].as_str().unwrap().starts_with("n1: "), "{lost}");
    assert_eq!(home.post("/cluster/start", "").json()["status"], "ok");

    socket.json_where(|frame| frame["event"] == "connected");
}

#[test]
fn an_invalid_subscription_is_rejected_before_the_upgrade() {
    let home = TestGateway::new(1);
    for path in [
        "/live/records/two%20words",
        "/live/records/%3E.a",
        "/live/records/t?from=1&start=true",
        "/live/records/t?from=x",
        "/live/records/t?since=yesterday",
        "/live/records/t?frm=1",
        "/live/records/t?order=0",
        "/live/records/t?order=60001",
        "/live/records/t?group=g&order=10",
        "/live/records/a.*?from=1",
        "/live/records/a.*?group=g",
        "/live/records/t?group=two%20words",
        "/live/records/t?group=g&after=1",
        "/live/records/t?group=g&ack_timeout=1",
        "/live/records/t?group=g&max_in_flight=0",
        "/live/records/t?group=g&limit=0",
        "/live/records/t?limit=1",
        "/live/records/t?group=g&max_in_flight=1025",
        "/live/records/t?max_in_flight=1",
        "/live/records/t?ack_timeout=1000",
    ] {
        assert_eq!(upgrade(home.port, path, &[]).0, 422, "{path}");
    }
    let plain = send_request(home.port, "GET", "/live/records/t", &[], "");
    assert!(plain.error_detail(plain.status).contains("WebSocket"));
}

const MEMBER_SOCKET_PATH: &str = "/live/records/t?group=g&start=true&max_in_flight=2";

fn join(home: &TestGateway) -> Socket {
    let mut member = Socket::open(home.port, MEMBER_SOCKET_PATH);
    assert_eq!(
        member.greeting(),
        r#"{"event":"connected","node":"n1","group":"g"}"#
    );
    member
}

#[test]
fn unacknowledged_records_are_redelivered_after_the_socket_of_a_member_is_lost() {
    let home = with_records("t", 4);
    let mut member = join(&home);
    for offset in [1, 2] {
        let payload = member.json()["payload"].clone();
        assert_eq!(
            (&payload["offset"], &payload["group"], &payload["delivery"]),
            (&json!(offset), &json!("g"), &json!(1))
        );
    }
    assert!(
        member.is_silent_for(Duration::from_millis(200)),
        "`max_in_flight` is 2"
    );
    member.send(r#"{"ack":1}"#);
    let told = [member.json(), member.json()];
    let acked = json!({"event": "acked", "offset": 1});
    assert!(told.contains(&acked), "{told:?}");
    assert!(
        told.iter().any(|frame| frame["payload"]["offset"] == 3),
        "the acknowledgement lets the next record be delivered: {told:?}"
    );
    drop(member);
    wait_for("the end of the membership", TIMEOUT, || {
        let groups = home.get("/api/groups").json();
        (groups["groups"][0]["members"] == 0).then_some(())
    });

    let mut next = join(&home);
    for offset in [2, 3] {
        let payload = next.json()["payload"].clone();
        assert_eq!(
            (&payload["offset"], &payload["delivery"]),
            (&json!(offset), &json!(2)),
            "an acknowledged record is not redelivered"
        );
    }
    next.send(r#"{"ack":2,"through":3}"#);
    let told = [next.json(), next.json()];
    assert!(told.contains(&json!({"event": "acked", "offset": 3})), "{told:?}");
    assert!(
        told.iter().any(|frame| frame["payload"]["offset"] == 4),
        "{told:?}"
    );
}

#[test]
fn a_member_can_only_nack_its_own_records() {
    let home = with_records("t", 1);
    let mut member = join(&home);
    expect_record(&mut member, 1, "1");
    member.send(r#"{"ack":1,"through":7}"#);
    assert_eq!(
        member.json()["event"],
        "error",
        "offset 7 was not delivered, so offset 1 stays in flight"
    );
    member.send(r#"{"nack":1}"#);
    let told = [member.json(), member.json()];
    assert!(
        told.contains(&json!({"event": "nacked", "offset": 1})),
        "{told:?}"
    );
    assert!(
        told.iter().any(|frame| frame["payload"]["delivery"] == 2),
        "the record is redelivered to the only member: {told:?}"
    );
    member.send(r#"{"nack":7}"#);
    let error = member.json();
    assert_eq!((&error["event"], &error["offset"]), (&json!("error"), &json!(7)));
}

#[test]
fn an_invalid_message_is_answered_with_an_error_and_the_socket_stays_open() {
    let home = with_records("t", 1);
    let mut member = join(&home);
    expect_record(&mut member, 1, "1");
    for said in ["hello", "{}", r#"{"ack":1,"nack":1}"#, r#"{"ack":-1}"#] {
        member.send(said);
        let error = member.json();
        assert_eq!(error["event"], "error", "{said}");
        assert!(error["detail"].is_string());
    }
    for said in [r#"{"ack":9}"#, r#"{"ack":1,"through":0}"#] {
        member.send(said);
        assert_eq!(member.json()["event"], "error", "{said}");
    }
    member.send(r#"{"ack":1}"#);
    assert_eq!(member.text(), r#"{"event":"acked","offset":1}"#);
}

#[test]
fn every_message_of_a_burst_is_answered() {
    let home = with_records("t", 2);
    let mut member = join(&home);
    expect_record(&mut member, 1, "1");
    expect_record(&mut member, 2, "2");
    for _ in 0..2_000 {
        member.send(r#"{"ack":1}"#);
    }
    for _ in 0..2_000 {
        assert_eq!(member.text(), r#"{"event":"acked","offset":1}"#);
    }
}

#[test]
fn two_sockets_of_a_group_share_its_records() {
    let home = with_records("t", 4);
    let (mut first, mut second) = (join(&home), join(&home));
    let mut offsets: Vec<u64> = [&mut first, &mut second]
        .into_iter()
        .flat_map(|socket| [socket.json(), socket.json()])
        .map(|frame| frame["payload"]["offset"].as_u64().unwrap())
        .collect();
    offsets.sort_unstable();
    assert_eq!(offsets, [1, 2, 3, 4]);
}

#[test]
fn record_sockets_get_a_close_frame_when_the_gateway_shuts_down() {
    let mut home = with_records("t", 0);
    let mut sockets = ["/live/records/t", MEMBER_SOCKET_PATH].map(|path| Socket::open(home.port, path));
    assert_eq!(home.end_gateway(Signal::TERM).code(), Some(0));
    for socket in &mut sockets {
        assert_eq!(socket.close_code(), 1001, "going away");
    }
}
