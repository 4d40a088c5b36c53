//! Starts and controls a private cluster of real nodes.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use wiber_cli::admin;
use wiber_protocol::{
    config::NodeSpec,
    status::{NodeStatus, PeerStatus, Role},
};

use super::{
    guard::Guard,
    home::{self, Home},
    machine::{self, Memory},
    wait_for,
};

/// Timeout for a node to stop, and for all nodes to follow the same leader. Both take less time even on a busy machine.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout for a node to start and catch up. That takes long with millions of keys.
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);

/// Additional command-line options of each node, by position.
pub(super) type NodeOptions = [&'static [&'static str]; home::NODES as usize];

pub(super) struct Cluster {
    home: Arc<Home>,
    guard: Arc<Guard>,
    folder: PathBuf,
    nodes: Vec<NodeSpec>,
    options: NodeOptions,
    /// The nodes' processes, in the order of `nodes`; `None` for a stopped node.
    running: Vec<Option<Child>>,
    /// When the last node was started for the first time.
    started_at: Instant,
}

impl Cluster {
    /// Starts three nodes without waiting until they are ready. `nats_ports` has a port for each node, or is empty.
    /// `settings` has further lines of `cluster.yaml`.
    pub(super) fn start(
        home: Arc<Home>,
        guard: Arc<Guard>,
        options: NodeOptions,
        nats_ports: &[u16],
        settings: &str,
    ) -> anyhow::Result<Self> {
        let nodes = home::free_nodes()?;
        let folder = home.folder().join(format!("cluster-{}", nodes[0].port));
        fs::create_dir_all(&folder)?;
        let lines: Vec<String> = nodes
            .iter()
            .enumerate()
            .map(|(at, NodeSpec { id, host, port })| {
                let nats = nats_ports
                    .get(at)
                    .map(|port| format!(", nats: {port}"))
                    .unwrap_or_default();
                format!("  - {{ id: {id}, host: {host}, port: {port}{nats} }}\n")
            })
            .collect();
        fs::write(
            folder.join("cluster.yaml"),
            format!("nodes:\n{}{settings}", lines.concat()),
        )?;
        let mut cluster = Self {
            home,
            guard,
            folder,
            running: nodes.iter().map(|_| None).collect(),
            nodes,
            options,
            started_at: Instant::now(),
        };
        for at in 0..cluster.nodes.len() {
            cluster.started_at = Instant::now();
            cluster.start_node(at)?;
        }
        Ok(cluster)
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    pub(super) fn nodes(&self) -> &[NodeSpec] {
        &self.nodes
    }

    pub(super) fn config(&self) -> PathBuf {
        self.folder.join("cluster.yaml")
    }

    pub(super) fn data_root(&self) -> PathBuf {
        self.folder.join("data")
    }

    pub(super) fn pid(&self, at: usize) -> anyhow::Result<u32> {
        Ok(self.running[at].as_ref().context("the node does not run")?.id())
    }

    pub(super) fn start_node(&mut self, at: usize) -> anyhow::Result<()> {
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(self.folder.join("stderr"))?;
        let binary = self.home.node_binary();
        let child = Command::new(binary)
            .args(["--id", &self.nodes[at].id])
            .arg("--config")
            .arg(self.config())
            .arg("--data-root")
            .arg(self.data_root())
            .args(self.options[at])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))?;
        self.guard.watch(child.id())?;
        self.running[at] = Some(child);
        Ok(())
    }

    pub(super) fn signal(&self, at: usize, signal: Signal) -> anyhow::Result<()> {
        let child = self.running[at].as_ref().context("the node does not run")?;
        kill_process(Pid::from_child(child), signal).context("cannot signal a node")
    }

    /// Waits until a node that got a signal has ended. Fails after [`CHANGE_TIMEOUT`].
    pub(super) fn await_exit(&mut self, at: usize) -> anyhow::Result<()> {
        let mut child = self.running[at].take().context("the node does not run")?;
        wait_for("the node ends", CHANGE_TIMEOUT, || Ok(child.try_wait()?))?;
        self.guard.forget(child.id())?;
        Ok(())
    }

    pub(super) fn status(&self, at: usize) -> Option<NodeStatus> {
        admin::status(&self.nodes[at])
    }

    /// Waits until all nodes follow the same leader. Returns the leader's position.
    pub(super) fn leader(&self) -> anyhow::Result<usize> {
        wait_for("all nodes follow the same leader", CHANGE_TIMEOUT, || {
            Ok(self.settled(false))
        })
    }

    /// Waits until all nodes follow the same leader and have applied its whole log. Returns the leader's position.
    pub(super) fn await_settled(&self) -> anyhow::Result<usize> {
        wait_for("all nodes have applied the same log", RESTART_TIMEOUT, || {
            Ok(self.settled(true))
        })
    }

    /// Waits until no node suspects that another node has failed. Shortly after a start, a node may suspect a healthy
    /// node.
    pub(super) fn await_hearing(&self) -> anyhow::Result<()> {
        wait_for(
            "no node suspects another one to have failed",
            RESTART_TIMEOUT,
            || {
                let hears = |at: usize| {
                    let peers = self.status(at)?.peers;
                    let calm = |peer: &PeerStatus| peer.suspicion.is_some_and(|phi| phi < 1.0);
                    peers.iter().all(calm).then_some(())
                };
                Ok((0..self.nodes.len()).map(hears).collect::<Option<()>>())
            },
        )
    }

    fn settled(&self, level: bool) -> Option<usize> {
        let statuses = (0..self.nodes.len())
            .map(|at| self.status(at))
            .collect::<Option<Vec<_>>>()?;
        let leader = statuses.iter().position(|status| status.role == Role::Leader)?;
        let last = statuses[leader].last_log_index;
        let follows = |status: &NodeStatus| {
            matches!(status.role, Role::Leader | Role::Follower)
                && status.leader.as_deref() == Some(self.nodes[leader].id.as_str())
                && (!level || status.applied_index >= last)
        };
        statuses.iter().all(follows).then_some(leader)
    }

    /// Starts a stopped node. Returns how long the node took to report that it is ready.
    pub(super) fn time_to_ready(&mut self, at: usize) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.start_node(at)?;
        wait_for("the node is ready", RESTART_TIMEOUT, || {
            let child = self.running[at].as_mut().context("the node does not run")?;
            ensure!(
                child.try_wait()?.is_none(),
                "the node ended instead of becoming ready"
            );
            let ready = admin::get(&self.nodes[at], "/readyz").is_some_and(|(code, _)| code == 200);
            Ok(ready.then_some(()))
        })?;
        Ok(began.elapsed())
    }

    /// Returns the memory of each running node. Empty if the system does not report it.
    pub(super) fn memory(&self) -> Vec<Memory> {
        let running = self.running.iter().flatten();
        running.filter_map(|child| machine::memory(child.id())).collect()
    }

    /// Returns the size of the files in a folder of the first node, without the space that they reserve.
    pub(super) fn disk_bytes(&self, folder: &str) -> anyhow::Result<u64> {
        let files = fs::read_dir(self.data_root().join(&self.nodes[0].id).join(folder))?;
        let size = |file: std::io::Result<fs::DirEntry>| match file?.metadata() {
            // The node has just deleted the file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
            found => Ok(found?.len()),
        };
        files.map(size).sum()
    }

    /// Returns the processor time that each running node has used so far. Empty if the system does not report it.
    pub(super) fn processor_times(&self) -> Vec<Duration> {
        let running = self.running.iter().flatten();
        running
            .filter_map(|child| machine::processor_time(child.id()))
            .collect()
    }

    /// Makes all nodes run again after a failed measurement: restarts ended nodes, and resumes frozen ones.
    pub(super) fn revive(&mut self) -> anyhow::Result<()> {
        for at in 0..self.nodes.len() {
            let ended = match &mut self.running[at] {
                Some(child) => child.try_wait()?.is_some(),
                None => true,
            };
            if ended {
                if let Some(child) = self.running[at].take() {
                    self.guard.forget(child.id())?;
                }
                self.start_node(at)?;
            } else {
                self.signal(at, Signal::CONT)?;
            }
        }
        Ok(())
    }

    /// Returns the last line that the nodes wrote to stderr, for an error message.
    pub(super) fn last_error_line(&self) -> String {
        let said = fs::read_to_string(self.folder.join("stderr")).unwrap_or_default();
        match said.lines().last() {
            Some(line) => format!("last line on the nodes' stderr: {line}"),
            None => "the nodes wrote nothing to stderr".to_owned(),
        }
    }

    /// Kills the nodes and removes their data.
    pub(super) fn end(mut self) -> anyhow::Result<()> {
        self.kill_all();
        fs::remove_dir_all(&self.folder).context("cannot remove the cluster's data")
    }

    fn kill_all(&mut self) {
        for child in self.running.iter_mut().filter_map(Option::take) {
            let mut child = child;
            let _ = child.kill();
            let _ = child.wait();
            let _ = self.guard.forget(child.id());
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
