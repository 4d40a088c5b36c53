//! Compares Wiber's client libraries with `BullMQ` and Celery. The benchmark programs are `node/sdk/tests/bench.*`.

use std::{
    fs,
    net::TcpStream,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, ensure};

use super::{Round, TimeMeaning};
use crate::{guard::Guard, home, machine, plan::Plan, wait_for};

const REDIS: &str = "redis-server";
const DEFAULTS_LABEL: &str = "with defaults";

#[derive(Clone, Copy)]
pub(super) struct Library {
    language: &'static str,
    program: [&'static str; 2],
    /// The argument that tells the benchmark program whether to keep done jobs and their results.
    settings: &'static str,
    adds: &'static str,
    jobs: u64,
    /// The other systems to compare this library with. Empty if they are not installed.
    pub(super) peers: &'static [Peer],
}

/// Another library with its Redis.
pub(super) struct Peer {
    pub(super) name: &'static str,
    /// Whether Redis flushes before it answers, as Wiber does. By default, Redis writes no log.
    flushes: bool,
}

pub(super) const BULLMQ: Peer = Peer {
    name: "BullMQ",
    flushes: true,
};
const BULLMQ_IN_MEMORY: Peer = Peer {
    name: "BullMQ in memory",
    flushes: false,
};
const CELERY: Peer = Peer {
    name: "Celery",
    flushes: true,
};

fn succeeds(words: &[&str]) -> bool {
    let output = Command::new(words[0]).args(&words[1..]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Returns the libraries that can run from the current folder.
pub(super) fn installed_libraries(plan: &Plan) -> Vec<Library> {
    let has_redis = succeeds(&[REDIS, "--version"]);
    let has_celery = has_redis && succeeds(&["python3", "-c", "import celery, redis"]);
    let typescript = Library {
        language: "TypeScript",
        program: ["node", "node/sdk/build/bench.mjs"],
        settings: "keeping nothing",
        adds: "adds 64 at a time",
        jobs: plan.jobs,
        peers: if has_redis { &[BULLMQ] } else { &[] },
    };
    let all = [
        Library {
            settings: DEFAULTS_LABEL,
            peers: if has_redis {
                &[BULLMQ, BULLMQ_IN_MEMORY]
            } else {
                &[]
            },
            ..typescript
        },
        typescript,
        // By default, Celery keeps no results and acknowledges a job before it runs, so its defaults are not comparable with
        // any load here.
        Library {
            language: "Python",
            program: ["python3", "node/sdk/tests/bench.py"],
            settings: "keeping nothing",
            adds: "adds one by one",
            jobs: plan.jobs / 20,
            peers: if has_celery { &[CELERY] } else { &[] },
        },
    ];
    let runs = |[runner, file]: [&str; 2]| Path::new(file).exists() && succeeds(&[runner, "--version"]);
    all.into_iter()
        .filter(|library| {
            library.tasks().iter().any(|(_, name, ..)| plan.has_load(name)) && runs(library.program)
        })
        .collect()
}

impl Library {
    /// Lists the benchmark tasks. Each item contains the argument that selects the task in the program (such as `add`),
    /// the name of the figure, the number of jobs, and the meaning of the measured time.
    fn tasks(&self) -> Vec<(&'static str, String, u64, TimeMeaning)> {
        let name = |does: &str| format!("one {} process {does}, {}", self.language, self.settings);
        let add = ("add", name(self.adds), self.jobs, TimeMeaning::Rate);
        let work = |reading| ("work", name("runs 64 at a time"), self.jobs, reading);
        if self.settings != DEFAULTS_LABEL {
            return vec![add, work(TimeMeaning::Rate)];
        }
        let waits = self.jobs.min(10_000);
        let calls = name("adds, runs and awaits 64 at a time");
        let is_late = name("gets the median of 500 awaited results late by");
        let awaits = name(&format!("awaits {} at once", crate::numbers::format_count(waits)));
        vec![
            add,
            work(TimeMeaning::RateAbovePeer(1.5)),
            ("call", calls, self.jobs / 2, TimeMeaning::RateAbovePeer(3.0)),
            ("late", is_late, 500, TimeMeaning::Lateness),
            ("waits", awaits, waits, TimeMeaning::Rate),
        ]
    }

    pub(super) fn run(&self, system: &str, address: &str, round: &mut Round<'_>) -> anyhow::Result<()> {
        for (task, name, jobs, reading) in self.tasks() {
            round.measure(reading, &name, jobs, || {
                let output = Command::new(self.program[0])
                    .args([self.program[1], system, address, task, &jobs.to_string()])
                    .arg(self.settings)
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

/// One Redis. Dropping this value kills it.
pub(super) struct Redis<'a> {
    pub(super) address: String,
    running: Child,
    folder: PathBuf,
    guard: &'a Guard,
}

impl<'a> Redis<'a> {
    pub(super) fn start(peer: &Peer, folder: &Path, guard: &'a Guard) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        let port = home::free_ports(1)?[0].to_string();
        let running = Command::new(REDIS)
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(["--appendonly", if peer.flushes { "yes" } else { "no" }])
            .args(["--appendfsync", "always"])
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
        // If the kill fails, leave the server registered with the guard, which kills it and removes the folder when the
        // suite ends.
        if self.running.kill().and_then(|()| self.running.wait()).is_ok() {
            drop((
                self.guard.forget(self.running.id()),
                fs::remove_dir_all(&self.folder),
            ));
        }
    }
}
