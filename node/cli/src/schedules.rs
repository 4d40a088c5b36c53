//! `wiber schedules`: lists the schedules, or creates, controls or deletes one.

use anyhow::anyhow;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use wiber_client::{
    Client, Overlap, QueueSchedules, RunOutcome, Schedule, ScheduleDetails, ScheduleError, ScheduleRun, Times,
};
use wiber_protocol::{
    job::JobStatus,
    line::{LineError, check_headers, check_listed_schedule_name, check_name},
};

use crate::{
    exit::usage_error,
    exit_codes,
    format::{escape_json_controls, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    output::{print, warn},
    publish::options::header,
    runtime, topic, units, when,
};

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber schedules\n  \
         wiber schedules set nightly reports sales --cron '30 2 * * *' --zone Europe/Berlin\n  \
         wiber schedules set digest --queue mails --cron @daily --job-name send_digest\n  \
         wiber schedules runs digest --queue mails\n  \
         wiber schedules set sync imports --every 5m --overlap skip\n  wiber schedules delete nightly\n\n",
        exit_codes!("if the schedules were listed or changed", "if not")
    )
)]
pub(crate) struct SchedulesOptions {
    #[command(subcommand)]
    action: Option<Action>,
    /// Use the schedules of this queue, whose names hold only within it
    #[arg(long, global = true, value_parser = topic::queue_name)]
    queue: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the schedules. The word `list` can be left out
    #[command(after_help = exit_codes!("if the schedules were listed", "if not"))]
    List,
    /// List the last ten runs of a schedule, with the states of their jobs
    #[command(after_help = exit_codes!("if the runs were listed", "if not"))]
    Runs(ScheduleName),
    #[command(flatten)]
    Change(Change),
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Create or replace a schedule. Its next run moves only if its times change
    #[command(after_help = exit_codes!("if the schedule is declared", "if not"))]
    Set(Box<Declaration>),
    /// End a schedule. Its stored runs stay
    #[command(after_help = exit_codes!("if the schedule was deleted", "if not"))]
    Delete(ScheduleName),
    /// Leave out the runs of a schedule until it is resumed
    #[command(after_help = exit_codes!("if the schedule is paused", "if not"))]
    Pause(ScheduleName),
    /// End the pause of a schedule. Its next run comes at the usual time
    #[command(after_help = exit_codes!("if the schedule is no longer paused", "if not"))]
    Resume(ScheduleName),
    /// Enqueue one extra run now, also during a pause or an open run
    #[command(after_help = exit_codes!("if the run was stored", "if not"))]
    Run(ScheduleName),
}

#[derive(Clone, Debug, Args)]
struct ScheduleName {
    /// The name of the schedule
    #[arg(value_parser = name)]
    name: String,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("times").required(true))]
struct Declaration {
    /// The name of the schedule
    #[arg(value_parser = name)]
    name: String,
    /// The topic that gets each run. With --queue, leave it out
    topic: Option<String>,
    /// The message of each run [default: empty]
    text: Option<String>,
    /// Minute, hour, day of the month, month and day of the week, such as '0 9 * * mon-fri'. An optional sixth field,
    /// for seconds, goes at the front
    #[arg(long, value_name = "FIELDS", group = "times")]
    cron: Option<String>,
    /// The time zone of --cron, such as `Europe/Berlin` [default: UTC]
    #[arg(long)]
    zone: Option<String>,
    /// Run at this interval, such as `30s` or `1h`
    #[arg(long, value_name = "TIME", group = "times", value_parser = when::span_ms)]
    every: Option<u64>,
    /// The name of each run's job
    #[arg(long, value_name = "NAME")]
    job_name: Option<String>,
    /// The key of each run
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    key: Option<String>,
    /// Add a header to each run; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// With `skip`, a run is left out if the previous run's job has not ended yet
    #[arg(long, value_name = "allow|skip", default_value = "allow", value_parser = overlap)]
    overlap: Overlap,
}

fn name(text: &str) -> Result<String, String> {
    check_listed_schedule_name(text).map_err(topic::error_text)?;
    Ok(text.to_owned())
}

fn overlap(text: &str) -> Result<Overlap, &'static str> {
    let found = Overlap::WORDS.into_iter().find(|(word, _)| *word == text);
    found.map(|(_, overlap)| overlap).ok_or("expected allow or skip")
}

