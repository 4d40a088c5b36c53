//! Tests of the admin port with raw HTTP over a socket.

use std::{pin::Pin, sync::atomic::Ordering::Relaxed, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines},
    net::TcpStream,
    sync::watch,
    task::JoinHandle,
    time::Instant,
};
use wiber_broker::{
    Broker,
    clock::{ClusterClock, FalseClock, FaultError, Lamport, SystemClock},
    observe::{
        counters::Counters,
        trace::{RING_EVENTS, Trace},
    },
    report::status::StatusSource,
    rights::Rights,
};
use wiber_folder::atomic_file::OsFiles;
use wiber_protocol::{
    config::NodeSpec,
    event::{EventKind, TraceBatch},
    status::{ClockFault, InjectedFault},
};

use super::*;

struct Node {
    status: Mutex<NodeStatus>,
    changed: watch::Sender<u64>,
    unready: Mutex<Option<String>>,
    trace: Trace,
    counters: Counters,
    clock: ClusterClock,
    _folder: tempfile::TempDir,
}

impl Node {
    fn change(&self, change: impl FnOnce(&mut NodeStatus)) {
        change(&mut self.status.lock());
        self.changed.send_modify(|version| *version += 1);
    }
}

impl StatusSource for Node {
    fn status(&self) -> NodeStatus {
        self.status.lock().clone()
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn progress(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    fn cluster_us(&self) -> i64 {
        self.clock.moment().corrected_us
    }

    fn ready_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async { self.unready.lock().clone().map_or(Ok(()), Err) })
    }

    fn trace(&self) -> Trace {
        self.trace.clone()
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn inject_clock(&self, fault: ClockFault) -> Result<InjectedFault, FaultError> {
        self.clock.inject(fault, 1)
    }
}

fn false_clock(faults_allowed: bool) -> ClusterClock {
    let clock = Arc::new(FalseClock::new(Arc::new(SystemClock::new())));
    let own = wiber_time::clock_sync::ClockIdentity {
        name: "n1".into(),
        machine: 1,
        run: 1,
    };
    ClusterClock::new(clock.clone(), own).with_faults(clock, faults_allowed)
}

struct TestServer {
    node: Arc<Node>,
    address: std::net::SocketAddr,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

impl TestServer {
    async fn start() -> Self {
        Self::start_with(true).await
    }

