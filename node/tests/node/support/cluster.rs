//! A cluster of this crate's nodes, with connections to their line ports.

use std::{
    fs,
    ops::{Deref, DerefMut},
    path::Path,
    process::Command,
};

use tempfile::TempDir;
use wiber_protocol::{config::ClusterConfig, upkeep::NEWEST_LOG_FORMAT};

use super::{NODE, TIMEOUT, conn::Conn, node_id, wait_for};

/// Returns a folder with the content of an archive in `tests/released/`.
#[track_caller]
pub(crate) fn unpack_released(archive: &str) -> TempDir {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(archive);
    let unpacked = tempfile::tempdir().expect("a temporary directory");
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(&archive).arg("-C").arg(unpacked.path());
    let status = tar.status().expect("the program `tar`");
    assert!(
        status.success(),
        "tar cannot unpack {}: is xz installed?",
        archive.display()
    );
    unpacked
}

pub(crate) struct Cluster(wiber_testkit::Cluster);

impl Cluster {
    /// Writes a configuration with `count` nodes, without starting them.
    pub(crate) fn with_nodes(count: usize) -> Self {
        Self(wiber_testkit::Cluster::new(NODE, count))
    }

    /// Starts a cluster of `count` nodes and waits for its leader.
    #[track_caller]
    pub(crate) fn start(count: usize) -> Self {
        let mut cluster = Self::with_nodes(count);
        cluster.0.start();
        cluster
    }

    /// Configures three nodes with long timeouts, for tests that do not retry. A busy machine then causes no election.
    pub(crate) fn with_long_timeouts() -> Self {
        let cluster = Self::with_nodes(3);
        cluster.append_config("network: wan\n");
        cluster
    }

    /// Starts the nodes of [`Self::with_long_timeouts`] and waits for their leader.
    #[track_caller]
    pub(crate) fn start_with_long_timeouts() -> Self {
        let mut cluster = Self::with_long_timeouts();
        cluster.0.start();
        cluster
    }

    /// Starts a cluster from an archive in `tests/released/`, on other ports than the archived one, and waits until each
    /// node answers a strong read.
    #[track_caller]
    pub(crate) fn open_released(archive: &str) -> Self {
        Self::open_released_with(archive, Path::new(NODE))
    }

    /// Like [`Self::open_released`], with another executable for the nodes.
    #[track_caller]
    pub(crate) fn open_released_with(archive: &str, binary: &Path) -> Self {
        let mut cluster = Self::unpack_released(archive);
        cluster.use_binary(binary);
        cluster.0.start();
        cluster.await_served();
        cluster
    }

    /// Gives the nodes the folders of an archive in `tests/released/`, without starting them.
    #[track_caller]
    pub(crate) fn unpack_released(archive: &str) -> Self {
        let unpacked = unpack_released(archive);
        let config = fs::read_to_string(unpacked.path().join("cluster.yaml")).expect("a configuration");
        let nodes = ClusterConfig::parse(&config, "cluster.yaml")
            .expect("a configuration")
            .nodes;
        let cluster = Self::with_nodes(nodes.len());
        if config.contains("nats:") {
            cluster.open_nats_ports();
        }
        let retention = config.lines().filter(|line| line.starts_with("retention:"));
        retention.for_each(|line| cluster.append_config(line));
        fs::rename(unpacked.keep(), cluster.data_root()).expect("a data root");
        cluster
    }

    /// Waits until each running node answers a strong read.
    #[track_caller]
    pub(crate) fn await_served(&self) {
        self.wait_for_leader();
        for at in self.running() {
            wait_for("the node answers a strong read", TIMEOUT, || {
                self.conn(at).can_read_strongly("t").then_some(())
            });
        }
    }

    pub(crate) fn conn(&self, at: usize) -> Conn {
        Conn::connect(self.address(at)).expect("a node that listens")
    }

    /// Repeats a command until the first line of the answer begins with `expected`.
    #[track_caller]
    pub(crate) fn await_answer(&self, at: usize, command: &str, expected: &str) {
        let mut told = String::new();
        wait_for(&format!("`{expected}` to `{command:.80}`"), TIMEOUT, || {
            let answer = Conn::connect(self.address(at)).ok()?.try_ask(command).ok()?;
            if answer != told {
                eprintln!("{}: {answer:.200}", node_id(at));
                told = answer;
            }
            told.starts_with(expected).then_some(())
        });
    }

