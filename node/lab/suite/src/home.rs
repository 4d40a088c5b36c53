//! The environment of the private clusters: a data folder on a real disk, the nodes' executable, and free ports.

use std::{
    fs, io,
    net::{TcpListener, UdpSocket},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use wiber_protocol::config::NodeSpec;

pub(super) const NODES: u16 = 3;
/// The ports to try for the first node. This range does not collide with the default ports of nodes, the ports of
/// tests, or outgoing connections.
const FIRST_PORTS: std::ops::Range<u16> = 7300..7390;

pub(super) struct BenchEnvironment {
    folder: PathBuf,
    node_binary: PathBuf,
}

impl BenchEnvironment {
    /// Creates the data folder in `dir`. Fails if `dir` is in memory, because the figures would be meaningless without
    /// a disk.
    pub(super) fn prepare(dir: &Path, node_binary: Option<&Path>) -> anyhow::Result<Self> {
        let node_binary = match node_binary {
            Some(path) => path.to_owned(),
            None => std::env::current_exe()?.with_file_name("wiber-node"),
        };
        ensure!(
            node_binary.is_file(),
            "{} is missing: build it with `cargo build --release -p wiber-node`",
            node_binary.display()
        );
        let folder = dir.join(format!("wiber-bench-{}", std::process::id()));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let folder = folder.canonicalize()?;
        if let Some(kind) = memory_only(&folder)? {
            fs::remove_dir(&folder)?;
            bail!(
                "{} is on a {kind}, which is memory: a flush takes no time there, so the figures would be meaningless; \
                 choose a folder on a disk with --dir or WIBER_BENCH_DIR",
                dir.display()
            );
        }
        Ok(Self { folder, node_binary })
    }

    pub(super) fn with_binary(&self, node_binary: &Path) -> Self {
        Self {
            folder: self.folder.clone(),
            node_binary: node_binary.to_owned(),
        }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn node_binary(&self) -> &Path {
        &self.node_binary
    }
}

/// Returns `tmpfs` or `ramfs` if the folder is in memory, and `None` if it is on a disk.
#[cfg(target_os = "linux")]
fn memory_only(folder: &Path) -> io::Result<Option<&'static str>> {
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;
    const RAMFS: rustix::fs::FsWord = 0x8584_58f6;
    Ok(match rustix::fs::statfs(folder)?.f_type {
        TMPFS => Some("tmpfs"),
        RAMFS => Some("ramfs"),
        _ => None,
    })
}

/// Always returns `None`, because systems other than Linux have no in-memory folders by default.
#[cfg(not(target_os = "linux"))]
fn memory_only(_: &Path) -> io::Result<Option<&'static str>> {
    Ok(None)
}

/// Returns free ports that the system has chosen.
pub(super) fn free_ports(count: u16) -> io::Result<Vec<u16>> {
    let free = (0..count)
        .map(|_| TcpListener::bind(("127.0.0.1", 0)))
        .collect::<io::Result<Vec<_>>>()?;
    free.iter()
        .map(|listener| Ok(listener.local_addr()?.port()))
        .collect()
}

/// Returns the nodes `n1` to `n3` with free ports.
pub(super) fn free_nodes() -> anyhow::Result<Vec<NodeSpec>> {
    let nodes = |first: u16| -> Vec<NodeSpec> {
        let node = |at: u16| NodeSpec {
            id: format!("n{}", at + 1),
            host: "127.0.0.1".to_owned(),
            port: first + at,
        };
        (0..NODES).map(node).collect()
    };
    let free = |node: &NodeSpec| {
        [node.port, node.admin_port(), node.time_port(), node.rpc_port()]
            .into_iter()
            .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
            && UdpSocket::bind(("127.0.0.1", node.time_port())).is_ok()
    };
    FIRST_PORTS
        .step_by(usize::from(NODES))
        .map(nodes)
        .find(|nodes| nodes.iter().all(free))
        .context("no free ports for three nodes")
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_folder_in_memory_is_rejected() {
        let shm = Path::new("/dev/shm");
        if !shm.is_dir() || memory_only(shm).unwrap().is_none() {
            return;
        }
        let binary = std::env::current_exe().unwrap();
        let error = BenchEnvironment::prepare(shm, Some(&binary))
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.starts_with("/dev/shm is on a tmpfs, which is memory"),
            "{error}"
        );
    }
}
