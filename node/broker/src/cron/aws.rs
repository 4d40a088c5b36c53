//! Recognises AWS cron expressions. Also translates weekday numbers from AWS and Quartz, which number Sunday as 1
//! instead of 0.

use super::fields::{FIELDS, HOUR_FIELD, MONTH_FIELD, WEEKDAY_FIELD};

/// Translates an AWS cron expression, which has six fields from minute to year, into the usual five fields. Returns
/// `None` unless the day of the month or of the week is `?`, as AWS requires.
pub(super) fn translate_expression(words: &[&str]) -> Option<String> {
    let [minute, hour, date, month, days, _year] = words else {
        return None;
    };
    [words[HOUR_FIELD], words[MONTH_FIELD]].contains(&"?").then(|| {
        format!(
            "{minute} {hour} {date} {month} {}",
            weekday_numbers_to_names(days)
        )
        .replace('?', "*")
    })
}

/// Replaces AWS's weekday numbers (1 is Sunday) with names. For example, `2-6` becomes `mon-fri`.
pub(super) fn weekday_numbers_to_names(days: &str) -> String {
    let (mut named, mut is_count) = (String::new(), false);
    for sign in days.chars() {
        is_count = matches!(sign, '/' | '#') || (is_count && sign != ',');
        let mut week = ('1'..='7').zip(FIELDS[WEEKDAY_FIELD].3.split(' '));
        match week.find(|(number, _)| *number == sign && !is_count) {
            Some((_, name)) => named += name,
            None => named.push(sign),
        }
    }
    named
}
