//! A gateway for one test, with its own ports, configuration and data directory. Dropping it ends all processes that
//! it started.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{ChildStdout, Command, ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use wiber_testkit::{Cluster, Process, TIMEOUT, node_command, node_id, wait_for, with_open_files};

use crate::{
    fake_node::ARGUMENTS_VARIABLE,
    http::{Answer, send_request},
};

/// Starts a gateway and one real node. `config` is appended to `cluster.yaml`.
pub(crate) fn real_node(config: &str) -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    home.cluster.append_config(config);
    home.start_real_nodes(&[]);
    home
}

/// Returns a cluster that has lost its majority after it stored the message `hi` in the topic `t`.
pub(crate) fn without_majority() -> TestGateway {
    let mut home = TestGateway::without_gateway(2);
    home.start_real_nodes(&[]);
    wait_for("the message is stored", TIMEOUT, || {
        (home.post("/dm/t", r#"{"message":"hi","message_id":"m"}"#).status == 200).then_some(())
    });
    wait_for("n1 has the message", TIMEOUT, || {
        (home.cluster.status(0)?["record_count"] == 1).then_some(())
    });
    home.post("/api/nodes/n2/kill", "");
    home
}

/// A gateway and its nodes, which are fakes unless the test asks for real ones.
pub(crate) struct TestGateway {
    gateway: Option<Process>,
    stdout: Option<BufReader<ChildStdout>>,
    pub(crate) port: u16,
    /// The id and the client port of each node.
    pub(crate) nodes: Vec<(String, u16)>,
    /// The nodes that the test starts without the gateway.
    pub(crate) cluster: Cluster,
}

impl TestGateway {
    /// Starts a gateway with this many configured nodes, none of which is running.
    pub(crate) fn new(nodes: usize) -> Self {
        let mut home = Self::without_gateway(nodes);
        home.start_gateway();
        home
    }

    /// Creates the configuration for this many nodes without starting the gateway.
    pub(crate) fn without_gateway(nodes: usize) -> Self {
        let cluster = Cluster::new("node.sh", nodes);
        let own = std::env::current_exe().unwrap();
        let script = format!(
            "#!/bin/sh\n{ARGUMENTS_VARIABLE}=\"$*\" exec '{}' fake_node::fake_node --exact --ignored --nocapture\n",
            own.display()
        );
        write_script(&cluster.path("node.sh"), &script);
        Self {
            gateway: None,
            stdout: None,
            port: 0,
            nodes: (0..nodes).map(|at| (node_id(at), cluster.port(at))).collect(),
            cluster,
        }
    }

    /// Starts a gateway with one real node, and makes that node panic with the message "a deliberate bug".
    pub(crate) fn with_panicked_node() -> Self {
        let mut home = Self::without_gateway(1);
        home.use_real_nodes();
        let mut command = home.command();
        command.env("WIBER_MUTANT_PANIC_TOPIC", "poison");
        home.launch(command);
        home.start_cluster();
        let mut publisher = TcpStream::connect(home.cluster.address(0)).unwrap();
        publisher.write_all(b"PUB poison x\n").unwrap();
        home.wait_for_state("n1", "exited");
        home
    }

    /// Uses real nodes instead of fake ones.
    pub(crate) fn use_real_nodes(&self) {
        // Cargo puts the node's executable into the same directory as the gateway's.
        let node = PathBuf::from(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber-node");
        assert!(
            node.is_file(),
            "{} is missing: cargo build -p wiber-node",
            node.display()
        );
        let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", node.display());
        write_script(&self.path("node.sh"), &script);
    }

    /// Starts the gateway with these options, and real nodes. Waits until they serve clients.
    pub(crate) fn start_real_nodes(&mut self, options: &[&str]) {
        self.use_real_nodes();
        self.start_gateway_with(options);
        self.start_cluster();
    }

    /// Starts real nodes through the gateway, and waits until they serve clients.
    pub(crate) fn start_cluster(&self) {
        self.post("/cluster/start", "");
        wait_for("a leader", TIMEOUT, || {
            (self.get("/api/topics/t/records").status == 200).then_some(())
        });
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    pub(crate) fn node_folder(&self, id: &str) -> PathBuf {
        self.cluster.data_root().join(id)
    }

    /// Deletes the folder of the only node, and the files that keep it from founding a new cluster.
    pub(crate) fn forget_cluster(&self) {
        fs::remove_dir_all(self.node_folder("n1")).unwrap();
        for name in ["n1.cluster", ".last-cluster"] {
            wait_for(name, TIMEOUT, || {
                fs::remove_file(self.cluster.data_root().join(name)).ok()
            });
        }
    }

    /// Returns the standard error of a node that a gateway has started.
    pub(crate) fn node_stderr(&self, id: &str) -> String {
        fs::read_to_string(self.node_folder(id).join("logs/start.err")).unwrap()
    }

    /// Creates the control file `what` in the folder of the fake node `id`. The file makes the node misbehave (see
    /// [`crate::fake_node`]).
    pub(crate) fn set_fake_behaviour(&self, id: &str, what: &str) {
        fs::create_dir_all(self.node_folder(id)).unwrap();
        fs::write(self.node_folder(id).join(what), "").unwrap();
    }

    /// Opens the log file for the gateway's standard error. If a test fails, it prints the end of this file.
    pub(crate) fn log_file(&self) -> fs::File {
        fs::File::options()
            .create(true)
            .append(true)
            .open(self.path("gateway.log"))
            .unwrap()
    }

    /// Returns the gateway's standard error. It is empty if no gateway was started.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path("gateway.log")).unwrap_or_default()
    }

    /// The command that starts the gateway.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber-gateway"));
        command
            .arg("--config")
            .arg(self.path("cluster.yaml"))
            .arg("--node-binary")
            .arg(self.path("node.sh"))
            .env("NODE_DATA_ROOT", self.path("data"))
            .env("GATEWAY_PORT", "0")
            // Turn backtraces off. A failing test prints only the end of the log, and a backtrace would push the panic
            // message out of those lines.
            .env("RUST_BACKTRACE", "0")
            .env_remove("LEPTOS_SITE_ROOT")
            .env_remove("LEPTOS_OUTPUT_NAME")
            .env_remove("WIBER_ALLOW_FAULTS")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(self.log_file());
        command
    }

    pub(crate) fn start_gateway(&mut self) {
        self.start_gateway_with(&[]);
    }

    pub(crate) fn start_gateway_with(&mut self, options: &[&str]) {
        let mut command = self.command();
        command.args(options);
        self.launch(command);
    }

    /// Starts a gateway with a limit of `open_files` file descriptors.
    pub(crate) fn start_gateway_with_open_files(&mut self, open_files: usize) {
        let mut command = with_open_files(open_files, &self.command());
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(self.log_file());
        self.launch(command);
    }

    /// Starts the gateway with this command, whose standard output must be a pipe.
    pub(crate) fn launch(&mut self, mut command: Command) {
        let mut gateway = Process::spawn(&mut command);
        let mut stdout = BufReader::new(gateway.child.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        let port = line
            .trim()
            .strip_prefix("Wiber: http://127.0.0.1:")
            .or_else(|| line.strip_prefix("Wiber: https://127.0.0.1:"))
            .and_then(|rest| Some(rest.split_once('/')?.0));
        self.port = port
            .and_then(|port| port.parse().ok())
            .unwrap_or_else(|| panic!("the first line of output is `{line}`"));
        (self.gateway, self.stdout) = (Some(gateway), Some(stdout));
    }

    /// Waits for a further line of the gateway's standard output.
    pub(crate) fn next_line(&mut self) -> String {
        self.stdout.as_mut().unwrap().lines().next().unwrap().unwrap()
    }

    /// Ends the gateway with a signal and returns its exit status.
    pub(crate) fn end_gateway(&mut self, signal: Signal) -> ExitStatus {
        let mut gateway = self.gateway.take().unwrap();
        gateway.signal(signal);
        let status = gateway.wait();
        let mut rest = String::new();
        self.stdout.take().unwrap().read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "", "the gateway prints one line to standard output");
        status
    }

    /// Starts a node without the gateway and returns its process id.
    pub(crate) fn start_by_hand(&mut self, at: usize) -> u32 {
        self.cluster.start_node_with(at, &["--started-by", "hand"]);
        self.cluster.process(at).child.id()
    }

    /// Starts a node with a data directory that the gateway does not know.
    pub(crate) fn start_elsewhere(&self, at: usize) -> Process {
        let (script, data_root) = (self.path("node.sh"), self.path("elsewhere"));
        let mut command = node_command(&script, &node_id(at), &self.cluster.config(), &data_root);
        command.args(["--started-by", "hand"]);
        Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    pub(crate) fn get(&self, path: &str) -> Answer {
        send_request(self.port, "GET", path, &[], "")
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> Answer {
        send_request(self.port, "POST", path, &[], body)
    }

    /// Freezes the only node, and posts a message for the topic `t`. Resumes the node after the gateway has given up,
    /// and waits until the node has stored the message. Returns the gateway's answer.
    pub(crate) fn post_to_frozen_node(&self, path: &str, body: &str) -> Answer {
        // Publish once before the freeze, so that the gateway's connection for publishes is already open.
        assert_eq!(self.post("/api/topics/other/records", "").status, 200);
        self.post("/api/nodes/n1/freeze", "");
        let answer = self.post(path, body);
        self.post("/api/nodes/n1/resume", "");
        wait_for("the message is stored", TIMEOUT, || {
            (self.get("/api/topics/t").status == 200).then_some(())
        });
        answer
    }

    /// The state of a node in the answer of `/api/cluster`. `null` if there is no such node.
    pub(crate) fn node(&self, id: &str) -> Value {
        let view = self.get("/api/cluster").json();
        let nodes = view["nodes"].as_array().unwrap();
        nodes
            .iter()
            .find(|node| node["id"] == id)
            .cloned()
            .unwrap_or_default()
    }

    /// The process state of a node in the answer of `/cluster/nodes`.
    pub(crate) fn process(&self, id: &str) -> Value {
        let nodes = self.get("/cluster/nodes").json();
        let nodes = nodes.as_array().unwrap();
        nodes.iter().find(|node| node["id"] == id).unwrap()["process"].clone()
    }

    /// Waits until a node's process is in this state, and returns its JSON object.
    pub(crate) fn wait_for_state(&self, id: &str, state: &str) -> Value {
        wait_for(&format!("{id} {state}"), TIMEOUT, || {
            Some(self.process(id)).filter(|process| process["state"] == state)
        })
    }

    pub(crate) fn pid_of(&self, id: &str) -> u32 {
        u32::try_from(self.wait_for_state(id, "running")["pid"].as_u64().unwrap()).unwrap()
    }

    /// Returns the ids of the node processes that are still running, as found in the nodes' lock files.
    fn leftover_pids(&self) -> BTreeSet<u32> {
        let locks = self
            .nodes
            .iter()
            .filter_map(|(id, _)| fs::read(self.node_folder(id).join("node.lock")).ok());
        let pids = locks.filter_map(|lock| serde_json::from_slice::<Value>(&lock).ok()?["pid"].as_u64());
        pids.filter_map(|pid| u32::try_from(pid).ok())
            .filter(|pid| is_alive(*pid))
            .collect()
    }
}

impl Drop for TestGateway {
    fn drop(&mut self) {
        self.gateway = None;
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "the gateway's output:\n{}",
                lines[lines.len().saturating_sub(40)..].join("\n")
            );
        }
        for pid in self.leftover_pids() {
            send_signal(Signal::KILL, pid);
        }
    }
}

/// Writes an executable file by running a shell. If this process opened the file itself, a process spawned by a
/// parallel test could briefly inherit the descriptor. Running the script would then fail with "Text file busy".
pub(crate) fn write_script(path: &Path, script: &str) {
    let write = r#"printf %s "$0" > "$1" && chmod 755 "$1""#;
    crate::tools::assert_succeeds(Command::new("sh").args(["-c", write, script]).arg(path));
}

/// Sends a signal to a process. Does nothing if the process has already ended.
pub(crate) fn send_signal(signal: Signal, pid: u32) {
    let _ = kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal);
    // SIGSTOP is asynchronous: on a busy machine, the process can keep answering for a while.
    if signal == Signal::STOP {
        wait_for("the process stops", TIMEOUT, || {
            state_of(pid).is_none_or(|state| state == 'T').then_some(())
        });
    }
}

/// Returns whether a process is running. A zombie process counts as not running.
pub(crate) fn is_alive(pid: u32) -> bool {
    state_of(pid).is_some_and(|state| state != 'Z')
}

/// Returns the letter for the state of a process. On Linux, this needs no `ps`, which small systems lack.
fn state_of(pid: u32) -> Option<char> {
    if cfg!(target_os = "linux") {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        return status.split_once("State:\t")?.1.chars().next();
    }
    let listed = Command::new("ps")
        .args(["-o", "stat=", "-p", &pid.to_string()])
        .output()
        .unwrap();
    String::from_utf8_lossy(&listed.stdout).trim().chars().next()
}
