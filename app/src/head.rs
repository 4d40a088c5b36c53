//! The header of every page: the navigation, the state of the connection, the theme switch and the keyboard shortcuts.

mod zone;

use leptos::prelude::*;
use leptos_router::hooks::use_location;

use crate::{
    keys::KeysButton,
    live::{Connection, use_live},
    pages::PAGES,
    prefix::prefixed,
    reactive::derived,
    theme::ThemeSwitch,
    ui::stale::{Cause, StaleBand, to_the_second},
};

/// Returns the path of the navigation's place to which a page belongs.
fn place_of(path: &str) -> &str {
    let parts: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    match parts[..] {
        [] | ["nodes", _] => "/",
        ["topics", _, "groups", _] => "/groups",
        ["dm", _] => "/topics",
        [first, ..] => PAGES
            .iter()
            .map(|page| page.1)
            .find(|href| href[1..] == *first)
            .unwrap_or_default(),
    }
}

#[component]
pub fn Head() -> impl IntoView {
    let (path, prefix) = (use_location().pathname, prefixed(""));
    let place =
        derived(move || path.with(|path| place_of(path.strip_prefix(&prefix).unwrap_or(path)).to_owned()));
    view! {
        <div class="head-wrap">
            <header class="head">
                {brand(prefixed("/"))}
                <nav class="places" aria-label="Pages">
                    {PAGES.map(|(_, href, name)| view! { <a href=prefixed(href) aria-current=derived(move || (place.get() == href).then_some("page"))>{name}</a> })}
                </nav>
                <div class="head-end">
                    <Freshness />
                    {zone::switch()}
                    <ThemeSwitch />
                    <KeysButton />
                </div>
                <StaleBand />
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

/// The state of the connection, and the button that pauses the page.
#[component]
fn Freshness() -> impl IntoView {
    let live = use_live();
    let state = derived(move || match (Cause::of(live), live.connection()) {
        (Some(cause), _) => cause.name(),
        (None, Connection::Rendered) => "rendered",
        (None, _) => "live",
    });
    let words = derived(move || match state.get() {
        "rendered" => format!("as of {}", to_the_second(live, live.heard_at_ms())),
        state => state.to_owned(),
    });
    let pause = move |_| live.set_paused(!live.paused_untracked());
    view! {
        <span class="freshness" data-connection=state>
            <i aria-hidden="true"></i>
            <span>{words}</span>
        </span>
        <button type="button" class="word pause-button needs-wasm" on:click=pause>
            {derived(move || if live.paused() { "resume" } else { "pause" })}
        </button>
    }
    .into_any()
}
