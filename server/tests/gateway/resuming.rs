//! Tests that a client of each socket and stream can detect a replaced cluster, deleted records and a dead connection.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::{read_answer, read_until, send, send_request},
    socket::{Frame, Socket, upgrade},
    topics::{batch, call},
};

const SOCKET_PATHS: [&str; 6] = [
    "/live/records/t?",
    "/live/records/t?key=k.1&",
    "/live/records/t?keys=k.*&",
    "/live/records/t?order=1&",
    "/live/records/t?table=true&",
    "/live/topic/t?",
];

fn publish(home: &TestGateway, text: &str, count: usize) {
    batch(
        home,
        (1..=count).map(|key| json!({"topic": "t", "key": format!("k.{key}"), "text": text})),
        200,
    );
}

fn next_frame(socket: &mut Socket) -> Value {
    socket.json_where(|frame| frame["event"] != "disconnected")
}

fn first_frame(home: &TestGateway, path: &str) -> Value {
    next_frame(&mut Socket::open(home.port, path))
}

/// Returns the query parameters for resuming at the position in the given `connected` frame.
fn resume_parameters(connected: &Value) -> String {
    let cluster = connected["cluster"].as_str().unwrap();
    format!(
        "from={}&cluster={cluster}&log_index={}",
        connected["next_offset"], connected["log_index"]
    )
}

