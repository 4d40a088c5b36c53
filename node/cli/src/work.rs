//! `wiber work`: runs a command for each job of a queue, or as a worker of any consumer group.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{Arg, Args};
use futures_util::FutureExt as _;
use tokio::sync::watch;
use wiber_client::{
    Bytes, GroupSetup, JobError, JobResults, Publish, QueueChanges, RecordDetails, SubscribeStart, WorkError,
    Worker, WorkerEvent,
};
use wiber_protocol::{config::NodeSpec, line::check_key, work::stored_error};

use crate::{
    declaration,
    end::ShutdownSignals,
    exit::{Interrupted, usage_error},
    groups::settings::SettingsOptions,
    job::{EXIT_TEMPFAIL, Failure, JobCommand, check_program},
    nodes::NodesOptions,
    output::warn,
    runtime,
    settings::{SETTINGS_HEADING, span_or_zero},
    sub::ConnectionReport,
    topic, when,
};

#[derive(Clone, Debug, Args)]
#[command(mut_args = with_group_heading, after_help = "\
Examples:
  wiber work images -- ./resize.sh
  wiber work words --parallel 4 --output shouted -- tr a-z A-Z

A given setting changes the queue for all of its workers, as `wiber queues set` does.

The command reads the job from stdin. Its environment has WIBER_TOPIC, WIBER_GROUP, WIBER_ID, WIBER_OFFSET, WIBER_DELIVERY, WIBER_ENDS_KEY \
and, if the job has them, WIBER_KEY, WIBER_JOB_NAME, TRACEPARENT and TRACESTATE. For a queue, WIBER_TOPIC is the queue, WIBER_ID the \
job's id, and WIBER_DELIVERY the attempt, from 1.

Exit code 0 acknowledges the job. Any other asks for another attempt, with \
stderr as the error. If the job asks for its result, stdout is that result. The deadline is extended while the command runs. \
A cancelled job is killed.

To run a job later without costing an attempt, end with `echo defer 30s >&2; exit 75`. `defer 30s queue` also holds back the other jobs.

Exit code: 0 after Ctrl-C, which lets the running jobs end; 1 if the queue or group was deleted or cannot be joined, or the command \
cannot be started; 2 if the command line or the configuration is wrong; 130 if a second Ctrl-C killed the jobs.")]
pub(crate) struct WorkOptions {
    /// The queue, which is created if it is missing. With --group, any topic
    #[arg(value_name = "QUEUE", value_parser = topic::queue_name)]
    topic: String,
    /// The program and its arguments, behind `--`
    #[arg(required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Work for this consumer group of the topic, instead of declaring a queue. By default, a new group starts with the
    /// oldest record
    #[arg(short, long, value_parser = topic::group)]
    group: Option<String>,
    /// Run this many jobs at once
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    parallel: u32,
    /// Publish the command's stdout to this topic, under the job's key, in one commit with the acknowledgement
    #[arg(long, value_name = "TOPIC", value_parser = topic::topic_name)]
    output: Option<String>,
    /// Kill a job that runs longer, and count that as a failure
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = when::time_span)]
    max_run: Duration,
    /// The name of this worker in the details of its jobs [default: HOST:PID]
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    worker_name: Option<String>,
    /// The version to show for this worker in the details of its jobs, such as a commit hash
    #[arg(long, value_name = "VERSION", value_parser = topic::name)]
    worker_version: Option<String>,
    #[command(flatten)]
    settings: SettingsOptions,
    /// How long to keep a job of the queue after it is done [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = span_or_zero, conflicts_with = "group", help_heading = SETTINGS_HEADING)]
    keep_done: Option<u64>,
    #[command(flatten)]
    nodes: NodesOptions,
}

/// Lists the options that apply only to consumer groups, such as `--from-start`, under a separate heading in the help.
fn with_group_heading(option: Arg) -> Arg {
    match option.get_long() {
        Some("group" | "from-start" | "new" | "offset" | "since") => {
            option.help_heading("Options for consumer groups")
        }
        _ => option,
    }
}

/// Where the jobs come from.
enum Source<'a> {
    Group(&'a str, GroupSetup),
    Queue(QueueChanges),
}

/// Maps the offset of each running job to its id, because a cancellation event carries only the offset.
#[derive(Clone, Default)]
struct RunningIds(Arc<Mutex<BTreeMap<u64, String>>>);

impl RunningIds {
    /// Maximum number of remembered ids: twice the largest `--parallel`. Beyond that, the oldest id is forgotten.
    const MAX_IDS: usize = 2_048;

