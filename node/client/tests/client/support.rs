//! A fake node whose answers each test scripts. The fake answers only the commands automatically
//! that start a connection.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{Mutex, mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;
use wiber_client::{Client, ClientOptions};
use wiber_protocol::config::{ClusterConfig, Limits, NodeSpec, Retention};

/// Timeout for each step of a test, so that a test cannot hang. No successful step takes this long.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const DEADLINE: Duration = Duration::from_secs(5);

/// Waits for a future, and fails after [`TIMEOUT`].
pub(crate) async fn within_timeout<T>(what: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, what).await.expect("it happens in time")
}

/// Client options with short timeouts, so that tests are quick. The timeout of one attempt is long enough for an answer
/// on a busy machine.
pub(crate) fn options() -> ClientOptions {
    ClientOptions {
        connect_timeout: Duration::from_secs(2),
        attempt_timeout: Duration::from_secs(2),
        read_timeout: Duration::from_secs(8),
        backoff_min: Duration::from_millis(2),
        backoff_max: Duration::from_millis(20),
        keepalive: Duration::from_secs(5),
    }
}

pub(crate) struct FakeNode {
    pub(crate) spec: NodeSpec,
    /// The answer to the first `NODES` of each connection. The default is `ERR unknown`, which names no cluster.
    greeting: watch::Sender<String>,
    /// Whether the test sees and answers `REVOKE`. Otherwise the node confirms it by itself.
    shows_revocations: Arc<AtomicBool>,
    /// The connections that wait for `accept`. A connection is added once the client sends a command after the
    /// greeting.
    connections: Mutex<mpsc::Receiver<NodeConnection>>,
    _listening: AbortOnDropHandle<()>,
}

impl FakeNode {
    pub(crate) async fn start(id: &str) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let spec = NodeSpec {
            id: id.to_owned(),
            host: "127.0.0.1".to_owned(),
            port,
        };
        let (greeting, answer) = watch::channel("ERR unknown".to_owned());
        let (used, connections) = mpsc::channel(1);
        let shows_revocations = Arc::<AtomicBool>::default();
        Self {
            spec,
            greeting,
            shows_revocations: shows_revocations.clone(),
            connections: Mutex::new(connections),
            _listening: AbortOnDropHandle::new(tokio::spawn(listen(
                listener,
                answer,
                shows_revocations,
                used,
            ))),
        }
    }

    pub(crate) fn greet_with(&self, answer: &str) {
        self.greeting.send_replace(answer.to_owned());
    }

    pub(crate) fn show_revocations(&self) {
        self.shows_revocations.store(true, Relaxed);
    }

    /// Accepts the next connection that the client uses for a command.
    pub(crate) async fn accept(&self) -> NodeConnection {
        within_timeout(self.connections.lock().await.recv())
            .await
            .expect("a connection")
    }

    /// Returns true if no connection is waiting for the test to accept it.
    pub(crate) async fn is_unused(&self) -> bool {
        self.connections.lock().await.is_empty()
    }
}

async fn listen(
    listener: TcpListener,
    answer: watch::Receiver<String>,
    shows_revocations: Arc<AtomicBool>,
    used: mpsc::Sender<NodeConnection>,
) {
    let mut greetings = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.expect("a connection");
        let (answer, shows_revocations, used) = (answer.clone(), shows_revocations.clone(), used.clone());
        greetings.spawn(async move {
            let mut stream = BufReader::new(stream);
            let mut line = String::new();
            stream
                .read_line(&mut line)
                .await
                .ok()
                .filter(|_| line == "NODES\n")?;
            let answer = format!("{}\n", *answer.borrow());
            stream.write_all(answer.as_bytes()).await.ok()?;
            stream.read_line(&mut line).await.ok()?;
            stream.write_all(b"OK format 8\n").await.ok()?;
            let mut name = String::new();
            if stream.fill_buf().await.ok()?.starts_with(b"CONNECTION ") {
                stream.read_line(&mut name).await.ok()?;
                name = name["CONNECTION ".len()..].trim_end().to_owned();
                stream.write_all(b"OK named true\n").await.ok()?;
            }
            let confirms_revocations = !shows_revocations.load(Relaxed);
            while stream.fill_buf().await.ok()?.starts_with(b"REVOKE ") && confirms_revocations {
                stream.read_line(&mut line).await.ok()?;
                stream.write_all(b"OK revoked true\n").await.ok()?;
            }
            stream.buffer().first()?;
            used.send(NodeConnection {
                stream,
                name,
                confirms_revocations,
            })
            .await
            .ok()
        });
    }
}

/// A node that refuses connections: its port is reserved, but no socket listens on it.
pub(crate) struct DeadNode {
    pub(crate) spec: NodeSpec,
    _socket: TcpSocket,
}

pub(crate) fn dead_node(id: &str) -> DeadNode {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let port = socket.local_addr().expect("bound").port();
    let spec = NodeSpec {
        id: id.to_owned(),
        host: "127.0.0.1".to_owned(),
        port,
    };
    DeadNode {
        spec,
        _socket: socket,
    }
}

pub(crate) fn client(nodes: &[&NodeSpec], options: ClientOptions) -> Client {
    Client::new(
        &ClusterConfig {
            nodes: nodes.iter().map(|node| (*node).clone()).collect(),
            retention: Retention::default(),
            limits: Limits::default(),
        },
        options,
    )
}

/// The node's side of a connection.
pub(crate) struct NodeConnection {
    stream: BufReader<TcpStream>,
    /// The name that the client has given the connection, or an empty string.
    pub(crate) name: String,
    confirms_revocations: bool,
}

impl NodeConnection {
    /// Receives the next line; `None` after the connection was closed.
    pub(crate) async fn receive(&mut self) -> Option<String> {
        loop {
            let mut line = String::new();
            within_timeout(self.stream.read_line(&mut line))
                .await
                .ok()
                .filter(|count| *count > 0)?;
            if !(self.confirms_revocations && line.starts_with("REVOKE ")) {
                return Some(line.strip_suffix('\n').expect("a whole line").to_owned());
            }
            self.send("OK revoked true").await;
        }
    }

    pub(crate) async fn expect(&mut self, line: &str) {
        assert_eq!(self.receive().await.as_deref(), Some(line));
    }

    pub(crate) async fn send(&mut self, line: &str) {
        self.stream
            .write_all(format!("{line}\n").as_bytes())
            .await
            .expect("somebody listens");
    }

    pub(crate) async fn expect_end(&mut self) {
        assert_eq!(self.receive().await, None);
    }
}

/// Formats a `RECORD` line.
pub(crate) fn record(topic: &str, offset: u64) -> String {
    format!(
        r#"RECORD {{"topic":"{topic}","id":"m-{offset}","offset":{offset},"ts":1729459200.123456,"corrected_ts":1729459200.123457,"logical_time":{offset},"clock_type":"logical","node":"n1","log_index":9,"text":"text {offset}"}}"#
    )
}
