//! Configures and starts a cluster with its own ports and its own directory, and asks its nodes for their state.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use wiber_net::admin;
use wiber_protocol::config::NodeSpec;

use crate::{PortBlock, Process, TIMEOUT, wait_for, with_open_files};

/// The time limit for one request to an admin port.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a change of the members, which includes the start of a node.
const MEMBERS_TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster of real node processes. The methods identify a node by its index: index 0 is the node `n1`.
pub struct Cluster {
    /// This is the first field, so that it is dropped first: the processes must end before the directory and the ports
    /// are released.
    nodes: Vec<Option<Process>>,
    binary: PathBuf,
    folder: TempDir,
    ports: PortBlock,
    /// The client address of each node.
    addresses: Vec<SocketAddr>,
    open_files: Option<usize>,
    /// Environment variables for single nodes, as (node index, name, value).
    variables: Vec<(usize, String, String)>,
}

/// Returns the id of the node with this index.
pub fn node_id(at: usize) -> String {
    format!("n{}", at + 1)
}

/// Asks the node at the client address `node` to change the cluster's membership. Returns the status code and the body,
/// or `None` if there is no response.
pub fn change_members(node: SocketAddr, json: &str) -> Option<(u16, String)> {
    ask_admin(node, admin::post("/members", json.to_owned()), MEMBERS_TIMEOUT)
}

fn ask_admin(node: SocketAddr, request: admin::AdminRequest, timeout: Duration) -> Option<(u16, String)> {
    let node = NodeSpec {
        id: String::new(),
        host: node.ip().to_string(),
        port: node.port(),
    };
    // Some tests call this on a thread of a Tokio runtime, which must not block. So another thread sends the request.
    let answer = thread::scope(|scope| {
        let asking = scope.spawn(|| admin::fetch_blocking(&node, request, timeout));
        asking.join().expect("a request without a panic")
    });
    let (code, body) = answer.ok()?;
    let body = String::from_utf8(body.into()).expect("an answer in UTF-8");
    Some((code.as_u16(), body))
}

/// Returns the command that starts a node.
pub fn node_command(binary: &Path, id: &str, config: &Path, data_root: &Path) -> Command {
    let mut command = Command::new(binary);
    command.args(["--id", id]).arg("--config").arg(config);
    command.arg("--data-root").arg(data_root).stdin(Stdio::null());
    command
}

impl Cluster {
    /// Writes a configuration with `count` nodes, without starting them. `binary` is the nodes' executable: an absolute path,
    /// or the name of a file in the cluster's directory.
    pub fn new(binary: impl Into<PathBuf>, count: usize) -> Self {
        Self::new_in(&std::env::temp_dir(), binary, count)
    }

    /// Like [`Self::new`], with the cluster's directory inside `parent`.
    pub fn new_in(parent: &Path, binary: impl Into<PathBuf>, count: usize) -> Self {
        let mut cluster = Self {
            addresses: Vec::new(),
            nodes: Vec::new(),
            binary: binary.into(),
            folder: tempfile::tempdir_in(parent).expect("a directory"),
            ports: PortBlock::claim(),
            open_files: None,
            variables: Vec::new(),
        };
        cluster.configure_nodes(count);
        cluster
    }

    /// Rewrites the configuration file with `count` nodes. `count` must not be lower than before. Running nodes do not
    /// reread the file.
    pub fn configure_nodes(&mut self, count: usize) {
        while self.addresses.len() < count {
            let address = (Ipv4Addr::LOCALHOST, self.free_port());
            self.addresses.push(address.into());
        }
        self.nodes.resize_with(count, || None);
        self.list_nodes(0..count);
    }

    /// Writes a new configuration with only these nodes. Running nodes do not read it.
    pub fn list_nodes(&self, nodes: impl IntoIterator<Item = usize>) {
        let lines: String = nodes.into_iter().map(|at| self.node_line(at)).collect();
        replace_file(&self.config(), &format!("nodes:\n{lines}"));
    }

    /// Returns a port of this cluster's block that is not assigned to any node.
    fn free_port(&self) -> u16 {
        let is_free = |port: &u16| self.addresses.iter().all(|address| address.port() != *port);
        self.ports
            .ports()
            .find(is_free)
            .expect("a free port in the block")
    }

    /// Uses another executable for the nodes that are started from now on.
    pub fn use_binary(&mut self, binary: impl Into<PathBuf>) {
        self.binary = binary.into();
    }

    /// Returns the line of a node in `cluster.yaml`.
    fn node_line(&self, at: usize) -> String {
        let (host, port) = (self.address(at).ip(), self.port(at));
        format!("  - {{ id: {}, host: {host}, port: {port} }}\n", node_id(at))
    }

    /// Gives a node another port in `cluster.yaml`. A running node uses its old port until it is restarted.
    #[track_caller]
    pub fn move_node(&mut self, at: usize) {
        let port = self.free_port();
        self.move_node_to(at, SocketAddr::new(self.address(at).ip(), port));
    }

