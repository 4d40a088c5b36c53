//! Finds cron expressions that are valid but probably mistaken. Each warning says when the expression really runs, and
//! how to write the schedule that its author probably wanted.

use chrono::NaiveDate;
use tz::TimeZone;

use super::{
    Cron, Dialect, aws,
    fields::{
        DAY_OF_MONTH_FIELD, FIELDS, HOUR_FIELD, MONTH_FIELD, WEEKDAY_FIELD, range_and_step, with_sunday_last,
    },
    split_fields,
};

/// For each field: `(unit, cycle, units per cycle)`. For example, the minute field wraps around after an hour, which is
/// 60 minutes.
const CYCLES: [(&str, &str, usize); 6] = [
    ("second", "minute", 60),
    ("minute", "hour", 60),
    ("hour", "day", 24),
    ("day", "month", 31),
    ("month", "year", 12),
    ("day", "week", 7),
];
const MONTH_DAYS: [usize; 12] = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
/// A cron step such as `*/45` gets a warning if it fires more often than the interval that it suggests. This is the
/// highest rate that is tolerated, in percent.
///
/// For example, `*/45` in the minute field restarts each hour, so it fires at :00 and :45. That is 150% of the rate of
/// "every 45 minutes".
const MAX_RUNS_PERCENT: usize = 110;

/// Returns a warning if a schedule's cron `expression` probably does not do what its author meant.
pub(crate) fn likely_mistake_warning(expression: &str) -> Option<String> {
    let cron = Cron::parse(expression.trim(), TimeZone::utc().into(), Dialect::Debian).ok()?;
    let mut words = split_fields(expression.trim(), Dialect::Debian).ok()?;
    let days = with_sunday_last(words[WEEKDAY_FIELD]);
    let written: Vec<_> = expression.split_whitespace().collect();
    let foreign = other_dialect_warning(&written, &words);
    words[WEEKDAY_FIELD] = &days;
    foreign
        .or_else(|| (0..FIELDS.len()).find_map(|at| step_warning(&cron, words[at], at)))
        .or_else(|| star_before_step_warning(&words))
        .or_else(|| missing_date_warning(&cron, &words))
        .or_else(|| either_day_warning(&cron, &words))
}

fn other_dialect_warning(written: &[&str], words: &[&str]) -> Option<String> {
    if let Some(five) = aws::translate_expression(written) {
        let read = words.iter().zip(FIELDS).enumerate();
        let read = read.filter_map(|(at, (word, (name, ..)))| match *word {
            "*" | "?" => (at <= HOUR_FIELD).then(|| format!("every {name}")),
            _ => Some(format!("{name} {word}")),
        });
        return Some(format!(
            "these look like the six fields of AWS, which end with the year, but here the second comes first, so it runs at {}; \
             for what AWS does, write \"{five}\"",
            read.collect::<Vec<_>>().join(", ")
        ));
    }
    if let Some(at) = [0, 1, HOUR_FIELD, MONTH_FIELD]
        .into_iter()
        .find(|at| words[*at].contains('?'))
    {
        let name = FIELDS[at].0;
        return Some(format!(
            "? in the {name} matches every {name}; write the {name} that you want, or *"
        ));
    }
    // Warn if an expression has both weekday numbers and a `?`. It then probably comes from Quartz or AWS, where 1 is
    // Sunday. In Wiber, 1 is Monday.
    //
    // Do not warn if the weekday field contains `0` or is `1-5`. That suggests Spring, which also uses `?` but numbers
    // the days like Wiber.
    let (days, named) = (
        words[WEEKDAY_FIELD],
        aws::weekday_numbers_to_names(words[WEEKDAY_FIELD]),
    );
    (words[DAY_OF_MONTH_FIELD] == "?" && named != days && days != "1-5" && days != "1-7" && !days.contains('0')).then(|| {
        format!(
            "? is a sign of Quartz and AWS, where day 1 of the week is Sunday, but here it is Monday, so {days} runs one day \
             later than there; for what they do, write {named}, or else replace ? by *"
        )
    })
}

