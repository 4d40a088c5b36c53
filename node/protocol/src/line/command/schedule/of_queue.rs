//! `SCHEDULE` and `SCHEDULES` with `--queue`, from log format 5 on.

use super::{
    super::{
        check_name,
        words::{check_topic, ensure, next_word, parse_number, percent_decode, push_option, push_words},
    },
    syntax::{USAGE_SET, ZERO_SCHEDULE_LIMIT, check_schedule_name},
};
use crate::{
    job::HEADER_JOB_NAME,
    line::{MAX_LISTED, error::LineError, headers::check_headers},
    schedule::Schedule,
};

const USAGE: LineError = LineError::Usage(
    "SCHEDULE <name> --queue <queue> (--delete | --pause | --resume | --run [--token <n>] | (--cron <expression> [--zone <zone>] | --every <ms>) [--text <text>] [--key <key>] [--header <key>=<value>]... [--overlap allow|skip] [--job-name <name>] [--declared])",
);
const USAGE_LIST: LineError =
    LineError::Usage("SCHEDULES (<name> --queue <queue> | --queue <queue> [--after <name>] [--limit <n>])");
const BAD_TOKEN: LineError = LineError::Usage("the token of a run is a whole number below 2^64");
const TOPIC_NOT_QUEUE: LineError = LineError::Usage("the topic of a queue's schedule must be that queue");

/// The options without a value.
const FLAGS: [&str; 5] = ["--delete", "--pause", "--resume", "--run", "--declared"];
/// Maximum number of options in a line. A line with more is refused. Valid lines stay below this limit.
const MAX_OPTIONS: usize = 64;

/// A command about the schedules of one queue. The strings in the variants are schedule names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueScheduleCommand {
    Set {
        name: String,
        schedule: Schedule,
        by_worker: bool,
    },
    Delete(String),
    Pause(String),
    Resume(String),
    /// Enqueues an extra run of the schedule. Repeated requests with the same `token` store only one job.
    Run {
        name: String,
        token: Option<u64>,
    },
    Show(String),
    List {
        after: Option<String>,
        limit: u64,
    },
}

/// Splits the text after the verb into the schedule's name and the options. A missing name or option value is returned
/// as an empty string.
fn split_name_and_options(text: &str) -> (&str, impl Iterator<Item = (&str, &str)>) {
    let (name, mut rest) = Some(next_word(text))
        .filter(|(word, _)| !word.starts_with("--"))
        .unwrap_or(("", text));
    let options = std::iter::from_fn(move || {
        let (option, behind) = next_word(rest);
        let value;
        (value, rest) = if FLAGS.contains(&option) {
            ("", behind)
        } else {
            next_word(behind)
        };
        (!option.is_empty()).then_some((option, value))
    });
    (name, options.take(MAX_OPTIONS))
}

pub(super) fn has_queue_option(text: &str) -> bool {
    split_name_and_options(text)
        .1
        .any(|(option, _)| option == "--queue")
}

/// Removes the first option with this name, and returns its value.
fn take_option<'a>(options: &mut Vec<(&str, &'a str)>, name: &str) -> Option<&'a str> {
    let at = options.iter().position(|(option, _)| *option == name)?;
    Some(options.remove(at).1)
}

/// Parses the `text` that follows `verb`. Returns the queue's name and the command.
pub(super) fn parse(verb: &str, text: &str) -> Result<(String, QueueScheduleCommand), LineError> {
    use QueueScheduleCommand::{Delete, List, Pause, Resume, Run, Set, Show};
    let (name, options) = split_name_and_options(text);
    let (name, mut options) = (name.to_owned(), options.collect::<Vec<_>>());
    let queue = take_option(&mut options, "--queue").ok_or(USAGE)?;
    check_topic(queue)?;
    let command = match (verb, &options[..]) {
        ("SCHEDULES", []) if !name.is_empty() => Show(name),
        ("SCHEDULES", _) => {
            let after = take_option(&mut options, "--after").map(str::to_owned);
            let limit = take_option(&mut options, "--limit")
                .map_or(Ok(MAX_LISTED), parse_number)?
                .min(MAX_LISTED);
            ensure(name.is_empty() && options.is_empty(), USAGE_LIST)?;
            List { after, limit }
        }
        (_, [("--delete", _)]) => Delete(name),
        (_, [("--pause", _)]) => Pause(name),
        (_, [("--resume", _)]) => Resume(name),
        (_, [("--run", _)]) => Run { name, token: None },
        (_, [("--run", _), ("--token", token)] | [("--token", token), ("--run", _)]) => {
            let token = Some(token.parse().map_err(|_| BAD_TOKEN)?);
            Run { name, token }
        }
        _ => Set {
            name,
            by_worker: take_option(&mut options, "--declared").is_some(),
            schedule: parse_schedule(queue, options)?,
        },
    };
    Ok((queue.to_owned(), command))
}

fn parse_schedule(queue: &str, mut options: Vec<(&str, &str)>) -> Result<Schedule, LineError> {
    let job_name = take_option(&mut options, "--job-name")
        .map(percent_decode)
        .transpose()?;
    let mut words = vec!["--topic", queue];
    words.extend(options.into_iter().flat_map(<[&str; 2]>::from));
    let schedule =
        Schedule::parse(&words.join(" ")).map_err(|error| if error == USAGE_SET { USAGE } else { error })?;
    Ok(match job_name {
        Some(name) => schedule.job_name(name),
        None => schedule,
    })
}

impl QueueScheduleCommand {
    pub(super) fn check(&self, queue: &str) -> Result<(), LineError> {
        check_topic(queue)?;
        match self {
            Self::Set { name, schedule, .. } => {
                ensure(schedule.topic == queue, TOPIC_NOT_QUEUE)?;
                check_headers(&schedule.job_headers())?;
                schedule
                    .headers
                    .get(HEADER_JOB_NAME)
                    .map_or(Ok(()), |name| check_name(name))?;
                check_schedule_name(name).and(schedule.check())
            }
            Self::Delete(name)
            | Self::Pause(name)
            | Self::Resume(name)
            | Self::Run { name, .. }
            | Self::Show(name) => check_schedule_name(name),
            Self::List { after, limit } => ensure(*limit > 0, ZERO_SCHEDULE_LIMIT)
                .and(after.as_deref().map_or(Ok(()), check_schedule_name)),
        }
    }

    /// Appends the command line to `out`, without a line end.
    pub(super) fn write(&self, queue: &str, out: &mut Vec<u8>) {
        let mut change = |name, flag| push_words(out, &["SCHEDULE", name, "--queue", queue, flag]);
        match self {
            Self::Set {
                name,
                schedule,
                by_worker,
            } => {
                push_words(out, &["SCHEDULE", name, "--queue", queue]);
                schedule.write(out);
                if *by_worker {
                    out.extend_from_slice(b" --declared");
                }
            }
            Self::Delete(name) => change(name, "--delete"),
            Self::Pause(name) => change(name, "--pause"),
            Self::Resume(name) => change(name, "--resume"),
            Self::Run { name, token } => {
                change(name, "--run");
                if let Some(token) = token {
                    push_option(out, "token", token);
                }
            }
            Self::Show(name) => push_words(out, &["SCHEDULES", name, "--queue", queue]),
            Self::List { after, limit } => {
                push_words(out, &["SCHEDULES", "--queue", queue]);
                if let Some(after) = after {
                    push_option(out, "after", after);
                }
                push_option(out, "limit", limit);
            }
        }
    }
}
