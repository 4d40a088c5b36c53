//! Parses times and time spans from the command line.

use std::time::Duration;

use chrono::{DateTime, Local, TimeZone};
use wiber_import::times::{INVALID_TIME_ERROR, parse_time_at, span_before_now, time_of_day};
use wiber_protocol::quantity;

pub(crate) const INVALID_SPAN_ERROR: &str =
    "expected a time span with its unit, such as 500ms, 30s, 1h30m or 7d";

const INVALID_DUE_TIME_ERROR: &str = "expected a time such as '2026-11-27 14:38' (year first; local, or with Z or +01:00), 14:38, \
                           'tomorrow 9:00' or Unix seconds; for a time span, use --delay";
/// The earliest accepted Unix time for a delivery: September 2001. A smaller number is rejected, because a user who
/// types `--at 9` does not mean a Unix time.
const MIN_DUE_US: i64 = 1_000_000_000_000_000;

/// Parses a point in time; `docs/topics/cli.md` lists the forms. Returns microseconds since the Unix epoch.
pub(crate) fn parse_since(text: &str) -> Result<i64, &'static str> {
    parse_time_at(text, &Local::now())
}

/// Parses a time span such as `10m`. Without a unit, the number is in seconds.
pub(crate) fn time_span(text: &str) -> Result<Duration, &'static str> {
    quantity::time_span_or_seconds(text).ok_or("expected a time span such as 500ms, 1.5s, 5m, 1h30m or 1d")
}

/// Parses a time to live, an age or a delay. Returns milliseconds. The unit is required, because `--ttl 10 minutes` must
/// not mean ten seconds.
pub(crate) fn span_ms(text: &str) -> Result<u64, &'static str> {
    let ms = quantity::time_span(text).and_then(|span| span.as_nanos().div_ceil(1_000_000).try_into().ok());
    ms.ok_or(INVALID_SPAN_ERROR)
}

/// Parses the time of a delivery. Returns microseconds since the Unix epoch.
pub(crate) fn parse_due_time(text: &str) -> Result<i64, &'static str> {
    parse_due_time_after(text, &Local::now())
}

/// Like [`parse_time_at`], but for future times: a time of day such as `09:00` resolves to its next occurrence, and a
/// time span such as `10m` is refused.
fn parse_due_time_after<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, &'static str> {
    let text = text.trim();
    if span_before_now(text).is_some() {
        return Err(INVALID_DUE_TIME_ERROR);
    }
    let day = match time_of_day(text) {
        Some(time) if time > now.time() => "today",
        Some(_) => "tomorrow",
        None => "",
    };
    match parse_time_at(&format!("{day} {text}"), now) {
        Ok(..MIN_DUE_US) | Err(INVALID_TIME_ERROR) => Err(INVALID_DUE_TIME_ERROR),
        time => time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_is_at_the_next_occurrence_of_a_time_of_day() {
        let now = DateTime::parse_from_rfc3339("2026-11-27T16:00:00+01:00").unwrap();
        for (text, hours) in [("5:00 pm", 1), ("15:00", 23), ("tomorrow 17:00", 25)] {
            assert_eq!(
                parse_due_time_after(text, &now),
                Ok(now.timestamp_micros() + hours * 3_600_000_000)
            );
        }
        for text in ["9", "10m", "soon"] {
            assert_eq!(parse_due_time_after(text, &now), Err(INVALID_DUE_TIME_ERROR));
        }
    }
}
