//! Formats and parses dates. The conversions are Howard Hinnant's `civil_from_days` and `days_from_civil`.

use wiber_protocol::{line::parse_seconds, quantity::time_span};

const DAY_MS: i64 = 86_400_000;
const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// A time zone, as minutes east of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Zone(pub(crate) i32);

impl Zone {
    /// Returns `UTC`, `UTC+1` or `UTC−3:30`.
    pub(crate) fn name(self) -> String {
        let sign = if self.0 < 0 { '−' } else { '+' };
        match (self.0.abs() / 60, self.0.abs() % 60) {
            (0, 0) => "UTC".to_owned(),
            (hours, 0) => format!("UTC{sign}{hours}"),
            (hours, minutes) => format!("UTC{sign}{hours}:{minutes:02}"),
        }
    }

    /// Returns the day and the year: `25 Dec` and 2026.
    pub(crate) fn date(self, at_ms: i64) -> (String, i64) {
        let (year, month, day) = civil_from_days(self.day(at_ms));
        (
            format!("{day} {}", MONTHS[usize::try_from(month - 1).unwrap_or(0)]),
            year,
        )
    }

    /// Parses `11:58`, `2026-12-25`, `2026-12-25 11:58:40.188` or `10m ago`, and returns milliseconds since the Unix
    /// epoch. A time without a date is today, or yesterday if that time is still in the future.
    pub(crate) fn parse(self, text: &str, now_ms: i64) -> Option<i64> {
        if let Some(span) = text.strip_suffix("ago") {
            return now_ms.checked_sub(time_span(span.trim())?.as_millis().try_into().ok()?);
        }
        let (text, zone) = text
            .strip_suffix('Z')
            .map_or((text, self), |text| (text, Self(0)));
        if let Some(time) = parse_time(text) {
            let today = zone.day(now_ms) * DAY_MS + time - zone.offset_ms();
            // A time of day that is still in the future means yesterday. Allow a minute of slack, because `now_ms` can
            // be up to a minute old.
            return Some(if today > now_ms + 60_000 {
                today - DAY_MS
            } else {
                today
            });
        }
        let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "0:00"));
        Some(parse_date(date)? * DAY_MS + parse_time(time)? - zone.offset_ms())
    }

    fn offset_ms(self) -> i64 {
        i64::from(self.0) * 60_000
    }

    fn day(self, at_ms: i64) -> i64 {
        (at_ms + self.offset_ms()).div_euclid(DAY_MS)
    }
}

fn number(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().map(i64::from)
}

/// Returns milliseconds since midnight.
fn parse_time(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, ':');
    let (hours, minutes) = (number(parts.next()?)?, number(parts.next()?)?);
    let ms = parse_seconds(parts.next().unwrap_or("0")).ok()? / 1_000;
    (hours < 24 && minutes < 60 && (0..60_000).contains(&ms)).then(|| (hours * 60 + minutes) * 60_000 + ms)
}

/// Returns days since the Unix epoch.
fn parse_date(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, '-').map(number);
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    let years = year - i64::from(month <= 2);
    let days = years * 365 + years / 4 - years / 100 + years / 400 + (153 * ((month + 9) % 12) + 2) / 5 + day
        - 719_469;
    (days >= 0 && civil_from_days(days) == (year, month, day)).then_some(days)
}

/// Converts days since the Unix epoch to year, month and day.
fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let (era, of_era) = (
        (days + 719_468).div_euclid(146_097),
        (days + 719_468).rem_euclid(146_097),
    );
    let years = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * years + years / 4 - years / 100);
    let from_march = (5 * of_year + 2) / 153;
    let month = (from_march + 2) % 12 + 1;
    (
        era * 400 + years + i64::from(month <= 2),
        month,
        of_year - (153 * from_march + 2) / 5 + 1,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_and_written_in_the_zone() {
        let (zone, leap_day) = (Zone(60), 1_709_164_800_000);
        assert_eq!(zone.date(leap_day - 1), ("29 Feb".to_owned(), 2024));
        for (text, after_ms) in [
            ("2024-02-29 01:00:01.5", Some(1_500)),
            ("2024-02-29T00:00Z", Some(0)),
            ("0:59", Some(-60_000)),
            ("23:00", Some(-7_200_000)),
            ("2 min ago", Some(-120_000)),
            ("2023-02-29", None),
            ("chicago", None),
        ] {
            assert_eq!(
                zone.parse(text, leap_day),
                after_ms.map(|ms| leap_day + ms),
                "{text}"
            );
        }
    }
}
