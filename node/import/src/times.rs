//! Parses times as people write them.

use std::time::Duration;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, TimeZone, Utc};
use wiber_protocol::{line::parse_seconds, quantity};

pub const INVALID_TIME_ERROR: &str = "expected a time such as '2026-11-27 14:38:30' (year first; local, or with Z or +01:00), 14:38, \
                       yesterday, Unix seconds or milliseconds, or a time span before now such as 10m";

/// The accepted date formats. `01/02/2026` is not among them, because it could be in January or in February.
const DATE_FORMATS: [&str; 3] = ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y"];
const TIME_FORMATS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];
/// ISO 8601 without separators, and the output of `date -u`.
const OTHER_FORMS: [&str; 3] = ["%Y%m%dT%H%M%S%.f", "%Y%m%d%H%M%S", "%a %b %e %H:%M:%S %#z %Y"];

/// Parses the time at which a message was written. Without a zone, it is in UTC. Returns microseconds since the Unix epoch.
pub(crate) fn parse_recorded_time(text: &str) -> Option<i64> {
    // A time such as `14:38` or `yesterday` depends on when it is read.
    let [time, again] =
        [0, 86_400].map(|seconds| parse_time_at(text, &DateTime::from_timestamp(seconds, 0)?).ok());
    time.filter(|_| time == again)
}

pub fn span_before_now(text: &str) -> Option<Duration> {
    quantity::time_span(
        text.trim_start_matches("now")
            .trim_start_matches('-')
            .trim_end_matches(" ago"),
    )
}

pub fn time_of_day(text: &str) -> Option<NaiveTime> {
    TIME_FORMATS
        .iter()
        .find_map(|form| NaiveTime::parse_from_str(text, form).ok())
}

/// Returns microseconds since the Unix epoch. A time without a zone is in that of `now`.
pub fn parse_time_at<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, &'static str> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Ok(time) = DateTime::parse_from_rfc3339(&text).or_else(|_| DateTime::parse_from_rfc2822(&text)) {
        return Ok(time.timestamp_micros());
    }
    if let Some(us) = unix_time(&text) {
        return Ok(us);
    }
    if let Some(back) = span_before_now(&text).or((text == "now").then_some(Duration::ZERO)) {
        let back_us = i64::try_from(back.as_micros()).unwrap_or(i64::MAX);
        return Ok(now.timestamp_micros().saturating_sub(back_us));
    }
    // In ISO 8601 and in Python's logs, a comma stands before the fraction of a second.
    let text = text.to_uppercase().replace(", ", " ").replace(',', ".");
    let text = text.replace("UTC", "Z").replace("GMT", "Z");
    if let Some(time) = with_zone(&text) {
        return Ok(time.timestamp_micros());
    }
    let local = local_time(&text, now.naive_local()).ok_or(INVALID_TIME_ERROR)?;
    // If the clocks were set back, this local time occurs twice. Use the earlier occurrence, so that no record is missed.
    let times = now.timezone().from_local_datetime(&local);
    let times = [times.clone().earliest(), times.latest()].into_iter().flatten();
    times.map(|time| time.timestamp_micros()).min().ok_or(
        "this local time does not exist, because the clocks were set forward; add an offset such as +01:00",
    )
}

/// Parses a Unix time in seconds, milliseconds, microseconds or nanoseconds. The unit is inferred from the number of
/// digits, which works for the years 1974 to 5137.
fn unix_time(text: &str) -> Option<i64> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction_digits = match whole.len() {
        // This is a date without separators, not a Unix time.
        8 | 14 if text.starts_with("20") => return None,
        ..=11 => 0,
        12..=14 => 3,
        15..=17 => 6,
        _ => 9,
    };
    let (seconds, rest) = whole.split_at_checked(whole.len() - fraction_digits)?;
    parse_seconds(&format!("{seconds}.{rest}{fraction}")).ok()
}

fn date_and_time_forms() -> impl Iterator<Item = String> {
    let forms = DATE_FORMATS
        .iter()
        .flat_map(|date| TIME_FORMATS.map(|time| [" ", "T"].map(|gap| [date, gap, time].concat())));
    forms.flatten().chain(OTHER_FORMS.map(String::from))
}

