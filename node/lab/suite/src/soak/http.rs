//! The soak test's workloads for HTTP: on the gateway's port and on the nodes' HTTP ports.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{Round, line::with_cleanup};

const TIMEOUT: Duration = Duration::from_secs(30);
const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                       sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

/// Sends a request, such as `GET /status`, and reads the answer up to the HTTP status. Fails unless the status is a
/// success.
fn open(port: u16, request: &str, headers: &str, body: &str) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let length = body.len();
    let text =
        format!("{request} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {length}\r\n{headers}\r\n{body}");
    stream.write_all(text.as_bytes())?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream
        .read_exact(&mut start)
        .with_context(|| request.to_owned())?;
    let status = &start["HTTP/1.1 ".len()..];
    ensure!(
        status[0] <= b'2',
        "status {} for {request}",
        String::from_utf8_lossy(status)
    );
    Ok(stream)
}

/// Returns the body of the answer.
fn ask(port: u16, request: &str, body: &str) -> anyhow::Result<String> {
    let mut answer = String::new();
    open(port, request, "connection: close\r\n", body)?.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").context("no body")?;
    Ok(body.to_owned())
}

fn await_text(stream: &mut TcpStream, text: &str) -> anyhow::Result<()> {
    let (mut received, mut part) = (Vec::new(), [0; 1_024]);
    while !String::from_utf8_lossy(&received).contains(text) {
        let bytes = stream.read(&mut part)?;
        ensure!(bytes > 0, "the connection has ended before {text}");
        received.extend_from_slice(&part[..bytes]);
    }
    Ok(())
}

pub(super) fn is_healthy(gateway_port: u16) -> bool {
    ask(gateway_port, "GET /api/topics", "").is_ok()
}

/// Creates and deletes a topic and its group through the gateway. In between, connects a stream, sockets and a worker,
/// and drops these connections without closing them properly.
pub(super) fn churn_gateway_clients(round: &Round<'_>) -> anyhow::Result<()> {
    let (port, topic) = (round.gateway_port, format!("web.{}", round.number));
    let group = format!("/api/groups/{topic}/workers");
    with_cleanup(round.node, &[format!("TOPIC {topic} --delete")], |_| {
        let _events = open(port, &format!("GET /api/events/{topic}"), "", "")?;
        let _socket = open(port, "GET /live/records/web.*", UPGRADE, "")?;
        ask(port, &format!("PUT {group}"), r#"{"start":true}"#)?;
        for _ in 0..3 {
            ask(port, &format!("POST /api/topics/{topic}/records"), "a job")?;
        }
        let pulled: Value =
            serde_json::from_str(&ask(port, &format!("POST {group}/pull"), r#"{"wait_ms":5000}"#)?)?;
        let receipt = &pulled["records"][0]["receipt"];
        ask(
            port,
            &format!("POST {group}/ack"),
            &format!(r#"{{"receipt":{receipt}}}"#),
        )?;
        let mut member = open(
            port,
            &format!("GET /live/records/{topic}?group=workers"),
            UPGRADE,
            "",
        )?;
        // Wait until the member has joined, because joining after the cleanup would create the group again.
        await_text(&mut member, "\"connected\"")?;
        ask(port, &format!("GET /api/topics/{topic}/records"), "")?;
        ask(port, &format!("GET /api/topics/{topic}/groups"), "")?;
        ask(port, &format!("GET /api/topics/{topic}/export"), "").map(drop)
    })
}

/// Loads pages, which the gateway renders, and their data.
pub(super) fn load_dashboard_pages(round: &Round<'_>) -> anyhow::Result<()> {
    const PATHS: [&str; 8] = [
        "/",
        "/topics",
        "/topics/jobs",
        "/api/attention",
        "/api/overview",
        "/api/overview/groups",
        "/api/trend?topic=jobs&group=workers",
        "/api/clients",
    ];
    let _feed = open(round.gateway_port, "GET /live/page", UPGRADE, "")?;
    let _view = open(round.gateway_port, "GET /live/cluster", UPGRADE, "")?;
    PATHS
        .iter()
        .try_for_each(|path| ask(round.gateway_port, &format!("GET {path}"), "").map(drop))
}

pub(super) fn monitoring(round: &Round<'_>) -> anyhow::Result<()> {
    let port = round.node.admin_port();
    let _events = open(port, "GET /events", "", "")?;
    ask(port, "GET /status", "")?;
    ask(port, "GET /metrics", "")?;
    ask(round.gateway_port, "GET /api/metrics", "").map(drop)
}
