//! Parses cron expressions, and computes their next runs in a time zone.
//!
//! Wiber's own schedules follow Debian's cron. The schedules of NATS clients follow `nats-server`. [`Dialect`]
//! describes the differences.

mod aws;
mod fields;
mod misreadings;
#[cfg(test)]
mod tests;
mod zones;

use std::{iter::successors, sync::Arc};

use chrono::{DateTime, Datelike as _, NaiveDate, Timelike as _};
use tz::TimeZone;

use self::fields::{
    DAY_OF_MONTH_FIELD, FIELDS, Field, MONTH_FIELD, MovingDay, Values, WEEKDAY_FIELD, with_sunday_last,
};
pub(crate) use self::{
    misreadings::likely_mistake_warning,
    zones::{RULES, exact_zone_name, zone},
};

const SECONDS_PER_DAY: i64 = 86_400;
/// How far ahead to search for a match, in seconds. The rarest date, a Sunday on 29 February, can be 40 years away.
const SEARCH_HORIZON_SECONDS: i64 = 41 * 365 * SECONDS_PER_DAY;
/// An update of a time zone's rules is assumed to move a planned run by at most this many seconds.
const MAX_ZONE_SHIFT_SECONDS: i64 = 3 * 3_600;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// The seconds field is optional, and Sunday is 0 or 7. A day field that begins with `*` counts as unrestricted. A
    /// fixed time of day runs exactly once, even at a daylight saving change. The day fields also accept `L`, `W` and
    /// `#`.
    Debian,
    /// Always six fields. At a daylight saving change, a skipped local time does not run, and a repeated local time
    /// runs twice.
    Nats,
}

/// Why a cron expression or its zone is wrong.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    #[error(
        "a cron expression has five fields (minute, hour, day of the month, month, day of the week), or six with the second first, and no year; this one has {0}"
    )]
    FieldCount(usize),
    #[error(
        "the {} in the cron expression is {text:?}: use *, values from {} to {}, rising ranges such as 1-5, lists with commas, or steps such as */2",
        .field.0, .field.1, .field.2
    )]
    Field { field: Field, text: String },
    #[error(
        "these look like the six fields of AWS, which end with the year, but here the second comes first, and there is no year; write {0:?}"
    )]
    Aws(String),
    #[error("the cron expression names a time that never comes")]
    Never,
    #[error("the time zone {0:?} is unknown: use a name such as Europe/Berlin, America/New_York or UTC")]
    Zone(String),
}

pub(crate) struct Cron {
    fields: Vec<Values>,
    /// Whether a date matches if either its day of the month or its day of the week matches. True when both fields are
    /// restricted, as in `0 0 13 * fri`.
    takes_either_day: bool,
    /// Whether each matching local time runs exactly once, even at a daylight saving change. If false, a skipped time
    /// does not run and a repeated time runs twice.
    is_fixed_time: bool,
    zone: Arc<TimeZone>,
}

/// Returns the six fields of an expression.
fn split_fields(text: &str, dialect: Dialect) -> Result<Vec<&str>, CronError> {
    let text = match text {
        "@yearly" | "@annually" => "0 0 0 1 1 *",
        "@monthly" => "0 0 0 1 * *",
        "@weekly" => "0 0 0 * * 0",
        "@daily" | "@midnight" => "0 0 0 * * *",
        "@hourly" => "0 0 * * * *",
        other => other,
    };
    let mut words: Vec<_> = text.split_whitespace().collect();
    match words.len() {
        5 if dialect == Dialect::Debian => words.insert(0, "0"),
        6 => {}
        count => return Err(CronError::FieldCount(count)),
    }
    Ok(words)
}

impl Cron {
    pub(crate) fn parse(text: &str, zone: Arc<TimeZone>, dialect: Dialect) -> Result<Self, CronError> {
        let (words, is_debian) = (split_fields(text, dialect)?, dialect == Dialect::Debian);
        let read = |(at, mut field): (usize, Field)| {
            let mut word = words[at].to_owned();
            match (at, dialect) {
                (WEEKDAY_FIELD, Dialect::Debian) => word = with_sunday_last(&word),
                (WEEKDAY_FIELD, Dialect::Nats) => field.2 = 6,
                _ => {}
            }
            let moving = |item: &str| MovingDay::parse(item, at).filter(|_| is_debian);
            Values::parse(&word, field, moving).ok_or_else(|| {
                let (written, text) = (text.split_whitespace().collect::<Vec<_>>(), words[at].to_owned());
                aws::translate_expression(&written).map_or(CronError::Field { field, text }, CronError::Aws)
            })
        };
        let mut fields: Vec<_> = FIELDS
            .into_iter()
            .enumerate()
            .map(read)
            .collect::<Result<_, _>>()?;
        fields[WEEKDAY_FIELD].bits |= fields[WEEKDAY_FIELD].bits >> 7;
        let is_open = |field: usize| match dialect {
            Dialect::Debian => words[field].starts_with(['*', '?']),
            Dialect::Nats => words[field]
                .split(',')
                .any(|item| matches!(item, "*" | "?" | "*/1" | "?/1")),
        };
        let takes_either_day = !is_open(3) && !is_open(5);
        let has_day = |month: u32| {
            fields[MONTH_FIELD].has(month)
                && NaiveDate::from_ymd_opt(2000, month, fields[DAY_OF_MONTH_FIELD].bits.trailing_zeros())
                    .is_some()
        };
        if !takes_either_day && fields[DAY_OF_MONTH_FIELD].moving.is_empty() && !(1..=12).any(has_day) {
            return Err(CronError::Never);
        }
        Ok(Self {
            fields,
            takes_either_day,
            is_fixed_time: is_debian && !is_open(1) && !is_open(2),
            zone,
        })
    }

