//! Parses one field of a cron expression.

use std::ops::RangeInclusive;

use chrono::{Datelike as _, NaiveDate};

/// `(field name, lowest value, highest value, names of the values separated by spaces)`.
pub(super) type Field = (&'static str, u32, u32, &'static str);

/// The six fields of a cron expression, in order. Sunday can be written as 0 or 7, but the NATS dialect accepts only 0.
pub(super) const FIELDS: [Field; 6] = [
    ("second", 0, 59, ""),
    ("minute", 0, 59, ""),
    ("hour", 0, 23, ""),
    ("day of the month", 1, 31, ""),
    ("month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    ("day of the week", 0, 7, "sun mon tue wed thu fri sat"),
];
/// The index of each cron field in [`FIELDS`].
pub(super) const HOUR_FIELD: usize = 2;
pub(super) const DAY_OF_MONTH_FIELD: usize = 3;
pub(super) const MONTH_FIELD: usize = 4;
pub(super) const WEEKDAY_FIELD: usize = 5;

pub(super) fn parse_value(word: &str, (_, first, last, names): Field) -> Option<u32> {
    let found = (first..)
        .zip(names.split_whitespace())
        .find(|(_, name)| name.eq_ignore_ascii_case(word));
    found
        .map(|(value, _)| value)
        .or(word.parse().ok())
        .filter(|value| (first..=last).contains(value))
}

/// Parses one item of a cron field's comma-separated list, such as `1-5/2`. Returns `(range of values, step)`.
pub(super) fn range_and_step(item: &str, field: Field) -> Option<(RangeInclusive<u32>, usize)> {
    let (range, step) = item.split_once('/').unwrap_or((item, "1"));
    let values = match range.split_once('-') {
        Some((from, to)) => parse_value(from, field)?..=parse_value(to, field)?,
        None if matches!(range, "*" | "?") => field.1..=field.2,
        None if range == item => parse_value(range, field)?..=parse_value(range, field)?,
        None => parse_value(range, field)?..=field.2,
    };
    let step = step.parse().ok().filter(|step| *step > 0 && !values.is_empty())?;
    Some((values, step))
}

/// Rewrites Sunday as 7 where it ends a range of days, so that `mon-sun` is an ascending range.
pub(super) fn with_sunday_last(days: &str) -> String {
    let day = |word| parse_value(word, FIELDS[WEEKDAY_FIELD]);
    let items = days.split(',').map(|item| {
        let (range, step) = item.split_at(item.find('/').unwrap_or(item.len()));
        match range.split_once('-') {
            Some((from, to)) if day(from) > Some(0) && day(to) == Some(0) => format!("{from}-7{step}"),
            _ => item.to_owned(),
        }
    });
    items.collect::<Vec<_>>().join(",")
}

/// A day whose date depends on the month, such as the last Friday. The syntax comes from the Quartz scheduler, except
/// that Sunday is day 0.
#[derive(Clone, Copy)]
pub(super) enum MovingDay {
    /// `L` (the last day of the month) or `L-2` (two days earlier). The value is the number of days before the last
    /// day.
    BeforeEnd(u32),
    /// `15W`: the workday (Monday to Friday) nearest to the 15th, within the same month. `None` stands for `LW`, the
    /// month's last workday.
    Workday(Option<u32>),
    /// `friL`: the last Friday of the month. Holds the day of the week.
    Last(u32),
    /// `fri#2`: the second Friday of the month. Holds `(day of the week, occurrence)`.
    Numbered(u32, u32),
}

impl MovingDay {
    /// Parses a list item such as `L`, `15W` or `fri#2`. `at` is the index of the item's field in `FIELDS`.
    pub(super) fn parse(item: &str, at: usize) -> Option<Self> {
        let item = item.to_ascii_uppercase();
        let number = |text: &str, range: RangeInclusive<u32>| text.parse().ok().filter(|n| range.contains(n));
        let weekday = |word| Some(parse_value(word, FIELDS[WEEKDAY_FIELD])? % 7);
        Some(match (at, item.as_str()) {
            (DAY_OF_MONTH_FIELD, "L") => Self::BeforeEnd(0),
            (DAY_OF_MONTH_FIELD, "LW") => Self::Workday(None),
            (DAY_OF_MONTH_FIELD, item) => match item.strip_prefix("L-") {
                Some(days) => Self::BeforeEnd(number(days, 0..=30)?),
                None => Self::Workday(Some(number(item.strip_suffix('W')?, 1..=31)?)),
            },
            (WEEKDAY_FIELD, item) => match item.split_once('#') {
                Some((day, which)) => Self::Numbered(weekday(day)?, number(which, 1..=5)?),
                None => Self::Last(weekday(item.strip_suffix('L')?)?),
            },
            _ => return None,
        })
    }

    pub(super) fn falls_on(self, date: NaiveDate) -> bool {
        let (day, last) = (date.day(), u32::from(date.num_days_in_month()));
        let weekday = date.weekday().num_days_from_sunday();
        match self {
            Self::BeforeEnd(days) => day + days == last,
            Self::Workday(near) => {
                let near = near.unwrap_or(last);
                let is_nearest = match weekday {
                    0 | 6 => false,
                    1 => day == near || day == near + 1 || (near, day) == (1, 3),
                    5 => day == near || day + 1 == near || (near, day + 2) == (last, last),
                    _ => day == near,
                };
                is_nearest && near <= last
            }
            Self::Last(wanted) => weekday == wanted && day + 7 > last,
            Self::Numbered(wanted, which) => weekday == wanted && day.div_ceil(7) == which,
        }
    }
}

/// The values that a field matches.
#[derive(Default)]
pub(super) struct Values {
    /// A bit set: bit `n` is set if the field matches the value `n`.
    pub bits: u64,
    pub moving: Vec<MovingDay>,
}

impl Values {
    pub(super) fn parse(
        text: &str,
        field: Field,
        moving: impl Fn(&str) -> Option<MovingDay>,
    ) -> Option<Self> {
        let mut values = Self::default();
        for item in text.split(',') {
            match range_and_step(item, field) {
                Some((range, step)) => range.step_by(step).for_each(|value| values.bits |= 1 << value),
                None => values.moving.push(moving(item)?),
            }
        }
        Some(values)
    }

    pub(super) fn has(&self, value: u32) -> bool {
        self.bits >> value & 1 == 1
    }

    /// Returns whether this day field matches `date`. `value` is the date's day of the month or of the week, depending
    /// on the field.
    pub(super) fn has_day(&self, value: u32, date: NaiveDate) -> bool {
        self.has(value) || self.moving.iter().any(|day| day.falls_on(date))
    }
}
