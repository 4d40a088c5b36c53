//! Cron expressions: which seconds match their fields in a time zone.
//!
//! Wiber's schedules follow Debian's cron, and those of NATS clients follow `nats-server`. [`Dialect`] has the differences.

#[cfg(test)]
mod tests;
mod zones;

use std::sync::Arc;

use chrono::{DateTime, Datelike as _, NaiveDate, Timelike as _};
use tz::TimeZone;

pub(crate) use self::zones::zone;

const DAY: i64 = 86_400;
/// An expression without a time in this many seconds has none at all. A Sunday on the 29th of February can be 40 years away.
const HORIZON: i64 = 41 * 365 * DAY;

/// The name of a field, its first and its last value, and the names of its values.
type Field = (&'static str, u32, u32, &'static str);

const FIELDS: [Field; 6] = [
    ("second", 0, 59, ""),
    ("minute", 0, 59, ""),
    ("hour", 0, 23, ""),
    ("day of the month", 1, 31, ""),
    ("month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    ("day of the week", 0, 6, "sun mon tue wed thu fri sat"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// The seconds are optional, and Sunday is also 7. A day that begins with `*` counts as unrestricted. A fixed time of day
    /// runs once when the clocks change.
    Debian,
    /// Six fields. A time that the clocks skip does not run, and one that they repeat runs twice.
    Nats,
}

/// Why a cron expression or its zone is wrong.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    #[error(
        "a cron expression has five fields (minute, hour, day of the month, month, day of the week), or six with the second first; this one has {0}"
    )]
    FieldCount(usize),
    #[error(
        "the {} in the cron expression is {text:?}: use *, values from {} to {}, rising ranges such as 1-5, lists with commas, or steps such as */2",
        .field.0, .field.1, .field.2
    )]
    Field { field: Field, text: String },
    #[error("the cron expression names a time that never comes")]
    Never,
    #[error("the time zone {0:?} is unknown: use a name such as Europe/Berlin, America/New_York or UTC")]
    Zone(String),
}

pub(crate) struct Cron {
    /// A bit for each value of each field.
    fields: Vec<u64>,
    /// Whether both kinds of day are restricted. Then either one is enough.
    takes_either_day: bool,
    /// Whether each matching local time runs exactly once. Otherwise the expression runs whenever the clocks show a match.
    is_fixed_time: bool,
    zone: Arc<TimeZone>,
}

fn bits_of(text: &str, (_, first, last, names): Field) -> Option<u64> {
    let value = |word: &str| {
        let found = (first..)
            .zip(names.split_whitespace())
            .find(|(_, name)| name.eq_ignore_ascii_case(word));
        found
            .map(|(value, _)| value)
            .or(word.parse().ok())
            .filter(|value| (first..=last).contains(value))
    };
    text.split(',').try_fold(0, |bits, item| {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let values = match range.split_once('-') {
            Some((from, to)) => value(from)?..=value(to)?,
            None if matches!(range, "*" | "?") => first..=last,
            None if range == item => value(range)?..=value(range)?,
            None => value(range)?..=last,
        };
        let step = step.parse().ok().filter(|step| *step > 0 && !values.is_empty())?;
        Some(values.step_by(step).fold(bits, |bits, value| bits | 1 << value))
    })
}

