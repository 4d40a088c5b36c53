//! Tests the frames of the WebSockets for conversations, the cluster view and the nodes' logs.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::PathBuf,
    time::Duration,
};

use rustix::process::Signal;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    ellipsis::assert_matches_pattern,
    home::{TestGateway, real_node},
    http::send_request,
    socket::Socket,
};

#[test]
fn a_conversation_delivers_new_messages() {
    let home = real_node("");
    home.post("/dm/dm:ann:bob", r#"{"message":"before","message_id":"m1"}"#);
    let mut socket = Socket::open(home.port, "/ws/dm:ann:bob");
    assert_eq!(socket.text(), r#"{"event":"connected"}"#);
    home.post(
        "/dm/dm:ann:bob",
        r#"{"message":"hi","sender":"ann","message_id":"m2"}"#,
    );
    assert_matches_pattern(
        &socket.text(),
        concat!(
            r#"{"event":"message","payload":{"kind":"MSG","topic":"dm:ann:bob","message_id":"m2","offset":2,"#,
            r#""timestamp":…,"corrected_ts":…,"logical_time":…,"#,
            r#""clock_type":"logical","text":"ann: hi","display":"[…] ann: hi"}}"#
        ),
    );
    socket.send("messages from the browser are ignored");
    home.post("/dm/dm:ann:bob", r#"{"message":"again"}"#);
    assert_eq!(socket.json()["payload"]["offset"], 3);
}

#[test]
fn a_conversation_without_a_running_node_ends_with_an_error() {
    let home = TestGateway::new(1);
    let mut socket = Socket::open(home.port, "/ws/talk");
    let frame = socket.json();
    assert_eq!(frame["event"], "error");
    assert!(frame["detail"].as_str().unwrap().contains("Cannot follow"));
    assert_eq!(socket.close_code(), 1000);
}

#[test]
fn a_conversation_continues_after_a_restart_of_its_node() {
    let home = real_node("");
    let mut socket = Socket::open(home.port, "/ws/talk");
    socket.json_where(|frame| frame["event"] == "connected");
    home.post("/cluster/node/n1/restart", "");
    wait_for("a message after the restart", TIMEOUT, || {
        home.post("/dm/talk", r#"{"message":"hi"}"#);
        (!socket.is_silent_for(Duration::from_millis(100))).then_some(())
    });
    assert_eq!(socket.json()["event"], "message", "the failover is not reported");
}

#[test]
fn a_conversation_ends_if_no_node_comes_back() {
    let home = real_node("");
    let mut socket = Socket::open(home.port, "/ws/talk");
    socket.json_where(|frame| frame["event"] == "connected");
    home.post("/cluster/node/n1/kill", "");
    assert_eq!(socket.text(), r#"{"event":"broker_closed"}"#);
    assert_eq!(socket.close_code(), 1000);
}

#[test]
fn a_topic_is_followed_from_an_offset_without_gap_or_repeat() {
    let home = real_node("");
    for number in 1..=60 {
        home.post("/dm/talk", &format!(r#"{{"message":"{number}"}}"#));
    }
    let mut last = Socket::open(home.port, "/live/topic/talk");
    assert_eq!(last.greeting(), r#"{"event":"connected","next_offset":11}"#);
    for offset in 11..=60 {
        let frame = last.json();
        assert_eq!(
            (&frame["event"], &frame["payload"]["offset"]),
            (&"message".into(), &offset.into())
        );
    }
    let mut resumed = Socket::open(home.port, "/live/topic/talk?from=59");
    assert_eq!(resumed.greeting(), r#"{"event":"connected","next_offset":59}"#);
    home.post("/dm/talk", r#"{"message":"61"}"#);
    for (offset, text) in [(59, "59"), (60, "60"), (61, "61")] {
        let frame = resumed.json();
        assert_eq!(
            (&frame["payload"]["offset"], &frame["payload"]["text"]),
            (&offset.into(), &text.into())
        );
    }
    assert_eq!(last.json()["payload"]["offset"], 61);
    let mut beyond = Socket::open(home.port, "/live/topic/talk?from=900");
    assert_eq!(beyond.greeting(), r#"{"event":"connected","next_offset":62}"#);
    for path in ["/live/topic/two%20words", "/live/topic/talk?from=x"] {
        assert_eq!(crate::socket::upgrade(home.port, path, &[]).0, 422, "{path}");
    }
}

#[test]
fn sockets_close_when_the_cluster_is_recreated() {
    let home = real_node("");
    for number in 1..=3 {
        home.post("/dm/talk", &format!(r#"{{"message":"{number}"}}"#));
    }
    let mut topic = Socket::open(home.port, "/live/topic/talk?from=4");
    assert_eq!(topic.greeting(), r#"{"event":"connected","next_offset":4}"#);
    let mut talk = Socket::open(home.port, "/ws/talk");
    assert_eq!(talk.text(), r#"{"event":"connected"}"#);
    let mut records = Socket::open(home.port, "/live/records/talk");
    assert!(records.text().contains("connected"));

    home.post("/cluster/node/n1/kill", "");
    home.forget_cluster();
    home.start_cluster();
    while !records
        .text()
        .starts_with(r#"{"event":"ended","detail":"The cluster was replaced"#)
    {}
    assert_eq!(topic.close_code(), 1000);
    assert_eq!(talk.text(), r#"{"event":"broker_closed"}"#);
    assert_eq!(talk.close_code(), 1000);
    let mut again = Socket::open(home.port, "/live/topic/talk?from=4");
    assert_eq!(again.greeting(), r#"{"event":"connected","next_offset":1}"#);
}

#[test]
fn a_topic_reports_disconnects_and_reconnects() {
    let home = TestGateway::new(1);
    let mut socket = Socket::open(home.port, "/live/topic/talk?from=1");
    assert_eq!(
        socket.text(),
        r#"{"event":"disconnected","detail":"No node of the cluster is running."}"#
    );
    home.use_real_nodes();
    home.start_cluster();
    let connected = socket.json_where(|frame| frame["event"] == "connected");
    assert_eq!(connected["next_offset"], 1);
    home.post("/cluster/node/n1/kill", "");
    socket.json_where(|frame| frame["event"] == "disconnected");
}

#[test]
fn the_cluster_view_is_sent_as_a_snapshot_and_then_as_changes() {
    let home = TestGateway::new(2);
    let mut socket = Socket::open(home.port, "/live/cluster");
    let snapshot = socket.json();
    assert_eq!(snapshot["event"], "snapshot");
    assert_eq!(snapshot["view"]["nodes"][1]["id"], "n2");
    let mut seq = snapshot["view"]["seq"].as_u64().unwrap();
    let idle = socket.json();
    assert_eq!(idle["event"], "change", "a heartbeat");
    seq += 1;
    assert_eq!(idle["seq"], seq);
    home.post("/cluster/start", "");
    let mut happened = Vec::new();
    loop {
        let frame = socket.json();
        seq += 1;
        assert_eq!(
            (&frame["event"], &frame["seq"]),
            (&"change".into(), &seq.into()),
            "no change is missing"
        );
        let change = &frame["change"];
        let texts = change["happenings"].as_array().into_iter().flatten();
        happened.extend(texts.map(|happening| happening["text"].as_str().unwrap().to_owned()));
        let leads = |node: &serde_json::Value| node["live"] == true && node["status"]["role"] == "leader";
        if change["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.iter().any(leads))
        {
            break;
        }
    }
    assert!(
        happened.iter().any(|text| text.starts_with("n1 was started")),
        "{happened:?}"
    );
}

#[test]
fn repeated_trace_events_are_passed_on_once() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    let event = |seq: u64, kind: &str, detail: &str| {
        format!(
            r#"{{"node":"n1","seq":{seq},"epoch":5,"lamport":{seq},"ts_us":1000,"corrected_us":1000,"kind":"{kind}","term":3,"detail":"{detail}"}}"#
        )
    };
    let batch = |events: &[String]| {
        format!(
            "event: trace\ndata: {{\"events\":[{}],\"rpcs_left_out\":4,\"lagged\":0}}\n\n",
            events.join(",")
        )
    };
    let (first, second) = (
        event(1, "role", "leads term 3"),
        event(2, "fault", "the disk is slow"),
    );
    let mut say = OpenOptions::new()
        .create(true)
        .append(true)
        .open(home.node_folder("n1").join("say"))
        .unwrap();
    say.write_all(batch(std::slice::from_ref(&first)).as_bytes())
        .unwrap();
    say.write_all(batch(&[first, second]).as_bytes()).unwrap();
    let view = wait_for("both events", TIMEOUT, || {
        let view = home.get("/api/cluster").json();
        (view["trace"].as_array().unwrap().len() >= 2).then_some(view)
    });
    assert_eq!(view["trace"].as_array().unwrap().len(), 2);
    let told: Vec<_> = view["happenings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["text"].as_str().unwrap())
        .collect();
    assert!(
        told.contains(&"n1 leads term 3.") && told.contains(&"n1: the disk is slow."),
        "{told:?}"
    );
    wait_for("the number of omitted RPCs", TIMEOUT, || {
        (home.get("/api/cluster").json()["nodes"][0]["rpcs_left_out"] == 4).then_some(())
    });
}

/// The console log of the node `n1`. The test writes this file itself.
struct Console {
    path: PathBuf,
}

impl Console {
    fn new(home: &TestGateway) -> Self {
        let logs = home.node_folder("n1").join("logs");
        fs::create_dir_all(&logs).unwrap();
        Self {
            path: logs.join("console.log"),
        }
    }

    fn print(&self, text: &str) {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)
            .unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }
}

fn log_frame(text: &str) -> String {
    serde_json::json!({"event": "log", "line": text}).to_string()
}

#[test]
fn the_log_socket_sends_the_last_lines_and_then_each_new_one() {
    let home = TestGateway::new(1);
    let console = Console::new(&home);
    console.print("one\ntwo\n\u{1b}[32mthree\u{1b}[0m\n");
    let mut socket = Socket::open(home.port, "/ws/node/n1/logs?tail=2");
    assert_eq!(socket.text(), log_frame("two"));
    assert_eq!(socket.text(), log_frame("\u{1b}[32mthree\u{1b}[0m"));
    console.print("four\nfive");
    assert_eq!(socket.text(), log_frame("four"));
    console.print(" and a half\n");
    assert_eq!(socket.text(), log_frame("five and a half"));
    // The log file is renamed between two lines, as in a real rotation.
    console.print("before\n");
    fs::rename(&console.path, console.path.with_extension("log.1")).unwrap();
    console.print("after\n");
    assert_eq!(socket.text(), log_frame("before"));
    assert_eq!(socket.text(), log_frame("after"));
    fs::write(&console.path, "cut\n").unwrap();
    assert_eq!(socket.text(), log_frame("cut"));
    let mut none = Socket::open(home.port, "/ws/node/n1/logs?tail=0");
    assert!(none.is_silent_for(Duration::from_millis(250)));
    console.print("new\n");
    assert_eq!((socket.text(), none.text()), (log_frame("new"), log_frame("new")));
}

#[test]
fn the_log_socket_waits_for_a_missing_file() {
    let home = TestGateway::new(1);
    let mut socket = Socket::open(home.port, "/ws/node/n1/logs");
    assert_eq!(
        socket.text(),
        r#"{"event":"info","detail":"n1 has not printed anything yet."}"#
    );
    Console::new(&home).print("first\n");
    assert_eq!(socket.text(), log_frame("first"));
    let mut unknown = Socket::open(home.port, "/ws/node/n9/logs");
    assert_eq!(unknown.json()["event"], "error");
    assert_eq!(unknown.close_code(), 1000);
    assert_eq!(
        crate::socket::upgrade(home.port, "/ws/node/n1/logs?tail=x", &[]).0,
        422
    );
}

#[test]
fn a_slow_reader_misses_no_line_of_a_burst() {
    let home = TestGateway::new(1);
    let console = Console::new(&home);
    let mut socket = Socket::open(home.port, "/ws/node/n1/logs?tail=0");
    assert_eq!(socket.json()["event"], "info");
    let text = |number: u32| format!("{number} {}", "x".repeat(200));
    for chunk in 0..50 {
        let lines: Vec<_> = (chunk * 400..(chunk + 1) * 400)
            .map(|number| text(number) + "\n")
            .collect();
        console.print(&lines.concat());
    }
    for number in 0..20_000 {
        assert_eq!(socket.text(), log_frame(&text(number)));
    }
}

/// `docs/reference/http.md` promises that the connection is closed after a message over the size limit.
#[test]
fn a_message_over_the_limit_is_refused_and_ends_the_connection() {
    let home = real_node("");
    for (query, limit) in [("", 16 << 10), ("?group=g", 256 << 10)] {
        let mut socket = Socket::open(home.port, &format!("/live/records/t{query}"));
        socket.json_where(|frame| frame["event"] == "connected");
        socket.send_frame_header(limit + 1);
        assert_eq!(socket.json()["code"], "too_large");
        assert_eq!(socket.close_code(), 1009);
    }
}

#[test]
fn sockets_get_a_close_frame_when_the_gateway_shuts_down() {
    let mut home = real_node("");
    let paths = [
        "/ws/talk",
        "/live/cluster",
        "/live/topic/talk",
        "/ws/node/n1/logs",
    ];
    let mut sockets = paths.map(|path| Socket::open(home.port, path));
    assert_eq!(home.end_gateway(Signal::TERM).code(), Some(0));
    for socket in &mut sockets {
        assert_eq!(socket.close_code(), 1001, "going away");
    }
}

#[test]
fn a_plain_request_to_a_websocket_path_is_answered_with_an_explanation() {
    let home = TestGateway::new(1);
    let answer = send_request(home.port, "GET", "/live/cluster", &[], "");
    assert!(answer.error_detail(answer.status).contains("WebSocket"));
    assert!((400..500).contains(&answer.status));
}
