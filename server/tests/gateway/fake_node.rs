//! A fake node. Unlike a real node, it can fail on request, and it starts and ends at once. It has a lock file, an
//! admin port and a client port ([`line`]), but stores no messages.
//!
//! The gateway starts a script instead of `wiber-node`. The script starts this test program again, which then runs only
//! the ignored test [`fake_node`].
//!
//! Files in the node's data directory change its behaviour:
//!
//! | file | behaviour |
//! |---|---|
//! | `refuse` | the start fails |
//! | `deaf` | SIGTERM is ignored |
//! | `mute` | the admin port stays closed |
//! | `unheard` | a publish times out; without this file, it fails because there is no leader |
//! | `subscribed` | contains the lines that answer a subscription |
//! | `members` | contains the cluster's members as JSON; without this file, the node reports the configured nodes |
//! | `asked` | the node writes the last request to change the members into this file |
//! | `say` | contains server-sent events, which are added to the event stream |
//! | `faults` | clock faults are allowed, as with the option `--allow-faults` |
//!
//! SIGUSR1 makes a task panic, which the node survives. SIGUSR2 ends the node with a panic.

mod line;

use std::{
    fs::File,
    io::Write as _,
    path::PathBuf,
    process::exit,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    ids::RaftId,
    status::{ClockFault, ClockStatus, InjectedFault, MemberStatus, NodeStatus, Role},
};

/// The environment variable that contains the node's command-line arguments.
pub(crate) const ARGUMENTS_VARIABLE: &str = "WIBER_FAKE_NODE_ARGUMENTS";

