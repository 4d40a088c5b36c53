//! The names of schedules, and the options that describe a schedule in a command line.

use super::super::words::{
    check_id, check_key, check_topic, ensure, next_word, parse_number, percent_decode, push_option,
    set_option_once, take_word,
};
use crate::{
    line::{
        error::LineError,
        headers::{check_headers, parse_header, push_encoded_option, push_header},
    },
    schedule::{EVERY_MS, MAX_NAME_BYTES, MAX_TEXT_BYTES, Overlap, Schedule, Times, UTC, qualified_names},
};

/// Maximum length of a cron expression and of a time zone's name, in bytes. An expression that lists every value of
/// every field needs about half of this.
const MAX_CRON_BYTES: usize = 1_024;

pub(super) const USAGE_SET: LineError = LineError::Usage(
    "SCHEDULE <name> (--delete | --topic <topic> (--cron <expression> [--zone <zone>] | --every <ms>) [--text <text>] [--key <key>] [--header <key>=<value>]... [--overlap allow|skip])",
);
pub(super) const USAGE_LIST: LineError =
    LineError::Usage("SCHEDULES [<name> | [--after <name>] [--limit <n>]]");
const BAD_NAME: LineError = LineError::Usage(
    "a schedule's name has 1 to 128 bytes, no white space or control characters, and no -- at its start",
);
const NEEDS_CRON_OR_INTERVAL: LineError =
    LineError::Usage("a schedule needs either a cron expression or an interval");
const ZONE_NEEDS_CRON: LineError =
    LineError::Usage("an interval has no time zone; use a cron expression for local times");
const BAD_CRON: LineError = LineError::Usage("a cron expression and its zone have 1 to 1024 bytes each");
const BAD_EVERY: LineError =
    LineError::Usage("an interval is a whole number of milliseconds, from 100 to 31622400000 (366 days)");
const TEXT_TOO_LONG: LineError = LineError::Usage("the text of a schedule has at most 65536 bytes");
pub(super) const ZERO_SCHEDULE_LIMIT: LineError =
    LineError::Usage("--limit is a number of schedules from 1 up");

/// Checks that `name` is a valid name of a schedule.
pub fn check_schedule_name(name: &str) -> Result<(), LineError> {
    let is_word = check_id(name).is_ok() && !name.starts_with("--");
    ensure(is_word && name.len() <= MAX_NAME_BYTES, BAD_NAME)
}

/// Like [`check_schedule_name`], but also accepts `<queue>/<name>`, which can be longer.
pub fn check_listed_schedule_name(text: &str) -> Result<(), LineError> {
    let is_valid = |(queue, name)| check_topic(queue).is_ok() && check_schedule_name(name).is_ok();
    check_schedule_name(text).or_else(|error| ensure(qualified_names(text).any(is_valid), error))
}

impl Times {
    /// Creates a schedule's times from the options of a request: a cron expression with its zone, or an interval.
    pub fn of(cron: Option<String>, zone: Option<String>, every_ms: Option<u64>) -> Result<Self, LineError> {
        let zone = zone.unwrap_or_else(|| UTC.to_owned());
        match (cron, every_ms) {
            (Some(expression), None) => Ok(Self::Cron { expression, zone }),
            (None, Some(ms)) => {
                ensure(zone.eq_ignore_ascii_case(UTC), ZONE_NEEDS_CRON).map(|()| Self::EveryMs(ms))
            }
            _ => Err(NEEDS_CRON_OR_INTERVAL),
        }
    }
}

impl Schedule {
    /// Checks the names and the sizes. Does not check the fields of a cron expression or its time zone: only a node
    /// checks those.
    pub fn check(&self) -> Result<(), LineError> {
        check_topic(&self.topic)?;
        self.key.as_deref().map_or(Ok(()), check_key)?;
        check_headers(&self.header_list())?;
        ensure(self.text.len() <= MAX_TEXT_BYTES, TEXT_TOO_LONG)?;
        match &self.times {
            Times::Cron { expression, zone } => {
                let fits = |text: &str| (1..=MAX_CRON_BYTES).contains(&text.len());
                ensure(fits(expression) && fits(zone), BAD_CRON)
            }
            Times::EveryMs(ms) => ensure(EVERY_MS.contains(ms), BAD_EVERY),
        }
    }

    pub(super) fn parse(mut rest: &str) -> Result<Self, LineError> {
        let (mut topic, mut cron, mut zone, mut every_ms) = (None, None, None, None);
        let (mut text, mut key, mut overlap, mut headers) = (None, None, None, Vec::new());
        while let (option, behind) = next_word(rest)
            && !option.is_empty()
        {
            let value;
            (value, rest) = take_word(behind, USAGE_SET)?;
            match option {
                "--topic" => set_option_once(&mut topic, value, USAGE_SET)?,
                "--cron" => set_option_once(&mut cron, percent_decode(value)?, USAGE_SET)?,
                "--zone" => set_option_once(&mut zone, percent_decode(value)?, USAGE_SET)?,
                "--every" => set_option_once(
                    &mut every_ms,
                    parse_number(value).map_err(|_| BAD_EVERY)?,
                    USAGE_SET,
                )?,
                "--text" => set_option_once(&mut text, percent_decode(value)?, USAGE_SET)?,
                "--key" => set_option_once(&mut key, percent_decode(value)?, USAGE_SET)?,
                "--overlap" => {
                    let found = Overlap::WORDS.into_iter().find(|(word, _)| *word == value);
                    set_option_once(&mut overlap, found.ok_or(USAGE_SET)?.1, USAGE_SET)?;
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

    /// Appends the options other than the topic.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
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
