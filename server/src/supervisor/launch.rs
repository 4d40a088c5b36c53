//! Starts `wiber-node` processes.
//!
//! Each node has its own process group and no pipe to the gateway, so it keeps running after a Ctrl-C in the gateway's
//! terminal and after a crash of the gateway.
//!
//! The file `logs/start.err` in the node's data directory contains the node's standard error since its last start. If
//! the node exits with an error, the reason is in that file.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::process::{Child, Command};
use wiber_protocol::config::NodeSpec;
use wiber_telemetry::log::LogFormat;

use super::process::Exit;

/// Timeout for a started node to answer on its admin port.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How many bytes at the end of `start.err` are searched for the cause of an exit. A panic and its backtrace must fit.
const MAX_ERROR_BYTES: u64 = 256 * 1024;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub(super) enum LaunchError {
    #[error("{} runs on {}, not on this machine: start it there", .0.id, .0.host)]
    OtherMachine(NodeSpec),
    #[error(
        "{0} is not in the cluster.yaml of this gateway: start it by hand, or add it to the file and restart the gateway"
    )]
    NotConfigured(String),
    #[error("the gateway is shutting down")]
    ShuttingDown,
    #[error("the start was interrupted")]
    Interrupted,
    #[error("cannot write {path}: {1}", path = .0.display())]
    ErrorFile(PathBuf, io::Error),
    #[error("cannot start {path}: {1}", path = .0.display())]
    Spawn(PathBuf, io::Error),
    #[error("cannot watch the process: {0}")]
    Watch(io::Error),
    /// The node's process has ended. The text is the cause from its standard error, or else its exit status.
    #[error("{0}")]
    Exited(String),
    #[error("process {pid} is running, but its admin port {port} did not answer within {} s", START_TIMEOUT.as_secs())]
    NoAnswer { pid: u32, port: u16 },
}

/// The settings that are the same for every node that the gateway starts.
#[derive(Clone, Debug)]
pub(crate) struct Launcher {
    /// The `wiber-node` executable.
    pub(crate) binary: PathBuf,
    /// The absolute path of the cluster's configuration file.
    pub(crate) config: PathBuf,
    /// The absolute path of the directory that contains the data directory of each node.
    pub(crate) data_root: PathBuf,
    pub(crate) log_format: LogFormat,
    /// Whether nodes are started with `--allow-faults`.
    pub(crate) allow_faults: Arc<AtomicBool>,
    pub(crate) restart_nodes: bool,
    /// Whether the gateway automatically starts the nodes of its data root. If true, the gateway ignores nodes that use
    /// another gateway's data root.
    pub(crate) starts_nodes: bool,
}

impl Launcher {
    /// Returns the path of the `wiber-node` executable. Prefers `given`, then a `wiber-node` next to the gateway's
    /// executable, then the `wiber-node` in `PATH`.
    pub(crate) fn find_binary(given: Option<PathBuf>) -> PathBuf {
        let next_to_gateway = || {
            let own = std::env::current_exe().ok()?;
            Some(own.with_file_name("wiber-node")).filter(|path| path.is_file())
        };
        given
            .or_else(next_to_gateway)
            .unwrap_or_else(|| PathBuf::from("wiber-node"))
    }

    /// Starts a node.
    pub(super) fn spawn(&self, id: &str) -> Result<Child, LaunchError> {
        let errors = self.error_file(id);
        let stderr = create_with_parents(&errors).map_err(|error| LaunchError::ErrorFile(errors, error))?;
        let log_format = match self.log_format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        Command::new(&self.binary)
            .args(["--id", id])
            .arg("--config")
            .arg(&self.config)
            .arg("--data-root")
            .arg(&self.data_root)
            .args(["--started-by", "gateway"])
            .args(self.allow_faults.load(Relaxed).then_some("--allow-faults"))
            .env_remove(wiber_net::login::PASSWORD_VARIABLE)
            .env("WIBER_LOG_FORMAT", log_format)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .map_err(|error| LaunchError::Spawn(self.binary.clone(), error))
    }

    /// Returns the length of a node's standard error, which is 0 if the file is missing.
    pub(super) fn stderr_bytes(&self, id: &str) -> u64 {
        self.error_file(id).metadata().map_or(0, |file| file.len())
    }

    /// Returns the cause of an exit, if the node's standard error has one after the first `skipped_bytes`.
    pub(super) fn exit_cause(&self, id: &str, exit: Exit, skipped_bytes: u64) -> Option<String> {
        let mut file = File::open(self.error_file(id)).ok()?;
        let start = self.stderr_bytes(id).saturating_sub(MAX_ERROR_BYTES);
        file.seek(SeekFrom::Start(start.max(skipped_bytes))).ok()?;
        let mut bytes = Vec::new();
        file.take(MAX_ERROR_BYTES).read_to_end(&mut bytes).ok()?;
        let status = match exit {
            Exit::Status(status) => Some(status),
            Exit::Unknown => None,
        };
        wiber_panics::exit_cause(status, &String::from_utf8_lossy(&bytes))
    }

    fn error_file(&self, id: &str) -> PathBuf {
        self.data_root.join(id).join("logs").join("start.err")
    }
}

fn create_with_parents(path: &Path) -> io::Result<File> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    File::create(path)
}
