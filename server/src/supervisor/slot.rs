//! The state of one node: its current process, and whether the gateway has asked this process to stop.

use std::{
    net::{TcpListener, ToSocketAddrs as _},
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::watch;
use wiber_api::view::ProcessState;
use wiber_protocol::config::NodeSpec;

use super::{
    LaunchError,
    lock::LockFile,
    process::{Exit, Process},
};

/// Whether and how the gateway has asked a process to stop. If a process ends although no stop was requested, it counts
/// as failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StopRequest {
    /// The gateway has not asked the process to stop.
    #[default]
    None,
    /// A graceful stop with a leadership transfer (SIGTERM).
    Stop,
    /// An immediate end (SIGKILL), because a user asked to kill or restart the node.
    Kill,
    /// An immediate end (SIGKILL), because a graceful stop took too long.
    KillAfterStop,
    /// A graceful stop because the gateway shuts down.
    Shutdown,
}

impl StopRequest {
    /// Describes how the process ended, for the cluster view and the cluster events. `cause` comes from the standard error
    /// of the process.
    pub(super) fn describe(self, exit: Exit, cause: Option<&str>) -> String {
        let explained = match cause {
            Some(cause) => format!("{exit}: {cause}"),
            None => exit.to_string(),
        };
        match (self, exit) {
            (Self::Kill, _) => "killed (SIGKILL, through the gateway)".to_owned(),
            (Self::KillAfterStop, _) => "killed (SIGKILL) because it did not stop in time".to_owned(),
            (Self::Stop, Exit::Unknown) => "stopped through the gateway".to_owned(),
            (Self::Stop, _) => format!("stopped through the gateway ({explained})"),
            (Self::Shutdown, _) => "stopped because the gateway shut down".to_owned(),
            (Self::None, _) => explained,
        }
    }
}

/// The current process of a node.
#[derive(Debug, Default)]
pub(super) struct CurrentProcess {
    /// `None` if the node is not running, or if the gateway cannot signal its process.
    pub(super) process: Option<Process>,
    /// True if a gateway started the process, either this one or an earlier one.
    pub(super) by_gateway: bool,
    pub(super) requested: StopRequest,
    /// Whether SIGSTOP has suspended the process.
    pub(super) is_frozen: bool,
    /// The length of the node's standard error when the gateway adopted the process, or 0 for its own child. These
    /// bytes do not explain the exit, and may even be from an earlier process.
    pub(super) old_stderr_bytes: u64,
}

/// The state of a node's automatic restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Restarts {
    /// When the node was last started automatically, and how long the gateway waited before that start.
    pub(super) last: Option<(tokio::time::Instant, std::time::Duration)>,
    pub(super) is_planned: bool,
}

/// A node and its process.
#[derive(Debug)]
pub(super) struct NodeSlot {
    pub(super) id: String,
    spec: Mutex<NodeSpec>,
    /// Whether the node is configured to run on this machine. The gateway can start and signal only such nodes.
    pub(super) local: AtomicBool,
    /// False for a member that the gateway's `cluster.yaml` lacks.
    pub(super) is_configured: bool,
    pub(super) is_removed: AtomicBool,
    pub(super) lock: LockFile,
    /// Each action on the node holds this lock, so that only one action runs at a time.
    pub(super) action: tokio::sync::Mutex<()>,
    pub(super) current: Mutex<CurrentProcess>,
    /// The cause of the last exit, from the standard error of that process.
    pub(super) exit_cause: Mutex<Option<String>>,
    pub(super) restarts: Mutex<Restarts>,
    pub(super) state: watch::Sender<ProcessState>,
}

impl NodeSlot {
    pub(super) fn new(spec: NodeSpec, lock: LockFile, is_configured: bool) -> Self {
        Self {
            local: is_this_machine(&spec.host).into(),
            is_configured,
            is_removed: AtomicBool::new(false),
            id: spec.id.clone(),
            spec: Mutex::new(spec),
            lock,
            action: tokio::sync::Mutex::default(),
            current: Mutex::default(),
            exit_cause: Mutex::default(),
            restarts: Mutex::default(),
            state: watch::channel(ProcessState::default()).0,
        }
    }

    pub(super) fn spec(&self) -> NodeSpec {
        self.spec.lock().clone()
    }

    /// Changes the node's address. Blocks the thread while it looks up the host name.
    pub(super) fn move_to(&self, spec: NodeSpec) {
        self.local.store(is_this_machine(&spec.host), Ordering::Relaxed);
        *self.spec.lock() = spec;
    }

    pub(super) fn is_local(&self) -> bool {
        self.local.load(Ordering::Relaxed)
    }

    /// Returns the reason why the gateway cannot start the node, or `None` if the gateway can start it.
    pub(super) fn start_refusal(&self) -> Option<LaunchError> {
        if !self.is_local() {
            return Some(LaunchError::OtherMachine(self.spec()));
        }
        (!self.is_configured).then(|| LaunchError::NotConfigured(self.id.clone()))
    }

    pub(super) fn process(&self) -> Option<Process> {
        self.current.lock().process.clone()
    }
}

/// Returns whether `host` is this machine. The test is whether this process can listen on an address of `host`.
pub(crate) fn is_this_machine(host: &str) -> bool {
    if host.eq_ignore_ascii_case("localhost") {
        return true;
    }
    (host, 0)
        .to_socket_addrs()
        .is_ok_and(|mut addresses| addresses.any(|address| TcpListener::bind(address).is_ok()))
}

#[cfg(test)]
mod tests {
    use super::is_this_machine;

    #[test]
    fn only_addresses_of_this_machine_are_local() {
        assert!(is_this_machine("localhost") && is_this_machine("127.0.0.1"));
        // Only on Linux does all of 127.0.0.0/8 belong to the machine.
        assert!(is_this_machine("127.0.0.7") || !cfg!(target_os = "linux"));
        // No machine has this address (TEST-NET-1, RFC 5737).
        assert!(!is_this_machine("192.0.2.1"));
    }
}
