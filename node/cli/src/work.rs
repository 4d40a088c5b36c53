//! `wiber work`: runs a command for each job of a topic, as a worker of a consumer group.

use std::{ffi::OsString, sync::Arc, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use tokio::sync::watch;
use wiber_client::{Bytes, GroupSetup, JobError, JobResults, Publish, RecordDetails, WorkerEvent};
use wiber_protocol::config::NodeSpec;

use crate::{
    end::End,
    exit::{Interrupted, usage},
    groups::settings::SettingsOptions,
    job::{Failure, JobCommand, check_program},
    nodes::NodesOptions,
    output::warn,
    runtime,
    sub::ConnectionReport,
    topic, when,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  wiber work jobs --group g -- ./resize.sh
  wiber work words --group shout --parallel 4 --output shouted -- tr a-z A-Z

The command reads the job from stdin. Its environment has WIBER_TOPIC, WIBER_GROUP, WIBER_ID, WIBER_OFFSET, WIBER_DELIVERY, WIBER_ENDS_KEY \
and, if the job has a key, WIBER_KEY. Exit code 0 acknowledges the job. Any other asks for another attempt, with the end of \
stderr as the error. If the job asks for its result, stdout is that result. The deadline is extended while the command runs. A new group starts with the oldest record.

Exit code: 0 after Ctrl-C, which lets the running jobs end; 1 if the group was deleted or cannot be joined, or the command \
cannot be started; 2 if the command line or the configuration is wrong; 130 if a second Ctrl-C killed the jobs.")]
pub(crate) struct WorkOptions {
    /// The topic with the jobs
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The program and its arguments, behind `--`
    #[arg(required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// The consumer group that shares the jobs
    #[arg(short, long, value_parser = topic::group)]
    group: String,
    /// Run this many jobs at once
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    parallel: u32,
    /// Publish the command's stdout to this topic, under the job's key, in one commit with the acknowledgement
    #[arg(long, value_name = "TOPIC", value_parser = topic::topic_name)]
    output: Option<String>,
    /// Kill a job that runs longer, and count that as a failure
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = when::time_span)]
    max_run: Duration,
    #[command(flatten)]
    settings: SettingsOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &WorkOptions) -> anyhow::Result<()> {
    ensure!(
        !topic::is_pattern(&options.topic),
        usage(topic::NO_GROUP_OF_PATTERN)
    );
    let is_pattern = options.output.as_deref().is_some_and(topic::is_pattern);
    ensure!(!is_pattern, usage("--output needs a single topic, not a pattern"));
    check_program(&options.command[0])?;
    let setup = options.settings.setup().map_err(usage)?;
    runtime::block_on(work(options, setup, options.nodes.resolve()?))
}

async fn work(options: &WorkOptions, setup: GroupSetup, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let mut end = End::new().context("cannot wait for signals")?;
    let client = topic::lasting_client(topic::leader_first(nodes).await, &options.nodes);
    let connection = std::sync::Mutex::new(ConnectionReport::default());
    let report = move |event| {
        let mut connection = connection
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        match event {
            WorkerEvent::Joined(node) => connection.connected(&format!("connected to {node}")),
            WorkerEvent::Disconnected(reason) => connection.disconnected(&reason),
            WorkerEvent::Problem(text) => warn(&text),
            _ => {}
        }
    };
    // `Some` once the worker must stop, with the fault if there is one.
    let stop = watch::Sender::new(None::<Result<(), String>>);
    let command = Arc::new(JobCommand::new(
        options.command.clone(),
        options.output.is_some(),
        options.max_run,
    ));
    let handler = |job| run_job(command.clone(), job, options.output.clone(), stop.clone());
    let stopped = async { drop(stop.subscribe().wait_for(Option::is_some).await) };
    let worker = client.group(&options.topic, &options.group).worker();
    let worker = worker
        .setup(setup)
        .parallel(options.parallel)
        // The command ends its job first, and reports the job's stderr.
        .max_run(options.max_run.saturating_add(Duration::from_secs(5)))
        .on_event(report);
    let mut working = Box::pin(worker.run_until(stopped, handler));
    let mut ended = end.unless(&mut working).await;
    if ended.is_none() {
        stop.send_modify(|stop| _ = stop.get_or_insert(Ok(())));
        ended = end.unless(&mut working).await;
    }
    let progress = "the running jobs were killed, and will be delivered again";
    ended.ok_or_else(|| Interrupted(progress.to_owned()))??;
    let fault = stop.borrow().clone().unwrap_or(Ok(()));
    fault.map_err(|text| anyhow!(text))
}

async fn run_job(
    command: Arc<JobCommand>,
    job: RecordDetails,
    output: Option<String>,
    stop: watch::Sender<Option<Result<(), String>>>,
) -> Result<JobResults, JobError> {
    /// Until then, the worker has asked for no further jobs, so it does not get this one back.
    const STOP_TIME: Duration = Duration::from_millis(200);
    match command.run(&job).await {
        Ok(stdout) => {
            let stdout = Bytes::from(stdout);
            let result = output.map(|topic| {
                let ends_key = job.ends_key && stdout.is_empty();
                let result = job
                    .key
                    .into_iter()
                    .fold(Publish::new(topic, stdout.clone()), Publish::key);
                if ends_key { result.end_key() } else { result }
            });
            Ok(JobResults::from(Vec::from_iter(result)).value(stdout))
        }
        Err(Failure::OfJob(text)) => Err(JobError::retry(text)),
        // Going on would spend the attempts of every job.
        Err(Failure::OfWorker(text)) => {
            stop.send_replace(Some(Err(text.clone())));
            tokio::time::sleep(STOP_TIME).await;
            Err(JobError::retry(text))
        }
    }
}