    /// Returns the time of the first run after `second`. Both times are in seconds since the Unix epoch.
    pub(crate) fn next(&self, second: i64) -> Option<i64> {
        if !self.is_fixed_time {
            return self.next_match(second, |at| self.utc_offset_seconds(at));
        }
        let mut local = second + self.utc_offset_seconds(second)?;
        loop {
            local = self.next_match(local, |_| Some(0))?;
            // When daylight saving ends, an hour repeats, and a matching time runs only at its first occurrence. If
            // that occurrence is already past, keep searching.
            let at = self.local_to_unix_seconds(local)?;
            if at > second {
                return Some(at);
            }
        }
    }

    /// Returns the run time nearest to `second`, among those after `past`. This corrects a run that was planned on a
    /// node with different time zone rules.
    pub(crate) fn nearest_run(&self, second: i64, past: i64) -> Option<i64> {
        let later = self.next(second - 1)?;
        let start = past.max(second - (later - second).min(MAX_ZONE_SHIFT_SECONDS));
        let earlier = successors(self.next(start), |at| self.next(*at)).take_while(|at| *at < second);
        Some(earlier.last().unwrap_or(later))
    }

    /// Returns by how many seconds the zone is ahead of UTC.
    fn utc_offset_seconds(&self, at: i64) -> Option<i64> {
        Some(self.zone.find_local_time_type(at).ok()?.ut_offset().into())
    }

    /// Converts the local time `local` to Unix seconds. For a repeated time, returns the first occurrence. For a
    /// skipped time, returns the moment of the clock change.
    fn local_to_unix_seconds(&self, local: i64) -> Option<i64> {
        let (before, after) = (
            self.utc_offset_seconds(local - SECONDS_PER_DAY)?,
            self.utc_offset_seconds(local + SECONDS_PER_DAY)?,
        );
        for offset in [before, after] {
            if self.utc_offset_seconds(local - offset)? == offset {
                return Some(local - offset);
            }
        }
        let (mut early, mut late) = (local - after, local - before);
        while late - early > 1 {
            let middle = early.midpoint(late);
            if self.utc_offset_seconds(middle)? == before {
                early = middle;
            } else {
                late = middle;
            }
        }
        Some(late)
    }

    /// Returns the first Unix second after `second` whose local time matches the cron fields. `offset` maps a Unix
    /// second to the time zone's offset from UTC, in seconds.
    fn next_match(&self, second: i64, offset: impl Fn(i64) -> Option<i64>) -> Option<i64> {
        let (mut at, has) = (second + 1, |field: usize, value: u32| {
            self.fields[field].has(value)
        });
        while at < second + SEARCH_HORIZON_SECONDS {
            let time = DateTime::from_timestamp(at + offset(at)?, 0)?;
            let days = [
                (DAY_OF_MONTH_FIELD, time.day()),
                (WEEKDAY_FIELD, time.weekday().num_days_from_sunday()),
            ]
            .map(|(field, value)| self.fields[field].has_day(value, time.date_naive()));
            let is_day =
                has(4, time.month()) && (days == [true; 2] || (self.takes_either_day && days != [false; 2]));
            at += i64::from(match () {
                () if !has(4, time.month()) && time.day() < 27 => (27 - time.day()) * 86_400,
                // The day does not match, so skip ahead, but only to 21:00. Daylight saving may shorten the day, and a
                // longer jump could then overshoot midnight.
                () if !is_day && time.hour() < 21 => (21 - time.hour()) * 3_600,
                () if !is_day => 3_600 - time.num_seconds_from_midnight() % 3_600,
                // Step by quarter hours, because the clocks of the Chatham Islands change at 45 minutes past the hour.
                () if !has(2, time.hour()) => 900 - time.num_seconds_from_midnight() % 900,
                () if !has(1, time.minute()) => 60 - time.second(),
                () if !has(0, time.second()) => 1,
                () => return Some(at),
            });
        }
        None
    }
}
