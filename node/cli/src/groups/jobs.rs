//! `wiber groups jobs`, `pause`, `resume`, `run`, `cancel` and `dismiss`.

use anyhow::anyhow;
use clap::{
    ArgGroup, Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use serde_json::{Value, json};
use wiber_client::{
    Client, Group, Harm, JobList, JobQuery, JobState, JobsToCancel, JobsToRun, ListedJob, QUEUE_GROUP,
    WorkError,
};
use wiber_protocol::{
    group_op::{nats_consumer, nats_group},
    jobs::{LISTED_JOBS, MAX_LISTED_JOBS},
};

use crate::{
    exit::one_line,
    exit_codes,
    format::{escape_json_controls, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    output::{self, print},
    topic,
};

/// The table shows this many characters from the end of an error, because a traceback ends with its cause.
const SHOWN_ERROR_CHARS: usize = 80;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum JobsAction {
    /// Count and list the jobs of a group
    #[command(after_help = exit_codes!("if the jobs were listed", "if not"))]
    Jobs {
        #[command(flatten)]
        of: Consumer,
        /// List only the jobs in this state
        #[arg(long, value_parser = PossibleValuesParser::new(JobState::ALL.map(JobState::word)).try_map(parse_job_state))]
        state: Option<JobState>,
        /// List only the jobs of this lane
        #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
        lane: Option<String>,
        /// List only the jobs whose id, key, error or body contains this text
        #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
        find: Option<String>,
        /// List only the jobs with a higher offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        after: u64,
        /// List only the job with this offset
        #[arg(long, value_name = "N", conflicts_with = "after")]
        offset: Option<u64>,
        /// List up to this many jobs; 0 shows only the counts
        #[arg(short = 'n', long, value_name = "N", default_value_t = LISTED_JOBS, value_parser = clap::value_parser!(u64).range(..=MAX_LISTED_JOBS))]
        limit: u64,
    },
    /// Stop the deliveries of a group. Running jobs end as usual
    #[command(after_help = exit_codes!("if the group is paused", "if not"))]
    Pause(Consumer),
    /// End a pause
    #[command(after_help = exit_codes!("if the group is not paused", "if it may be"))]
    Resume(Consumer),
    /// Make retrying jobs due now
    #[command(
        group = ArgGroup::new("chosen").required(true),
        after_help = exit_codes!("if those of the jobs that were retrying are due", "if not")
    )]
    Run {
        #[command(flatten)]
        of: Consumer,
        /// The offsets of the jobs
        #[arg(
            long,
            visible_alias = "jobs",
            value_name = "N,...",
            value_delimiter = ',',
            group = "chosen"
        )]
        offsets: Vec<u64>,
        /// Select all retrying jobs. This also ends any wait that a `defer` has imposed on the group or its lanes
        #[arg(long, group = "chosen")]
        all: bool,
    },
    /// End jobs for this group: stop those that run, and drop dead ones
    #[command(
        group = ArgGroup::new("chosen").required(true),
        after_help = exit_codes!("if the jobs are cancelled or had ended", "if not")
    )]
    Cancel {
        #[command(flatten)]
        of: Consumer,
        /// The offsets of the jobs
        #[arg(
            long,
            visible_alias = "jobs",
            value_name = "N,...",
            value_delimiter = ',',
            group = "chosen"
        )]
        offsets: Vec<u64>,
        /// All jobs with this key
        #[arg(long, value_parser = topic::key, allow_negative_numbers = true, group = "chosen")]
        key: Option<String>,
    },
    /// Take a group off the list of what needs attention. Lost and dead jobs stay hidden until there are new ones;
    /// other problems stay hidden for 24 hours
    #[command(after_help = exit_codes!("if these harms are dismissed, and no others", "if not"))]
    Dismiss {
        #[command(flatten)]
        of: Consumer,
        #[command(flatten)]
        harms: Harms,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Harms {
    /// The harms, as `wiber status` names them. `none` shows all again
    #[arg(long, required = true, value_delimiter = ',', value_parser = PossibleValuesParser::new(Harm::ALL.map(|(word, _)| word).into_iter().chain(["none"])))]
    harms: Vec<String>,
}

impl Harms {
    pub(crate) fn parse_harms(&self) -> Vec<Harm> {
        self.harms.iter().filter_map(|word| Harm::named(word)).collect()
    }
}

// Names a group or a NATS consumer. This is deliberately not a doc comment, because clap would print a doc comment as
// the command's help.
#[derive(Clone, Debug, Args)]
pub(crate) struct Consumer {
    /// The queue, the group's topic, or the stream of a NATS consumer
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The name of a group, or of a NATS consumer if no group has this name. The default is the queue's group
    #[arg(default_value = QUEUE_GROUP)]
    pub(super) group: String,
    /// Look for a NATS consumer of this name, even if a group has the same name
    #[arg(long)]
    nats: bool,
}

impl Consumer {
    pub(crate) fn of_queue(name: &str) -> Self {
        Self {
            topic: name.to_owned(),
            group: QUEUE_GROUP.to_owned(),
            nats: false,
        }
    }

    /// Returns the number of sleeping jobs. A group's report counts these jobs as retrying, so the caller needs the
    /// number to show them separately.
    pub(super) async fn sleeping_job_count(&self, client: &Client) -> u64 {
        if self.nats || self.group != QUEUE_GROUP {
            return 0;
        }
        match client.find_queue(&self.topic).await {
            Err(error) => {
                output::warn(&format!("sleeping jobs may be counted as retrying: {error}"));
                0
            }
            Ok(found) => found.map_or(0, |queue| queue.sleeping),
        }
    }

    pub(super) fn handle(&self, client: &Client) -> Group {
        if self.nats && nats_consumer(&self.group).is_none() {
            client.group(&self.topic, &nats_group(&self.group))
        } else {
            client.group(&self.topic, &self.group)
        }
    }

    /// Adds the group's name and topic to a `NoSuchGroup` error. The user needs to see the name, because the command
    /// uses a default name if none was given.
    pub(super) fn explain(&self, error: WorkError) -> anyhow::Error {
        let Self { topic, group, .. } = self;
        match error {
            WorkError::NoSuchGroup => anyhow!("{error}: {group} of {topic}; `wiber groups` lists them"),
            other => other.into(),
        }
    }
}

fn parse_job_state(word: String) -> serde_json::Result<JobState> {
    serde_json::from_value(word.into())
}

impl JobsAction {
    pub(super) async fn apply(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let (Self::Jobs { of, .. }
        | Self::Pause(of)
        | Self::Resume(of)
        | Self::Dismiss { of, .. }
        | Self::Run { of, .. }
        | Self::Cancel { of, .. }) = self;
        let sent = self.send(of, client).await;
        let (text, document) = sent.map_err(|error| of.explain(error))?;
        if matches!(self, Self::Cancel { key: Some(_), .. }) {
            topic::warn_of_delayed(client, &of.topic).await;
        }
        let text = if is_json {
            escape_json_controls(&document.to_string())
        } else {
            text
        };
        print(&(text + "\n")).map(drop)
    }

    /// Returns the result as text and as JSON.
    async fn send(&self, of: &Consumer, client: &Client) -> Result<(String, Value), WorkError> {
        let handle = of.handle(client);
        let Consumer { topic, group, .. } = of;
        let changed = |action: &str| {
            let document = json!({"topic": topic, "group": group, "action": action});
            (format!("{action} {group} of {topic}"), document)
        };
        let counted = |word: &str, count: u64| (format!("{word}: {count}"), json!({ word: count }));
        Ok(match self.clone() {
            Self::Jobs {
                state,
                lane,
                find,
                after,
                offset,
                limit,
                ..
            } => {
                let mut query = JobQuery::default();
                (query.state, query.after, query.offset, query.limit) = (state, after, offset, Some(limit));
                (query.lane, query.find) = (lane, find);
                let list = handle.jobs(query).await?;
                let sleeping = match list.counts.retrying {
                    0 => 0,
                    most => of.sleeping_job_count(client).await.min(most),
                };
                (report(&list, sleeping), json!(list))
            }
            Self::Pause(_) => handle.pause().await.map(|()| changed("paused"))?,
            Self::Resume(_) => handle.resume().await.map(|()| changed("resumed"))?,
            Self::Dismiss { harms, .. } => {
                let harms = harms.parse_harms();
                handle.dismiss(&harms).await?;
                counted("dismissed", harms.len() as u64)
            }
            Self::Run { all: true, .. } => counted("due", handle.run(JobsToRun::All).await?),
            Self::Run { offsets, .. } => counted("due", handle.run(JobsToRun::Offsets(offsets)).await?),
            Self::Cancel { offsets, key, .. } => {
                let jobs = key.map_or(JobsToCancel::Offsets(offsets), JobsToCancel::Key);
                counted("cancelled", handle.cancel(jobs).await?)
            }
        })
    }
}

const JOBS: Listing<ListedJob> = Listing {
    noun: "job",
    columns: &[
        Column::number("offset"),
        Column::text("state"),
        Column::text("id"),
        Column::text("key"),
        Column::number("attempt"),
        Column::text("next attempt"),
        Column::text("worker"),
        Column::number("dead letter"),
        Column::text("error"),
    ],
    row,
};

fn row(job: &ListedJob) -> Vec<Cell> {
    vec![
        Cell::new(job.offset.to_string()),
        Cell::new(if job.sleeping {
            "sleeping"
        } else {
            job.state.word()
        }),
        Cell::value_or_dash(job.id.as_deref(), one_line),
        Cell::value_or_dash(job.key.as_deref(), one_line),
        Cell::new(job.attempt.to_string()),
        Cell::value_or_dash(job.next_attempt_ms, zoned_time),
        Cell::value_or_dash(job.worker.as_deref(), one_line),
        Cell::value_or_dash(job.dead_offset, |offset| offset.to_string()),
        Cell::value_or_dash(job.error.as_deref(), error_end),
    ]
}

fn error_end(error: &str) -> String {
    let error = one_line(error);
    match error.char_indices().nth_back(SHOWN_ERROR_CHARS - 1) {
        Some((at @ 1.., _)) => format!("…{}", &error[at..]),
        _ => error,
    }
}

/// Formats the job counts, the reason why the group is not making progress, and the table of jobs.
fn report(list: &JobList, sleeping: u64) -> String {
    let mut counts = list.counts;
    counts.retrying -= sleeping;
    let counts: Vec<_> = counts
        .by_state()
        .map(|(state, count)| format!("{count} {}", state.word()))
        .chain((sleeping > 0).then(|| format!("{sleeping} sleeping")))
        .collect();
    let mut lines = vec![counts.join(", ")];
    if list.paused {
        lines.push("the group is paused; `wiber groups resume` ends that".to_owned());
    }
    if let Some(until) = list.deferred_until_ms.map(zoned_time) {
        lines.push(format!(
            "a worker has deferred the group until {until}; `wiber groups run --all` ends that"
        ));
    }
    if !list.jobs.is_empty() {
        lines.push(JOBS.table(&list.jobs, output::style()).trim_end().to_owned());
    }
    lines.extend(
        list.next_after
            .map(|offset| format!("more jobs may follow: add --after {offset}")),
    );
    lines.join("\n")
}
