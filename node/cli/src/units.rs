//! Formats times and rates. A time is shown in µs, ms or s, depending on its magnitude.
//!
//! Every unit is two characters wide, so that the units line up in a right-aligned column.

use std::time::Duration;

/// Formats a clock offset with a sign. The precision is one microsecond, which is the resolution of the nodes' clocks.
pub(crate) fn offset(ms: f64) -> String {
    // Adding 0 turns -0 into 0, so that no minus sign is printed.
    let us = (ms * 1e3).round() + 0.0;
    let magnitude_us = us.abs();
    if magnitude_us < 1e3 {
        with_unit(&format!("{us:+.0}"), "µs")
    } else if magnitude_us < 1e6 {
        with_unit(&format!("{:+.3}", us / 1e3), "ms")
    } else {
        with_unit(&format!("{:+.6}", us / 1e6), "s")
    }
}

/// Formats a clock offset that a user set, without trailing zeros and without padding, for use in a sentence.
pub(crate) fn user_set_offset(ms: f64) -> String {
    let text = offset(ms);
    match text.trim_end().split_once(' ') {
        Some((number, unit)) if number.contains('.') => {
            let number = number.trim_end_matches('0').trim_end_matches('.');
            format!("{number} {unit}")
        }
        _ => text.trim_end().to_owned(),
    }
}

/// Formats a duration with three significant digits.
pub(crate) fn span(ms: f64) -> String {
    format_rounded_time(ms, f64::round)
}

pub(crate) fn span_from_millis(ms: u64) -> String {
    span(Duration::from_millis(ms).as_secs_f64() * 1e3)
}

/// Formats a time span exactly, in a form that the options accept.
pub(crate) fn exact_span(ms: u64) -> String {
    if ms == 0 {
        return "0s".to_owned();
    }
    in_largest_unit(
        ms,
        "ms",
        &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")],
    )
}

/// Formats a size exactly, in a form that the options accept.
pub(crate) fn exact_size(bytes: u64) -> String {
    in_largest_unit(
        bytes,
        "B",
        &[
            (1 << 30, "GiB"),
            (1_000_000_000, "GB"),
            (1 << 20, "MiB"),
            (1_000_000, "MB"),
            (1 << 10, "KiB"),
        ],
    )
}

fn in_largest_unit(value: u64, base: &str, units: &[(u64, &str)]) -> String {
    let fitting = units.iter().find(|(size, _)| value.is_multiple_of(*size));
    let (size, name) = fitting.copied().unwrap_or((1, base));
    format!("{}{name}", value / size)
}

/// Formats an error bound like [`span`], but rounds up: a bound that is rounded down would be wrong.
pub(crate) fn bound(ms: f64) -> String {
    format_rounded_time(ms, round_up)
}

/// Formats a clock drift in parts per million, with a sign.
pub(crate) fn ppm(drift_ppm: f64) -> String {
    let hundredths = (drift_ppm * 1e2).round() + 0.0;
    format!("{:+.2}", hundredths / 1e2)
}

/// Formats the error bound of a drift, rounded up.
pub(crate) fn ppm_bound(bound_ppm: f64) -> String {
    three_digits(bound_ppm, round_up)
}

/// Formats a rate per second with three significant digits.
pub(crate) fn rate(per_s: f64) -> String {
    if per_s <= 0.0 {
        "0".to_owned()
    } else {
        three_digits(per_s, f64::round)
    }
}

fn format_rounded_time(ms: f64, round: fn(f64) -> f64) -> String {
    let us = round(ms * 1e3);
    if us < 1e3 {
        with_unit(&format!("{us:.0}"), "µs")
    } else if round(ms) < 1e3 {
        with_unit(&three_digits(ms, round), "ms")
    } else {
        with_unit(&three_digits(ms / 1e3, round), "s")
    }
}

fn three_digits(value: f64, round: fn(f64) -> f64) -> String {
    let (decimals, scale) = match value {
        value if round(value * 1e2) < 1e3 => (2, 1e2),
        value if round(value * 1e1) < 1e3 => (1, 1e1),
        _ => (0, 1.0),
    };
    format!("{:.decimals$}", round(value * scale) / scale)
}

/// Rounds up to a whole number. Subtracts a millionth first, so that a tiny floating-point error does not add 1.
fn round_up(value: f64) -> f64 {
    (value - 1e-6).ceil() + 0.0
}

fn with_unit(number: &str, unit: &str) -> String {
    format!("{number} {unit:<2}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_has_a_sign_a_fitting_unit_and_microseconds() {
        let check = |ms, expected: &str| assert_eq!(offset(ms), expected);
        check(0.0, "+0 µs");
        check(-0.000_4, "+0 µs");
        check(0.014, "+14 µs");
        check(-0.999_4, "-999 µs");
        check(-0.999_6, "-1.000 ms");
        check(250.013, "+250.013 ms");
        check(999.999_7, "+1.000000 s ");
        check(-5_000.25, "-5.000250 s ");
    }

    #[test]
    fn an_offset_that_a_user_set_has_no_trailing_zeros() {
        let check = |ms, expected: &str| assert_eq!(user_set_offset(ms), expected);
        check(0.0, "+0 µs");
        check(0.1, "+100 µs");
        check(250.0, "+250 ms");
        check(251.2, "+251.2 ms");
        check(-10_000.0, "-10 s");
    }

    #[test]
    fn a_span_has_three_digits_and_a_bound_is_rounded_up() {
        let check = |ms, expected: (&str, &str)| assert_eq!((&*span(ms), &*bound(ms)), expected);
        check(0.0, ("0 µs", "0 µs"));
        check(0.000_2, ("0 µs", "1 µs"));
        check(0.014, ("14 µs", "14 µs"));
        check(0.014_2, ("14 µs", "15 µs"));
        check(0.999_4, ("999 µs", "1.00 ms"));
        check(1.234, ("1.23 ms", "1.24 ms"));
        check(9.996, ("10.0 ms", "10.0 ms"));
        check(99.91, ("99.9 ms", "100 ms"));
        check(999.2, ("999 ms", "1.00 s "));
        check(3_600_000.0, ("3600 s ", "3600 s "));
        assert_eq!(span_from_millis(210), "210 ms");
    }

    #[test]
    fn a_rate_has_three_digits() {
        let check = |per_s, expected: &str| assert_eq!(rate(per_s), expected);
        check(0.0, "0");
        check(-0.0, "0");
        check(0.126, "0.13");
        check(12.34, "12.3");
        check(98_765.4, "98765");
    }

    #[test]
    fn drift_is_in_parts_per_million() {
        assert_eq!(ppm(-0.001), "+0.00");
        assert_eq!(ppm(-30.016), "-30.02");
        assert_eq!(ppm_bound(0.121), "0.13");
        assert_eq!(ppm_bound(48_211.3), "48212");
    }
}
