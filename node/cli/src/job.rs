//! Runs the command of `wiber work` or `wiber reply` for one job.

mod reaper;
mod stderr;

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use futures_util::future::{join, join3, maybe_done};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Access, access},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    time::timeout,
};
use wiber_client::{RecordDetails, result_ttl_of};
use wiber_protocol::record::LARGEST_BODY_BYTES;

use self::{reaper::Reaper, stderr::Stderr};
use crate::{
    exit::{UsageError, usage_error},
    output::warn,
};

/// How long the worker keeps reading a command's output after the command has exited. The limit is needed because a
/// background process of the command can keep the pipe open.
const OUTPUT_GRACE: Duration = Duration::from_millis(250);
/// Used instead of `OUTPUT_GRACE` while the pipe for the job's result is still open. For example, a filter process can
/// still be writing the result.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// The exit code `EX_TEMPFAIL` of `sysexits.h`.
pub(crate) const EXIT_TEMPFAIL: i32 = 75;

pub(crate) struct JobCommand {
    words: Vec<OsString>,
    /// Whether to capture the stdout of every job. If false, it is captured only for jobs whose producer asked for a
    /// result. The other jobs write to the worker's stdout.
    keeps_stdout: bool,
    max_run: Duration,
    reaper: Reaper,
}

pub(crate) enum Failure {
    /// The error, and its kind.
    OfJob(String, String),
    /// The command has ended with [`EXIT_TEMPFAIL`].
    Temporary(String),
    /// The output exceeds the size that any cluster can store. A retry would fail the same way, and would only repeat
    /// the job's side effects.
    TooLarge(String),
    /// The worker itself is at fault, so every other job would fail, too.
    OfWorker(String),
}

/// Fails if `program` cannot be found. Without this check, a mistyped program name would fail every job and use up the
/// jobs' attempts.
pub(crate) fn check_program(program: &OsStr) -> Result<(), UsageError> {
    let can_run = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let found = match std::env::var_os("PATH") {
        _ if program.as_encoded_bytes().contains(&b'/') => {
            Some(PathBuf::from(program)).filter(|path| can_run(path))
        }
        Some(folders) => std::env::split_paths(&folders)
            .map(|folder| folder.join(program))
            .find(|path| can_run(path)),
        None => return Ok(()),
    };
    let name = program.display();
    let path = found.ok_or_else(|| {
        usage_error(format!(
            "`{name}` is no executable program; for a shell command, write -- sh -c '...'"
        ))
    })?;
    // Ignore read errors, because an executable need not be readable.
    let mut start = [0; 256];
    let count = File::open(path)
        .and_then(|mut file| io::Read::read(&mut file, &mut start))
        .unwrap_or(0);
    let start = String::from_utf8_lossy(&start[..count]);
    let line = start
        .strip_prefix("#!")
        .and_then(|rest| rest.split('\n').next())
        .unwrap_or_default();
    match line.split_whitespace().next() {
        Some(_) if line.ends_with('\r') => Err(usage_error(format!(
            "`{name}` has Windows line ends; save it with LF"
        ))),
        Some(interpreter) if !can_run(Path::new(interpreter)) => Err(usage_error(format!(
            "`{name}` needs the interpreter `{interpreter}`, which is missing"
        ))),
        _ => Ok(()),
    }
}

impl JobCommand {
    pub(crate) fn new(words: Vec<OsString>, keeps_stdout: bool, max_run: Duration) -> Self {
        Self {
            words,
            keeps_stdout,
            max_run,
            reaper: Reaper::start(),
        }
    }

    fn keeps_stdout_of(&self, job: &RecordDetails) -> bool {
        self.keeps_stdout || result_ttl_of(job).is_some()
    }

