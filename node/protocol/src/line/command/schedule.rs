//! `SCHEDULE` and `SCHEDULES`, and their answers. They are no variants of [`super::Command`], because programs match that type
//! exhaustively.

use std::fmt;

use super::{
    LineError,
    headers::{check_headers, parse_header, push_encoded_option, push_header},
    words::{
        check, check_id, check_key, check_topic, decoded, next_word, no_words, number, once, push_option,
        push_words, take_word,
    },
};
use crate::{
    line::{MAX_LISTED, push_fmt},
    schedule::{
        EVERY_MS, MAX_NAME_BYTES, MAX_TEXT_BYTES, Overlap, Schedule, ScheduleDetails, SchedulePage, Times,
        UTC,
    },
};

/// Maximum length of a cron expression and of a zone's name. Listing every value of every field takes about half of it.
const MAX_TIMES_BYTES: usize = 1_024;

const USAGE_SET: LineError = LineError::Usage(
    "SCHEDULE <name> (--delete | --topic <topic> (--cron <expression> [--zone <zone>] | --every <ms>) [--text <text>] [--key <key>] [--header <key>=<value>]... [--overlap allow|skip])",
);
const USAGE_LIST: LineError = LineError::Usage("SCHEDULES [<name> | [--after <name>] [--limit <n>]]");
const BAD_NAME: LineError = LineError::Usage(
    "a schedule's name has 1 to 128 bytes, no white space or control characters, and no -- at its start",
);
const ONE_KIND: LineError = LineError::Usage("a schedule needs either a cron expression or an interval");
const ZONE_NEEDS_CRON: LineError =
    LineError::Usage("an interval has no time zone; use a cron expression for local times");
const BAD_CRON: LineError = LineError::Usage("a cron expression and its zone have 1 to 1024 bytes each");
const BAD_EVERY: LineError =
    LineError::Usage("an interval is a whole number of milliseconds, from 100 to 31622400000 (366 days)");
const LONG_TEXT: LineError = LineError::Usage("the text of a schedule has at most 65536 bytes");
const NO_LIMIT: LineError = LineError::Usage("--limit is a number of schedules from 1 up");

/// A command about schedules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleCommand {
    /// Creates or replaces the schedule of this name.
    Set(String, Schedule),
    Delete(String),
    /// Asks for a page that has only this schedule, if it exists.
    Show(String),
    List {
        after: Option<String>,
        limit: u64,
    },
}

/// Checks that `name` is a valid name of a schedule.
pub fn check_schedule_name(name: &str) -> Result<(), LineError> {
    let is_word = check_id(name).is_ok() && !name.starts_with("--");
    check(is_word && name.len() <= MAX_NAME_BYTES, BAD_NAME)
}

impl Times {
    /// Makes the times from the options of a request.
    pub fn of(cron: Option<String>, zone: Option<String>, every_ms: Option<u64>) -> Result<Self, LineError> {
        let zone = zone.unwrap_or_else(|| UTC.to_owned());
        match (cron, every_ms) {
            (Some(expression), None) => Ok(Self::Cron { expression, zone }),
            (None, Some(ms)) => {
                check(zone.eq_ignore_ascii_case(UTC), ZONE_NEEDS_CRON).map(|()| Self::EveryMs(ms))
            }
            _ => Err(ONE_KIND),
        }
    }
}

impl Schedule {
    /// Checks the names and the sizes. Only a node checks the fields of a cron expression, and its zone.
    pub fn check(&self) -> Result<(), LineError> {
        check_topic(&self.topic)?;
        self.key.as_deref().map_or(Ok(()), check_key)?;
        check_headers(&self.header_list())?;
        check(self.text.len() <= MAX_TEXT_BYTES, LONG_TEXT)?;
        match &self.times {
            Times::Cron { expression, zone } => {
                let fits = |text: &str| (1..=MAX_TIMES_BYTES).contains(&text.len());
                check(fits(expression) && fits(zone), BAD_CRON)
            }
            Times::EveryMs(ms) => check(EVERY_MS.contains(ms), BAD_EVERY),
        }
    }

