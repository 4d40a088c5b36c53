//! Wiber's libraries beside `BullMQ` and Celery. The programs are `node/sdk/tests/bench.*`.

use std::{
    fs,
    net::TcpStream,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, ensure};

use super::Round;
use crate::{guard::Guard, home, machine, plan::Plan, wait_for};

const REDIS: &str = "redis-server";

pub(super) struct Library {
    language: &'static str,
    program: [&'static str; 2],
    adds: &'static str,
    jobs: u64,
    pub(super) peer: &'static str,
    pub(super) has_peer: bool,
}

fn succeeds(words: &[&str]) -> bool {
    let output = Command::new(words[0]).args(&words[1..]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Returns the libraries that can run from the current folder.
pub(super) fn installed(plan: &Plan) -> Vec<Library> {
    let has_redis = succeeds(&[REDIS, "--version"]);
    let all = [
        Library {
            language: "TypeScript",
            program: ["node", "node/sdk/build/bench.mjs"],
            adds: "adds 64 at a time",
            jobs: plan.jobs,
            peer: "BullMQ",
            has_peer: has_redis,
        },
        Library {
            language: "Python",
            program: ["python3", "node/sdk/tests/bench.py"],
            adds: "adds one by one",
            jobs: plan.jobs / 20,
            peer: "Celery",
            has_peer: has_redis && succeeds(&["python3", "-c", "import celery, redis"]),
        },
    ];
    let runs = |[runner, file]: [&str; 2]| Path::new(file).exists() && succeeds(&[runner, "--version"]);
    all.into_iter()
        .filter(|library| plan.has_load(library.language) && runs(library.program))
        .collect()
}

impl Library {
    pub(super) fn run(&self, system: &str, address: &str, round: &mut Round<'_>) -> anyhow::Result<()> {
        for (task, name) in [("add", self.adds), ("work", "runs 64 at a time")] {
            let name = format!("one {} process {name}", self.language);
            round.measure(&name, self.jobs, || {
                let output = Command::new(self.program[0])
                    .args([self.program[1], system, address, task, &self.jobs.to_string()])
                    .envs([
                        ("PYTHONPATH", "node/sdk/python"),
                        ("PYTHONDONTWRITEBYTECODE", "1"),
                    ])
                    .output()?;
                ensure!(
                    output.status.success(),
                    "{}",
                    String::from_utf8_lossy(&output.stderr)
                );
                Ok(Duration::try_from_secs_f64(
                    String::from_utf8(output.stdout)?.trim().parse()?,
                )?)
            })?;
        }
        Ok(())
    }
}

/// One Redis that flushes before it answers. Dropping this value kills it.
pub(super) struct Redis<'a> {
    pub(super) address: String,
    running: Child,
    folder: PathBuf,
    guard: &'a Guard,
}

impl<'a> Redis<'a> {
    pub(super) fn start(folder: &Path, guard: &'a Guard) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        let port = home::free_ports(1)?[0].to_string();
        let running = Command::new(REDIS)
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            .current_dir(folder)
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {REDIS}"))?;
        let redis = Self {
            address: format!("127.0.0.1:{port}"),
            running,
            folder: folder.to_owned(),
            guard,
        };
        guard.watch(redis.running.id())?;
        wait_for("Redis listens", Duration::from_mins(1), || {
            Ok(TcpStream::connect(&redis.address).ok())
        })?;
        Ok(redis)
    }

    pub(super) fn processor_time(&self) -> Duration {
        machine::processor_time(self.running.id()).unwrap_or_default()
    }
}

impl Drop for Redis<'_> {
    fn drop(&mut self) {
        // If this fails, the guard kills the server and removes the folder at the end.
        if self.running.kill().and_then(|()| self.running.wait()).is_ok() {
            drop((
                self.guard.forget(self.running.id()),
                fs::remove_dir_all(&self.folder),
            ));
        }
    }
}