    /// Runs the command for `job`, and returns its stdout if that is captured.
    ///
    /// Output that is too large to store is truncated to one byte more than the limit, so that it is still recognised
    /// as too large.
    pub(crate) async fn run(&self, job: &RecordDetails) -> Result<Vec<u8>, Failure> {
        let body = job
            .body()
            .map_err(|error| Failure::OfJob(error.to_string(), "InvalidData".to_owned()))?;
        let unstartable =
            |error| Failure::OfWorker(format!("cannot run `{}`: {error}", self.words[0].display()));
        let mut child = self.command(job).spawn().map_err(unstartable)?;
        let mut running = self.reaper.watch(&child);
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (mut result, mut error) = (Vec::new(), Stderr::default());
        let status = {
            let write = async {
                if let Some(mut stdin) = stdin {
                    // Ignore a write error, because the command may exit without reading its input.
                    drop(stdin.write_all(&body).await);
                }
                std::future::pending::<()>().await;
            };
            // With `keeps_stdout`, close the pipe at the size limit, which stops a command that writes endlessly. Otherwise
            // keep reading, because the job can succeed even if its result is too large to store.
            let longest = if self.keeps_stdout {
                LARGEST_BODY_BYTES as u64 + 1
            } else {
                u64::MAX
            };
            let read_result = read(stdout.map(|stdout| stdout.take(longest)), |bytes| {
                result.extend_from_slice(bytes);
                result.truncate(LARGEST_BODY_BYTES + 1);
            });
            let read_error = read(stderr, |bytes| {
                // Ignore a write error: even if the worker's stderr is closed, the job's error is still reported to the
                // group.
                drop(io::stderr().write_all(bytes));
                error.push(bytes);
            });
            let mut read_result = std::pin::pin!(maybe_done(read_result));
            let mut read_error = std::pin::pin!(maybe_done(read_error));
            let status = tokio::select! {
                status = timeout(self.max_run, child.wait()) => status.ok(),
                _ = join3(&mut read_result, &mut read_error, write) => unreachable!("writing never ends"),
            };
            running.has_ended = status.is_some();
            drop(running);
            let result_ends = timeout(RESULT_GRACE, read_result);
            let (result_ends, _) = join(result_ends, timeout(OUTPUT_GRACE, read_error)).await;
            if result_ends.is_err() {
                warn(&format!(
                    "the command of job {} has left a process with its stdout open; what that writes is not in the result",
                    job.id
                ));
            }
            status.transpose().map_err(unstartable)?
        };
        let Some(status) = status else {
            error.push(format!("\nthe job ran for more than {:?}", self.max_run).as_bytes());
            return Err(Failure::OfJob(error.text(), "TimedOut".to_owned()));
        };
        let kind = match status.code() {
            Some(code) => format!("exit {code}"),
            None => format!("signal {}", status.signal().unwrap_or_default()),
        };
        match (status.success(), error.text()) {
            _ if self.keeps_stdout && result.len() > LARGEST_BODY_BYTES => Err(Failure::TooLarge(format!(
                "the command wrote more than {LARGEST_BODY_BYTES} bytes"
            ))),
            (true, _) => Ok(result),
            _ if !self.keeps_stdout_of(job) && is_stdout_closed() => {
                Err(Failure::OfWorker("the worker's stdout is closed".to_owned()))
            }
            (_, text) if text.is_empty() => Err(Failure::OfJob(status.to_string(), kind)),
            (_, text) if status.code() == Some(EXIT_TEMPFAIL) => Err(Failure::Temporary(text)),
            (_, text) => Err(Failure::OfJob(text, kind)),
        }
    }

    fn command(&self, job: &RecordDetails) -> Command {
        // Replace NUL characters, because starting a command fails if an environment variable contains one.
        let value = |text: &str| text.replace('\0', "\u{fffd}");
        let mut command = Command::new(&self.words[0]);
        command
            .args(&self.words[1..])
            .env("WIBER_TOPIC", &job.topic)
            .env("WIBER_GROUP", job.group.as_deref().unwrap_or_default())
            .env("WIBER_ID", value(&job.id))
            .env("WIBER_OFFSET", job.offset.to_string())
            .env("WIBER_DELIVERY", job.delivery.unwrap_or(1).to_string())
            .env("WIBER_ENDS_KEY", job.ends_key.to_string())
            .env_remove("WIBER_KEY")
            .envs(job.key.as_ref().map(|key| ("WIBER_KEY", value(key))))
            .env_remove("WIBER_JOB_NAME")
            .envs(job.job_name().map(|name| ("WIBER_JOB_NAME", value(name))))
            .stdin(Stdio::piped())
            .stdout(if self.keeps_stdout_of(job) {
                Stdio::piped()
            } else {
                Stdio::inherit()
            })
            .stderr(Stdio::piped())
            // Give the command its own process group, so that Ctrl-C on the terminal reaches only the worker.
            .process_group(0);
        // OpenTelemetry passes a trace context to a child process in these variables. Set them from the job's headers
        // only, so that the job does not inherit the trace context of the process that started the worker.
        for name in ["TRACEPARENT", "TRACESTATE"] {
            let of_job = job.headers.get(&name.to_ascii_lowercase());
            command
                .env_remove(name)
                .envs(of_job.map(|text| (name, value(text))));
        }
        command
    }
}

/// Reads `pipe` to its end, and calls `take` with each chunk. A read error counts as the end of the pipe.
async fn read(pipe: Option<impl AsyncRead + Unpin>, mut take: impl FnMut(&[u8])) {
    let (Some(mut pipe), mut buffer) = (pipe, vec![0; 16 << 10]) else {
        return;
    };
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        take(&buffer[..count]);
    }
}

fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::OUT)];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
