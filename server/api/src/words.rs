//! Formats numbers, durations and times, so that the same value looks the same on every page.

use std::fmt::Write as _;

use wiber_protocol::jobs::QUEUE_GROUP;

use crate::bidi::isolate_bidi;

/// The no-break space, which keeps a number and its unit on the same line.
pub const NBSP: char = '\u{a0}';

/// Returns a group's display name. A queue is named by its topic alone (`mails`). Any other group is named `<group> on
/// <topic>` (`audit on orders`).
pub fn group_name(topic: &str, group: &str) -> String {
    if group == QUEUE_GROUP {
        isolate_bidi(topic)
    } else {
        format!("{} on {}", isolate_bidi(group), isolate_bidi(topic))
    }
}

/// Groups the digits by thousands: `4818286` becomes `4,818,286`.
pub fn group_digits(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number and splits it before its last three digits: `4818286` becomes `4,818,` and `286`. The page
/// emphasises the last digits, because they change most often.
pub fn split_last_digits(number: u64) -> (String, String) {
    let text = group_digits(number);
    let split = text.len().saturating_sub(3);
    (text[..split].to_owned(), text[split..].to_owned())
}

/// Formats a duration in its two largest units: `41 s`, `3 min 50 s`, `2 h 17 min`, `3 d 4 h`.
pub fn duration(ms: u64) -> String {
    let s = ms / 1_000;
    let (days, hours, minutes, seconds) = (s / 86_400, s / 3_600 % 24, s / 60 % 60, s % 60);
    let (large, small) = match (days, hours, minutes) {
        (0, 0, 0) => return format!("{seconds}{NBSP}s"),
        (0, 0, _) => ((minutes, "min"), (seconds, "s")),
        (0, _, _) => ((hours, "h"), (minutes, "min")),
        _ => ((days, "d"), (hours, "h")),
    };
    let mut text = format!("{}{NBSP}{}", large.0, large.1);
    if small.0 > 0 {
        text = format!("{text} {}{NBSP}{}", small.0, small.1);
    }
    text
}

/// Formats a duration in its largest unit: `40 s`, `3 min`.
pub fn rough_duration(ms: u64) -> String {
    let mut text = duration(ms);
    text.truncate(text.find(' ').unwrap_or(text.len()));
    text
}

/// Formats an age. Ages below ten seconds show tenths of a second (`2.4 s`). Longer ages are formatted like
/// [`duration`].
pub fn age(ms: u64) -> String {
    if ms < 10_000 {
        format!("{}.{}{NBSP}s", ms / 1_000, ms / 100 % 10)
    } else {
        duration(ms)
    }
}

/// Formats a number of bytes with decimal units: `7_900_000_000` becomes `7.9 GB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["kB", "MB", "GB", "TB", "PB"];
    if count < 1_000 {
        return format!("{count}{NBSP}B");
    }
    let mut unit = 0;
    let mut scaled = count / 100;
    while scaled >= 10_000 && unit + 1 < UNITS.len() {
        scaled /= 1_000;
        unit += 1;
    }
    if scaled >= 100 {
        format!("{}{NBSP}{}", scaled / 10, UNITS[unit])
    } else {
        format!("{}.{}{NBSP}{}", scaled / 10, scaled % 10, UNITS[unit])
    }
}

/// Shortens a number for narrow places: `4.8 M`, `120 k`, `59`.
pub fn compact(number: u64) -> String {
    let (scaled, unit) = match number {
        0..10_000 => return group_digits(number),
        10_000..1_000_000 => (number / 100, 'k'),
        1_000_000..1_000_000_000 => (number / 100_000, 'M'),
        _ => (number / 100_000_000, 'G'),
    };
    if scaled >= 100 {
        format!("{}{NBSP}{unit}", scaled / 10)
    } else {
        format!("{}.{}{NBSP}{unit}", scaled / 10, scaled % 10)
    }
}

/// Formats milliseconds without the unit. Larger values have fewer decimals: `0.071`, `0.71`, `6.8`, `132`.
pub fn millis(ms: f64) -> String {
    if ms < 0.1 {
        format!("{ms:.3}")
    } else if ms < 2.0 {
        format!("{ms:.2}")
    } else if ms < 100.0 {
        format!("{ms:.1}")
    } else {
        format!("{ms:.0}")
    }
}

