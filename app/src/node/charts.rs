//! Draws the activity of the nodes as markup: one small chart of durations for each node, and sparklines of rates.

use std::{fmt::Write as _, ops::RangeInclusive};

use wiber_api::{
    activity::{ActivityReport, NodeActivity, SECONDS_KEPT},
    node_state::{Colour, NodeState},
    view::NodeView,
    words::group_digits,
};

use super::format_us_as_ms;
use crate::markup::{Markup, markup};

/// A sparkline bridges gaps of up to this many seconds, because an idle node does not report every second.
const BRIDGED_SECONDS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Measure {
    Flush,
    Publish,
}

/// The data from the live view that one node's chart panel shows.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Panel {
    id: String,
    state: NodeState,
    is_live: bool,
    is_selected: bool,
    slow_flush_us: Option<u32>,
}

impl Panel {
    pub(super) fn from_node(node: &NodeView, selected: &str) -> Self {
        Self {
            id: node.id.clone(),
            state: NodeState::of(node),
            is_live: node.live,
            is_selected: node.id == selected,
            slow_flush_us: node.slow_flush_us.filter(|_| node.live),
        }
    }
}

/// A logarithmic scale for durations. The range holds exponents: `n` stands for 10^n microseconds. The scale covers at
/// least 0.1 to 100 ms, and widens to fit values outside that range.
struct Scale(RangeInclusive<u32>);

impl Scale {
    fn covering(values_us: impl Iterator<Item = u32>) -> Self {
        let powers = values_us.map(|us| us.clamp(10, 9_999_999).ilog10());
        let (low, high) = powers.fold((2, 5), |(low, high), power| {
            (power.min(low), (power + 1).max(high))
        });
        Self(low..=high)
    }

    /// Returns the distance from the top, in percent.
    fn y(&self, us: u32) -> f64 {
        let (low, high) = (f64::from(*self.0.start()), f64::from(*self.0.end()));
        (100.0 * (high - f64::from(us).log10()) / (high - low)).clamp(0.0, 100.0)
    }
}

pub(super) fn draw_node_panels(
    measure: Measure,
    panels: &[Panel],
    report: Option<&ActivityReport>,
) -> Markup {
    let nodes = report.iter().flat_map(|report| &report.nodes);
    let scale = Scale::covering(
        nodes
            .flat_map(|node| node.flush_us.iter().chain(&node.publish_us))
            .flatten()
            .copied(),
    );
    panels
        .iter()
        .map(|panel| {
            figure(
                measure,
                panel,
                report.and_then(|report| report.node(&panel.id)),
                &scale,
            )
        })
        .collect()
}