#[test]
#[ignore = "not a test: the process that other tests start as a node"]
fn fake_node() {
    let Ok(arguments) = std::env::var(ARGUMENTS_VARIABLE) else {
        return;
    };
    wiber_panics::record("fake node");
    let words: Vec<&str> = arguments.split(' ').collect();
    let option = |name: &str| {
        let place = words.iter().position(|word| *word == name).unwrap();
        words[place + 1].to_owned()
    };
    let config = std::fs::read(option("--config")).unwrap();
    let config = ClusterConfig::parse_bytes(&config, "config").unwrap();
    let spec = config.node(&option("--id")).unwrap().clone();
    let folder = PathBuf::from(option("--data-root")).join(&spec.id);
    std::fs::create_dir_all(folder.join("logs")).unwrap();
    if folder.join("refuse").exists() {
        refuse("the reason stands in the last line");
    }
    let lock = take_lock(&folder, &spec, &option("--started-by"));
    let is_first = config.nodes[0].id == spec.id;
    let members = config.nodes.iter().map(member).collect();
    if words.contains(&"--allow-faults") {
        File::create(folder.join("faults")).unwrap();
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(Node::new(spec, folder, is_first, members).run());
    drop(lock);
    exit(0);
}

/// Returns the `MemberStatus` of a voter for `spec`. The Raft id is the digit in the node's name, for example 2 for
/// `n2`.
pub(crate) fn member(spec: &NodeSpec) -> MemberStatus {
    MemberStatus {
        id: spec.id.clone(),
        raft_id: RaftId(spec.id.trim_start_matches('n').parse().unwrap()),
        host: spec.host.clone(),
        port: spec.port,
        voter: true,
    }
}

fn refuse(reason: &str) -> ! {
    eprintln!("wiber-node: first line\nwiber-node: {reason}\n");
    exit(2)
}

fn take_lock(folder: &std::path::Path, spec: &NodeSpec, started_by: &str) -> File {
    let path = folder.join("node.lock");
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .unwrap();
    if file.try_lock().is_err() {
        refuse("the data folder is in use");
    }
    let (pid, port) = (std::process::id(), spec.admin_port());
    file.set_len(0).unwrap();
    writeln!(
        file,
        r#"{{"pid":{pid},"started_by":"{started_by}","started_at_us":1,"admin_port":{port}}}"#
    )
    .unwrap();
    file
}

#[derive(Clone)]
struct Node {
    spec: NodeSpec,
    folder: PathBuf,
    role: Role,
    /// The members according to the configuration.
    members: Vec<MemberStatus>,
    injected: Arc<Mutex<Option<InjectedFault>>>,
}

impl Node {
    fn new(spec: NodeSpec, folder: PathBuf, is_first: bool, members: Vec<MemberStatus>) -> Self {
        let role = if is_first { Role::Leader } else { Role::Follower };
        Self {
            spec,
            folder,
            role,
            members,
            injected: Arc::default(),
        }
    }

    fn has_control_file(&self, file: &str) -> bool {
        self.folder.join(file).exists()
    }

    async fn run(self) {
        let mut terminate = signal(SignalKind::terminate()).unwrap();
        let mut break_task = signal(SignalKind::user_defined1()).unwrap();
        let mut break_node = signal(SignalKind::user_defined2()).unwrap();
        let Ok(lines) = TcpListener::bind((self.spec.host.as_str(), self.spec.port)).await else {
            refuse("the port is in use")
        };
        if !self.has_control_file("mute") {
            let Ok(admin) = TcpListener::bind((self.spec.host.as_str(), self.spec.admin_port())).await else {
                refuse("the admin port is in use")
            };
            let node = self.clone();
            tokio::spawn(async move {
                loop {
                    let (stream, _) = admin.accept().await.unwrap();
                    tokio::spawn(node.clone().serve_admin(stream));
                }
            });
        }
        let node = self.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = lines.accept().await.unwrap();
                tokio::spawn(node.clone().serve_line_protocol(stream));
            }
        });
        loop {
            tokio::select! {
                _ = break_task.recv() => drop(tokio::spawn(async { panic!("a task broke") })),
                _ = break_node.recv() => panic!("the node broke\nin two lines"),
                _ = terminate.recv() => if !self.has_control_file("deaf") {
                    return;
                },
            }
        }
    }

    /// Answers a connection to the admin port. A gateway that is killed ends its connections at any point.
    async fn serve_admin(self, mut stream: TcpStream) -> std::io::Result<()> {
        let mut head = [0; 1024];
        head[0] = stream.read_u8().await?;
        let length = 1 + stream.read(&mut head[1..]).await?;
        if head.starts_with(b"POST ") {
            let mut request = head[..length].to_vec();
            while !request.ends_with(b"}") {
                request.push(stream.read_u8().await?);
            }
            let answer = if head.starts_with(b"POST /faults/clock HTTP/1.1\r\n") {
                self.inject_fault(&request)
            } else {
                self.change_members(&request)
            };
            return stream.write_all(answer.as_bytes()).await;
        }
        let request = String::from_utf8_lossy(&head[..length]);
        assert!(request.starts_with("GET /events HTTP/1.1\r\n"), "{request}");
        let mut out = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n".to_owned();
        let mut said = 0;
        loop {
            let status = serde_json::to_string(&self.status()).unwrap();
            out.push_str(&format!("event: status\ndata: {status}\n\n"));
            let say = std::fs::read_to_string(self.folder.join("say")).unwrap_or_default();
            out.push_str(&say[said..]);
            said = say.len();
            stream.write_all(out.as_bytes()).await?;
            out.clear();
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Writes the request's JSON body to the file `asked`, but does not change the members. Returns the HTTP response:
    /// 409 for a request to remove `n1`, and 200 for any other request.
    fn change_members(&self, request: &[u8]) -> String {
        let text = std::str::from_utf8(request).unwrap();
        assert!(text.starts_with("POST /members HTTP/1.1\r\n"), "{text}");
        let (_, body) = text.split_once("\r\n\r\n").unwrap();
        std::fs::write(self.folder.join("asked"), body).unwrap();
        if body == r#"{"action":"remove","id":"n1"}"# {
            return answer("409 Conflict", r#"{"detail":"n1 must stay"}"#);
        }
        let members = serde_json::to_string(&self.status().members).unwrap();
        let report = format!(r#"{{"leader":"n1","membership_index":7,"members":{members},"change":null}}"#);
        answer("200 OK", &report)
    }

    /// Injects a clock fault and returns the HTTP response. `request` is the whole HTTP request, which ends with the
    /// JSON body.
    fn inject_fault(&self, request: &[u8]) -> String {
        if !self.has_control_file("faults") {
            return answer("403 Forbidden", "not allowed");
        }
        let text = std::str::from_utf8(request).unwrap().to_lowercase();
        assert!(text.contains("\r\ncontent-type: application/json\r\n"), "{text}");
        let fault: ClockFault = serde_json::from_str(&text[text.find("\r\n\r\n").unwrap()..]).unwrap();
        if fault.skew_ms == Some(13.0) {
            return answer("422 Unprocessable Entity", "an unlucky number\n");
        }
        let mut injected = self.injected.lock().unwrap_or_else(PoisonError::into_inner);
        let now = injected.get_or_insert_default();
        if let Some(skew_ms) = fault.skew_ms {
            (now.skew_ms, now.offset_ms) = (skew_ms, skew_ms);
        }
        now.drift_ppm = fault.drift_ppm.unwrap_or(now.drift_ppm);
        answer("200 OK", &serde_json::to_string(now).unwrap())
    }

    fn status(&self) -> NodeStatus {
        let members = std::fs::read_to_string(self.folder.join("members")).ok();
        // Ignore a file that does not parse, because it may be incomplete while a test writes it.
        let members = members.and_then(|text| serde_json::from_str(&text).ok());
        NodeStatus {
            id: self.spec.id.clone(),
            raft_id: member(&self.spec).raft_id,
            membership_index: u64::from(members.is_some()),
            members: members.unwrap_or_else(|| self.members.clone()),
            pid: std::process::id(),
            role: self.role,
            term: 1,

            clock: ClockStatus {
                faults_allowed: self.has_control_file("faults"),
                injected: *self.injected.lock().unwrap_or_else(PoisonError::into_inner),
                ..ClockStatus::default()
            },
            ..NodeStatus::default()
        }
    }
}

fn answer(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )
}
