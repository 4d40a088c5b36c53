//! `SCHEDULE` and `SCHEDULES`, and their answers. They are not variants of [`super::Command`], because a new variant
//! would break programs that match that type exhaustively.

mod of_queue;
mod syntax;

use std::fmt;

use self::syntax::{USAGE_LIST, USAGE_SET, ZERO_SCHEDULE_LIMIT};
pub use self::{
    of_queue::QueueScheduleCommand,
    syntax::{check_listed_schedule_name, check_schedule_name},
};
use super::words::{
    ensure, expect_no_more_words, next_word, parse_number, push_option, push_words, set_option_once,
    take_word,
};
use crate::{
    job::Enqueued,
    line::{MAX_LISTED, error::LineError, push_fmt},
    schedule::{Schedule, ScheduleDetails, SchedulePage},
};

/// A command about schedules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleCommand {
    /// Creates or replaces the schedule of this name.
    Set(String, Schedule),
    Delete(String),
    /// Asks for the schedule with this name. The answer is a page that contains only this schedule, if it exists.
    Show(String),
    List {
        after: Option<String>,
        limit: u64,
    },
    /// A command about the schedules of one queue (`--queue`), with the name of that queue.
    OfQueue(String, QueueScheduleCommand),
}

impl ScheduleCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let command = match next_word(str::from_utf8(line).ok()?) {
            (verb @ ("SCHEDULE" | "SCHEDULES"), rest) if of_queue::has_queue_option(rest) => {
                of_queue::parse(verb, rest).map(|(queue, command)| Self::OfQueue(queue, command))
            }
            ("SCHEDULE", rest) => Self::parse_change(rest),
            ("SCHEDULES", rest) => Self::parse_list(rest),
            _ => return None,
        };
        Some(command.and_then(|command| command.check().map(|()| command)))
    }

    fn parse_change(rest: &str) -> Result<Self, LineError> {
        let (name, rest) = take_word(rest, USAGE_SET)?;
        match next_word(rest) {
            ("--delete", rest) => {
                expect_no_more_words(rest, USAGE_SET).map(|()| Self::Delete(name.to_owned()))
            }
            _ => Ok(Self::Set(name.to_owned(), Schedule::parse(rest)?)),
        }
    }

    fn parse_list(mut rest: &str) -> Result<Self, LineError> {
        let (name, behind) = next_word(rest);
        if !name.is_empty() && !name.starts_with("--") {
            return expect_no_more_words(behind, USAGE_LIST).map(|()| Self::Show(name.to_owned()));
        }
        let (mut after, mut limit) = (None, None);
        while let (option, behind) = next_word(rest)
            && !option.is_empty()
        {
            let value;
            (value, rest) = take_word(behind, USAGE_LIST)?;
            match option {
                "--after" => set_option_once(&mut after, value.to_owned(), USAGE_LIST)?,
                "--limit" => set_option_once(&mut limit, parse_number(value)?, USAGE_LIST)?,
                _ => return Err(USAGE_LIST),
            }
        }
        let limit = limit.unwrap_or(MAX_LISTED).min(MAX_LISTED);
        Ok(Self::List { after, limit })
    }

    fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Set(name, schedule) => check_schedule_name(name).and(schedule.check()),
            Self::Delete(name) | Self::Show(name) => check_listed_schedule_name(name),
            Self::OfQueue(queue, command) => command.check(queue),
            Self::List { after, limit } => ensure(*limit > 0, ZERO_SCHEDULE_LIMIT)
                .and(after.as_deref().map_or(Ok(()), check_listed_schedule_name)),
        }
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match self {
            Self::Set(name, schedule) => {
                push_words(out, &["SCHEDULE", name]);
                push_option(out, "topic", &schedule.topic);
                schedule.write(out);
            }
            Self::Delete(name) => push_words(out, &["SCHEDULE", name, "--delete"]),
            Self::OfQueue(queue, command) => command.write(queue, out),
            Self::Show(name) => push_words(out, &["SCHEDULES", name]),
            Self::List { after, limit } => {
                push_words(out, &["SCHEDULES"]);
                if let Some(after) = after {
                    push_option(out, "after", after);
                }
                push_option(out, "limit", limit);
            }
        }
        out.push(b'\n');
        Ok(())
    }
}