    fn parse(mut rest: &str) -> Result<Self, LineError> {
        let (mut topic, mut cron, mut zone, mut every_ms) = (None, None, None, None);
        let (mut text, mut key, mut overlap, mut headers) = (None, None, None, Vec::new());
        while let (option, behind) = next_word(rest)
            && !option.is_empty()
        {
            let value;
            (value, rest) = take_word(behind, USAGE_SET)?;
            match option {
                "--topic" => once(&mut topic, value, USAGE_SET)?,
                "--cron" => once(&mut cron, decoded(value)?, USAGE_SET)?,
                "--zone" => once(&mut zone, decoded(value)?, USAGE_SET)?,
                "--every" => once(&mut every_ms, number(value).map_err(|_| BAD_EVERY)?, USAGE_SET)?,
                "--text" => once(&mut text, decoded(value)?, USAGE_SET)?,
                "--key" => once(&mut key, decoded(value)?, USAGE_SET)?,
                "--overlap" => {
                    let found = Overlap::WORDS.into_iter().find(|(word, _)| *word == value);
                    once(&mut overlap, found.ok_or(USAGE_SET)?.1, USAGE_SET)?;
                }
                "--header" => {
                    headers.push(parse_header(value)?);
                    check_headers(&headers)?;
                }
                _ => return Err(USAGE_SET),
            }
        }
        Ok(Self {
            topic: topic.ok_or(USAGE_SET)?.to_owned(),
            times: Times::of(cron, zone, every_ms)?,
            text: text.unwrap_or_default(),
            key,
            headers: headers.into_iter().collect(),
            overlap: overlap.unwrap_or_default(),
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        push_option(out, "topic", &self.topic);
        match &self.times {
            Times::Cron { expression, zone } => {
                push_encoded_option(out, "cron", expression);
                push_encoded_option(out, "zone", zone);
            }
            Times::EveryMs(ms) => push_option(out, "every", ms),
        }
        if !self.text.is_empty() {
            push_encoded_option(out, "text", &self.text);
        }
        if let Some(key) = &self.key {
            push_encoded_option(out, "key", key);
        }
        for (key, value) in &self.headers {
            push_header(out, key, value);
        }
        push_option(out, "overlap", self.overlap.word());
    }
}

impl ScheduleCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let command = match next_word(str::from_utf8(line).ok()?) {
            ("SCHEDULE", rest) => Self::parse_change(rest),
            ("SCHEDULES", rest) => Self::parse_list(rest),
            _ => return None,
        };
        Some(command.and_then(|command| command.check().map(|()| command)))
    }

    fn parse_change(rest: &str) -> Result<Self, LineError> {
        let (name, rest) = take_word(rest, USAGE_SET)?;
        match next_word(rest) {
            ("--delete", rest) => no_words(rest, USAGE_SET).map(|()| Self::Delete(name.to_owned())),
            _ => Ok(Self::Set(name.to_owned(), Schedule::parse(rest)?)),
        }
    }

    fn parse_list(mut rest: &str) -> Result<Self, LineError> {
        let (name, behind) = next_word(rest);
        if !name.is_empty() && !name.starts_with("--") {
            return no_words(behind, USAGE_LIST).map(|()| Self::Show(name.to_owned()));
        }
        let (mut after, mut limit) = (None, None);
        while let (option, behind) = next_word(rest)
            && !option.is_empty()
        {
            let value;
            (value, rest) = take_word(behind, USAGE_LIST)?;
            match option {
                "--after" => once(&mut after, value.to_owned(), USAGE_LIST)?,
                "--limit" => once(&mut limit, number(value)?, USAGE_LIST)?,
                _ => return Err(USAGE_LIST),
            }
        }
        let limit = limit.unwrap_or(MAX_LISTED).min(MAX_LISTED);
        Ok(Self::List { after, limit })
    }

    fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Set(name, schedule) => check_schedule_name(name).and(schedule.check()),
            Self::Delete(name) | Self::Show(name) => check_schedule_name(name),
            Self::List { after, limit } => {
                check(*limit > 0, NO_LIMIT).and(after.as_deref().map_or(Ok(()), check_schedule_name))
            }
        }
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match self {
            Self::Set(name, schedule) => {
                push_words(out, &["SCHEDULE", name]);
                schedule.write(out);
            }
            Self::Delete(name) => push_words(out, &["SCHEDULE", name, "--delete"]),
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

/// An answer that only a [`ScheduleCommand`] gets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleReply {
    Set(Box<ScheduleDetails>),
    /// With the schedule's name.
    Deleted(String),
    Page(SchedulePage),
    /// With the name that no schedule has.
    NoSchedule(String),
    /// The cron expression or the zone is wrong. The text says why.
    BadSchedule(String),
    /// The cluster has no room for the schedule. The text names the limits.
    TooMany(String),
}

impl ScheduleReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        fn json(document: &impl serde::Serialize) -> String {
            serde_json::to_string(document).expect("the keys of the documents are texts")
        }
        let mut line = |start: &str, rest: &dyn fmt::Display| push_fmt(out, format_args!("{start} {rest}\n"));
        match self {
            Self::Set(details) => line("OK schedule_set", &json(details)),
            Self::Deleted(name) => line("OK schedule_deleted", name),
            Self::Page(page) => line("OK schedules", &json(page)),
            Self::NoSchedule(name) => line("ERR no_schedule", name),
            Self::BadSchedule(cause) => line("ERR bad_schedule", cause),
            Self::TooMany(cause) => line("ERR too_many_schedules", cause),
        }
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        Some(match (words.next()?, words.next()?, words.next()?) {
            ("OK", "schedule_set", json) => Self::Set(serde_json::from_str(json).ok()?),
            ("OK", "schedule_deleted", name) => Self::Deleted(name.to_owned()),
            ("OK", "schedules", json) => Self::Page(serde_json::from_str(json).ok()?),
            ("ERR", "no_schedule", name) => Self::NoSchedule(name.to_owned()),
            ("ERR", "bad_schedule", cause) => Self::BadSchedule(cause.to_owned()),
            ("ERR", "too_many_schedules", cause) => Self::TooMany(cause.to_owned()),
            _ => return None,
        })
    }
}