/// Formats a clock offset and its error bound in milliseconds: `+0.012 ± 0.014 ms`. The bound is rounded up, so that
/// it never looks smaller than it is.
pub fn offset_and_bound(offset_ms: f64, bound_ms: f64) -> String {
    let (offset, bound) = offset_parts(offset_ms, bound_ms);
    format!("{offset} {bound}{NBSP}ms")
}

/// Formats a clock offset and its error bound like [`offset_and_bound`], but as two texts without the unit: `+0.012`
/// and `± 0.014`.
pub fn offset_parts(offset_ms: f64, bound_ms: f64) -> (String, String) {
    let decimals = offset_decimals(offset_ms, bound_ms);
    let bound = round_up(bound_ms, decimals);
    (
        signed(offset_ms, decimals),
        format!("±{NBSP}{}", fixed_decimals(bound, decimals)),
    )
}

fn offset_decimals(offset_ms: f64, bound_ms: f64) -> usize {
    match bound_ms {
        ..0.05 => 3,
        _ if offset_ms.abs() >= 100.0 => 1,
        ..0.1 => 3,
        ..1.0 => 2,
        _ => 1,
    }
}

/// Formats a number with its sign: `+4.93` or `−0.04`. A number that rounds to zero is written as `+0.00`.
pub fn signed(number: f64, decimals: usize) -> String {
    let digits = fixed_decimals(number.abs(), decimals);
    let is_nothing = digits.bytes().all(|digit| matches!(digit, b'0' | b'.'));
    format!("{}{digits}", if number < 0.0 && !is_nothing { '−' } else { '+' })
}

/// Formats a number with its thousands grouped. A positive number gets no plus sign.
fn fixed_decimals(number: f64, decimals: usize) -> String {
    let text = format!("{number:.decimals$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    match whole.parse() {
        Ok(whole) => format!("{}{rest}", group_digits(whole)),
        Err(_) => text,
    }
}

/// Rounds a number up to `decimals` decimal places, but ignores tiny floating-point errors.
fn round_up(number: f64, decimals: usize) -> f64 {
    let scale = [1.0, 10.0, 100.0, 1_000.0][decimals.min(3)];
    // Adding `0.0` turns a negative zero into a positive zero.
    ((number * scale - 1e-6).ceil() + 0.0) / scale
}

/// Formats the difference between two clocks in the unit that suits its size: `8.4 µs`, `14 µs`, `4.93 ms`, `250.0 ms`,
/// `5.000 s`.
pub fn clock_difference(ms: f64) -> String {
    let ms = ms.abs();
    match ms {
        ..0.00995 => format!("{:.1}{NBSP}µs", ms * 1_000.0),
        ..0.9995 => format!("{:.0}{NBSP}µs", ms * 1_000.0),
        ..99.995 => format!("{ms:.2}{NBSP}ms"),
        ..999.95 => format!("{ms:.1}{NBSP}ms"),
        ..120_000.0 => format!("{:.3}{NBSP}s", ms / 1_000.0),
        _ => {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "not negative, and the conversion saturates"
            )]
            let whole = ms as u64;
            duration(whole)
        }
    }
}

/// Formats an error bound in the unit that suits its size: `± 14 µs`. A bound below 100 ms is rounded up.
pub fn error_bound(bound_ms: f64) -> String {
    let whole_us = round_up(bound_ms * 1_000.0, 0) / 1_000.0;
    let bound_ms = if bound_ms < 1.0 {
        whole_us
    } else {
        round_up(bound_ms, 2)
    };
    format!("±{NBSP}{}", clock_difference(bound_ms))
}

/// Formats a clock offset, such as `5.000 s ahead of` or `12 µs behind`. The caller appends the other clock's name.
pub fn ahead_of_or_behind(ms: f64) -> String {
    format!(
        "{} {}",
        clock_difference(ms),
        if ms < 0.0 { "behind" } else { "ahead of" }
    )
}

/// Formats a clock offset: `5.000 s ahead`, `12 µs behind`.
pub fn ahead_or_behind(ms: f64) -> String {
    format!(
        "{} {}",
        clock_difference(ms),
        if ms < 0.0 { "behind" } else { "ahead" }
    )
}

/// Formats a rate per second: `12,480/s`. Rates below ten have one decimal, except zero: `0.4/s`, `0/s`.
pub fn per_second(rate: f64) -> String {
    if rate > 0.0 && rate < 9.95 {
        return format!("{rate:.1}/s");
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate of records, rounded"
    )]
    let whole = rate.max(0.0).round() as u64;
    format!("{}/s", group_digits(whole))
}

