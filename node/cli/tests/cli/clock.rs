//! Tests `wiber clock` with scripted nodes: what it prints, when it ends, and its exit codes.

use std::{
    fmt::Write as _,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{Arc, Barrier, mpsc},
    thread,
};

use rustix::{
    process::Signal,
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
    termios::{Winsize, tcsetwinsize},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use wiber_protocol::status::{ClockPeer, ClockState, ClockStatus, NodeStatus, ProbeState};

use crate::cluster::{Process, TIMEOUT, code_and_output};

/// The behaviour of a node's admin port.
enum Node {
    /// Answers `/status` with this document.
    Says(String),
    /// Answers with an empty status, once every node with this barrier has been asked.
    Waits(Arc<Barrier>),
    /// Accepts connections but never answers.
    Silent,
    /// Refuses connections.
    Down,
}

/// Scripted nodes with a configuration file. Their ports are reserved until the value is dropped.
struct ScriptedNodes {
    config: PathBuf,
    _folder: TempDir,
    _down: Vec<TcpSocket>,
    _silent: Vec<TcpListener>,
}

impl ScriptedNodes {
    fn start(nodes: Vec<(&str, Node)>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let config = folder.path().join("cluster.yaml");
        let mut yaml = "nodes:\n".to_owned();
        let (mut down, mut silent) = (Vec::new(), Vec::new());
        // The client ports. A node's other ports are derived from its client port, and no two nodes use the same port.
        // Other tests use the ports from 7300 on.
        let mut ports = 7000..7100;
        for (id, node) in nodes {
            let port = match node {
                Node::Says(text) => {
                    let (port, listener) = next_free(&mut ports, try_bind);
                    thread::spawn(move || {
                        for stream in listener.incoming().flatten() {
                            answer(stream, &text);
                        }
                    });
                    port
                }
                Node::Waits(all_asked) => {
                    let (port, listener) = next_free(&mut ports, try_bind);
                    let status = json!(NodeStatus {
                        id: id.to_owned(),
                        ..NodeStatus::default()
                    });
                    thread::spawn(move || {
                        let (stream, _) = listener.accept().expect("a connection");
                        all_asked.wait();
                        answer(stream, &status.to_string());
                    });
                    port
                }
                Node::Silent => {
                    let (port, listener) = next_free(&mut ports, try_bind);
                    silent.push(listener);
                    port
                }
                Node::Down => {
                    let (port, socket) = next_free(&mut ports, |port| {
                        let socket = TcpSocket::new_v4().ok()?;
                        socket.bind(([127, 0, 0, 1], port).into()).ok()?;
                        Some(socket)
                    });
                    down.push(socket);
                    port
                }
            };
            let _ = writeln!(yaml, "  - {{ id: {id}, host: 127.0.0.1, port: {port} }}");
        }
        std::fs::write(&config, yaml).expect("a configuration");
        Self {
            config,
            _folder: folder,
            _down: down,
            _silent: silent,
        }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
        command.arg("clock").arg("--config").arg(&self.config).args(words);
        command
    }

    fn clock(&self, words: &[&str]) -> (Option<i32>, String, String) {
        code_and_output(&self.command(words).output().expect("the command runs"))
    }
}

/// Finds the next client port in `ports` whose admin port (client port + 100) is free, and reserves that admin port
/// with `take`. Returns the client port and the reservation.
fn next_free<T>(ports: &mut impl Iterator<Item = u16>, take: impl Fn(u16) -> Option<T>) -> (u16, T) {
    ports
        .find_map(|port| Some((port, take(port + 100)?)))
        .expect("a free port")
}

fn try_bind(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

/// Answers a request. Ignores errors, because the client may have closed the connection.
fn answer(mut stream: TcpStream, text: &str) {
    let mut request = String::new();
    let mut lines = BufReader::new(&stream);
    while lines.read_line(&mut request).is_ok_and(|count| count > 2) {}
    let (status, body) = if request.starts_with("GET /status HTTP/1.1\r\n") {
        ("200 OK", text)
    } else {
        ("404 Not Found", "")
    };
    let length = body.len();
    let _ = write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
}

/// Returns a scripted node with the clock state `state`. It reports that another node's clock is 250 ms ahead.
fn answering_node(id: &str, state: ClockState) -> Node {
    let status = NodeStatus {
        id: id.to_owned(),
        clock: ClockStatus {
            lamport: 7,
            offset_ms: Some(0.012),
            error_bound_ms: Some(0.031),
            state,
            peers: vec![ClockPeer {
                id: "other".to_owned(),
                state: ProbeState::Good,
                offset_ms: Some(250.013),
                error_bound_ms: Some(0.014),
                ..ClockPeer::default()
            }],
            ..ClockStatus::default()
        },
        ..NodeStatus::default()
    };
    Node::Says(serde_json::to_string(&status).expect("JSON"))
}

fn healthy_nodes() -> ScriptedNodes {
    let node = |id| (id, answering_node(id, ClockState::Synchronised));
    ScriptedNodes::start(vec![node("n1"), node("n2")])
}

#[test]
fn synchronised_nodes_are_a_table_and_code_0() {
    let (code, table, errors) = healthy_nodes().clock(&[]);
    assert_eq!((code, errors.as_str()), (Some(0), ""));
    assert!(!table.contains('\x1b'), "no colours on a pipe: {table:?}");
    let lines: Vec<&str> = table.lines().collect();
    assert!(
        lines[1].starts_with("n1    synchronised  +12 µs ± 31 µs"),
        "{table}"
    );
    assert!(
        lines[2].starts_with("n2    synchronised  +12 µs ± 31 µs"),
        "{table}"
    );
    assert!(
        table.contains("n2 → other  good   +250.013 ms ± 14 µs"),
        "{table}"
    );
}

#[test]
fn a_node_that_is_not_synchronised_or_not_there_is_shown_and_code_1() {
    let cluster = ScriptedNodes::start(vec![
        ("n1", answering_node("n1", ClockState::Synchronised)),
        ("n2", answering_node("n2", ClockState::Unsynchronised)),
        ("n3", Node::Down),
        ("n4", answering_node("n5", ClockState::Synchronised)),
        ("n6", Node::Says("nothing that could be read".to_owned())),
    ]);
    let (code, table, errors) = cluster.clock(&[]);
    assert_eq!(code, Some(1));
    let line = |at: usize| table.lines().nth(at).expect("a line");
    assert!(line(2).starts_with("n2    unsynchronised  "), "{table}");
    assert_eq!(line(3), "n3    no answer: connection refused");
    assert_eq!(line(4), "n4    no answer: the node at this address is `n5`");
    assert!(
        line(5).starts_with("n6    no answer: cannot read its status: "),
        "{table}"
    );
    let expected = "wiber: n2: unsynchronised; n3: connection refused; n4: the node";
    assert!(errors.starts_with(expected), "{errors}");
    assert_eq!(errors.lines().count(), 1);
}

#[test]
fn all_nodes_are_asked_at_the_same_time() {
    let all_asked = Arc::new(Barrier::new(3));
    let nodes = ["n1", "n2", "n3"].map(|id| (id, Node::Waits(Arc::clone(&all_asked))));
    let (_, table, _) = ScriptedNodes::start(nodes.into()).clock(&[]);
    assert!(table.contains("n1") && !table.contains("no answer"), "{table}");
}

#[test]
fn silent_nodes_are_listed_beside_those_that_answer() {
    let silent = |id| (id, Node::Silent);
    let cluster = ScriptedNodes::start(vec![
        silent("n1"),
        silent("n2"),
        silent("n3"),
        ("n4", answering_node("n4", ClockState::Synchronised)),
    ]);
    let (code, table, _) = cluster.clock(&[]);
    assert_eq!(code, Some(1));
    for id in ["n1", "n2", "n3"] {
        let expected = format!("{id}    no answer: connected, but no response within 1 s\n");
        assert!(table.contains(&expected), "{table}");
    }
    assert!(table.contains("n4    synchronised"), "{table}");
}

#[test]
fn json_has_a_clock_or_an_error_for_each_node() {
    let cluster = ScriptedNodes::start(vec![
        ("n1", answering_node("n1", ClockState::Synchronised)),
        ("n2", Node::Down),
    ]);
    let (code, text, _) = cluster.clock(&["--json"]);
    assert_eq!(code, Some(1));
    let document: Value = serde_json::from_str(&text).expect("one document");
    let nodes = document["nodes"].as_array().expect("a list");
    assert_eq!(nodes.len(), 2);
    assert_eq!(nodes[0]["id"], "n1");
    assert_eq!(nodes[0]["clock"]["peers"][0]["offset_ms"], 250.013);
    assert_eq!(nodes[0].get("error"), None);
    assert_eq!(nodes[1], json!({"id": "n2", "error": "connection refused"}));
    let (code, text, errors) = healthy_nodes().clock(&["--json"]);
    assert_eq!((code, text.lines().count(), errors.as_str()), (Some(0), 1, ""));
}

#[test]
fn a_mistake_is_refused_with_code_2_and_one_line() {
    for words in [
        &["--config", "no/such.yaml"][..],
        &["--colour"],
        &["--addr", "host:port"],
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_wiber"))
            .arg("clock")
            .args(words)
            .output();
        let (code, table, errors) = code_and_output(&output.expect("the command runs"));
        assert_eq!((code, table.as_str()), (Some(2), ""), "{words:?}");
        assert!(
            errors.starts_with("wiber: ") && errors.lines().count() == 1,
            "{errors}"
        );
    }
}

#[test]
fn a_watch_on_a_pipe_runs_until_it_is_interrupted() {
    let cluster = ScriptedNodes::start(vec![
        ("n1", answering_node("n1", ClockState::Unsynchronised)),
        ("n2", Node::Down),
    ]);
    for (words, first, again) in [
        (
            &["--watch", "--json"][..],
            r#"{"nodes":[{"id":"n1","#,
            r#"{"nodes":[{"id":"n1","#,
        ),
        (&["--watch"], "node  state", "node  state"),
    ] {
        let mut watch = Process::spawn(cluster.command(words).stdout(Stdio::piped()));
        let mut lines = BufReader::new(watch.child.stdout.take().expect("piped")).lines();
        let mut next = || lines.next().expect("it goes on").expect("UTF-8");
        assert!(next().starts_with(first));
        let second = loop {
            let line = next();
            if line.starts_with(again) {
                break line;
            }
        };
        assert!(second.starts_with(again));
        watch.signal(Signal::INT);
        assert_eq!(watch.wait().code(), Some(0), "{words:?}");
    }
}

#[test]
fn a_watch_ends_when_its_output_is_closed() {
    let cluster = healthy_nodes();
    let mut watch = Process::spawn(cluster.command(&["--watch"]).stdout(Stdio::piped()));
    drop(watch.child.stdout.take());
    assert_eq!(watch.wait().code(), Some(0));
}

#[test]
fn on_a_terminal_a_watch_redraws_in_place_and_restores_the_cursor() {
    let cluster = healthy_nodes();
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).expect("its other end");
    unlockpt(&terminal).expect("its other end");
    let size = Winsize {
        ws_row: 40,
        ws_col: 160,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&terminal, size).expect("a size");
    let name = ptsname(&terminal, Vec::new())
        .expect("a name")
        .into_string()
        .expect("UTF-8");
    let other_end = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(name)
        .expect("it opens");
    let mut watch = Process::spawn(
        cluster
            .command(&["--watch"])
            .env("TERM", "xterm")
            .env_remove("NO_COLOR")
            .stdout(other_end),
    );
    // When the terminal closes, `read` returns 0 on some systems, and an error on others. Both end this loop.
    let (heard, hear) = mpsc::channel();
    thread::spawn(move || {
        let mut file = std::fs::File::from(terminal);
        let mut part = [0; 4096];
        while let Ok(count @ 1..) = file.read(&mut part) {
            let _ = heard.send(String::from_utf8_lossy(&part[..count]).into_owned());
        }
    });
    let mut seen = String::new();
    while seen.matches("\x1b[H").count() < 3 {
        seen += &hear.recv_timeout(TIMEOUT).expect("another picture");
    }
    watch.signal(Signal::INT);
    assert_eq!(watch.wait().code(), Some(0));
    while let Ok(part) = hear.recv_timeout(TIMEOUT) {
        seen += &part;
    }
    assert!(seen.starts_with("\x1b[?1049h\x1b[?25l\x1b[?7l\x1b[H"), "{seen:?}");
    assert!(seen.contains("\x1b[32msynchronised\x1b[0m"), "{seen:?}");
    let (_, left) = seen
        .rsplit_once("\x1b[?7h\x1b[?25h\x1b[?1049l")
        .expect("restored");
    assert!(
        left.contains("n1 → other") && !left.contains("\x1b[?"),
        "the last picture stays: {left:?}"
    );
}