    async fn start_with(faults_allowed: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let lamport = Arc::new(Lamport::open(&folder.path().join("lamport"), OsFiles).unwrap());
        let node = Arc::new(Node {
            status: Mutex::new(NodeStatus {
                id: "n1".into(),
                ..NodeStatus::default()
            }),
            changed: watch::Sender::new(0),
            unready: Mutex::default(),
            trace: Trace::new(
                "n1".into(),
                1,
                ClusterClock::standalone(Arc::new(SystemClock::new())),
                lamport,
                1,
            ),
            counters: Counters::default(),
            clock: false_clock(faults_allowed),
            _folder: folder,
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let broker = Broker::blank(Some(node.clone()));
        let task = tokio::spawn(serve(
            listener.into(),
            Gate::new(
                crate::security::Access::default(),
                broker.clone(),
                2 * events::MAX_LISTENERS,
            ),
            vec!["box7".into()],
            broker.session(Rights::none()),
            Router::new(),
            shutdown.clone(),
        ));
        Self {
            node,
            address,
            shutdown,
            task,
        }
    }

    /// Sends a clock fault. Returns the status code and the body of the answer.
    async fn inject(&self, head: &str, body: &str) -> (u16, String) {
        self.post("/faults/clock", head, body).await
    }

    async fn post(&self, path: &str, head: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{head}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let code = answer.split(' ').nth(1).unwrap().parse().unwrap();
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        (code, body.trim().to_owned())
    }

    /// Sends a request. Returns the status code and the whole answer.
    async fn send_request(&self, method: &str, path: &str, host: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let code = answer.split(' ').nth(1).unwrap().parse().unwrap();
        (code, answer)
    }

    async fn get(&self, path: &str) -> (u16, String) {
        self.send_request("GET", path, "127.0.0.1:9201").await
    }

    async fn events(&self) -> EventReader {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream
            .write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .unwrap();
        EventReader {
            lines: BufReader::new(stream).lines(),
        }
    }
}

struct EventReader {
    lines: Lines<BufReader<TcpStream>>,
}

impl EventReader {
    /// Returns the name and the data of the next event. `None` at the end of the stream.
    async fn next(&mut self) -> Option<(String, String)> {
        let mut name = String::new();
        while let Ok(Some(line)) = self.lines.next_line().await {
            if let Some(event) = line.strip_prefix("event: ") {
                event.clone_into(&mut name);
            } else if let Some(data) = line.strip_prefix("data: ") {
                return Some((name, data.to_owned()));
            }
        }
        None
    }

    async fn status(&mut self) -> NodeStatus {
        loop {
            let (name, data) = self.next().await.unwrap();
            if name == "status" {
                return serde_json::from_str(&data).unwrap();
            }
        }
    }

    async fn trace(&mut self) -> TraceBatch {
        loop {
            let (name, data) = self.next().await.unwrap();
            if name == "trace" {
                return serde_json::from_str(&data).unwrap();
            }
        }
    }
}

#[tokio::test]
async fn every_path_answers() {
    let served = TestServer::start().await;
    assert_eq!(served.get("/healthz").await.0, 200);
    let (code, answer) = served.get("/status").await;
    assert!(
        code == 200 && answer.contains("content-type: application/json"),
        "{answer}"
    );
    let body = answer.split("\r\n\r\n").nth(1).unwrap();
    assert_eq!(
        serde_json::from_str::<NodeStatus>(body).unwrap(),
        served.node.status()
    );
    served.node.counters.publishes.store(3, Relaxed);
    let (code, answer) = served.get("/metrics").await;
    assert!(
        code == 200 && answer.contains("\nwiber_publishes_total 3\n"),
        "{answer}"
    );
    assert_eq!(served.get("/else").await.0, 404);
}

#[tokio::test]
async fn readyz_reports_whether_the_node_is_ready_now() {
    let served = TestServer::start().await;
    assert_eq!(served.get("/readyz").await.0, 200);
    *served.node.unready.lock() = Some("no quorum answers".into());
    let (code, answer) = served.get("/readyz").await;
    assert!(code == 503 && answer.ends_with("no quorum answers\n"), "{answer}");
}

#[tokio::test]
async fn a_foreign_page_can_neither_read_nor_use_other_methods_than_get() {
    let served = TestServer::start().await;
    let (code, answer) = served.send_request("GET", "/status", "evil.example:9201").await;
    assert!(code == 403 && !answer.contains("\"id\""), "{answer}");
    assert_eq!(
        served
            .send_request("GET", "http://evil.example/status", "127.0.0.1")
            .await
            .0,
        403
    );
    assert_eq!(served.send_request("GET", "/status", "box7:9201").await.0, 200);
    for method in ["POST", "PUT", "DELETE", "OPTIONS"] {
        assert_eq!(
            served.send_request(method, "/status", "localhost").await.0,
            405,
            "{method}"
        );
    }
    assert!(
        !served
            .get("/status")
            .await
            .1
            .to_ascii_lowercase()
            .contains("access-control")
    );
}

#[tokio::test]
async fn a_listener_gets_the_status_then_the_stored_trace_then_changes() {
    let served = TestServer::start().await;
    let record = |count| {
        for _ in 0..count {
            served.node.trace.record_local_event(EventKind::Apply, 1, |_| {});
        }
    };
    record(RING_EVENTS);
    let mut events = served.events().await;
    assert_eq!(events.next().await.unwrap().0, "status");
    let mut seen = 0;
    while seen < RING_EVENTS {
        seen += events.trace().await.events.len();
    }
    assert_eq!(seen, RING_EVENTS);
    record(1);
    assert_eq!(events.trace().await.events[0].seq, RING_EVENTS as u64 + 1);
    served.node.change(|status| status.commit_index = 7);
    while events.status().await.commit_index != 7 {}
}

#[tokio::test]
async fn a_listener_gets_the_earlier_roles_that_have_left_the_ring() {
    let served = TestServer::start().await;
    served.node.trace.record_local_event(EventKind::Role, 1, |_| {});
    (0..RING_EVENTS).for_each(|_| served.node.trace.record_local_event(EventKind::Apply, 1, |_| {}));
    let mut events = served.events().await;
    for name in ["status", "earlier_roles", "trace"] {
        assert_eq!(events.next().await.unwrap().0, name);
    }
}

#[tokio::test]
async fn ordinary_changes_are_combined_and_the_last_one_is_always_sent() {
    let served = TestServer::start().await;
    let mut events = served.events().await;
    events.status().await;
    let started = Instant::now();
    for index in 1..=200 {
        served.node.change(|status| status.commit_index = index);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut documents = 0;
    while events.status().await.commit_index != 200 {
        documents += 1;
    }
    let tenths = u64::try_from(started.elapsed().as_millis() / 100).unwrap();
    assert!(
        documents <= tenths + 2,
        "{documents} documents in {tenths} tenths of a second"
    );
}

#[tokio::test]
async fn a_new_term_is_reported_at_once() {
    let served = TestServer::start().await;
    let mut events = served.events().await;
    events.status().await;
    // Normally, a document is sent at least 100 ms after the previous one. But a new term is reported at once.
    served.node.change(|status| status.term = 1);
    assert_eq!(events.status().await.term, 1);
    // A paused clock does not advance while a blocking task runs. So no timer can send the next documents.
    let (_release, held) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || held.recv_timeout(Duration::from_mins(1)));
    tokio::time::pause();
    let started = Instant::now();
    for term in 2..=20 {
        served.node.change(|status| status.term = term);
        assert_eq!(events.status().await.term, term);
    }
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn the_number_of_listeners_is_limited_and_places_become_free_again() {
    let served = TestServer::start().await;
    let mut listeners = Vec::new();
    for _ in 0..events::MAX_LISTENERS {
        let mut events = served.events().await;
        events.status().await;
        listeners.push(events);
    }
    assert_eq!(served.get("/events").await.0, 503);
    assert_eq!(served.get("/healthz").await.0, 200);
    drop(listeners);
    // The node notices a dropped listener only when it next writes to it. So cause writes by changing the status, until
    // a new listener is accepted.
    let mut events = served.events().await;
    while events.next().await.is_none() {
        served.node.change(|status| status.uptime_ms += 1);
        events = served.events().await;
    }
}

#[tokio::test]
async fn the_shutdown_closes_connections_of_listeners_that_do_not_read() {
    let served = TestServer::start().await;
    // Add more events to the trace than the sockets can buffer, so that the node's writes block.
    for _ in 0..RING_EVENTS {
        let long = "x".repeat(8 * 1024);
        served
            .node
            .trace
            .record_local_event(EventKind::Fault, 1, |event| event.detail = Some(long));
    }
    let mut reads = served.events().await;
    let _stalled = served.events().await;
    let mut seen = 0;
    while seen < RING_EVENTS {
        seen += reads.trace().await.events.len();
    }
    served.shutdown.cancel();
    while reads.next().await.is_some() {}
    tokio::time::timeout(Duration::from_secs(20), served.task)
        .await
        .unwrap()
        .unwrap();
    assert!(TcpStream::connect(served.address).await.is_err());
}

const JSON: &str = "Content-Type: application/json\r\n";

#[tokio::test]
async fn an_injected_clock_fault_is_returned() {
    let served = TestServer::start().await;
    let (code, body) = served.inject(JSON, r#"{"skew_ms": -40, "drift_ppm": 30}"#).await;
    assert_eq!(code, 200, "{body}");
    let injected: InjectedFault = serde_json::from_str(&body).unwrap();
    assert!((injected.skew_ms + 40.0).abs() < 1e-9 && (injected.drift_ppm - 30.0).abs() < 1e-9);
    // The request contains only the skew, so the drift stays as it is.
    let (_, body) = served.inject(JSON, r#"{"skew_ms": 0}"#).await;
    let injected: InjectedFault = serde_json::from_str(&body).unwrap();
    assert!(injected.skew_ms.abs() < 1e-9 && (injected.drift_ppm - 30.0).abs() < 1e-9);
}

#[tokio::test]
async fn the_error_about_a_refused_clock_fault_says_what_to_do() {
    let served = TestServer::start().await;
    let check = async |head: &str, body: &str, code: u16, text: &str| {
        let (found, answer) = served.inject(head, body).await;
        assert!(found == code && answer.contains(text), "{body}: {found} {answer}");
    };
    check(
        JSON,
        r#"{"drift_ppm": 5000}"#,
        422,
        "drift_ppm must be from -1000 to 1000",
    )
    .await;
    check(JSON, r#"{"skew": 1}"#, 422, "unknown field `skew`").await;
    check(JSON, "skew", 422, "send JSON such as").await;
    check("", r#"{"skew_ms": 1}"#, 415, "application/json").await;
    check(JSON, &" ".repeat(2_000), 413, "1024 bytes").await;
    let from_a_page = format!("{JSON}Origin: http://localhost:8080\r\n");
    check(&from_a_page, r#"{"skew_ms": 1}"#, 403, "web page").await;
    assert_eq!(served.node.clock.injected_fault(), None);
    let served = TestServer::start_with(false).await;
    let (code, body) = served.inject(JSON, r#"{"skew_ms": 1}"#).await;
    assert_eq!(
        (code, &*body),
        (403, "fault injection is off: start the node with --allow-faults")
    );
}

#[tokio::test]
async fn a_request_to_change_the_members_is_checked_before_anything_else() {
    let served = TestServer::start().await;
    let check = async |head: &str, body: &str, code: u16, text: &str| {
        let (found, answer) = served.post("/members", head, body).await;
        assert!(found == code && answer.contains(text), "{body}: {found} {answer}");
    };
    let add = r#"{"action": "add", "id": "n4"}"#;
    check(
        &format!("{JSON}Origin: http://localhost:8080\r\n"),
        add,
        403,
        "web page",
    )
    .await;
    check("", add, 415, "application/json").await;
    check(JSON, r#"{"action": "add"}"#, 400, "missing field `id`").await;
    check(
        JSON,
        r#"{"action": "add", "id": "n 4"}"#,
        400,
        "is not the name of a node",
    )
    .await;
    let (code, answer) = served.get("/members").await;
    assert!(code == 200 && answer.contains(r#""leader":null"#), "{answer}");
}

/// Regression test: a change request must not be retried for ever when the leader's admin port does not answer.
#[tokio::test]
async fn a_change_fails_if_the_leader_does_not_answer_on_its_admin_port() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let leader = NodeSpec {
        id: "n2".into(),
        host: "127.0.0.1".into(),
        port: listener.local_addr().unwrap().port() - 100,
    };
    drop(listener);
    let add = serde_json::from_str(r#"{"action": "add", "id": "n4"}"#).unwrap();
    let longest = Duration::from_millis(10);
    let answer = members::change(Broker::blank(None).operator(), add, None, longest, || {
        Some(leader.clone())
    })
    .await;
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    let body = axum::body::to_bytes(answer.into_body(), 1_000).await.unwrap();
    let text = String::from_utf8_lossy(&body);
    assert!(
        text.contains("the leader n2 does not answer on its admin port"),
        "{text}"
    );
}
