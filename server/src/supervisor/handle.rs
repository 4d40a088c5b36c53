//! A handle to signal a process and to wait for its end.
//!
//! On Linux, the handle is a pidfd (`pidfd_open(2)`). It never refers to another process, even if the system reuses the
//! process id. Without pidfds, the handle is only the process id, and the gateway polls until the process has ended.

use std::{io, time::Duration};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// How often to check whether a process has ended, on systems without pidfds.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct ProcessHandle {
    pid: Pid,
    #[cfg(target_os = "linux")]
    fd: Option<std::os::fd::OwnedFd>,
}

impl ProcessHandle {
    /// Opens a handle to the process `pid`. Fails if the process does not exist, or if the gateway lacks permission to
    /// signal it.
    pub(super) fn open(pid: u32) -> io::Result<Self> {
        let pid = to_pid(pid)?;
        #[cfg(target_os = "linux")]
        let fd = open_pidfd(pid)?;
        test_kill_process(pid)?;
        Ok(Self {
            pid,
            #[cfg(target_os = "linux")]
            fd,
        })
    }

    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if let Some(fd) = &self.fd {
            return Ok(rustix::process::pidfd_send_signal(fd, signal)?);
        }
        Ok(kill_process(self.pid, signal)?)
    }

    /// Blocks until the process has ended, whether it is a child of the gateway or not.
    pub(super) fn wait(&self) {
        #[cfg(target_os = "linux")]
        if let Some(fd) = &self.fd
            && wait_readable(fd).is_ok()
        {
            return;
        }
        while test_kill_process(self.pid).is_ok() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns whether the process `pid` exists and the gateway has permission to signal it.
pub(super) fn is_alive(pid: u32) -> bool {
    to_pid(pid).is_ok_and(|pid| test_kill_process(pid).is_ok())
}

/// Converts a process id to the type that the system calls need. Rejects 0, which would signal a whole process group,
/// and 1, which is the system's init process.
fn to_pid(pid: u32) -> io::Result<Pid> {
    i32::try_from(pid)
        .ok()
        .filter(|pid| *pid > 1)
        .and_then(Pid::from_raw)
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{pid} cannot be the process id of a node"),
            )
        })
}

#[cfg(target_os = "linux")]
fn open_pidfd(pid: Pid) -> io::Result<Option<std::os::fd::OwnedFd>> {
    use rustix::{
        io::Errno,
        process::{PidfdFlags, pidfd_open},
    };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(fd) => Ok(Some(fd)),
        // The kernel does not support pidfds, or the container forbids them.
        Err(Errno::NOSYS | Errno::PERM) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(target_os = "linux")]
fn wait_readable(fd: &std::os::fd::OwnedFd) -> rustix::io::Result<()> {
    use rustix::event::{PollFd, PollFlags, poll};
    rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(fd, PollFlags::IN)], None))?;
    Ok(())
}
