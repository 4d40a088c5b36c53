//! The process of a node. The gateway can signal it and wait for its end.
//!
//! The gateway knows the exit status only of processes that it started itself.

use std::{fmt, io, os::unix::process::ExitStatusExt, process::ExitStatus, sync::Arc};

use rustix::process::Signal;
use tokio::{process::Child, sync::watch};

use super::handle::ProcessHandle;

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Status(ExitStatus),
    /// The exit status is unknown, because this gateway did not start the process.
    Unknown,
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => match (status.code(), status.signal()) {
                (Some(code), _) => write!(f, "exit status {code}"),
                (None, Some(signal)) => write!(f, "signal {signal}{}", signal_name(signal)),
                (None, None) => write!(f, "{status}"),
            },
            Self::Unknown => f.write_str("exit status unknown: this gateway did not start it"),
        }
    }
}

fn signal_name(signal: i32) -> &'static str {
    let names = [
        (Signal::HUP, ", SIGHUP"),
        (Signal::INT, ", SIGINT"),
        (Signal::QUIT, ", SIGQUIT"),
        (Signal::ILL, ", SIGILL"),
        (Signal::ABORT, ", SIGABRT"),
        (Signal::BUS, ", SIGBUS"),
        (Signal::FPE, ", SIGFPE"),
        (Signal::KILL, ", SIGKILL"),
        (Signal::SEGV, ", SIGSEGV"),
        (Signal::PIPE, ", SIGPIPE"),
        (Signal::TERM, ", SIGTERM"),
    ];
    names
        .iter()
        .find(|(known, _)| known.as_raw() == signal)
        .map_or("", |(_, name)| name)
}

/// A node process, running or ended. Clones refer to the same process.
#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) pid: u32,
    handle: Arc<ProcessHandle>,
    exit: watch::Receiver<Option<Exit>>,
}

impl Process {
    /// Creates a `Process` for a child process of this gateway. Fails if the exit status of the child was already read,
    /// or if the system cannot open a handle to the child, for example because too many files are open.
    pub(super) fn from_child(mut child: Child) -> io::Result<Self> {
        let pid = child
            .id()
            .ok_or_else(|| io::Error::other("the child process was already waited for"))?;
        let handle = Arc::new(ProcessHandle::open(pid)?);
        let (exit_sender, exit) = watch::channel(None);
        tokio::spawn(async move {
            let exit = child.wait().await.map_or(Exit::Unknown, Exit::Status);
            exit_sender.send_replace(Some(exit));
        });
        Ok(Self { pid, handle, exit })
    }

    /// Creates a `Process` for a running process that this gateway did not start.
    pub(super) fn adopt(pid: u32) -> io::Result<Self> {
        let handle = Arc::new(ProcessHandle::open(pid)?);
        let (exit_sender, exit) = watch::channel(None);
        let held = Arc::clone(&handle);
        // Wait in a separate thread. A blocking task of the async runtime could keep the gateway from exiting.
        std::thread::Builder::new()
            .name(format!("wait-{pid}"))
            .spawn(move || {
                held.wait();
                exit_sender.send_replace(Some(Exit::Unknown));
            })?;
        Ok(Self { pid, handle, exit })
    }

    /// Sends a signal to the process. Does nothing if the process has already ended.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.exit.borrow().is_some() {
            return Ok(());
        }
        match self.handle.signal(signal) {
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => Ok(()),
            other => other,
        }
    }

    /// Waits until the process has ended.
    pub(super) async fn wait_for_exit(&self) -> Exit {
        let mut exit = self.exit.clone();
        match exit.wait_for(Option::is_some).await {
            Ok(exit) => exit.unwrap_or(Exit::Unknown),
            Err(_) => Exit::Unknown,
        }
    }
}
