//! The header of every page: the navigation, the state of the connection, and the button for the settings.

use leptos::prelude::*;
use leptos_router::hooks::use_location;
use wiber_protocol::jobs::QUEUE_GROUP;

use crate::{
    keys::KeysButton,
    live::{Connection, use_live},
    pages::PAGES,
    prefix::prefixed,
    reactive::derived,
    ui::stale::{Cause, StaleBand, to_the_second},
};

/// Returns the path of the navigation item that the page at `path` belongs to.
fn nav_item_of(path: &str) -> &str {
    let parts: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    match parts[..] {
        [] | ["nodes", _] | ["rewind"] => "/",
        ["jobs"] | ["topics", _, "groups", QUEUE_GROUP] => "/queues",
        ["topics", _, "groups", _] => "/groups",
        ["lessons"] => "/goals",
        ["dm", _] => "/messages",
        [first, ..] => PAGES
            .iter()
            .map(|page| page.1)
            .find(|href| href[1..] == *first)
            .unwrap_or_default(),
    }
}

/// Returns the path of the tab that contains the navigation item `place`.
fn tab_of(place: &str) -> &str {
    match place {
        "/groups" | "/clients" => "/topics",
        "/timeline" | "/time" | "/faults" | "/terminals" => "/goals",
        "/reports" => "/people",
        "/workers" => "/queues",
        own => own,
    }
}

/// Renders the tabs, followed by the navigation items of the current tab.
fn nav_items(place: Signal<String>) -> Vec<AnyView> {
    let link = move |path: &'static str, name: &'static str, is_tab: bool| {
        let current = derived(move || match place.get() {
            place if place == path => Some("page"),
            place => (is_tab && tab_of(&place) == path).then_some("true"),
        });
        view! { <a href=prefixed(path) aria-current=current>{name}</a> }.into_any()
    };
    let (mut tabs, mut rows) = (Vec::new(), Vec::new());
    for pages in PAGES.chunk_by(|one, next| tab_of(one.1) == tab_of(next.1)) {
        let (_, tab, title) = pages[0];
        let (title, first) = match tab {
            "/goals" => ("Explore", title),
            "/people" => (title, "Search"),
            _ => (title, "Overview"),
        };
        tabs.push(link(tab, title, true));
        if pages.len() > 1 {
            let links = pages
                .iter()
                .map(|&(_, path, name)| link(path, if path == tab { first } else { name }, false));
            let links: Vec<_> = links.collect();
            let is_elsewhere = derived(move || tab_of(&place.read()) != tab);
            rows.push(
                view! { <div role="group" aria-label=title hidden=is_elsewhere>{links}</div> }.into_any(),
            );
        }
    }
    tabs.extend(rows);
    tabs
}

#[component]
pub fn Head() -> impl IntoView {
    let (path, prefix) = (use_location().pathname, prefixed(""));
    let place =
        derived(move || path.with(|path| nav_item_of(path.strip_prefix(&prefix).unwrap_or(path)).to_owned()));
    view! {
        <div class="head-wrap">
            <header class="head">
                <p class="brand">{logo()}</p>
                <nav class="places" aria-label="Pages">
                    {nav_items(place)}
                </nav>
                <div class="head-end">
                    <Freshness />
                    <KeysButton />
                </div>
                <StaleBand />
            </header>
        </div>
    }
    .into_any()
}

/// The logo and the name, as a link to `home`.
pub fn brand(home: String, label: &'static str) -> impl IntoView {
    view! { <a class="brand" href=home aria-label=label>{logo()}</a> }
}

fn logo() -> AnyView {
    view! {
        <svg viewBox="0 0 24 18" aria-hidden="true" focusable="false">
            <path class="lanes" d="M0 2.5H24M0 9H24M0 15.5H24" />
            <path class="arrows" d="M4 2.5 10 15.5M12 15.5 18 2.5" />
        </svg>
        "Wiber"
    }
    .into_any()
}

/// The state of the connection, and the button that pauses the page.
#[component]
fn Freshness() -> impl IntoView {
    let live = use_live();
    let state = derived(move || match (Cause::from_live(live), live.connection()) {
        (Some(cause), _) => cause.name(),
        (None, Connection::Rendered) => "rendered",
        (None, Connection::Recorded) => "recorded",
        (None, _) => "live",
    });
    let words = derived(move || match state.get() {
        "rendered" => format!("as of {}", to_the_second(live, live.last_frame_at_ms())),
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