impl Cron {
    pub(crate) fn parse(text: &str, zone: Arc<TimeZone>, dialect: Dialect) -> Result<Self, CronError> {
        let text = match text {
            "@yearly" | "@annually" => "0 0 0 1 1 *",
            "@monthly" => "0 0 0 1 * *",
            "@weekly" => "0 0 0 * * 0",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@hourly" => "0 0 * * * *",
            other => other,
        };
        let is_debian = dialect == Dialect::Debian;
        let mut words: Vec<_> = text.split_whitespace().collect();
        match words.len() {
            5 if is_debian => words.insert(0, "0"),
            6 => {}
            count => return Err(CronError::FieldCount(count)),
        }
        let mut limits = FIELDS;
        limits[5].2 += u32::from(is_debian);
        let read = |(word, field): (&&str, Field)| {
            bits_of(word, field).ok_or_else(|| CronError::Field {
                field,
                text: (*word).to_owned(),
            })
        };
        let mut fields: Vec<u64> = words.iter().zip(limits).map(read).collect::<Result<_, _>>()?;
        fields[5] |= fields[5] >> 7;
        let is_open = |field: usize| match dialect {
            Dialect::Debian => words[field].starts_with(['*', '?']),
            Dialect::Nats => words[field]
                .split(',')
                .any(|item| matches!(item, "*" | "?" | "*/1" | "?/1")),
        };
        let takes_either_day = !is_open(3) && !is_open(5);
        let has_day = |month: u32| {
            fields[4] >> month & 1 == 1
                && NaiveDate::from_ymd_opt(2000, month, fields[3].trailing_zeros()).is_some()
        };
        if !takes_either_day && !(1..=12).any(has_day) {
            return Err(CronError::Never);
        }
        Ok(Self {
            fields,
            takes_either_day,
            is_fixed_time: is_debian && !is_open(1) && !is_open(2),
            zone,
        })
    }

    /// Returns the first run after `second`. Both count from the Unix epoch.
    pub(crate) fn next(&self, second: i64) -> Option<i64> {
        if !self.is_fixed_time {
            return self.next_match(second, |at| self.offset(at));
        }
        let mut local = second + self.offset(second)?;
        loop {
            local = self.next_match(local, |_| Some(0))?;
            // While the clocks repeat an hour, its times are over already.
            let at = self.first_reaching(local)?;
            if at > second {
                return Some(at);
            }
        }
    }

    /// Returns by how many seconds the zone is ahead of UTC.
    fn offset(&self, at: i64) -> Option<i64> {
        Some(self.zone.find_local_time_type(at).ok()?.ut_offset().into())
    }

    /// Returns the first second at which the zone's clocks show `local`, or at which they jump over it.
    fn first_reaching(&self, local: i64) -> Option<i64> {
        let (before, after) = (self.offset(local - DAY)?, self.offset(local + DAY)?);
        for offset in [before, after] {
            if self.offset(local - offset)? == offset {
                return Some(local - offset);
            }
        }
        let (mut early, mut late) = (local - after, local - before);
        while late - early > 1 {
            let middle = early.midpoint(late);
            if self.offset(middle)? == before {
                early = middle;
            } else {
                late = middle;
            }
        }
        Some(late)
    }

    /// Returns the first second after `second` at which a clock with this `offset` matches the fields.
    fn next_match(&self, second: i64, offset: impl Fn(i64) -> Option<i64>) -> Option<i64> {
        let (mut at, has) = (second + 1, |field: usize, value: u32| {
            self.fields[field] >> value & 1 == 1
        });
        while at < second + HORIZON {
            let time = DateTime::from_timestamp(at + offset(at)?, 0)?;
            let days = [has(3, time.day()), has(5, time.weekday().num_days_from_sunday())];
            let is_day =
                has(4, time.month()) && (days == [true; 2] || (self.takes_either_day && days != [false; 2]));
            at += i64::from(match () {
                () if !has(4, time.month()) && time.day() < 27 => (27 - time.day()) * 86_400,
                // The step ends before midnight, because the day may be a short one.
                () if !is_day && time.hour() < 21 => (21 - time.hour()) * 3_600,
                () if !is_day => 3_600 - time.num_seconds_from_midnight() % 3_600,
                // The clocks of the Chatham Islands change at a quarter to the hour.
                () if !has(2, time.hour()) => 900 - time.num_seconds_from_midnight() % 900,
                () if !has(1, time.minute()) => 60 - time.second(),
                () if !has(0, time.second()) => 1,
                () => return Some(at),
            });
        }
        None
    }
}