    /// Changes a node's host in `cluster.yaml`. A running node uses its old host until it is restarted.
    #[track_caller]
    pub fn move_node_to_host(&mut self, at: usize, host: IpAddr) {
        self.move_node_to(at, SocketAddr::new(host, self.port(at)));
    }

    #[track_caller]
    fn move_node_to(&mut self, at: usize, address: SocketAddr) {
        let old = self.node_line(at);
        self.addresses[at] = address;
        let config = fs::read_to_string(self.config()).expect("a configuration");
        let moved = config.replace(&old, &self.node_line(at));
        replace_file(&self.config(), &moved);
    }

    /// Gives each node a NATS port in `cluster.yaml`.
    pub fn open_nats_ports(&self) {
        let mut config = fs::read_to_string(self.config()).expect("a configuration");
        for at in 0..self.addresses.len() {
            let port = format!("port: {}", self.port(at));
            config = config.replace(&port, &format!("{port}, nats: {}", self.nats_address(at).port()));
        }
        replace_file(&self.config(), &config);
    }

    /// Returns the address for the NATS clients of a node. These ports come from the end of the cluster's block.
    pub fn nats_address(&self, at: usize) -> SocketAddr {
        let port = self.ports.ports().nth_back(at).expect("a port in the block");
        SocketAddr::new(self.address(at).ip(), port)
    }

    /// Appends text to `cluster.yaml`.
    pub fn append_config(&self, text: &str) {
        let config = fs::read_to_string(self.config()).expect("a configuration");
        replace_file(&self.config(), &(config + text));
    }

    /// Limits the number of open files and connections for each node that is started after this call.
    pub fn limit_open_files(&mut self, open_files: usize) {
        self.open_files = Some(open_files);
    }

    /// Starts all nodes and waits for their leader.
    #[track_caller]
    pub fn start(&mut self) {
        for at in 0..self.nodes.len() {
            self.start_node(at);
        }
        self.wait_for_leader();
    }

    /// Returns the client address of a node.
    pub fn address(&self, at: usize) -> SocketAddr {
        self.addresses[at]
    }

