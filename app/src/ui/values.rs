//! Formats and parses settings. Formatting a limit and parsing the text again returns exactly the same number.

use wiber_api::words::group_digits;
use wiber_protocol::{
    quantity::{size, time_span},
    settings::{Field, Kind, Unit, Value, Values},
};

pub(crate) fn label(setting: &Field) -> &'static str {
    if setting.label.is_empty() {
        setting.option
    } else {
        setting.label
    }
}

pub(crate) fn format_setting(setting: &Field, value: &Value) -> String {
    setting.kind.show(value, |unit, number| match unit {
        Unit::Ms => exact_span(number),
        Unit::Bytes => exact_size(number),
        Unit::Count => group_digits(number),
    })
}

/// Returns the label and formatted value of each setting that was added in log format 4 or later. Skips the settings
/// named in `told`, which the page already describes in a sentence.
pub(crate) fn other_settings(
    settings: &Values,
    told: &[&str],
) -> impl Iterator<Item = (&'static str, String)> {
    let later = settings
        .0
        .iter()
        .filter(|(setting, _)| setting.since > 0 && !told.contains(&setting.name));
    later.map(|(setting, value)| (label(setting), format_setting(setting, value)))
}

pub(crate) fn parse_setting(setting: &Field, text: &str) -> Result<Value, String> {
    let number = |unit, text: &str| match unit {
        Unit::Ms => parse_span(label(setting), text),
        Unit::Bytes => parse_size(label(setting), text),
        Unit::Count => parse_count(label(setting), text),
    };
    if let Kind::Limit(unit) = setting.kind {
        return number(unit, text).map(Value::from);
    }
    let value = setting.kind.parse(text, |unit, text| match text.trim() {
        "0" => Some(0),
        text if unit == Unit::Ms => time_span(text)?.as_millis().try_into().ok(),
        text => number(unit, text).ok()?,
    });
    let is_in_range = |value: &Value| match (&setting.kind, value.as_u64()) {
        (Kind::Number(_, range), Some(number)) => range.contains(&number),
        _ => true,
    };
    value
        .filter(is_in_range)
        .ok_or_else(|| format!("“{}” cannot be “{text}”.", label(setting)))
}

pub(crate) fn exact_span(ms: u64) -> String {
    format_in_exact_unit(
        ms,
        &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")],
        "ms",
    )
}

pub(crate) fn exact_size(bytes: u64) -> String {
    let units = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    format_in_exact_unit(bytes, &units, "B")
}

fn format_in_exact_unit(number: u64, units: &[(u64, &str)], smallest: &str) -> String {
    let (factor, unit) = units
        .iter()
        .copied()
        .find(|(factor, _)| number > 0 && number.is_multiple_of(*factor))
        .unwrap_or((1, smallest));
    format!("{} {unit}", number / factor)
}

/// Returns milliseconds, or `None` for an empty field. The error names the field by its `label`.
pub(crate) fn parse_span(label: &str, text: &str) -> Result<Option<u64>, String> {
    parse(label, text, "a time such as 30 s, 12 h or 7 d", |text| {
        time_span(text)?.as_millis().try_into().ok()
    })
}

fn parse_size(label: &str, text: &str) -> Result<Option<u64>, String> {
    parse(label, text, "a size such as 500 MB or 1 GiB", size)
}

pub(crate) fn parse_count(label: &str, text: &str) -> Result<Option<u64>, String> {
    parse(label, text, "a whole number of at least 1", |text| {
        let are_thousands = text.split(',').skip(1).all(|group| group.len() == 3);
        text.replace(',', "").parse().ok().filter(|_| are_thousands)
    })
}

fn parse(
    label: &str,
    text: &str,
    expected: &str,
    read: fn(&str) -> Option<u64>,
) -> Result<Option<u64>, String> {
    match (text.trim(), read(text.trim())) {
        ("" | "ever" | "none" | "all", _) => Ok(None),
        (_, Some(number @ 1..)) => Ok(Some(number)),
        _ => Err(format!("“{label}” must be {expected}, or empty.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn done_jobs_can_be_kept_for_no_time_but_not_by_a_word_for_no_limit() {
        let mut fields = wiber_protocol::settings::TopicSettings::FIELDS.iter();
        let setting = fields.find(|field| field.name == "keep_done_ms").unwrap();
        for text in ["0", "0 s", &format_setting(setting, &0.into())] {
            assert_eq!(parse_setting(setting, text), Ok(0.into()), "{text}");
        }
        for text in ["ever", "none", "4000 d"] {
            assert!(parse_setting(setting, text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_limit_survives_the_form_and_a_typo_is_not_taken_for_no_limit() {
        for number in [1, 1_500, 90_000, 1 << 30, 604_800_000, u64::MAX] {
            assert_eq!(parse_span("", &exact_span(number)), Ok(Some(number)));
            assert_eq!(parse_size("", &exact_size(number)), Ok(Some(number)));
        }
        for typo in ["0", "1,5", "1O", "-1"] {
            assert!(parse_count("", typo).is_err(), "{typo}");
        }
    }
}
