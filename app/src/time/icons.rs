//! The icons of the clock states. Each state has an icon of a different shape, so that readers can tell them apart
//! without colour.

use leptos::prelude::*;
use wiber_api::node_state::Colour;
use wiber_protocol::status::ProbeState;

use super::clocks::Agreement;

const DISC_PATH: &str = "M6 1.6a4.4 4.4 0 1 0 .01 0Z";
const WARNING_PATH: &str = "M6 .6 11.4 11H.6ZM6 4.4v3.2M6 8.9v.6";
const CLOCK_PATH: &str = "M6 1.6a4.4 4.4 0 1 0 .01 0ZM6 3.4V6l2 1.2";
const DASHES_PATH: &str = "M1.5 6h1.5M5.2 6h1.6M9 6h1.5";

/// Renders an icon with the SVG path `shape`. Screen readers skip the icon, because a word with the same meaning stands
/// beside it.
pub fn icon(shape: Signal<String>) -> AnyView {
    // The disc is the only shape that is filled.
    let class = crate::reactive::derived(move || {
        let fill = if shape.with(|shape| shape == DISC_PATH) {
            "solid"
        } else {
            "line"
        };
        format!("icon {fill}")
    });
    view! {
        <svg class=class viewBox="0 0 12 12" aria-hidden="true" focusable="false">
            <path d=shape />
        </svg>
    }
    .into_any()
}

pub fn agreement_shape(agreement: Agreement) -> &'static str {
    match agreement {
        Agreement::Agrees => DISC_PATH,
        Agreement::Outvoted => WARNING_PATH,
        Agreement::Unsynchronised => CLOCK_PATH,
        Agreement::Offline => DASHES_PATH,
    }
}

pub fn agreement_colour(agreement: Agreement) -> Colour {
    match agreement {
        Agreement::Agrees => Colour::Plain,
        Agreement::Outvoted => Colour::Alarm,
        Agreement::Unsynchronised | Agreement::Offline => Colour::Quiet,
    }
}

pub fn probe_shape(state: ProbeState) -> &'static str {
    match state {
        ProbeState::Good => DISC_PATH,
        ProbeState::False => WARNING_PATH,
        ProbeState::Unknown => CLOCK_PATH,
        ProbeState::Silent => DASHES_PATH,
    }
}
