//! Kills the nodes and removes their data when the measuring process ends for any reason.
//!
//! A separate shell process does this. So it also works when the measuring process is killed.

use std::{
    collections::BTreeSet,
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, ChildStdin, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use anyhow::Context as _;

const SCRIPT: &str = r#"pids=; while read -r line; do pids=$line; done; [ -z "$pids" ] || kill -9 $pids 2>/dev/null; rm -rf "$0""#;

pub(super) struct Guard {
    shell: Child,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    running: BTreeSet<u32>,
    /// The pipe to the shell; `None` after the pipe was closed.
    pipe: Option<ChildStdin>,
}

impl Guard {
    /// Starts the shell that cleans up. Also starts a thread that ends this process after `time_limit`.
    pub(super) fn start(folder: &Path, time_limit: Duration) -> anyhow::Result<Self> {
        let mut shell = Command::new("sh")
            .args(["-c", SCRIPT])
            .arg(folder)
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot start `sh`")?;
        let shared = Arc::new(Mutex::new(Shared {
            running: BTreeSet::new(),
            pipe: shell.stdin.take(),
        }));
        thread::spawn(move || {
            thread::sleep(time_limit);
            eprintln!(
                "wiber: not finished after {} minutes, stopping",
                time_limit.as_secs() / 60
            );
            // The guard's shell notices this exit, kills the nodes and removes their data.
            std::process::exit(1);
        });
        Ok(Self { shell, shared })
    }

    /// Tells the shell to kill this node process when the measuring process ends.
    pub(super) fn watch(&self, pid: u32) -> std::io::Result<()> {
        self.update_pids(|running| running.insert(pid))
    }

    /// Tells the shell that this node has ended. Otherwise, the shell could kill a new process with the same id.
    pub(super) fn forget(&self, pid: u32) -> std::io::Result<()> {
        self.update_pids(|running| running.remove(&pid))
    }

    fn update_pids(&self, change: impl FnOnce(&mut BTreeSet<u32>) -> bool) -> std::io::Result<()> {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut shared.running);
        let list: Vec<String> = shared.running.iter().map(u32::to_string).collect();
        match &mut shared.pipe {
            Some(pipe) => pipe.write_all(format!("{}\n", list.join(" ")).as_bytes()),
            None => Ok(()),
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).pipe = None;
        // Wait until the shell has cleaned up. An error can be ignored: at worst, the data folder remains.
        let _ = self.shell.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn dropping_the_guard_ends_the_processes_and_removes_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        std::fs::create_dir(&path).unwrap();
        let guard = Guard::start(&path, Duration::from_hours(1)).unwrap();
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let mut other = Command::new("sleep").arg("600").spawn().unwrap();
        guard.watch(child.id()).unwrap();
        guard.watch(other.id()).unwrap();
        guard.forget(other.id()).unwrap();
        drop(guard);
        assert_eq!(child.wait().unwrap().signal(), Some(9));
        assert!(!path.exists());
        assert!(
            other.try_wait().unwrap().is_none(),
            "a removed process is not killed"
        );
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
