//! Cron patterns with six fields: second, minute, hour, day of the month, month and day of the week.

use std::{collections::BTreeMap, sync::Arc};

use chrono::{DateTime, Datelike as _, NaiveDate, Timelike as _};
use parking_lot::Mutex;
use tz::TimeZone;

/// A pattern without a time in this many seconds has none at all. The 29th of February can be eight years away.
const HORIZON: i64 = 9 * 365 * 86_400;

/// The first and the last value of each field, and the names of its values.
const FIELDS: [(u32, u32, &str); 6] = [
    (0, 59, ""),
    (0, 59, ""),
    (0, 23, ""),
    (1, 31, ""),
    (1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    (0, 6, "sun mon tue wed thu fri sat"),
];

pub(super) struct Cron {
    /// A bit for each value of each field.
    fields: Vec<u64>,
    /// Whether both kinds of day are restricted. Then either one is enough.
    takes_either_day: bool,
    zone: Arc<TimeZone>,
}

/// Returns a zone such as `Europe/Berlin` from the machine's database. Each zone is read once.
pub(super) fn zone(name: &str) -> Option<Arc<TimeZone>> {
    static KNOWN: Mutex<BTreeMap<String, Arc<TimeZone>>> = Mutex::new(BTreeMap::new());
    if name == "UTC" {
        return Some(TimeZone::utc().into());
    }
    let mut known = KNOWN.lock();
    if !known.contains_key(name)
        && name
            .split('/')
            .all(|part| part.starts_with(|c: char| c.is_ascii_uppercase()))
    {
        let data = std::fs::read(format!("/usr/share/zoneinfo/{name}")).ok()?;
        known.insert(name.to_owned(), TimeZone::from_tz_data(&data).ok()?.into());
    }
    known.get(name).cloned()
}

fn field(text: &str, (first, last, names): (u32, u32, &str)) -> Option<u64> {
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
    pub(super) fn parse(text: &str, zone: Arc<TimeZone>) -> Option<Self> {
        let text = match text {
            "@yearly" | "@annually" => "0 0 0 1 1 *",
            "@monthly" => "0 0 0 1 * *",
            "@weekly" => "0 0 0 * * 0",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@hourly" => "0 0 * * * *",
            other => other,
        };
        let words: [&str; 6] = text.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
        let fields: Vec<u64> = words
            .iter()
            .zip(FIELDS)
            .map(|(word, limits)| field(word, limits))
            .collect::<Option<_>>()?;
        let takes_either_day = ![words[3], words[5]]
            .iter()
            .any(|day| matches!(*day, "*" | "?" | "*/1"));
        let has_day = |month: u32| {
            fields[4] >> month & 1 == 1
                && NaiveDate::from_ymd_opt(2000, month, fields[3].trailing_zeros()).is_some()
        };
        (takes_either_day || (1..=12).any(has_day)).then_some(Self {
            fields,
            takes_either_day,
            zone,
        })
    }

    /// Returns the first matching second after `second`. Both count from the Unix epoch.
    pub(super) fn next(&self, second: i64) -> Option<i64> {
        let (mut at, has) = (second + 1, |field: usize, value: u32| {
            self.fields[field] >> value & 1 == 1
        });
        while at < second + HORIZON {
            let time = DateTime::from_timestamp(
                at + i64::from(self.zone.find_local_time_type(at).ok()?.ut_offset()),
                0,
            )?;
            let days = [has(3, time.day()), has(5, time.weekday().num_days_from_sunday())];
            let is_day =
                has(4, time.month()) && (days == [true; 2] || (self.takes_either_day && days != [false; 2]));
            at += i64::from(match () {
                () if !has(4, time.month()) && time.day() < 27 => (27 - time.day()) * 86_400,
                // The step ends before midnight, because the day may be a short one.
                () if !is_day && time.hour() < 21 => (21 - time.hour()) * 3_600,
                () if !is_day || !has(2, time.hour()) => 3_600 - time.num_seconds_from_midnight() % 3_600,
                () if !has(1, time.minute()) => 60 - time.second(),
                () if !has(0, time.second()) => 1,
                () => return Some(at),
            });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_time_follows_the_fields_and_summer_time() {
        let berlin = Arc::new(TimeZone::from_posix_tz("CET-1CEST,M3.5.0,M10.5.0/3").unwrap());
        let second = |text: &str| DateTime::parse_from_rfc3339(text).unwrap().timestamp();
        for (pattern, expected) in [
            ("*/20 * * * * *", Some("2026-03-28T12:00:20+01:00")),
            ("0 5/15 9-17 * * MON-fri", Some("2026-03-30T09:05:00+02:00")),
            ("0 0 0 * * 1", Some("2026-03-30T00:00:00+02:00")),
            ("0 30 2 * * *", Some("2026-03-30T02:30:00+02:00")),
            ("0 0 0 1,15 * fri", Some("2026-04-01T00:00:00+02:00")),
            ("0 0 0 29 feb ?", Some("2028-02-29T00:00:00+01:00")),
            ("@yearly", Some("2027-01-01T00:00:00+01:00")),
            ("0 0 0 30 2 *", None),
            ("* * * * *", None),
            ("60 * * * * *", None),
            ("*/0 * * * * *", None),
        ] {
            let next = Cron::parse(pattern, berlin.clone())
                .and_then(|cron| cron.next(second("2026-03-28T12:00:00+01:00")));
            assert_eq!(next, expected.map(second), "{pattern}");
        }
        assert!(zone("../../../etc/localtime").is_none());
    }
}
