//! Kills a worker's running jobs when the worker dies. Otherwise a job could still be running when its next attempt
//! starts.
//!
//! A worker cannot clean up after SIGKILL. So a separate shell process keeps the list of the jobs' process groups,
//! which the worker sends through a pipe. When the pipe closes, the shell kills these groups.

use std::{
    io::Write as _,
    os::unix::process::CommandExt as _,
    process::{ChildStdin, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::output::warn;

const SCRIPT: &str = r#"all=
while read -r change group; do
  if [ "$change" = add ]; then all="$all -$group "; else all="${all% -$group *}${all#* -$group }"; fi
done
kill -s KILL -- $all"#;

pub(super) struct Reaper(Option<ChildStdin>);

/// A guard that kills a job and all its child processes when it is dropped, unless the job has ended by itself.
pub(super) struct RunningJobGuard<'a> {
    reaper: &'a Reaper,
    group: Option<Pid>,
    pub has_ended: bool,
}

impl Reaper {
    pub(super) fn start() -> Self {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]).process_group(0);
        let started = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let started = started.inspect_err(|error| {
            warn(&format!(
                "cannot start /bin/sh, so jobs outlive a killed worker: {error}"
            ));
        });
        Self(started.ok().and_then(|shell| shell.stdin))
    }

    /// Registers `job` to be killed if the worker dies. `job` must be the leader of its process group.
    pub(super) fn watch(&self, job: &tokio::process::Child) -> RunningJobGuard<'_> {
        let running = RunningJobGuard {
            reaper: self,
            group: job.id().and_then(|id| Pid::from_raw(id.cast_signed())),
            has_ended: false,
        };
        running.notify_reaper("add");
        running
    }
}

impl RunningJobGuard<'_> {
    fn notify_reaper(&self, change: &str) {
        if let Some((mut pipe, group)) = self.reaper.0.as_ref().zip(self.group) {
            // Ignore a write error, which means that the shell has exited. For example, a supervisor kills the shell
            // when it stops the worker. The supervisor then kills the jobs too, so the shell is not needed.
            drop(pipe.write_all(format!("{change} {}\n", group.as_raw_nonzero()).as_bytes()));
        }
    }
}

impl Drop for RunningJobGuard<'_> {
    fn drop(&mut self) {
        if let Some(group) = self.group.filter(|_| !self.has_ended)
            && let Err(error) = kill_process_group(group, Signal::KILL)
        {
            warn(&format!("cannot kill a job: {error}"));
        }
        self.notify_reaper("remove");
    }
}
