//! A small chart of values over time, up to the present. Its caption states the figures as text.

use wiber_api::words::{as_float, duration};

use crate::{
    markup::{Markup, markup},
    ui::{clock::format_duration, trend::line},
};

/// The axis of time has at least this many steps.
const FEWEST_STEPS: usize = 12;

pub(crate) struct Line<'a> {
    pub(crate) class: &'a str,
    /// One value for each step, oldest first.
    pub(crate) values: &'a [Option<f64>],
    /// The name and the value that the caption shows.
    pub(crate) caption: (&'a str, String),
}

#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Ms,
    /// A rate: a count per this unit of time, such as `s`.
    Per(&'static str),
}

#[expect(clippy::cast_possible_truncation, reason = "a duration, rounded")]
pub(crate) fn time(ms: f64) -> String {
    format_duration(ms as i64).replace(".0", "").replace("<1", "0")
}

/// Returns the lowest round number that is not below `most`. Long times are rounded in minutes or hours instead of
/// milliseconds.
fn round_axis_max(most: f64, is_time: bool) -> f64 {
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

/// Draws `lines` on a shared scale. `overlay` is drawn on top of the plot, and must position its elements in percent.
pub(crate) fn chart(lines: &[Line<'_>], unit: Unit, step_ms: u64, overlay: &Markup) -> Markup {
    let all = lines.iter().flat_map(|line| line.values).flatten();
    let top = round_axis_max(all.copied().fold(0.0, f64::max), matches!(unit, Unit::Ms));
    let highest = match unit {
        Unit::Ms => time(top),
        Unit::Per(unit) if top < 1_000.0 => format!("{top:.0}/{unit}"),
        Unit::Per(unit) => format!("{:.0}k/{unit}", top / 1_000.0),
    };
    let steps = lines[0].values.len();
    let width = steps.max(FEWEST_STEPS);
    let titles = lines.iter().map(|of| {
        markup!(
            r#"<span class="{}">{} <b>{}</b></span> "#,
            of.class,
            of.caption.0,
            of.caption.1
        )
    });
    let paths = lines
        .iter()
        .rev()
        .map(|of| markup!(r#"<path class="{}" d="{}"/>"#, of.class, line(of.values, top)));
    markup!(
        r#"<figure><figcaption>{}</figcaption><div class="chart" aria-hidden="true"><i>{highest}</i><i>0</i><svg viewBox="{} 0 {width} 100" preserveAspectRatio="none">{}</svg><i>−{}</i><i>now</i>{overlay}</div></figure>"#,
        titles.collect::<Markup>(), as_float(steps) - as_float(width), paths.collect::<Markup>(), duration(step_ms * width as u64); highest, width, overlay
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_ends_at_a_round_value() {
        let tops = [0.0, 3.0, 480.0, 1_200.0, 55_000.0, 250_000.0, 4_000_000.0]
            .map(|ms| time(round_axis_max(ms, true)).replace('\u{a0}', " "));
        assert_eq!(tops, ["1 ms", "5 ms", "500 ms", "2 s", "1 min", "5 min", "2 h"]);
    }
}