/// Joins names for a sentence: `n1`, `n1 and n2`, `n1, n2 and n3`.
pub fn join_with_and<S: AsRef<str>>(names: &[S]) -> String {
    match names {
        [] => String::new(),
        [one] => one.as_ref().to_owned(),
        [first @ .., last] => {
            let first: Vec<&str> = first.iter().map(AsRef::as_ref).collect();
            format!("{} and {}", first.join(", "), last.as_ref())
        }
    }
}

/// Formats the address of a node, `127.0.0.1:9101` or `[::1]:9101`.
pub fn address(host: &str, port: u16) -> String {
    let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
    format!("{open}{host}{close}:{port}")
}

/// Formats a count with the singular or plural of its noun: `1 entry`, `11 entries`.
pub fn count_with_noun(count: u64, one: &str, many: &str) -> String {
    format!(
        "{}{NBSP}{}",
        group_digits(count),
        if count == 1 { one } else { many }
    )
}

/// Formats a count below ten as a word: `two`. Larger counts are written in digits.
pub fn count_word(count: usize) -> String {
    const WORDS: [&str; 10] = [
        "no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine",
    ];
    WORDS
        .get(count)
        .map_or_else(|| count.to_string(), |word| (*word).to_owned())
}

/// Formats a count like [`count_word`], but with a capital letter, for the start of a sentence.
pub fn count_word_capital(count: usize) -> String {
    let word = count_word(count);
    let mut letters = word.chars();
    letters
        .next()
        .map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Formats the time of day, `11:58:12.604`. `at_ms` is in milliseconds since the Unix epoch, and `offset_min` is the
/// time zone's offset from UTC in minutes, positive in the east.
pub fn time_of_day(at_ms: i64, offset_min: i32) -> String {
    let ms = (at_ms + i64::from(offset_min) * 60_000).rem_euclid(86_400_000);
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        ms / 3_600_000,
        ms / 60_000 % 60,
        ms / 1_000 % 60,
        ms % 1_000
    )
}

/// Turns a protocol error about an invalid name, id or header into a text for users, by removing the prefix `ERR usage:
/// `.
pub fn broken_rule(error: wiber_protocol::line::LineError) -> String {
    let text = error.to_string();
    text.trim_start_matches("ERR usage: ").to_owned()
}

#[expect(
    clippy::cast_precision_loss,
    reason = "durations and counts are far below 2^52"
)]
pub fn as_float(number: impl TryInto<i64>) -> f64 {
    number.try_into().unwrap_or(i64::MAX) as f64
}

/// Formats microseconds as milliseconds, without the unit.
pub fn us_as_millis(us: i64) -> String {
    if us <= 0 {
        "0".to_owned()
    } else {
        millis(as_float(us) / 1e3)
    }
}

/// Formats a duration: `1.48 ms`, `2.4 s`, `3 min 5 s`.
pub fn duration_from_us(us: i64) -> String {
    match us {
        ..1_000_000 => format!("{} ms", us_as_millis(us)),
        1_000_000..60_000_000 => format!("{:.1} s", as_float(us) / 1e6),
        _ => duration(us.unsigned_abs() / 1_000),
    }
}

