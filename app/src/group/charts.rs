//! Four small charts of a group's last hour, on one scale of time.

use leptos::prelude::*;
use wiber_api::{
    board::Charts,
    words::{duration, lasting, per_second, real},
};

use super::Group;
use crate::{
    markup::{Markup, markup, shown},
    reactive::memo,
    rest::{self, Refresh},
    ui::{parts::section, trend::line},
};

/// The axis of time has at least this many steps.
const FEWEST_STEPS: usize = 12;

/// The class, the name and the values of a line.
type Line<'a> = (&'a str, &'a str, &'a [Option<f64>]);

#[expect(clippy::cast_possible_truncation, reason = "a duration, rounded")]
fn time(ms: f64) -> String {
    match ms as i64 {
        ms @ ..1_000 => format!("{ms} ms"),
        ms => lasting(ms * 1_000).replace(".0 s", " s"),
    }
}

/// Returns the lowest round number that is not below `most`. Times are round in their units.
fn top(most: f64, is_time: bool) -> f64 {
    let units = [3_600_000.0, 60_000.0].into_iter();
    let unit = units
        .filter(|_| is_time)
        .find(|unit| most > unit * 0.8)
        .unwrap_or(1.0);
    let scaled = (most / unit).max(1.0);
    let power = 10_f64.powf(scaled.log10().floor());
    unit * [1.0, 2.0, 5.0]
        .map(|factor| factor * power)
        .into_iter()
        .find(|top| *top >= scaled)
        .unwrap_or(10.0 * power)
}

fn chart(lines: &[Line<'_>], is_time: bool, step_ms: u64) -> Markup {
    let words = |value| {
        if is_time {
            time(value)
        } else {
            per_second(value).replace(".0/", "/")
        }
    };
    let all = lines.iter().flat_map(|line| line.2).flatten();
    let (top, steps) = (top(all.copied().fold(0.0, f64::max), is_time), lines[0].2.len());
    let width = steps.max(FEWEST_STEPS);
    let titles = lines.iter().map(|(class, name, values)| {
        let now = values.last().copied().flatten().map_or("–".to_owned(), words);
        markup!(r#"<span class="{class}">{name} <b>{now}</b></span> "#; class, name, now)
    });
    let paths = lines
        .iter()
        .rev()
        .map(|(class, _, values)| markup!(r#"<path class="{class}" d="{}"/>"#, line(values, top); class));
    markup!(
        r#"<figure><figcaption>{}</figcaption><div class="chart" aria-hidden="true"><i>{}</i><i>0</i><svg viewBox="{} 0 {width} 100" preserveAspectRatio="none">{}</svg><i>−{}</i><i>now</i></div></figure>"#,
        titles.collect::<Markup>(), words(top), real(steps) - real(width), paths.collect::<Markup>(), duration(step_ms * width as u64); width
    )
}

fn all(of: &Charts) -> Markup {
    let times = [
        ("waited", &of.waited_ms),
        ("ran", &of.ran_ms),
        ("oldest job", &of.oldest_ms),
    ];
    let times = times.map(|(name, values)| chart(&[("", name, values)], true, of.step_ms));
    let rates = chart(
        &[
            ("committed", "done", &of.done_per_s),
            ("alarm", "failed", &of.failed_per_s),
        ],
        false,
        of.step_ms,
    );
    [rates].into_iter().chain(times).collect()
}

pub(super) fn charts(group: Group) -> AnyView {
    let loaded = rest::load::<Charts>(Refresh::Seconds(5), move || group.api_path() + "/charts");
    let html = memo(move || loaded.read(all));
    let content = view! { <div class="set board-charts" inner_html=shown(move || html.get())></div> };
    section(
        "",
        "Progress",
        "Up to an hour. Times are of sampled jobs.".into_any(),
        vec![content.into_any()],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_ends_at_a_round_value() {
        let tops = [0.0, 3.0, 480.0, 1_200.0, 55_000.0, 250_000.0, 4_000_000.0]
            .map(|ms| time(top(ms, true)).replace('\u{a0}', " "));
        assert_eq!(tops, ["1 ms", "5 ms", "500 ms", "2 s", "1 min", "5 min", "2 h"]);
    }
}