    /// Returns the client port of a node.
    pub fn port(&self, at: usize) -> u16 {
        self.address(at).port()
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn config(&self) -> PathBuf {
        self.path("cluster.yaml")
    }

    /// Writes a separate configuration file for one node: the common file with `text` appended. The first call must
    /// come before the node starts, or the node keeps using the common file.
    pub fn configure_node(&self, at: usize, text: &str) {
        let config = fs::read_to_string(self.config()).expect("a configuration");
        replace_file(&self.own_config(at), &(config + text));
    }

    fn own_config(&self, at: usize) -> PathBuf {
        self.path(&format!("cluster-of-{}.yaml", node_id(at)))
    }

    fn config_of(&self, at: usize) -> PathBuf {
        Some(self.own_config(at))
            .filter(|own| own.exists())
            .unwrap_or_else(|| self.config())
    }

    pub fn data_root(&self) -> PathBuf {
        self.path("data")
    }

    pub fn node_folder(&self, at: usize) -> PathBuf {
        self.data_root().join(node_id(at))
    }

    #[track_caller]
    pub fn start_node(&mut self, at: usize) {
        self.start_node_with(at, &[]);
    }

    #[track_caller]
    pub fn start_node_with(&mut self, at: usize, options: &[&str]) {
        let id = node_id(at);
        assert!(self.nodes[at].is_none(), "{id} is already running");
        let stderr = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.stderr_file(at))
            .expect("a file for stderr");
        let binary = self.folder.path().join(&self.binary);
        let mut command = node_command(&binary, &id, &self.config_of(at), &self.data_root());
        command.args(options);
        if let Some(open_files) = self.open_files {
            command = with_open_files(open_files, &command);
        }
        let variables = self.variables.iter().filter(|(of, ..)| *of == at);
        command.envs(variables.map(|(_, name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
        self.nodes[at] = Some(Process::spawn(&mut command));
    }

    /// Sets a variable in the environment of a node, from its next start on.
    pub fn set_variable(&mut self, at: usize, name: &str, value: &str) {
        self.variables.push((at, name.to_owned(), value.to_owned()));
    }

    pub fn stderr_file(&self, at: usize) -> PathBuf {
        self.path(&format!("{}.stderr", node_id(at)))
    }

    /// Returns the process of a started node.
    #[track_caller]
    pub fn process(&self, at: usize) -> &Process {
        self.nodes[at].as_ref().expect("a running node")
    }

    #[track_caller]
    pub fn signal(&self, at: usize, signal: Signal) {
        self.process(at).signal(signal);
    }

    /// Sends SIGKILL to a node and waits until the process has ended.
    #[track_caller]
    pub fn kill(&mut self, at: usize) {
        self.nodes[at].as_mut().expect("a running node").kill();
        self.wait_for_exit(at);
    }

    /// Stops a node gracefully and waits until the process has ended.
    #[track_caller]
    pub fn stop(&mut self, at: usize) {
        self.signal(at, Signal::TERM);
        self.wait_for_exit(at);
    }

    /// Sends SIGKILL to all running nodes, then waits until they have ended.
    #[track_caller]
    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().flatten().for_each(Process::kill);
        for at in self.running() {
            self.wait_for_exit(at);
        }
    }

    /// Waits until a node has exited.
    #[track_caller]
    pub fn wait_for_exit(&mut self, at: usize) -> ExitStatus {
        self.nodes[at].take().expect("a running node").wait()
    }

    /// Returns whether a started node has exited.
    #[track_caller]
    pub fn has_exited(&mut self, at: usize) -> bool {
        let node = self.nodes[at].as_mut().expect("a started node");
        node.exit_status().is_some()
    }

    /// Returns the indexes of the nodes that were started and not killed.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].is_some())
            .collect()
    }

    /// Sends a GET request to a node's admin port. Returns status code and body, or `None` if there is no response.
    pub fn get(&self, at: usize, path: &'static str) -> Option<(u16, String)> {
        self.ask_admin(at, admin::get(path))
    }

    /// Sends a POST request with JSON to a node's admin port. Returns the same as [`Self::get`].
    pub fn post(&self, at: usize, path: &'static str, json: &str) -> Option<(u16, String)> {
        self.ask_admin(at, admin::post(path, json.to_owned()))
    }

    /// Sends any request to a node's admin port. Returns the same as [`Self::get`].
    pub fn ask_admin(&self, at: usize, request: admin::AdminRequest) -> Option<(u16, String)> {
        ask_admin(self.address(at), request, ADMIN_TIMEOUT)
    }

    /// Returns a command that starts a second process with the same node id, but with its own port and data folder.
    /// This imitates a mistake by a user.
    pub fn duplicate_node_command(&self, at: usize) -> Command {
        let config = fs::read_to_string(self.config()).expect("a configuration");
        let moved = format!("port: {} ", self.free_port());
        let config = config.replace(&format!("port: {} ", self.port(at)), &moved);
        let file = self.path("twin.yaml");
        fs::write(&file, config).expect("a configuration");
        let binary = self.folder.path().join(&self.binary);
        let mut command = node_command(&binary, &node_id(at), &file, &self.path("twin"));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Returns the JSON document that a node serves at `/status`, or `None` if the node does not answer.
    pub fn status(&self, at: usize) -> Option<Value> {
        let (200, body) = self.get(at, "/status")? else {
            return None;
        };
        Some(serde_json::from_str(&body).expect("/status is JSON"))
    }

    /// Waits until all running nodes report the same running leader. Returns its index.
    #[track_caller]
    pub fn wait_for_leader(&self) -> usize {
        // A node serves only once it has the leader's switch of the log format.
        let serves = |at: &usize| {
            self.status(*at)
                .is_some_and(|status| status["log_format"].as_u64() >= Some(8))
        };
        wait_for("all nodes report the same leader", TIMEOUT, || {
            self.leader().filter(|_| self.running().iter().all(serves))
        })
    }

    /// Returns the leader if all running nodes report the same one.
    pub fn leader(&self) -> Option<usize> {
        self.leader_among(&self.running())
    }

    /// Returns the leader if all of `nodes` report the same leader, and that leader is in `nodes`.
    pub fn leader_among(&self, nodes: &[usize]) -> Option<usize> {
        let statuses: Vec<Value> = nodes.iter().map(|at| self.status(*at)).collect::<Option<_>>()?;
        let mut leaders = nodes
            .iter()
            .zip(&statuses)
            .filter(|(_, status)| status["role"] == "leader");
        let (Some((leader, _)), None) = (leaders.next(), leaders.next()) else {
            return None;
        };
        let follows = |status: &Value| {
            status["leader"] == node_id(*leader).as_str()
                && (status["role"] == "leader" || status["role"] == "follower")
        };
        statuses.iter().all(follows).then_some(*leader)
    }

    /// Returns a running node that is not the leader.
    #[track_caller]
    pub fn follower(&self) -> usize {
        let leader = self.wait_for_leader();
        let mut running = self.running().into_iter();
        running.find(|at| *at != leader).expect("a follower")
    }

    /// Prints the end of the output of each node, for a failed test.
    fn print_logs(&self) {
        for at in 0..self.nodes.len() {
            print_tail(&self.stderr_file(at));
            print_tail(&self.node_folder(at).join("logs").join("console.log"));
        }
    }
}

fn print_tail(path: &Path) {
    const LINES: usize = 40;
    let Ok(bytes) = fs::read(path) else { return };
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    eprintln!("--- {} ---", path.display());
    for line in &lines[lines.len().saturating_sub(LINES)..] {
        eprintln!("{line}");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.print_logs();
        }
    }
}

/// Replaces a configuration in one step, because a node that is starting may read it at any moment.
fn replace_file(file: &Path, text: &str) {
    let draft = file.with_extension("draft");
    fs::write(&draft, text).expect("a configuration");
    fs::rename(draft, file).expect("a configuration");
}
