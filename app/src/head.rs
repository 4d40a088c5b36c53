//! The header of every page: the navigation, the age of the data, the theme switch and the keyboard shortcuts.

use leptos::prelude::*;
use leptos_router::components::A;

use crate::{
    keys::KeysButton,
    live::{Connection, use_live},
    pages::PAGES,
    prefix::prefixed,
    reactive::{derived, memo},
    theme::ThemeSwitch,
    words::{age, duration},
};

#[component]
pub fn Head() -> impl IntoView {
    view! {
        <div class="head-wrap">
            <header class="head">
                {brand(prefixed("/"))}
                <nav class="places" aria-label="Pages">
                    {PAGES.map(|(_, href, name)| view! { <A href=prefixed(href) exact=href == "/">{name}</A> })}
                </nav>
                <div class="head-end">
                    <Freshness />
                    <ThemeSwitch />
                    <KeysButton />
                </div>
            </header>
        </div>
    }
    .into_any()
}

/// The logo and the name, as a link to `home`.
pub fn brand(home: String) -> impl IntoView {
    view! {
        <a class="brand" href=home aria-label="Wiber, the cluster">
            <svg viewBox="0 0 24 18" aria-hidden="true" focusable="false">
                <path class="lanes" d="M0 2.5H24M0 9H24M0 15.5H24" />
                <path class="arrows" d="M4 2.5 10 15.5M12 15.5 18 2.5" />
            </svg>
            "Wiber"
        </a>
    }
}

/// The connection state as the page header shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fresh {
    /// The value of the `data-connection` attribute, which CSS and tests read.
    state: &'static str,
    words: String,
}

/// Describes how current the page's data is. `age_ms` is the time since the newest frame arrived from the gateway, and
/// `as_of` is the time of day at which it arrived.
fn fresh(connection: Connection, paused: bool, age_ms: i64, as_of: &str) -> Fresh {
    let age_ms = u64::try_from(age_ms).unwrap_or(0);
    let (state, words) = match (connection, paused) {
        (Connection::Rendered, _) => ("rendered", format!("as of {as_of}")),
        (Connection::Lost, _) => (
            "lost",
            format!("gateway lost, data from {} ago", duration(age_ms)),
        ),
        (Connection::Live, true) => ("paused", "paused".to_owned()),
        (Connection::Live, false) => ("live", format!("live, {} old", age(age_ms))),
    };
    Fresh { state, words }
}

#[component]
fn Freshness() -> impl IntoView {
    let live = use_live();
    let shown = memo(move || {
        // The time is shown without milliseconds, because they would change too fast to be read.
        let as_of = live.time_of_day(live.heard_at_ms());
        fresh(
            live.connection(),
            live.paused(),
            live.age_ms(),
            as_of.get(..8).unwrap_or(&as_of),
        )
    });
    let state = memo(move || shown.with(|shown| shown.state));
    let pause = move |_| live.set_paused(!live.paused_untracked());
    view! {
        <span class="freshness" data-connection=move || state.get()>
            <i aria-hidden="true"></i>
            <span class="tabular">{derived(move || shown.with(|shown| shown.words.clone()))}</span>
        </span>
        // Screen readers announce only that the connection is lost or the page is paused. They do not announce the age
        // of the data, which changes all the time.
        <span class="vh" role="status">
            {derived(move || match state.get() {
                "lost" => "The connection to the gateway is lost. Reconnecting.",
                "paused" => "Paused.",
                _ => "",
            })}
        </span>
        <button type="button" class="word needs-wasm" on:click=pause>
            {derived(move || if live.paused() { "resume" } else { "pause" })}
        </button>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_gateway_is_shown_even_while_paused() {
        assert_eq!(
            fresh(Connection::Lost, true, 12_400, "").words,
            "gateway lost, data from 12\u{a0}s ago"
        );
        assert_eq!(fresh(Connection::Live, true, 12_400, "").words, "paused");
    }

    #[test]
    fn a_live_page_shows_its_age_and_a_rendered_one_its_time() {
        assert_eq!(
            fresh(Connection::Live, false, 130, "").words,
            "live, 0.1\u{a0}s old"
        );
        assert_eq!(
            fresh(Connection::Rendered, false, 0, "11:58:41").words,
            "as of 11:58:41"
        );
        assert_eq!(
            fresh(Connection::Live, false, -30, "").words,
            "live, 0.0\u{a0}s old"
        );
    }
}