impl Declaration {
    fn schedule(&self, queue: Option<&str>) -> Result<Schedule, LineError> {
        let words = (queue, self.topic.as_deref(), self.text.as_deref());
        let ((Some(topic), text, None) | (None, Some(topic), text)) = words else {
            return Err(LineError::Usage("name either a topic or --queue"));
        };
        self.job_name.as_deref().map_or(Ok(()), check_name)?;
        check_headers(&self.headers)?;
        let times = Times::of(self.cron.clone(), self.zone.clone(), self.every)?;
        let mut schedule = Schedule::new(topic, times)
            .text(text.unwrap_or_default())
            .overlap(self.overlap);
        schedule.key.clone_from(&self.key);
        schedule.headers.extend(self.headers.iter().cloned());
        if let Some(name) = &self.job_name {
            schedule = schedule.job_name(name);
        }
        schedule.check().map(|()| schedule)
    }
}

const SCHEDULES: Listing<ScheduleDetails> = Listing {
    noun: "schedule",
    columns: &columns("topic"),
    row,
};

const fn columns(target: &'static str) -> [Column; 9] {
    [
        Column::text("name"),
        Column::text(target),
        Column::text("times"),
        Column::text("next run"),
        Column::number("stored"),
        Column::number("skipped"),
        Column::number("refused"),
        Column::text("last run"),
        Column::text("warning"),
    ]
}

fn row(schedule: &ScheduleDetails) -> Vec<Cell> {
    let times = match (&schedule.cron, &schedule.zone) {
        (Some(cron), Some(zone)) => format!("{cron} in {zone}"),
        _ => format!("every {}", units::exact_span(schedule.every_ms.unwrap_or(0))),
    };
    let outcome = match (&schedule.last_error, schedule.last_outcome) {
        (Some(error), _) => format!(" refused: {error}"),
        (_, Some(RunOutcome::Skipped)) => " skipped".to_owned(),
        _ if let Some(state) = schedule.runs.first().and_then(|run| run.state) => {
            format!(" {}", state.word())
        }
        _ => String::new(),
    };
    let next = if schedule.paused {
        "paused".to_owned()
    } else {
        zoned_time(schedule.next_run_ms)
    };
    let abandoned = schedule.abandoned.then_some("no connected worker declares it");
    let warnings: Vec<_> = abandoned.into_iter().chain(schedule.warning.as_deref()).collect();
    vec![
        Cell::from_untrusted_text(&schedule.name),
        Cell::from_untrusted_text(&schedule.topic),
        Cell::from_untrusted_text(&times),
        Cell::new(next),
        Cell::new(schedule.stored.to_string()),
        Cell::new(schedule.skipped.to_string()),
        Cell::new(schedule.refused.to_string()),
        Cell::value_or_dash(schedule.last_run_ms, |ms| zoned_time(ms) + &outcome),
        Cell::from_untrusted_text(&warnings.join("; ")),
    ]
}

const RUNS: Listing<ScheduleRun> = Listing {
    noun: "run",
    columns: &[Column::text("time"), Column::text("job"), Column::text("state")],
    row: run_row,
};

fn run_row(run: &ScheduleRun) -> Vec<Cell> {
    let state = match run.outcome {
        RunOutcome::Stored => run.state.map_or("stored", JobStatus::word).to_owned(),
        RunOutcome::Skipped => "skipped".to_owned(),
        RunOutcome::Refused => format!("refused: {}", run.error.as_deref().unwrap_or_default()),
    };
    vec![
        Cell::new(zoned_time(run.at_ms)),
        Cell::from_untrusted_text(run.job_id.as_deref().unwrap_or_default()),
        Cell::from_untrusted_text(&state),
    ]
}

