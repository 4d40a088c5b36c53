//! Starts a process for a test, sends signals to it, and ends it.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, waitpid};

use crate::{TIMEOUT, wait_for};

/// A child process that ends with the test, even if the test process is killed.
pub struct Process {
    /// The started process. Tests use this field to read and write its pipes.
    pub child: Child,
    /// A shell that kills the child when the test process ends. The shell notices the end because its pipe closes.
    guard: Child,
}

/// Wraps `command` so that its process can open at most `open_files` files and connections. The returned command keeps
/// the arguments and the environment of `command`, but not its stdin, stdout and stderr settings.
pub fn with_open_files(open_files: usize, command: &Command) -> Command {
    let mut limited = Command::new("sh");
    limited
        .args(["-c", &format!("ulimit -n {open_files} && exec \"$0\" \"$@\"")])
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

impl Process {
    /// Starts the command in its own process group.
    pub fn spawn(command: &mut Command) -> Self {
        let child = command.process_group(0).spawn().expect("a process");
        let guard = Command::new("sh")
            .args(["-c", "read -r over || kill -9 \"$0\"", &child.id().to_string()])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("a shell");
        Self { child, guard }
    }

    /// Sends a signal. For `STOP`, also waits until the process has stopped, because its threads can keep running for a
    /// moment after the signal is sent.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("a running process");
        if signal == Signal::STOP {
            waitpid(Some(pid), WaitOptions::UNTRACED).expect("a child that stops");
        }
    }

    /// Sends SIGKILL without waiting for the end of the process.
    pub fn kill(&mut self) {
        self.child.kill().expect("a running process");
    }

    /// Returns the exit status of the process, or `None` while it is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child")
    }

    /// Waits until the process has ended.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process ends", TIMEOUT, || self.exit_status())
    }

    fn dismiss_guard(&mut self) -> io::Result<()> {
        self.guard
            .stdin
            .take()
            .map_or(Ok(()), |mut pipe| pipe.write_all(b"over\n"))?;
        self.guard.wait().map(|_| ())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            // Kills the process group, which includes any children of the process.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
        let _ = self.dismiss_guard();
    }
}
