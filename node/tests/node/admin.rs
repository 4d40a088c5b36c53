//! Tests the admin port of a node: its HTTP paths, and the keys that the answer of `/status` always contains.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    process::Command,
};

use serde_json::Value;

use crate::support::{NODE, TIMEOUT, cluster::Cluster, wait_for};

/// Sends a GET request over a raw connection. Returns the head of the answer in lower case, and the lines of its body as
/// they arrive.
fn get(port: u16, path: &str) -> (String, impl Iterator<Item = String>) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a node that listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("a node that listens");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
    let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    (head.join("\n").to_ascii_lowercase(), lines)
}

#[test]
fn status_and_the_option_version_name_the_commit() {
    let commit = wiber_commit::commit!();
    let status = Cluster::start(1).status(0).unwrap();
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["commit"], commit);
    let printed = Command::new(NODE).arg("--version").output().unwrap().stdout;
    let line = format!("wiber-node {} ({commit})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(String::from_utf8(printed).unwrap(), line);
}

#[test]
fn status_contains_log_positions_peers_and_topics() {
    let cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    cluster.conn(leader).ask("PUB dm:a:b hello");
    let status = wait_for("both followers have the whole log", TIMEOUT, || {
        let status = cluster.status(leader)?;
        let peers = status["peers"].as_array()?;
        let caught_up =
            |peer: &Value| peer["match_index"] == status["last_log_index"] && peer["rtt_ms"].is_number();
        (peers.len() == 2 && peers.iter().all(caught_up)).then(|| status.clone())
    });
    for key in [
        "id",
        "role",
        "term",
        "leader",
        "voted_for",
        "last_log_index",
        "commit_index",
        "applied_index",
        "flushed_index",
    ] {
        assert!(!status[key].is_null(), "{key} in {status}");
    }
    assert_eq!(
        (&status["role"], &status["id"]),
        (&"leader".into(), &status["leader"])
    );
    assert!(status["flushed_index"].as_u64() <= status["last_log_index"].as_u64());
    assert!(status["applied_index"].as_u64() <= status["commit_index"].as_u64());
    for peer in status["peers"].as_array().expect("peers") {
        assert!(
            peer["last_ack_ms"].is_number() && peer["connected"] == true,
            "{peer}"
        );
    }
    let topic = &status["topics"][0];
    assert_eq!(
        (
            &topic["name"],
            &topic["high_watermark"],
            &topic["log_start_offset"]
        ),
        (&"dm:a:b".into(), &1.into(), &1.into())
    );
    assert_eq!(topic["bytes"], 5);
    assert!(status["clock"]["lamport"].as_u64() > Some(0));
    let storage = &status["storage"];
    assert!(
        storage["segments"].as_u64() > Some(0) && storage["bytes"].as_u64() > Some(0),
        "{storage}"
    );
    assert!(
        storage["fsync_p50_us"].as_u64() <= storage["fsync_p99_us"].as_u64(),
        "{storage}"
    );
}

#[test]
fn health_readiness_and_metrics_are_served() {
    let cluster = Cluster::start(1);
    let (status, _) = cluster.get(0, "/healthz").expect("an answer");
    assert_eq!(status, 200);
    wait_for("the node is ready", TIMEOUT, || {
        cluster.get(0, "/readyz").filter(|(status, _)| *status == 200)
    });
    let (head, body) = get(cluster.port(0) + 100, "/metrics");
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert!(head.contains("text/plain"), "{head}");
    let body: Vec<String> = body.collect();
    assert!(body.iter().any(|line| line.starts_with("# TYPE ")), "{body:?}");
    let sample = |line: &str| {
        line.starts_with('#') || line.rsplit(' ').next().is_some_and(|n| n.parse::<f64>().is_ok())
    };
    let mut lines = body.iter().filter(|line| !line.is_empty());
    assert!(lines.all(|line| sample(line)), "{body:?}");
    let (status, _) = cluster.get(0, "/nothing").expect("an answer");
    assert_eq!(status, 404);
}

#[test]
fn the_event_stream_starts_with_a_status_and_reports_a_publish() {
    let cluster = Cluster::start(1);
    let (head, lines) = get(cluster.port(0) + 100, "/events");
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert!(head.contains("\ncontent-type: text/event-stream"), "{head}");
    let mut events = lines.filter_map(|line| {
        line.strip_prefix("event: ")
            .or(line.strip_prefix("event:"))
            .map(str::to_owned)
    });
    assert_eq!(events.next().as_deref(), Some("status"));
    cluster.conn(0).ask("PUB t a");
    assert!(
        events.any(|event| event == "trace"),
        "the publish is in the event stream"
    );
}

/// An idle node sent ten documents a second to every gateway.
#[test]
fn an_idle_node_reports_once_a_second_and_reports_a_publish() {
    let cluster = Cluster::start(1);
    let (_, lines) = get(cluster.port(0) + 100, "/events");
    let mut statuses = lines
        .filter_map(|line| {
            let event: Value = serde_json::from_str(line.strip_prefix("data: ")?).expect("JSON");
            event["uptime_ms"].as_u64().zip(event["record_count"].as_u64())
        })
        .take(100);
    let mut before_ms = statuses.next().expect("a status").0;
    let has_paused = statuses.any(|(at_ms, _)| at_ms > std::mem::replace(&mut before_ms, at_ms) + 900);
    assert!(has_paused, "100 documents without a pause");
    cluster.conn(0).ask("PUB t a");
    assert!(statuses.any(|(_, records)| records == 1));
}