/// Returns whether the year was written in full. `%Y` also accepts two digits, which would turn `01/02/26` into a day
/// of the year 1.
fn has_full_year(date: &impl chrono::Datelike) -> bool {
    date.year() >= 1000
}

fn with_zone(text: &str) -> Option<DateTime<Utc>> {
    let mut forms = date_and_time_forms().flat_map(|form| [format!("{form} %#z"), form]);
    let time = forms.find_map(|form| DateTime::parse_from_str(text, &form).ok())?;
    has_full_year(&time).then(|| time.to_utc())
}

/// Parses a time without a zone. A date alone resolves to the start of that day. A time of day alone resolves to its
/// most recent occurrence.
fn local_time(text: &str, now: NaiveDateTime) -> Option<NaiveDateTime> {
    let (today, yesterday) = (now.date(), now.date().pred_opt()?);
    if let Some(time) = time_of_day(text) {
        return Some(if time <= now.time() { today } else { yesterday }.and_time(time));
    }
    let text = text
        .replace("TOMORROW", &today.succ_opt()?.to_string())
        .replace("TODAY", &today.to_string())
        .replace("YESTERDAY", &yesterday.to_string());
    let mut dates = DATE_FORMATS.iter().chain(&["%Y%m%d"]);
    let day = dates.find_map(|form| NaiveDate::parse_from_str(&text, form).ok());
    day.map(NaiveDateTime::from)
        .or_else(|| date_and_time_forms().find_map(|form| NaiveDateTime::parse_from_str(&text, &form).ok()))
        .filter(has_full_year)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<i64, &'static str> {
        parse_time_at(
            text,
            &DateTime::parse_from_rfc3339("2026-11-27T16:00:00+01:00").unwrap(),
        )
    }

    /// Checks that each of the `spellings`, which are separated by `|`, is parsed as `expected`.
    #[track_caller]
    fn check(expected: &str, spellings: &str) {
        let expected = DateTime::parse_from_rfc3339(expected).unwrap().timestamp_micros();
        for text in spellings.split('|') {
            assert_eq!(parsed(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_time_without_a_zone_is_local() {
        check(
            "2026-11-27T14:38:30.123Z",
            " 2026-11-27  15:38:30.123 |2026-11-27T15:38:30,123|15:38:30.123",
        );
        check(
            "2026-11-27T14:38:00Z",
            "2026/11/27 15:38|27.11.2026, 15:38|3:38 pm|today 15:38|20261127153800",
        );
        check("2026-11-26T23:00:00Z", "2026-11-27|20261127|Today");
        check("2026-11-26T22:00:00Z", "23:00|yesterday 23:00");
    }

    #[test]
    fn a_time_may_name_its_zone() {
        let time = "2026-11-27T14:38:00Z";
        check(
            time,
            "2026-11-27T14:38Z|2026-11-27 14:38:00 UTC|2026-11-27 16:38:00 +0200|2026-11-27 09:38:00-05",
        );
        check(
            time,
            "20261127T143800Z|Fri, 27 Nov 2026 14:38:00 GMT|Fri Nov 27 14:38:00 UTC 2026",
        );
    }

    #[test]
    fn the_digits_of_a_unix_time_tell_its_unit() {
        check(
            "2026-11-27T14:38:30.123Z",
            "@1795790310.123|1795790310123|1795790310123000|1795790310123000000",
        );
        check("1970-01-01T00:00:17Z", "17");
    }

    #[test]
    fn a_span_is_before_now() {
        check(
            "2026-11-27T13:30:00Z",
            "90m|1.5h|-1h30m|90 minutes ago|now-90m|5400000ms",
        );
        check("2026-11-27T15:00:00Z", "now");
    }

    #[test]
    fn an_unclear_time_is_refused() {
        for text in "|m|soon|1y|1e400d|01/02/2026|01/02/26|27.11.26|2026-02-30|2026-11-27 14:38 CST|ééééééé"
            .split('|')
        {
            assert_eq!(parsed(text), Err(INVALID_TIME_ERROR), "{text}");
        }
    }
}
