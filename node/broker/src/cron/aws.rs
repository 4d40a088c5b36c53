//! Recognises the cron expressions of AWS, and translates the days of the week of AWS and Quartz, which count from Sunday as 1.

use super::fields::{FIELDS, HOUR, MONTH, WEEKDAY};

/// Translates an AWS expression into five cron fields. AWS has six fields, from the minute to the year. Returns `None`
/// unless one of AWS's two day fields is `?`.
pub(super) fn translated(words: &[&str]) -> Option<String> {
    let [minute, hour, date, month, days, _year] = words else {
        return None;
    };
    [words[HOUR], words[MONTH]]
        .contains(&"?")
        .then(|| format!("{minute} {hour} {date} {month} {}", named_days(days)).replace('?', "*"))
}

/// Replaces the numbers of days by their names, such as `2-6` by `mon-fri`.
pub(super) fn named_days(days: &str) -> String {
    let (mut named, mut is_count) = (String::new(), false);
    for sign in days.chars() {
        is_count = matches!(sign, '/' | '#') || (is_count && sign != ',');
        let mut week = ('1'..='7').zip(FIELDS[WEEKDAY].3.split(' '));
        match week.find(|(number, _)| *number == sign && !is_count) {
            Some((_, name)) => named += name,
            None => named.push(sign),
        }
    }
    named
}
