//! Wraps the test kit's cluster for measurements: adds gauges such as memory and disk use, and longer timeouts.

use std::{
    fs,
    path::{self, PathBuf},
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
    home::{self, BenchEnvironment},
    machine::{self, Memory},
    wait_for,
};

/// Timeout for a node to stop, and for all nodes to follow the same leader. Both take less time even on a busy machine.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout for a node to start and catch up. It is long, because a start with millions of keys is slow.
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);

/// Additional command-line options of each node, by position.
pub(super) type NodeOptions = [&'static [&'static str]; home::NODES as usize];

pub(super) struct Cluster {
    launcher: wiber_testkit::Cluster,
    guard: Arc<Guard>,
    nodes: Vec<NodeSpec>,
    options: NodeOptions,
    /// When the last node was started for the first time.
    started_at: Instant,
}

impl Cluster {
    /// Starts three nodes without waiting until they are ready. `settings` has further lines of `cluster.yaml`.
    pub(super) fn start(
        home: &BenchEnvironment,
        guard: Arc<Guard>,
        options: NodeOptions,
        has_nats: bool,
        settings: &str,
    ) -> anyhow::Result<Self> {
        let binary = path::absolute(home.node_binary())?;
        ensure!(binary.is_file(), "{} is missing", binary.display());
        let launcher = wiber_testkit::Cluster::new_in(home.folder(), binary, options.len());
        if has_nats {
            launcher.open_nats_ports();
        }
        launcher.append_config(settings);
        let node = |at| NodeSpec {
            id: wiber_testkit::node_id(at),
            host: launcher.address(at).ip().to_string(),
            port: launcher.port(at),
        };
        let mut cluster = Self {
            nodes: (0..options.len()).map(node).collect(),
            launcher,
            guard,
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

    pub(super) fn nats_ports(&self) -> Vec<u16> {
        (0..self.nodes.len())
            .map(|at| self.launcher.nats_address(at).port())
            .collect()
    }

    pub(super) fn config(&self) -> PathBuf {
        self.launcher.config()
    }

    pub(super) fn data_root(&self) -> PathBuf {
        self.launcher.data_root()
    }

    pub(super) fn pid(&self, at: usize) -> anyhow::Result<u32> {
        ensure!(self.launcher.running().contains(&at), "the node does not run");
        Ok(self.launcher.process(at).child.id())
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        (0..self.nodes.len()).filter_map(|at| self.pid(at).ok())
    }

    pub(super) fn start_node(&mut self, at: usize) -> anyhow::Result<()> {
        self.launcher.start_node_with(at, self.options[at]);
        Ok(self.guard.watch(self.pid(at)?)?)
    }

    /// Sends a signal without waiting for its effect.
    pub(super) fn signal(&self, at: usize, signal: Signal) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pid(at)?.cast_signed()).context("the node has no process id")?;
        kill_process(pid, signal).context("cannot signal a node")
    }

    /// Waits until a node that got a signal has ended. Fails after [`CHANGE_TIMEOUT`].
    pub(super) fn await_exit(&mut self, at: usize) -> anyhow::Result<()> {
        let pid = self.pid(at)?;
        wait_for("the node ends", CHANGE_TIMEOUT, || {
            Ok(self.launcher.has_exited(at).then_some(()))
        })?;
        self.launcher.wait_for_exit(at);
        Ok(self.guard.forget(pid)?)
    }

    pub(super) fn status(&self, at: usize) -> Option<NodeStatus> {
        admin::status(&self.nodes[at])
    }

    /// Waits until all nodes follow the same leader. Returns the leader's position.
    pub(super) fn leader(&self) -> anyhow::Result<usize> {
        wait_for("all nodes follow the same leader", CHANGE_TIMEOUT, || {
            Ok(self.agreed_leader(false))
        })
    }

    /// Waits until all nodes follow the same leader and have applied its whole log. Returns the leader's position.
    pub(super) fn await_settled(&self) -> anyhow::Result<usize> {
        wait_for("all nodes have applied the same log", RESTART_TIMEOUT, || {
            Ok(self.agreed_leader(true))
        })
    }

    /// Waits until no node suspects that another node has failed. Shortly after a start, a node may suspect a healthy
    /// node.
    pub(super) fn await_no_suspicions(&self) -> anyhow::Result<()> {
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

    fn agreed_leader(&self, level: bool) -> Option<usize> {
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
            ensure!(
                !self.launcher.has_exited(at),
                "the node ended instead of becoming ready"
            );
            let ready = admin::get(&self.nodes[at], "/readyz").is_some_and(|(code, _)| code == 200);
            Ok(ready.then_some(()))
        })?;
        Ok(began.elapsed())
    }

    /// Returns the memory of each running node. Empty if the system does not report it.
    pub(super) fn memory(&self) -> Vec<Memory> {
        self.pids().filter_map(machine::memory).collect()
    }

    /// Returns the total size of the files in one of the first node's folders. Disk space that is only reserved does
    /// not count.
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
        self.pids().filter_map(machine::processor_time).collect()
    }

    /// Makes all nodes run again after a failed measurement: restarts ended nodes, and resumes frozen ones.
    pub(super) fn restart_and_resume_nodes(&mut self) -> anyhow::Result<()> {
        for at in 0..self.nodes.len() {
            if self.pid(at).is_err() {
                self.start_node(at)?;
            } else if self.launcher.has_exited(at) {
                self.await_exit(at)?;
                self.start_node(at)?;
            } else {
                self.signal(at, Signal::CONT)?;
            }
        }
        Ok(())
    }

    /// Returns the last panic or line on the nodes' stderr, for an error message. Later nodes in the list count as
    /// later.
    pub(super) fn last_error_line(&self) -> String {
        let read = |at| fs::read_to_string(self.launcher.stderr_file(at)).unwrap_or_default();
        let said: String = (0..self.nodes.len()).map(read).collect();
        match wiber_panics::exit_cause(None, &said) {
            Some(line) => format!("the nodes' stderr says: {line}"),
            None => "the nodes wrote nothing to stderr".to_owned(),
        }
    }

    /// Kills the nodes and removes their data.
    pub(super) fn end(mut self) -> anyhow::Result<()> {
        self.kill_all();
        fs::remove_dir_all(self.data_root()).context("cannot remove the cluster's data")
    }

    fn kill_all(&mut self) {
        for pid in self.pids() {
            // `forget` tells the watchdog shell not to kill this process id, which a later process could reuse. Ignore
            // an error: it means that the shell has ended, and so will kill nothing.
            drop(self.guard.forget(pid));
        }
        self.launcher.kill_all();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
