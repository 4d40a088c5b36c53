//! Charts of a rate over the last hour, from the history that the gateway keeps.

use leptos::prelude::*;
use wiber_api::{
    console::Trend,
    words::{as_float, duration, per_second, percent_encode},
};

use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::memo,
    rest::{self, Refresh},
    ui::parts::{drawing, paragraph, section},
};

fn highest(trend: &Trend) -> f64 {
    trend.values.iter().flatten().copied().fold(0.0, f64::max)
}

/// Returns the SVG path of a line, with one unit of width for each value. The value `top` is drawn at y = 1, and zero
/// at y = 99.
pub(crate) fn line(values: &[Option<f64>], top: f64) -> Markup {
    let steps = values.iter().enumerate().filter_map(|(at, value)| {
        let pen = if values[..at].last().is_some_and(Option::is_some) {
            "L"
        } else {
            "M"
        };
        Some(markup!("{pen}{} {:.0}h1", as_float(at), 99.0 - 98.0 * ((*value)? / top); pen))
    });
    steps.collect()
}

fn chart(trend: &Trend) -> Markup {
    let (top, width) = (highest(trend).max(f64::MIN_POSITIVE), trend.values.len().max(1));
    markup!(r#"<svg viewBox="0 0 {width} 100" preserveAspectRatio="none"><path d="{}"/></svg>"#, line(&trend.values, top); width)
}

fn caption(trend: &Trend) -> String {
    let known = || trend.values.iter().flatten().copied();
    let Some((first, last)) = known().next().zip(known().next_back()) else {
        return "The gateway has no figures for this yet.".to_owned();
    };
    let [first, last, most] =
        [first, last, highest(trend)].map(|value| per_second(value).replace(".0/", "/"));
    let span = |steps: usize| duration(trend.step_ms * steps as u64);
    match trend
        .values
        .iter()
        .rev()
        .take_while(|value| value.is_none())
        .count()
    {
        0 => format!(
            "From {first} to {last} in the last {}; at most {most}.",
            span(trend.values.len())
        ),
        unknown => format!(
            "At most {most}. There are no figures for the last {}.",
            span(unknown)
        ),
    }
}

/// Shows the rate of a topic. An empty `topic` selects the whole cluster.
pub(crate) fn trend(topic: Memo<String>) -> AnyView {
    let loaded = rest::load::<Trend>(Refresh::Seconds(5), move || {
        format!("/api/trend?topic={}", percent_encode(&topic.get()))
    });
    let trend = move || loaded.value.get().unwrap_or_default();
    section(
        "trend",
        "Rate over time",
        "Up to an hour.".into_any(),
        vec![
            drawing("set", memo(move || chart(&trend()))),
            paragraph("small q", memo(move || caption(&trend()))),
        ],
    )
}

/// Shows the rate of a topic as a sparkline for a headline. An empty `topic` means the whole cluster.
pub(crate) fn spark(topic: String) -> AnyView {
    let loaded = rest::load::<Trend>(Refresh::Seconds(5), move || {
        format!("/api/trend?topic={}", percent_encode(&topic))
    });
    let trend = memo(move || {
        loaded
            .value
            .get()
            .filter(|trend| highest(trend) > 0.0)
            .unwrap_or_default()
    });
    let title = memo(move || caption(&trend.read()));
    view! { <span class="spark" aria-hidden="true" title=title inner_html=markup_signal(move || chart(&trend.read()))></span> }.into_any()
}