    fn insert(&self, offset: u64, id: &str) {
        let mut ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if ids.len() == Self::MAX_IDS {
            ids.pop_first();
        }
        ids.insert(offset, id.to_owned());
    }

    fn remove(&self, offset: u64) -> Option<String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&offset)
    }
}

pub(crate) fn run(options: &WorkOptions) -> anyhow::Result<()> {
    ensure!(
        !topic::is_pattern(&options.topic),
        usage_error(topic::NO_GROUP_OF_PATTERN)
    );
    let is_pattern = options.output.as_deref().is_some_and(topic::is_pattern);
    ensure!(
        !is_pattern,
        usage_error("--output needs a single topic, not a pattern")
    );
    check_program(&options.command[0])?;
    let settings = &options.settings;
    let source = match (&options.group, settings.start()) {
        (Some(group), _) => Source::Group(group, settings.setup().map_err(usage_error)?),
        (None, None | Some(SubscribeStart::Beginning)) => {
            let of_group = settings.changes().map_err(usage_error)?;
            Source::Queue(declaration::changes(&options.topic, of_group, options.keep_done)?)
        }
        (None, Some(_)) => bail!(usage_error(
            "a queue starts with its oldest job; --new, --offset and --since need --group"
        )),
    };
    runtime::block_on(work(options, source, options.nodes.resolve()?))
}

async fn work(options: &WorkOptions, source: Source<'_>, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
    let client = topic::long_running_client(topic::leader_first(nodes).await, &options.nodes);
    let connection = Mutex::new(ConnectionReport::default());
    let running = RunningIds::default();
    let (cancelled, is_queue) = (running.clone(), options.group.is_none());
    let report = move |event| {
        let mut connection = connection.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            WorkerEvent::Joined(node) => connection.connected(&format!("connected to {node}")),
            WorkerEvent::Disconnected(reason) => connection.disconnected(&reason),
            WorkerEvent::Problem(text) => warn(&shortened(&text)),
            WorkerEvent::Cancelled(offset) if is_queue => match cancelled.remove(offset) {
                Some(id) => warn(&format!("job {id} was cancelled")),
                None => warn("a job was cancelled just before or after its command ran"),
            },
            WorkerEvent::Cancelled(offset) => warn(&format!("offset {offset} was cancelled")),
            _ => {}
        }
    };
    // `None` while the worker runs. Setting it stops the worker: `Some(Ok(()))` for a normal stop, `Some(Err(text))`
    // for a failure.
    let stop = watch::Sender::new(None::<Result<(), String>>);
    let command = Arc::new(JobCommand::new(
        options.command.clone(),
        options.output.is_some(),
        options.max_run,
    ));
    let handler = |job: RecordDetails| {
        let (running, offset) = (running.clone(), job.offset);
        running.insert(offset, &job.id);
        run_job(command.clone(), job, options.output.clone(), stop.clone())
            .inspect(move |_| drop(running.remove(offset)))
    };
    let stopped = async { drop(stop.subscribe().wait_for(Option::is_some).await) };
    let worker = match source {
        Source::Group(name, setup) => client.group(&options.topic, name).worker().setup(setup),
        Source::Queue(changes) => client.queue(&options.topic).settings(changes).worker(),
    };
    let worker = options.worker_name.iter().fold(worker, Worker::name);
    let worker = options.worker_version.iter().fold(worker, Worker::version);
    let worker = worker
        // Turn off `hold`, which makes the node extend the jobs' deadlines even while this worker is unresponsive.
        // Commands run in separate processes and cannot block the worker. So an unresponsive worker is really stuck,
        // and its jobs should go to other workers.
        .hold(false)
        .parallel(options.parallel)
        // Add a margin, so that the command's own timeout fires first and reports the job's stderr.
        .max_run(options.max_run.saturating_add(Duration::from_secs(5)))
        .on_event(report);
    let mut working = Box::pin(worker.run_until(stopped, handler));
    let mut ended = end.run_until_signal(&mut working).await;
    if ended.is_none() {
        stop.send_modify(|stop| _ = stop.get_or_insert(Ok(())));
        ended = end.run_until_signal(&mut working).await;
    }
    let progress = "the running jobs were killed, and will run again";
    match ended.ok_or_else(|| Interrupted(progress.to_owned()))? {
        Err(error) if is_queue && is_deletion(&error) => bail!("the queue {} was deleted", options.topic),
        result => result?,
    }
    let fault = stop.borrow().clone().unwrap_or(Ok(()));
    fault.map_err(|text| anyhow!(text))
}

