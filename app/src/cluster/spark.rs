//! A sparkline of the commit rate over the last minute, from the samples that this page has received.

use std::fmt::Write;

use leptos::prelude::*;
use wiber_api::words::per_second;

use crate::{
    live::{RATE_SAMPLES, use_live},
    ui::stale::held,
};

pub const HEIGHT: f64 = 22.0;

/// Returns the SVG path of the sparkline for the commit rates `rates`. The newest rate is at the right edge. The path
/// is empty if there are fewer than two rates or if all are zero.
pub fn path(rates: impl ExactSizeIterator<Item = f64> + Clone) -> String {
    let mut path = String::new();
    let count = rates.len();
    let highest = rates.clone().fold(0.0, f64::max);
    if count < 2 || highest <= 0.0 {
        return path;
    }
    for (place, rate) in rates.enumerate() {
        let x = RATE_SAMPLES - count + place;
        let y = HEIGHT - 2.0 - (HEIGHT - 4.0) * rate / highest;
        // Writing to a string cannot fail.
        let _ = write!(path, "{}{x} {y:.1}", if place == 0 { 'M' } else { 'L' });
    }
    path
}

#[component]
pub fn Spark() -> impl IntoView {
    let live = use_live();
    let drawn = held(live, move || path(live.rates().iter().copied()));
    let label = held(live, move || {
        let rates = live.rates();
        format!(
            "commit rate over the last minute, maximum {}",
            per_second(rates.iter().copied().fold(0.0, f64::max))
        )
    });
    view! {
        <svg
            class="spark"
            viewBox=format!("0 0 {} {HEIGHT}", RATE_SAMPLES - 1)
            preserveAspectRatio="none"
            role="img"
            aria-label=move || label.get()
        >
            <path d=move || drawn.get() />
        </svg>
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sample_draws_no_line_and_the_newest_sample_is_at_the_right() {
        assert_eq!(path([3.0].into_iter()), "");
        assert_eq!(path([0.0, 10.0].into_iter()), "M58 20.0L59 2.0");
    }

    #[test]
    fn a_minute_without_commits_draws_no_line() {
        assert_eq!(path([0.0, 0.0].into_iter()), "");
    }
}