pub(crate) fn run(options: &SchedulesOptions) -> anyhow::Result<()> {
    let queue = options.queue.as_deref();
    if let Some(Action::Change(Change::Set(declared))) = &options.action {
        drop(
            declared
                .schedule(queue)
                .map_err(|error| usage_error(topic::error_text(error)))?,
        );
    }
    let nodes = options.nodes.resolve()?;
    let result: anyhow::Result<()> = runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        match &options.action {
            None | Some(Action::List) => {
                let schedules = client.schedules_of(queue).list().await?;
                let mut listing = SCHEDULES;
                if queue.is_some() {
                    listing.columns = &const { columns("queue") };
                }
                listing.print_with_rare_column(&schedules, options.json, |of| {
                    of.warning.is_some() || of.abandoned
                })
            }
            Some(Action::Runs(named)) => {
                let (schedules, name) = named.locate(&client, queue).await?;
                let found = schedules.get(name).await?.ok_or(ScheduleError::NoSuchSchedule)?;
                RUNS.print(&found.runs, options.json)
            }
            Some(Action::Change(change)) => match apply(change, &client, queue, options.json).await {
                Ok(report) => print(&(escape_json_controls(&report) + "\n")).map(drop),
                Err(ScheduleError::Invalid(cause)) => Err(usage_error(cause).into()),
                Err(error) => Err(error.into()),
            },
        }
    });
    result.map_err(|error| match queue {
        Some(queue)
            if matches!(
                error.downcast_ref::<ScheduleError>(),
                Some(ScheduleError::NoSuchQueue)
            ) =>
        {
            anyhow!("there is no queue {queue}; `wiber queues set {queue}` creates it")
        }
        _ => error,
    })
}

impl ScheduleName {
    /// Finds the schedule's queue. Returns `(handle for that queue's schedules, schedule's name within the queue)`. If
    /// `queue` is `None`, `self.name` is looked up in the list of all schedules.
    async fn locate(
        &self,
        client: &Client,
        queue: Option<&str>,
    ) -> Result<(QueueSchedules, &str), ScheduleError> {
        if let Some(queue) = queue {
            return Ok((client.queue_schedules(queue), &self.name));
        }
        let Some(found) = client.schedule(&self.name).await? else {
            return Err(self.not_found(client).await?);
        };
        let schedules = client.queue_schedules(&found.topic);
        let name = match self.name.strip_prefix(&format!("{}/", found.topic)) {
            Some(short) if schedules.list().await?.iter().all(|of| of.name != self.name) => short,
            _ => &self.name,
        };
        Ok((schedules, name))
    }

    /// Returns the error for a schedule name that was not found. If several queues have a schedule of this name, the
    /// error advises passing `--queue`. Otherwise it is `NoSuchSchedule`.
    async fn not_found(&self, client: &Client) -> Result<ScheduleError, ScheduleError> {
        let (name, all) = (&self.name, client.schedules().await?);
        let shared = all.iter().find(|of| of.name == format!("{}/{name}", of.topic));
        Ok(shared.map_or(
            ScheduleError::NoSuchSchedule,
            |ScheduleDetails { topic, .. }| {
                ScheduleError::Invalid(format!(
                    "several queues have a schedule {name}; choose one, as in --queue {topic}"
                ))
            },
        ))
    }
}

/// Makes the change, and returns the line that reports it.
async fn apply(
    change: &Change,
    client: &Client,
    queue: Option<&str>,
    is_json: bool,
) -> Result<String, ScheduleError> {
    let report = |verb: &str, of: ScheduleDetails| {
        let next = if of.paused {
            "no runs until it is resumed".to_owned()
        } else {
            format!("next run at {}", zoned_time(of.next_run_ms))
        };
        (format!("{verb} {}: {next}", of.name), json!(of))
    };
    let (text, document) = match change {
        Change::Set(declared) => {
            let (name, schedule) = (&declared.name, declared.schedule(queue)?);
            let set = client.schedules_of(queue).set(name, &schedule).await?;
            if let Some(warning) = &set.warning {
                warn(&format!("warning: the schedule {}: {warning}", set.name));
            }
            report("set", set)
        }
        Change::Delete(ScheduleName { name }) => {
            client.schedules_of(queue).delete(name).await?;
            (
                format!("deleted {name}"),
                json!({"name": name, "action": "deleted"}),
            )
        }
        Change::Pause(named) => {
            let (schedules, name) = named.locate(client, queue).await?;
            report("paused", schedules.pause(name).await?)
        }
        Change::Resume(named) => {
            let (schedules, name) = named.locate(client, queue).await?;
            report("resumed", schedules.resume(name).await?)
        }
        Change::Run(named) => {
            let (schedules, name) = named.locate(client, queue).await?;
            let job = schedules.run_now(name).await?;
            (format!("enqueued {}", job.id), json!(job))
        }
    };
    Ok(if is_json { document.to_string() } else { text })
}