/// Returns whether a worker has ended because its queue or group was deleted.
fn is_deletion(error: &WorkError) -> bool {
    match error {
        WorkError::NoSuchGroup => true,
        WorkError::Rejected(reason) => reason.ends_with("the group was deleted"),
        _ => false,
    }
}

/// Shortens a long error text by removing its middle. Nothing is lost, because the command's whole stderr has already
/// been printed.
fn shortened(problem: &str) -> String {
    match problem.split_once(": ") {
        Some((subject, cause)) if stored_error(cause) != cause => {
            format!("{subject}: …{}", stored_error(cause))
        }
        _ => problem.to_owned(),
    }
}

async fn run_job(
    command: Arc<JobCommand>,
    job: RecordDetails,
    output: Option<String>,
    stop: watch::Sender<Option<Result<(), String>>>,
) -> Result<JobResults, JobError> {
    /// How long a stopping worker waits before it gives a job back. By then, the worker has stopped asking for jobs, so it
    /// does not receive the same job again.
    const GIVE_BACK_DELAY: Duration = Duration::from_millis(200);
    // The output is published with the job's key, so check that key before running the command. A job from NATS uses
    // its subject as its key, and a subject can exceed the length limit for a published key.
    if let (Some(topic), Some(Err(error))) = (&output, job.key.as_deref().map(check_key)) {
        let text = format!(
            "the command was not run, because its output cannot have the job's key in {topic}: {}; shorten the key, or \
             work without --output",
            topic::error_text(error)
        );
        return Err(JobError::reject(text).kind("OutputRefused"));
    }
    match command.run(&job).await {
        Ok(stdout) => {
            let stdout = Bytes::from(stdout);
            let result = output.map(|topic| {
                let ends_key = job.ends_key && stdout.is_empty();
                let result = job
                    .key
                    .into_iter()
                    .fold(Publish::new(topic, stdout.clone()), Publish::key)
                    .traced(|name| job.headers.get(name).cloned());
                if ends_key { result.end_key() } else { result }
            });
            Ok(JobResults::from(Vec::from_iter(result)).value(stdout))
        }
        Err(Failure::OfJob(text, kind)) => Err(JobError::retry(text).kind(kind)),
        Err(Failure::Temporary(text)) => {
            Err(parse_defer_request(&text).kind(format_args!("exit {EXIT_TEMPFAIL}")))
        }
        Err(Failure::TooLarge(text)) => Err(JobError::reject(text).kind("OutputRefused")),
        // Stop the worker, because continuing would use up the attempts of every job.
        Err(Failure::OfWorker(text)) => {
            stop.send_replace(Some(Err(text)));
            tokio::time::sleep(GIVE_BACK_DELAY).await;
            Err(JobError::defer(Duration::ZERO))
        }
    }
}

/// Parses the `defer` request in the last line of stderr, after a command has exited with code 75. If there is no such
/// request, the job has failed.
fn parse_defer_request(stderr: &str) -> JobError {
    let last = stderr.lines().next_back().unwrap_or_default();
    // The `defer` request may start in the middle of the line, if the preceding output lacks a newline.
    let Some((before, wish)) = last.rsplit_once("defer ") else {
        return JobError::retry(stderr);
    };
    let (time, defer): (_, fn(Duration) -> JobError) = match wish.rsplit_once(' ') {
        Some((time, "queue" | "group")) => (time, JobError::defer_group),
        Some((time, "lane")) => (time, JobError::defer_lane),
        _ => (wish, JobError::defer),
    };
    match when::time_span(time.trim()) {
        Ok(delay) => defer(delay),
        Err(expected) if before.is_empty() => JobError::retry(format_args!("{stderr}: {expected}")),
        Err(_) => JobError::retry(stderr),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_line_of_stderr_defers() {
        let time = Duration::from_secs(90);
        assert_eq!(parse_defer_request("429\ndefer 90"), JobError::defer(time));
        assert_eq!(parse_defer_request("curl: 429defer 90"), JobError::defer(time));
        assert_eq!(parse_defer_request("defer 90 queue"), JobError::defer_group(time));
        assert_eq!(parse_defer_request("defer 90 lane"), JobError::defer_lane(time));
        assert_eq!(
            parse_defer_request("defer 1m30s group"),
            JobError::defer_group(time)
        );
        assert_eq!(
            parse_defer_request("defer 90\nbusy"),
            JobError::retry("defer 90\nbusy")
        );
        assert!(format!("{:?}", parse_defer_request("defer soon")).contains("expected a time span"));
    }
}
