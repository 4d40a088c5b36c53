//! Parses and formats times and durations as NATS does, in the formats of the Go language.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Formats microseconds since the Unix epoch as in RFC 3339. For `None`, returns the timestamp that NATS uses for
/// "never".
pub fn time_text(us: Option<i64>) -> String {
    match us.and_then(chrono::DateTime::from_timestamp_micros) {
        Some(time) => time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true),
        None => "0001-01-01T00:00:00Z".to_owned(),
    }
}

/// An RFC 3339 time. The original text is kept, so that clients get back exactly what they sent.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Time {
    /// Microseconds since the Unix epoch. If the client sent nanoseconds, the value is rounded up, so that `timestamp <
    /// us` is true exactly when `timestamp` is before the client's exact time.
    pub us: i64,
    text: String,
}

impl Time {
    /// Returns false for Go's zero time, `0001-01-01T00:00:00Z`, which means "not set".
    pub fn is_set(&self) -> bool {
        self.us != -62_135_596_800_000_000
    }
}

impl PartialEq for Time {
    fn eq(&self, other: &Self) -> bool {
        self.us == other.us
    }
}

impl TryFrom<String> for Time {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match chrono::DateTime::parse_from_rfc3339(&text) {
            Ok(time) => Ok(Self {
                us: time.timestamp_micros() + i64::from(time.timestamp_subsec_nanos() % 1_000 > 0),
                text,
            }),
            Err(_) => Err(format!("{text:?} is no time such as 2026-01-02T03:04:05Z")),
        }
    }
}

impl From<Time> for String {
    fn from(time: Time) -> Self {
        time.text
    }
}

/// Parses a duration such as `1h30m` or `1.5s`. Returns `None` for a negative one.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let (mut rest, mut total) = (text.strip_prefix('+').unwrap_or(text), Duration::ZERO);
    if rest == "0" {
        return Some(total);
    }
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_digit(c))?);
        let unit;
        (unit, rest) = tail.split_at(tail.find(is_digit).unwrap_or(tail.len()));
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3_600.0,
            _ => return None,
        };
        total =
            total.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)?;
        if rest.is_empty() {
            return i64::try_from(total.as_nanos()).is_ok().then_some(total);
        }
    }
}

pub fn duration_text(duration: Duration) -> String {
    let (minutes, seconds) = (
        duration.as_secs() / 60,
        Duration::new(duration.as_secs() % 60, duration.subsec_nanos()).as_secs_f64(),
    );
    match minutes {
        0 => format!("{duration:?}"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written_as_in_go() {
        for (text, ms) in [
            ("250ms", 250),
            ("1.5s", 1_500),
            ("1m0s", 60_000),
            ("25h1m1s", 90_061_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)));
            assert_eq!(duration_text(Duration::from_millis(ms)), text);
        }
        for text in ["", "5", "s", "-1s", "1d", "1 s", "1s5", "9999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
