//! Shows the most recently played scenario: a hint on what to watch for, and one bar per publish that shows its
//! duration.

use leptos::prelude::*;
use wiber_api::{
    faults::{PUBLISH_INTERVAL_MS, PUBLISHES_AFTER_HEALING, Playback, Scenario, TOPIC},
    sort::sort_by_key,
    words::{NBSP, clock_difference},
};

use super::{button, studio::Studio};
use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::{derived, memo},
};

/// The duration of a scenario that only measures publishes and injects no faults.
const TIMING_SECONDS: u64 = 8;

pub(super) fn playback(studio: Studio) -> AnyView {
    let text = move |of: fn(&Playback) -> String, idle: String| {
        memo(move || studio.playback.read().as_ref().map_or_else(|| idle.clone(), of))
    };
    let title = text(
        |playback| playback.scenario.title.clone(),
        "What a publisher sees".to_owned(),
    );
    let watch = text(
        |playback| playback.scenario.watch.clone().unwrap_or_default(),
        format!("A scenario publishes two messages a second to the topic {TOPIC}, and times each."),
    );
    let bars =
        memo(move || publish_duration_bars(studio.playback.read().as_ref().unwrap_or(&Playback::default())));
    let time = move || {
        studio.play(&Scenario {
            title: "Timed publishes".to_owned(),
            watch: Some("Break or heal something meanwhile, and see what a publisher notices.".to_owned()),
            seconds: TIMING_SECONDS,
            ..Scenario::default()
        });
    };
    let is_busy = derived(move || studio.is_locked() || studio.is_playing.get());
    view! {
        <div class="fault-playback" role="group" aria-label="Newest scenario">
            <div>
                <p><b>{title}</b><i>{text(progress, String::new())}</i>{button("word", "time publishes now", "", is_busy, Box::new(time))}</p>
                <p aria-live="polite">{watch}</p>
                <p>{text(summary, String::new())}</p>
            </div>
            <div aria-hidden="true" inner_html=markup_signal(move || bars.get())></div>
        </div>
    }
    .into_any()
}

fn progress(playback: &Playback) -> String {
    let elapsed = playback.publishes.len() as u64 * PUBLISH_INTERVAL_MS / 1_000;
    match playback.healed_after {
        _ if playback.scenario.faults.is_empty() => {
            if playback.is_over { "done" } else { "running" }.to_owned()
        }
        None => format!(
            "heals in {}{NBSP}s",
            playback.scenario.seconds.saturating_sub(elapsed)
        ),
        Some(_) if playback.not_healed.is_empty() => "healed".to_owned(),
        Some(_) => format!("not healed: {}", playback.not_healed.join(" ")),
    }
}

fn summary(playback: &Playback) -> String {
    let mut times: Vec<f64> = playback
        .publishes
        .iter()
        .filter_map(|publish| publish.took_ms)
        .collect();
    // Sort the floats by their bits, which gives the numeric order for positive numbers.
    sort_by_key(&mut times, |time| time.to_bits());
    let spread = times.last().map(|slowest| {
        format!(
            ": median {}, slowest {}",
            clock_difference(times[times.len() / 2]),
            clock_difference(*slowest)
        )
    });
    let error = playback
        .publishes
        .iter()
        .find_map(|publish| publish.error.as_ref());
    format!(
        "{} of {} acknowledged{}.{}",
        times.len(),
        playback.publishes.len(),
        spread.unwrap_or_default(),
        error.map_or_default(|error| format!(" First error: {error}.")),
    )
}

/// Draws the publishes' durations on a logarithmic scale. The time with faults is shaded.
#[allow(clippy::cast_precision_loss, reason = "a scenario has few publishes")]
fn publish_duration_bars(playback: &Playback) -> Markup {
    let planned = (playback.scenario.seconds * 1_000 / PUBLISH_INTERVAL_MS) as f64;
    let step = 236.0 / (planned + PUBLISHES_AFTER_HEALING as f64).max(playback.publishes.len() as f64);
    let top = |ms: f64| (62.0 - 13.0 * ms.log10()).clamp(0.0, 68.0);
    let mut shapes = Markup::default();
    if !playback.scenario.faults.is_empty() {
        let width = step * playback.healed_after.map_or(planned, |count| count as f64);
        shapes.push(&markup!(r#"<path class="during" d="M44 0h{width:.1}V70H44Z"/>"#; width));
    }
    for (ms, label) in [(1.0, "1 ms"), (100.0, "0.1 s"), (10_000.0, "10 s")] {
        shapes.push(
            &markup!(r#"<path class="level" d="M44 {0:.0}H280"/><text x="38" y="{0:.0}">{label}</text>"#,
            top(ms); label),
        );
    }
    for (place, publish) in playback.publishes.iter().enumerate() {
        let (class, y) = match (publish.took_ms, &publish.error) {
            (Some(ms), _) => ("acknowledged", top(ms)),
            (None, Some(_)) => ("unacknowledged", 0.0),
            (None, None) => ("awaited", 64.0),
        };
        let (x, width) = (44.0 + step * (place as f64 + 0.2), step * 0.6);
        shapes.push(
            &markup!(r#"<path class="{class}" d="M{x:.1} 70V{y:.1}h{width:.1}V70Z"/>"#; class, x, y, width),
        );
    }
    markup!(r#"<svg viewBox="0 0 280 70">{}</svg>"#, shapes)
}
