//! The lag of a group over time. The nodes keep no such history, so the page collects it while it is open.

use leptos::prelude::*;
use wiber_api::words::{duration, grouped};

use super::{
    Group,
    parts::{drawing, paragraph, section},
    scale::share,
};
use crate::{
    markup::{Markup, markup},
    reactive::memo,
};

/// Maximum number of samples, one a second. A new sample displaces the oldest one.
const MAX_SAMPLES: usize = 300;
/// After a longer time without a sample, the figure starts again.
const MAX_GAP_MS: u64 = 10_000;

/// A cluster time in milliseconds, and the lag at that time.
type Sample = (i64, u64);

/// Returns the time that the samples cover and the highest lag, if the lag has changed at all.
fn extent(samples: &[Sample]) -> Option<(u64, u64)> {
    let (first, last) = (samples.first()?, samples.last()?);
    let highest = samples.iter().map(|sample| sample.1).max()?;
    samples
        .iter()
        .any(|sample| sample.1 != first.1)
        .then_some((last.0.abs_diff(first.0), highest))
}

fn chart(samples: &[Sample]) -> Markup {
    let line = match extent(samples) {
        Some((span_ms, highest)) => {
            let point = |(at_ms, lag): &Sample| {
                format!(
                    "{:.1},{:.0}",
                    share(at_ms.abs_diff(samples[0].0), span_ms),
                    100.0 - share(*lag, highest)
                )
            };
            samples.iter().map(point).collect::<Vec<_>>().join(" ")
        }
        None if samples.iter().any(|sample| sample.1 > 0) => "0,50 100,50".to_owned(),
        None => "0,100 100,100".to_owned(),
    };
    markup!(r#"<svg viewBox="0 0 100 100" preserveAspectRatio="none"><polygon points="0,100 {line} 100,100"/><polyline points="{line}"/></svg>"#; line)
}

fn caption(samples: &[Sample]) -> String {
    let [first, last] =
        [samples.first(), samples.last()].map(|sample| grouped(sample.map_or(0, |sample| sample.1)));
    match extent(samples) {
        Some((span_ms, highest)) => format!(
            "From {first} to {last} in the last {}; at most {}.",
            duration(span_ms),
            grouped(highest)
        ),
        None => format!("Unchanged at {last}."),
    }
}

pub(super) fn trend(group: Group) -> AnyView {
    let samples = Memo::new(move |before: Option<&Vec<Sample>>| {
        let mut samples = before.cloned().unwrap_or_default();
        if let Some(sample) = group.read(|topic, group| Some((topic.at_ms, group.summary.lag))) {
            if samples
                .last()
                .is_some_and(|last| last.0.abs_diff(sample.0) > MAX_GAP_MS)
            {
                samples.clear();
            } else if samples.len() == MAX_SAMPLES {
                samples.remove(0);
            }
            samples.push(sample);
        }
        samples
    });
    let content = vec![
        drawing("set", memo(move || chart(&samples.read()))),
        paragraph("small q", memo(move || caption(&samples.read()))),
    ];
    section(
        "group-trend",
        "Lag over time",
        "While this page is open, up to five minutes.".into_any(),
        content,
    )
}
