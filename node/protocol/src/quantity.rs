//! Parses time spans and sizes with their units, for the configuration file and the command line.
//!
//! Ambiguous forms are refused: `1M` (minute or month), `10G` (GB or GiB) and `1,500s` (a fraction or thousands).

use std::time::Duration;

const SECOND_NS: u128 = 1_000_000_000;

/// Parses a time span such as `500ms`, `1.5 hours` or `1h30m`. Every number needs a unit.
pub fn time_span(text: &str) -> Option<Duration> {
    let (mut rest, mut total_ns) = (text, 0_u128);
    loop {
        let (number, unit, after) = next_term(rest)?;
        let unit_ns = match unit.to_ascii_lowercase().as_str() {
            _ if unit == "M" => return None,
            "us" | "µs" => 1_000,
            "ms" | "msec" | "millisecond" | "milliseconds" => 1_000_000,
            "s" | "sec" | "secs" | "second" | "seconds" => SECOND_NS,
            "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND_NS,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600 * SECOND_NS,
            "d" | "day" | "days" => 86_400 * SECOND_NS,
            "w" | "week" | "weeks" => 7 * 86_400 * SECOND_NS,
            _ => return None,
        };
        total_ns = total_ns.checked_add(multiply(number, unit_ns)?)?;
        if after.is_empty() {
            let seconds = (total_ns / SECOND_NS).try_into().ok()?;
            return Some(Duration::new(seconds, (total_ns % SECOND_NS).try_into().ok()?));
        }
        rest = after;
    }
}

/// Like [`time_span`], but a number alone means seconds.
pub fn time_span_or_seconds(text: &str) -> Option<Duration> {
    match next_term(text)? {
        (number, "", "") => time_span(&format!("{number}s")),
        _ => time_span(text),
    }
}

/// Parses a duration without a unit, such as a number of milliseconds: `1500`, `12.5` or `1e3`. Rounds up, so that a
/// timer never fires early. A number above `u64::MAX` becomes `u64::MAX`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the number has no sign, and the cast saturates"
)]
pub fn rounded_up(text: &str) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let is_number = text.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    let fraction = || Some(text.parse::<f64>().ok()?.ceil() as u64);
    text.parse().ok().or_else(fraction).filter(|_| is_number)
}

/// Like [`rounded_up`], for a number in JSON.
pub fn json_rounded_up(value: &serde_json::Value) -> Option<u64> {
    value
        .as_u64()
        .or_else(|| rounded_up(&value.as_number()?.to_string()))
}

/// Parses a size such as `64KiB` or `1.5 gb`. Returns bytes.
pub fn size(text: &str) -> Option<u64> {
    let (number, unit, "") = next_term(text)? else {
        return None;
    };
    let unit_bytes = match unit.to_ascii_lowercase().as_str() {
        // Refuse a dot in a number of bytes, because `1.000 B` may be meant as a thousand.
        "b" | "byte" | "bytes" if !number.contains('.') => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        _ => return None,
    };
    multiply(number, unit_bytes)?.try_into().ok()
}

/// Writes a time span exactly, in the largest unit that divides it.
pub fn exact_time_span(ms: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    in_largest_unit(ms, &units).unwrap_or_else(|| format!("{ms}ms"))
}

/// Writes a size exactly, in the largest unit that divides it.
pub fn exact_size(bytes: u64) -> String {
    let units = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("KB", 1_000),
    ];
    in_largest_unit(bytes, &units).unwrap_or_else(|| format!("{bytes}B"))
}

fn in_largest_unit(value: u64, units: &[(&str, u64)]) -> Option<String> {
    let (unit, factor) = units.iter().find(|(_, factor)| value.is_multiple_of(*factor))?;
    Some(format!("{}{unit}", value / factor))
}

/// Splits a text into a number, the unit after it, and the rest.
fn next_term(text: &str) -> Option<(&str, &str, &str)> {
    fn split_while(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
        let (taken, rest) = text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()));
        (taken, rest.trim_start())
    }
    let (number, rest) = split_while(text.trim_start(), |c| c.is_ascii_digit() || c == '.');
    let (unit, rest) = split_while(rest, char::is_alphabetic);
    (!number.is_empty()).then_some((number, unit, rest))
}

/// Multiplies a decimal number by `factor`, and rounds down.
fn multiply(number: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(factor)? / 10_u128.checked_pow(fraction.len().try_into().ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_span_has_many_spellings() {
        for text in [
            "90m",
            "1.5h",
            "1h30m",
            " 1 Hour 30 mins ",
            "5400000ms",
            "90\u{a0}min",
            ".0625D",
        ] {
            assert_eq!(time_span(text), Some(Duration::from_mins(90)), "{text}");
        }
        for text in [
            "", "h", ".s", "1M", "1,5h", "1h30", "1.2.3s", "-1s", "1 000s", "1e9s", "1y",
        ] {
            assert_eq!(time_span_or_seconds(text), None, "{text}");
        }
        assert_eq!(time_span("7"), None);
        assert_eq!(time_span_or_seconds("0.5"), Some(Duration::from_millis(500)));
    }

    #[test]
    fn a_count_of_time_is_rounded_up() {
        for (text, count) in [
            ("12.5", 13),
            ("1e3", 1_000),
            ("1500.0", 1_500),
            ("1e999", u64::MAX),
        ] {
            assert_eq!(rounded_up(text), Some(count), "{text}");
        }
        for text in ["", ".", "-1", "-0.5", "++1", "NaN", "inf", "1,5", "1s"] {
            assert_eq!(rounded_up(text), None, "{text}");
        }
    }

    #[test]
    fn a_size_has_many_spellings() {
        for text in ["1536B", "1536 bytes", "1.5KiB", "1.5 ki", "1.536kB"] {
            assert_eq!(size(text), Some(1536), "{text}");
        }
        for text in ["", "10", "10G", "1,5GB", "1.000 B", "1GB 1MB", "99999999999TB"] {
            assert_eq!(size(text), None, "{text}");
        }
    }
}