/// Warns about a step such as `*/90` in the field with the index `at`. Authors read `*/90` as "every 90 minutes", but a
/// step only selects values within its own field, here 0 to 59.
fn step_warning(cron: &Cron, word: &str, at: usize) -> Option<String> {
    let ((unit, cycle, count), field) = (CYCLES[at], FIELDS[at]);
    let (name, first, ..) = field;
    word.split(',').filter(|item| item.contains('/')).find_map(|item| {
        let (range, step) = range_and_step(item, field)?;
        let values: Vec<_> = range.clone().step_by(step).collect();
        let way_out = match at {
            MONTH_FIELD => "list the months that you want, such as jan,jul".to_owned(),
            _ if at < HOUR_FIELD && step.is_multiple_of(count) && CYCLES[at + 1].2.is_multiple_of(step / count) => {
                format!("write {} there, and */{} in the {cycle}", values[0], step / count)
            }
            _ => format!(
                "for every {step} {unit}s, use an interval instead of cron, such as `--every {step}{}`",
                &unit[..1]
            ),
        };
        if let [only] = values[..] {
            return (step != count).then(|| {
                format!(
                    "the step of {item} goes beyond its range, so it matches only the {name} {only}, once in each {cycle}; {way_out}"
                )
            });
        }
        let (runs, units) = if at == DAY_OF_MONTH_FIELD {
            let in_month = |days: &usize| values.iter().filter(|day| **day as usize <= *days).count();
            (MONTH_DAYS.iter().map(in_month).sum(), 365)
        } else {
            (values.len(), count)
        };
        let wraps = item == word && *range.end() as usize + 1 >= first as usize + count && runs_in_consecutive_cycles(cron, at);
        (wraps && step != count && 100 * runs * step > MAX_RUNS_PERCENT * units).then(|| {
            let values: Vec<_> = values.iter().map(u32::to_string).collect();
            format!(
                "the step of {item} begins again in each {cycle}, so it matches the {name} {}, at uneven distances; {way_out}",
                values.join(",")
            )
        })
    })
}

/// Returns whether the expression runs in two consecutive cycles of the field `at`. For the minute field, that means
/// two consecutive hours.
fn runs_in_consecutive_cycles(cron: &Cron, at: usize) -> bool {
    let has_pair = |at: usize| cron.fields[at].bits & cron.fields[at].bits >> 1 != 0;
    match at {
        HOUR_FIELD => has_pair(DAY_OF_MONTH_FIELD) && has_pair(WEEKDAY_FIELD),
        MONTH_FIELD | WEEKDAY_FIELD => true,
        _ => has_pair(at + 1),
    }
}

fn star_before_step_warning(words: &[&str]) -> Option<String> {
    let is_step = |word: &str| word.strip_prefix("*/").is_some_and(|step| step != "1");
    let at = (0..HOUR_FIELD).find(|at| words[*at] == "*" && is_step(words[at + 1]))?;
    let ((unit, cycle, _), step) = (CYCLES[at], words[at + 1]);
    Some(format!(
        "* in the {unit} runs 60 times in each {cycle} that {step} matches; for one run, write 0 in the {unit}"
    ))
}

/// Warns if a listed month has none of the listed days, as with 31 April.
fn missing_date_warning(cron: &Cron, words: &[&str]) -> Option<String> {
    let dates = &cron.fields[DAY_OF_MONTH_FIELD];
    if !dates.moving.is_empty() || words[MONTH_FIELD].contains(['*', '?', '-', '/']) {
        return None;
    }
    let lacks_date = |month: u32| NaiveDate::from_ymd_opt(2000, month, dates.bits.trailing_zeros()).is_none();
    let mut months = (1..).zip(FIELDS[MONTH_FIELD].3.split(' '));
    let (_, month) = months.find(|(month, _)| cron.fields[MONTH_FIELD].has(*month) && lacks_date(*month))?;
    let effect = if cron.takes_either_day {
        "only the day of the week counts"
    } else {
        "nothing runs"
    };
    Some(format!(
        "the day {} never comes in {month}, so {effect} in that month; for the last day of a month, write L",
        words[DAY_OF_MONTH_FIELD]
    ))
}

/// Warns if the author probably expects that the day of the month and the day of the week must both match. Cron runs if
/// either matches.
fn either_day_warning(cron: &Cron, words: &[&str]) -> Option<String> {
    let (dates, days) = (
        cron.fields[DAY_OF_MONTH_FIELD].bits,
        cron.fields[WEEKDAY_FIELD].bits & 0x7f,
    );
    let (first, count) = (dates.trailing_zeros(), dates.count_ones());
    let way_out = match (count == 31, days == 0x7f) {
        _ if !cron.takes_either_day => return None,
        (true, false) => "that is every day; write * in the day of the month".to_owned(),
        (false, true) => "that is every day; write * in the day of the week".to_owned(),
        _ if days.is_power_of_two() && count == 7 && dates >> first == 0x7f => {
            let day = FIELDS[WEEKDAY_FIELD]
                .3
                .split(' ')
                .nth(days.trailing_zeros() as usize)?;
            let which = if first > 22 {
                "L".to_owned()
            } else {
                format!("#{}", first.div_ceil(7))
            };
            format!(
                "for one run in a month, write * in the day of the month, and {day}{which} in the day of the week"
            )
        }
        _ => return None,
    };
    Some(format!(
        "it runs on the days {} of the month, and also on each day {} of the week; {way_out}",
        words[DAY_OF_MONTH_FIELD], words[WEEKDAY_FIELD]
    ))
}