    /// Publishes a message until it is acknowledged. The id keeps a repeated message from being stored twice.
    #[track_caller]
    pub(crate) fn publish_until_acknowledged(&self, topic: &str, id: &str) {
        let command = format!("PUB {topic} --id {id} message");
        self.await_answer(self.wait_for_leader(), &command, "OK ");
    }

    /// Switches to the newest log format, and waits until every running node has it.
    #[track_caller]
    pub(crate) fn switch_format(&self) {
        let request = serde_json::json!({ "log_format": NEWEST_LOG_FORMAT }).to_string();
        wait_for("the leader switches the log format", TIMEOUT, || {
            let answer = self.post(self.leader()?, "/switch-format", &request);
            answer.filter(|(code, _)| *code == 200)
        });
        self.await_log_format(NEWEST_LOG_FORMAT);
    }

    /// Waits until every running node reports this log format.
    #[track_caller]
    pub(crate) fn await_log_format(&self, format: u32) {
        for at in self.running() {
            wait_for(
                &format!("{} has log format {format}", node_id(at)),
                TIMEOUT,
                || (self.status(at)?["log_format"] == format).then_some(()),
            );
        }
    }

    /// Cuts all links between the node `at` and the other nodes, in both directions. An `amount` of 0 restores the
    /// links.
    pub(crate) fn set_cut(&self, at: usize, amount: u8) {
        for other in (0..3).filter(|other| *other != at) {
            for (from, to) in [(at, other), (other, at)] {
                let cut = serde_json::json!({"kind": "cut", "node": node_id(from), "to": node_id(to), "amount": amount})
                .to_string();
                wait_for("a node that takes the fault", TIMEOUT, || {
                    self.post(from, "/faults/set", &cut)
                        .filter(|(code, _)| *code == 200)
                });
            }
        }
    }

    /// Waits until a node has logged `text`.
    #[track_caller]
    pub(crate) fn await_log_line(&self, at: usize, text: &str) {
        wait_for(&format!("the log line `{text}`"), TIMEOUT, || {
            let log = fs::read_to_string(self.node_folder(at).join("logs/console.log")).ok()?;
            log.contains(text).then_some(())
        });
    }

    /// Returns the number of files and sockets that a node has open.
    #[cfg(target_os = "linux")]
    pub(crate) fn open_files(&self, at: usize) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.process(at).child.id()))
            .expect("a running process")
            .count()
    }

    /// Returns how many bytes a node has read from files.
    #[cfg(target_os = "linux")]
    pub(crate) fn read_bytes(&self, at: usize) -> u64 {
        let io = fs::read_to_string(format!("/proc/{}/io", self.process(at).child.id()))
            .expect("a running process");
        io.lines()
            .find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
            .expect("a count")
    }

    /// Returns the resident memory of a node.
    #[cfg(target_os = "linux")]
    pub(crate) fn resident_bytes(&self, at: usize) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process(at).child.id()));
        let status = status.expect("a running process");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.expect("a size in kB") * 1024
    }

    /// Waits until all running nodes return the same `HISTORY` of a topic, and returns its lines. Each node first
    /// answers a strong read, because right after its start a node may not have applied all committed entries yet.
    #[track_caller]
    pub(crate) fn settled_history(&self, topic: &str) -> Vec<String> {
        let running = self.running();
        let mut told = String::new();
        let mut tell = |obstacle: String| {
            if told != obstacle {
                eprintln!("no common history of {topic} yet: {obstacle}");
                told = obstacle;
            }
        };
        wait_for("all nodes return the same history", TIMEOUT, || {
            let mut histories = Vec::new();
            for at in &running {
                // A node that was just started does not listen yet.
                let conn = Conn::connect(self.address(*at)).map_err(|error| error.to_string());
                let read = conn.and_then(|mut conn| {
                    conn.strong_read(topic)?;
                    Ok(conn.history(topic, 1_000_000))
                });
                match read {
                    Ok(history) => histories.push(history),
                    Err(error) => {
                        tell(format!("{}: {error}", node_id(*at)));
                        return None;
                    }
                }
            }
            let last = histories.pop()?;
            let is_common = histories.iter().all(|history| *history == last);
            if !is_common {
                tell(format!("{} records on the last node", last.len()));
            }
            is_common.then_some(last)
        })
    }
}

impl Deref for Cluster {
    type Target = wiber_testkit::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
