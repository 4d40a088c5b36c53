//! `wiber schedules`: lists the schedules, or declares or deletes one.

use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use wiber_client::{Client, Overlap, RunOutcome, Schedule, ScheduleDetails, ScheduleError, Times};
use wiber_protocol::line::{LineError, check_headers, check_schedule_name};

use crate::{
    exit::usage,
    exit_codes,
    format::{escaped, zoned_time},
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
         wiber schedules set sync imports --every 5m --overlap skip\n  wiber schedules delete nightly\n\n",
        exit_codes!("if the schedules were listed or changed", "if not")
    )
)]
pub(crate) struct SchedulesOptions {
    #[command(subcommand)]
    change: Option<Change>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Create or replace a schedule. Its next run moves only if its times change
    #[command(after_help = exit_codes!("if the schedule is declared", "if not"))]
    Set(Declaration),
    /// End a schedule. Its stored runs stay
    #[command(after_help = exit_codes!("if the schedule was deleted", "if not"))]
    Delete {
        /// The name of the schedule
        #[arg(value_parser = name)]
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("times").required(true))]
struct Declaration {
    /// The name of the schedule
    #[arg(value_parser = name)]
    name: String,
    /// The topic or queue that gets each run
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The message of each run [default: empty]
    text: Option<String>,
    /// Minute, hour, day of the month, month and day of the week, such as '0 9 * * mon-fri'. With six fields, the second comes first
    #[arg(long, value_name = "FIELDS", group = "times")]
    cron: Option<String>,
    /// The time zone of --cron, such as `Europe/Berlin` [default: UTC]
    #[arg(long)]
    zone: Option<String>,
    /// Run at this interval, such as `30s` or `1h`
    #[arg(long, value_name = "TIME", group = "times", value_parser = when::span_ms)]
    every: Option<u64>,
    /// The key of each run
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    key: Option<String>,
    /// Add a header to each run; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// `skip` leaves a run out while a group has not ended the previous one
    #[arg(long, value_name = "allow|skip", default_value = "allow", value_parser = overlap)]
    overlap: Overlap,
}

fn name(text: &str) -> Result<String, String> {
    check_schedule_name(text).map_err(topic::in_words)?;
    Ok(text.to_owned())
}

fn overlap(text: &str) -> Result<Overlap, &'static str> {
    let found = Overlap::WORDS.into_iter().find(|(word, _)| *word == text);
    found.map(|(_, overlap)| overlap).ok_or("expected allow or skip")
}

impl Declaration {
    fn schedule(&self) -> Result<Schedule, LineError> {
        check_headers(&self.headers)?;
        let times = Times::of(self.cron.clone(), self.zone.clone(), self.every)?;
        let mut schedule = Schedule::new(&self.topic, times)
            .text(self.text.as_deref().unwrap_or_default())
            .overlap(self.overlap);
        schedule.key.clone_from(&self.key);
        schedule.headers.extend(self.headers.iter().cloned());
        Ok(schedule)
    }
}

const SCHEDULES: Listing<ScheduleDetails> = Listing {
    noun: "schedule",
    columns: &[
        Column::text("name"),
        Column::text("topic"),
        Column::text("times"),
        Column::text("next run"),
        Column::number("stored"),
        Column::number("skipped"),
        Column::number("refused"),
        Column::text("last run"),
        Column::text("warning"),
    ],
    row,
};

fn row(schedule: &ScheduleDetails) -> Vec<Cell> {
    let times = match (&schedule.cron, &schedule.zone) {
        (Some(cron), Some(zone)) => format!("{cron} in {zone}"),
        _ => format!("every {}", units::exact_span(schedule.every_ms.unwrap_or(0))),
    };
    let outcome = match (&schedule.last_error, schedule.last_outcome) {
        (Some(error), _) => format!(" refused: {error}"),
        (_, Some(RunOutcome::Skipped)) => " skipped".to_owned(),
        _ => String::new(),
    };
    vec![
        Cell::words(&schedule.name),
        Cell::words(&schedule.topic),
        Cell::words(&times),
        Cell::new(zoned_time(schedule.next_run_ms)),
        Cell::new(schedule.stored.to_string()),
        Cell::new(schedule.skipped.to_string()),
        Cell::new(schedule.refused.to_string()),
        Cell::known(schedule.last_run_ms, |ms| zoned_time(ms) + &outcome),
        Cell::words(schedule.warning.as_deref().unwrap_or_default()),
    ]
}

pub(crate) fn run(options: &SchedulesOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        let Some(change) = &options.change else {
            let schedules = client.schedules().await?;
            return SCHEDULES.print_with_rare_column(&schedules, options.json, |of| of.warning.is_some());
        };
        match apply(change, &client, options.json).await {
            Ok(report) => print(&(escaped(&report) + "\n")).map(drop),
            Err(ScheduleError::Invalid(cause)) => Err(usage(cause).into()),
            Err(error) => Err(error.into()),
        }
    })
}

/// Makes the change, and returns the line that reports it.
async fn apply(change: &Change, client: &Client, is_json: bool) -> Result<String, ScheduleError> {
    let (text, document) = match change {
        Change::Set(declared) => {
            let set = client.set_schedule(&declared.name, &declared.schedule()?).await?;
            if let Some(warning) = &set.warning {
                warn(&format!("warning: the schedule {}: {warning}", set.name));
            }
            let next = zoned_time(set.next_run_ms);
            (format!("set {}: next run at {next}", set.name), json!(set))
        }
        Change::Delete { name } => {
            client.delete_schedule(name).await?;
            (
                format!("deleted {name}"),
                json!({"name": name, "action": "deleted"}),
            )
        }
    };
    Ok(if is_json { document.to_string() } else { text })
}