fn figure(measure: Measure, panel: &Panel, node: Option<&NodeActivity>, scale: &Scale) -> Markup {
    let (series, current, idle) = match (node, measure) {
        (None, _) => (&[][..], None, "unknown"),
        (Some(node), Measure::Flush) => (&node.flush_us[..], node.current_flush_us, "idle"),
        (Some(node), Measure::Publish) => (&node.publish_us[..], node.current_publish_us, "no publisher"),
    };
    let slow = panel.slow_flush_us.filter(|_| measure == Measure::Flush);
    let now = match (slow, current) {
        _ if !panel.is_live => markup!("<i>{}</i>", panel.state.label()),
        (Some(us), _) => markup!("<b>slow, <span class=\"num\">{}</span></b>", format_us_as_ms(us)),
        (None, Some(us)) => markup!("<span class=\"num\">{}</span>", format_us_as_ms(us)),
        (None, None) => markup!("<i>{idle}</i>"; idle),
    };
    // Writing to a string cannot fail.
    let (mut grid, mut dots) = (Markup::default(), String::new());
    for us in scale.0.clone().map(|power| 10_u32.pow(power)) {
        let label = if us < 1_000_000 {
            (f64::from(us) / 1e3).to_string()
        } else {
            format!("{} s", us / 1_000_000)
        };
        let y = scale.y(us);
        grid.push(&markup!(r#"<line x2="100%" y1="{y:.1}%" y2="{y:.1}%"/><text x="-4" y="{y:.1}%">{label}</text>"#; y, label));
    }
    for (second, us) in measured_points(series) {
        let _ = write!(dots, "M{second} {:.1}h.01", scale.y(us));
    }
    let values = series.iter().flatten();
    let range = values.clone().min().zip(values.max());
    let range = range.map_or_else(
        || "Nothing measured".to_owned(),
        |(low, high)| format!("From {} to {}", format_us_as_ms(*low), format_us_as_ms(*high)),
    );
    let colour = if slow.is_some() {
        Colour::Alarm
    } else {
        panel.state.colour()
    }
    .class();
    let (id, selected, minutes) = (&panel.id, panel.is_selected, SECONDS_KEPT / 60);
    markup!("<figure class=\"{colour}\" data-selected=\"{selected}\"><figcaption><span>{id}</span> {now}</figcaption>\
         <svg role=\"img\" aria-label=\"{range}\">{grid}<svg viewBox=\"0 0 {SECONDS_KEPT} 100\" preserveAspectRatio=\"none\">\
         <path d=\"{dots}\"/></svg></svg><p aria-hidden=\"true\"><span>−{minutes} min</span><span>latest</span></p></figure>"; colour, selected, id, now, range, grid, SECONDS_KEPT, dots, minutes)
}

fn measured_points(series: &[Option<u32>]) -> impl Iterator<Item = (usize, u32)> {
    series
        .iter()
        .enumerate()
        .filter_map(|(second, value)| Some((second, (*value)?)))
}

/// Returns the list items with a node's rates.
pub(super) fn rates(node: Option<&NodeActivity>) -> Markup {
    let item = |verb: &str, of: fn(&NodeActivity) -> &[Option<u32>], unit: &str| {
        let series = node.map_or_default(of);
        let newest = series.iter().rev().take(BRIDGED_SECONDS + 1).flatten().next();
        markup!("<li>{verb} <svg viewBox=\"0 0 {SECONDS_KEPT} 100\" preserveAspectRatio=\"none\" aria-hidden=\"true\">\
             <path d=\"{}\"/></svg> <b class=\"num\">{}</b> {unit}</li>",
            sparkline(series),
            newest.map_or_else(|| "?".to_owned(), |value| group_digits((*value).into())); verb, SECONDS_KEPT, unit)
    };
    [
        item("takes", |node| &node.publishes_per_s, "messages/s"),
        item("delivers", |node| &node.delivered_per_s, "messages/s"),
        item("flushes", |node| &node.flushes_per_s, "times/s"),
        item("clients", |node| &node.clients, "connected"),
    ]
    .iter()
    .collect()
}

fn sparkline(series: &[Option<u32>]) -> String {
    let top = u64::from(series.iter().flatten().copied().fold(1, u32::max));
    let (mut path, mut reach) = (String::new(), None);
    for (second, value) in measured_points(series) {
        let command = if reach >= Some(second) { 'L' } else { 'M' };
        reach = Some(second + BRIDGED_SECONDS + 1);
        let _ = write!(path, "{command}{second} {}", 100 - u64::from(value) * 100 / top);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scale_grows_to_hold_every_value() {
        assert_eq!(Scale::covering([900].into_iter()).0, 2..=5);
        let scale = Scale::covering([0, 400_000].into_iter());
        assert_eq!(scale.0, 1..=6);
        assert!(scale.y(0) > 99.9 && scale.y(1_000_000) < 0.1);
    }

    #[test]
    fn a_sparkline_has_a_gap_where_the_node_was_gone() {
        let series = [Some(0), None, Some(4), None, None, None, None, Some(2)];
        assert_eq!(sparkline(&series), "M0 100L2 0M7 50");
    }
}