#[test]
fn another_cluster_sends_no_record() {
    let home = real_node("");
    publish(&home, "old", 1);
    let connected = first_frame(&home, "/live/records/t");
    let (cluster, position) = (
        connected["cluster"].as_str().unwrap(),
        resume_parameters(&connected),
    );
    let mut paths = SOCKET_PATHS.map(|path| format!("{path}{position}")).to_vec();
    paths.extend(
        ["t?group=g", "*?after=1", "t?after=1"].map(|rest| format!("/live/records/{rest}&cluster={cluster}")),
    );
    wait_for("the gateway knows its cluster", TIMEOUT, || {
        home.get("/api/cluster").text().contains(cluster).then_some(())
    });
    for path in &paths {
        assert_eq!(first_frame(&home, path)["cluster"], cluster, "{path}");
    }

    home.post("/cluster/node/n1/kill", "");
    home.forget_cluster();
    home.start_cluster();
    publish(&home, "fresh", 3);
    paths.insert(0, format!("/live/records/t?after=999999&cluster={cluster}"));
    for path in &paths {
        assert_eq!(first_frame(&home, path)["event"], "ended", "{path}");
    }
    assert!(!home.get("/api/groups").text().contains(r#""group":"g""#));
    let request = format!("GET /api/events/t?{position}");
    let events = read_answer(&mut send(home.port, &request, ""), &request);
    assert!(events.text().contains("event: ended") && !events.text().contains("fresh"));
    let id = events
        .text()
        .lines()
        .find_map(|line| line.strip_prefix("id: "))
        .unwrap();
    send_request(home.port, "GET", "/api/events/t", &[("last-event-id", id)], "").error_detail(410);
}

#[test]
fn a_topic_that_began_again_is_reported_and_read_from_its_start() {
    let home = real_node("");
    publish(&home, "old", 2);
    let positions = SOCKET_PATHS.map(|path| resume_parameters(&first_frame(&home, &format!("{path}from=3"))));
    call(&home, "DELETE t", "", 200);
    call(&home, "PUT t?from_one=true", "", 200);
    publish(&home, "fresh", 4);
    for (path, position) in SOCKET_PATHS.iter().zip(&positions) {
        let mut socket = Socket::open(home.port, &format!("{path}{position}"));
        let frame = next_frame(&mut socket);
        let gap = frame.get("skipped").unwrap_or(&frame);
        assert!(gap["to"] == 1 && gap["detail"].is_string(), "{path}: {frame}");
        assert_eq!(
            socket.json_where(|frame| frame["payload"].is_object())["payload"]["offset"],
            1,
            "{path}"
        );
    }
    read_until(
        &mut send(home.port, &format!("GET /api/events/t?{}", positions[0]), ""),
        "event: skipped",
    );
}

#[test]
fn purged_records_are_reported() {
    let home = real_node("");
    publish(&home, "old", 4);
    let time = call(&home, "GET t/records?from=1", "", 200)["records"][0]["logical_time"].take();
    call(&home, "POST t/purge", r#"{"before":4}"#, 200);
    for path in SOCKET_PATHS {
        let frame = first_frame(&home, &format!("{path}from=2"));
        let gap = frame.get("skipped").unwrap_or(&frame);
        assert!(gap["from"] == 2 && gap["to"] == 4, "{path}: {frame}");
    }
    assert_eq!(
        first_frame(&home, &format!("/live/records/t?after={time}")),
        json!({"event": "skipped", "from": null, "to": 4})
    );
    read_until(
        &mut send(home.port, "GET /api/events/t?from=2", ""),
        "event: skipped",
    );
}

#[test]
fn a_heartbeat_comes_on_request() {
    let mut home = TestGateway::without_gateway(1);
    home.start_real_nodes(&["--ping-interval", "1"]);
    let mut unasked = Socket::open(home.port, "/live/records/t");
    assert_eq!(next_frame(&mut unasked)["event"], "connected");
    let mut stream = send(home.port, "GET /api/events/t?heartbeat=true", "");
    let paths = [
        "/live/records/t?",
        "/live/records/t?group=g&",
        "/live/topic/t?",
        "/live/conversations?person=ada&",
        "/live/cluster?",
        "/ws/t?",
        "/ws/node/n1/logs?",
    ];
    for mut socket in paths.map(|path| Socket::open(home.port, &format!("{path}heartbeat=true"))) {
        socket.json_where(|frame| *frame == json!({"event": "heartbeat"}));
    }
    read_until(&mut stream, "event: heartbeat");
    assert_eq!([unasked.frame(), unasked.frame()], [Frame::Ping, Frame::Ping]);
}

#[test]
fn a_malformed_position_is_refused() {
    let home = TestGateway::new(1);
    for query in [
        "log_index=1",
        "cluster=undefined",
        "cluster=",
        "cluster=a%0Ab",
        "heartbeat=5",
        "group=g&cluster=ab&log_index=1",
    ] {
        assert_eq!(
            upgrade(home.port, &format!("/live/records/t?{query}"), &[]).0,
            422,
            "{query}"
        );
    }
}

#[test]
fn a_pattern_reports_the_unread_records_of_a_purge_a_limit_and_a_deleted_topic() {
    let home = real_node("");
    let time = || first_frame(&home, "/live/records/*")["logical_time"].take();
    for (request, body) in [
        ("POST t/purge", "{}"),
        ("PATCH t", r#"{"max_records":1}"#),
        ("DELETE t", ""),
    ] {
        let before = time();
        publish(&home, "old", 2);
        let after = time();
        batch(&home, [json!({"topic": "other", "text": "kept"})], 200);
        call(&home, request, body, 200);
        for options in ["", "&order=1"] {
            let mut socket = Socket::open(home.port, &format!("/live/records/*?after={before}{options}"));
            assert_eq!(next_frame(&mut socket)["event"], "connected");
            assert_eq!(
                next_frame(&mut socket),
                json!({"event": "skipped", "from": before, "to": before}),
                "{request}"
            );
            socket.json_where(|frame| frame["payload"]["topic"] == "other");
        }
        let mut socket = Socket::open(home.port, &format!("/live/records/*?after={after}"));
        assert_eq!(next_frame(&mut socket)["event"], "connected");
        assert_eq!(next_frame(&mut socket)["payload"]["topic"], "other", "{request}");
        read_until(
            &mut send(home.port, &format!("GET /api/events/*?after={before}"), ""),
            "event: skipped",
        );
    }
}

#[test]
fn the_live_readers_of_a_pattern_hear_only_of_records_that_they_missed() {
    let home = real_node("");
    call(&home, "PUT t", r#"{"max_records":1}"#, 200);
    let mut sockets = [(); 2].map(|()| Socket::open(home.port, "/live/records/*"));
    for socket in &mut sockets {
        assert_eq!(next_frame(socket)["event"], "connected");
    }
    for (count, offset) in [(1, 1), (1, 2), (3, 5), (1, 6)] {
        publish(&home, "new", count);
        for socket in &mut sockets {
            if count > 1 {
                assert_eq!(next_frame(socket)["event"], "skipped");
            }
            assert_eq!(next_frame(socket)["payload"]["offset"], offset);
        }
    }
}