/// A reply that is specific to a [`ScheduleCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleReply {
    Set(Box<ScheduleDetails>),
    /// The schedule with this name was deleted.
    Deleted(String),
    Page(SchedulePage),
    /// No schedule has this name.
    NoSchedule(String),
    /// The cron expression or the zone is wrong. The text says why.
    BadSchedule(String),
    /// The schedule would exceed the cluster's limits for schedules. The text names the limits.
    TooMany(String),
    /// The requested run was enqueued as this job.
    Run(Enqueued),
    /// The queue refused the job of the requested run. The text says why.
    RunRefused(String),
}

impl ScheduleReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        fn to_json(document: &impl serde::Serialize) -> String {
            serde_json::to_string(document).expect("the keys of the documents are texts")
        }
        let mut line = |start: &str, rest: &dyn fmt::Display| push_fmt(out, format_args!("{start} {rest}\n"));
        match self {
            Self::Set(details) => line("OK schedule_set", &to_json(details)),
            Self::Deleted(name) => line("OK schedule_deleted", name),
            Self::Page(page) => line("OK schedules", &to_json(page)),
            Self::Run(job) => line("OK schedule_run", &to_json(job)),
            Self::RunRefused(cause) => line("ERR run_refused", cause),
            Self::NoSchedule(name) => line("ERR no_schedule", name),
            Self::BadSchedule(cause) => line("ERR bad_schedule", cause),
            Self::TooMany(cause) => line("ERR too_many_schedules", cause),
        }
    }

    /// Parses the reply to a schedule command. Returns `None` if the line is not such a reply.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        Some(match (words.next()?, words.next()?, words.next()?) {
            ("OK", "schedule_set", json) => Self::Set(serde_json::from_str(json).ok()?),
            ("OK", "schedule_deleted", name) => Self::Deleted(name.to_owned()),
            ("OK", "schedules", json) => Self::Page(serde_json::from_str(json).ok()?),
            ("OK", "schedule_run", json) => Self::Run(serde_json::from_str(json).ok()?),
            ("ERR", "run_refused", cause) => Self::RunRefused(cause.to_owned()),
            ("ERR", "no_schedule", name) => Self::NoSchedule(name.to_owned()),
            ("ERR", "bad_schedule", cause) => Self::BadSchedule(cause.to_owned()),
            ("ERR", "too_many_schedules", cause) => Self::TooMany(cause.to_owned()),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<ScheduleCommand, LineError> {
        ScheduleCommand::parse(line.as_bytes()).unwrap()
    }

    #[test]
    fn the_commands_of_a_queue_are_read_as_they_are_written() {
        for line in [
            "SCHEDULE s --header a=b --declared --text --run --queue q --every 100 --job-name a%20b",
            "SCHEDULE s --delete --queue q",
            "SCHEDULE s --queue q --pause",
            "SCHEDULE s --queue q --resume",
            "SCHEDULE s --queue q --run",
            "SCHEDULE s --token 7 --queue q --run",
            "SCHEDULES s --queue q",
            "SCHEDULES --after s --queue q --limit 2",
        ] {
            let (command, mut out) = (parse(line).unwrap(), Vec::new());
            assert!(
                matches!(&command, ScheduleCommand::OfQueue(queue, _) if queue == "q"),
                "{line}"
            );
            command.write(&mut out).unwrap();
            assert_eq!(parse(str::from_utf8(&out).unwrap().trim_end()), Ok(command));
        }
        let of_topic = parse("SCHEDULE s --text --queue --topic t --every 100");
        assert!(matches!(of_topic, Ok(ScheduleCommand::Set(..))));
    }

    #[test]
    fn contradicting_and_incomplete_options_are_refused() {
        for line in [
            "SCHEDULE --queue q --pause",
            "SCHEDULE s --queue",
            "SCHEDULE s --queue q",
            "SCHEDULE s --queue q --queue r --pause",
            "SCHEDULE s --queue q --topic t --every 100",
            "SCHEDULE s --queue q --pause --resume",
            "SCHEDULE s --queue q --every 100 --pause",
            "SCHEDULE s --queue q --every 100 --job-name",
            "SCHEDULE s --queue q --run --token 18446744073709551616",
            "SCHEDULES s --queue q --limit 1",
            "SCHEDULES --queue q --limit 0",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn only_a_name_with_its_queue_may_be_longer() {
        let long = "n".repeat(128);
        assert!(parse(&format!("SCHEDULE q/{long} --delete")).is_ok());
        assert!(parse(&format!("SCHEDULE q{long} --delete")).is_err());
    }
}