/// Percent-encodes `text` for a path segment or a query value.
pub fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte) {
            encoded.push(byte.into());
        } else {
            // Writing to a string cannot fail.
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_grouped_and_split_before_the_last_three_digits() {
        assert_eq!(group_digits(0), "0");
        assert_eq!(group_digits(999), "999");
        assert_eq!(group_digits(4_818_286), "4,818,286");
        assert_eq!(compact(4_818_286), "4.8\u{a0}M");
        assert_eq!(compact(12_345), "12\u{a0}k");
        assert_eq!(compact(9_999), "9,999");
        assert_eq!(
            split_last_digits(4_818_286),
            ("4,818,".to_owned(), "286".to_owned())
        );
        assert_eq!(split_last_digits(42), (String::new(), "42".to_owned()));
    }

    #[test]
    fn durations_have_their_two_largest_units() {
        assert_eq!(duration(41_900), "41\u{a0}s");
        assert_eq!(duration(230_000), "3\u{a0}min 50\u{a0}s");
        assert_eq!(duration(240_000), "4\u{a0}min");
        assert_eq!(duration(8_220_000), "2\u{a0}h 17\u{a0}min");
        assert_eq!(duration(273_600_000), "3\u{a0}d 4\u{a0}h");
    }

    #[test]
    fn ages_have_tenths_only_below_ten_seconds() {
        assert_eq!(age(80), "0.0\u{a0}s");
        assert_eq!(age(1_250), "1.2\u{a0}s");
        assert_eq!(age(12_000), "12\u{a0}s");
    }

    #[test]
    fn sizes_and_rates_keep_two_significant_digits() {
        assert_eq!(bytes(999), "999\u{a0}B");
        assert_eq!(bytes(1_250), "1.2\u{a0}kB");
        assert_eq!(bytes(64_000_000), "64\u{a0}MB");
        assert_eq!(bytes(7_900_000_000), "7.9\u{a0}GB");
        assert_eq!(bytes(999_950), "999\u{a0}kB");
        assert_eq!(per_second(12_479.6), "12,480/s");
        assert_eq!(per_second(0.4), "0.4/s");
        assert_eq!(per_second(0.0), "0/s");
        assert_eq!(millis(0.071), "0.071");
        assert_eq!(millis(0.714), "0.71");
        assert_eq!(millis(6.81), "6.8");
        assert_eq!(millis(132.4), "132");
    }

    #[test]
    fn the_bound_sets_the_decimals_of_an_offset() {
        let written = |offset, bound| offset_and_bound(offset, bound).replace(NBSP, " ");
        assert_eq!(written(0.012, 0.014), "+0.012 ± 0.014 ms");
        assert_eq!(written(250.0, 0.1), "+250.0 ± 0.1 ms");
        assert_eq!(written(250.0, 0.000_4), "+250.000 ± 0.001 ms", "never ± 0");
        assert_eq!(written(-0.04, 0.28), "−0.04 ± 0.28 ms");
        assert_eq!(written(5_000.02, 0.2), "+5,000.0 ± 0.2 ms");
        assert_eq!(written(-0.000_2, 0.01), "+0.000 ± 0.010 ms");
        assert_eq!(written(0.0, 0.0), "+0.000 ± 0.000 ms");
        assert_eq!(written(3.0, 12.01), "+3.0 ± 12.1 ms", "a bound is rounded up");
    }

    #[test]
    fn a_distance_has_a_fitting_unit() {
        let written = |ms| clock_difference(ms).replace(NBSP, " ");
        assert_eq!(written(0.008_4), "8.4 µs");
        assert_eq!(written(-0.014), "14 µs");
        assert_eq!(written(4.93), "4.93 ms");
        assert_eq!(written(250.0), "250.0 ms");
        assert_eq!(written(5_000.0), "5.000 s");
        assert_eq!(written(864_000_000.0), "10 d");
        assert_eq!(error_bound(0.013_2).replace(NBSP, " "), "± 14 µs");
        assert_eq!(error_bound(0.014).replace(NBSP, " "), "± 14 µs");
        assert_eq!(error_bound(2.001).replace(NBSP, " "), "± 2.01 ms");
        assert_eq!(ahead_of_or_behind(-0.25).replace(NBSP, " "), "250 µs behind");
        assert_eq!(ahead_of_or_behind(0.25).replace(NBSP, " "), "250 µs ahead of");
        assert_eq!(ahead_or_behind(-5_000.0).replace(NBSP, " "), "5.000 s behind");
    }

    #[test]
    fn names_and_counts_fit_into_a_sentence() {
        assert_eq!(join_with_and(&["n1"]), "n1");
        assert_eq!(join_with_and(&["n1", "n2", "n3"]), "n1, n2 and n3");
        assert_eq!(count_with_noun(1, "entry", "entries"), "1\u{a0}entry");
        assert_eq!(count_with_noun(1_200, "entry", "entries"), "1,200\u{a0}entries");
        assert_eq!(count_word_capital(2), "Two");
        assert_eq!(count_word(12), "12");
    }

    #[test]
    fn the_time_zone_can_move_the_time_of_day_across_midnight() {
        assert_eq!(time_of_day(0, 0), "00:00:00.000");
        assert_eq!(time_of_day(86_399_604, 0), "23:59:59.604");
        assert_eq!(time_of_day(86_399_604, 60), "00:59:59.604");
        assert_eq!(time_of_day(1_000, -1), "23:59:01.000");
    }
}
