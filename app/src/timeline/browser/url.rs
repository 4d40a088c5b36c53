//! Keeps the timeline's `Address` and the browser's URL in sync.

use std::time::Duration;

use leptos::{leptos_dom::helpers::set_timeout, prelude::*};
use leptos_router::{
    NavigateOptions,
    hooks::{use_location, use_navigate},
};

use super::super::{address::Address, state::State};
use crate::{pages::no_scroll_options, prefix::prefixed};

/// While the user moves the diagram, the page updates the URL and loads events at most once per interval. Browsers
/// limit how often a page can change its URL.
const URL_UPDATE_INTERVAL: Duration = Duration::from_millis(300);

pub(super) fn throttle_address_updates(state: State) {
    let is_waiting = StoredValue::new(false);
    let settle = move || {
        // Stop if the timeline has been removed from the page during the wait.
        let Some(address) = state.address.try_get_untracked() else {
            return;
        };
        is_waiting.set_value(false);
        if address != *state.settled.read_untracked() {
            state.is_moving.set_value(true);
            state.settled.set(address);
        }
    };
    Effect::new(move |_| {
        if *state.address.read() != *state.settled.read_untracked() && !is_waiting.get_value() {
            is_waiting.set_value(true);
            set_timeout(settle, URL_UPDATE_INTERVAL);
        }
    });
    if state.has_url() {
        sync_url(state);
    }
}

fn sync_url(state: State) {
    let (navigate, location) = (use_navigate(), use_location());
    let (query, pathname) = (location.query, location.pathname);
    // Ignore the URL unless its path is the timeline page. When the user navigates away, the URL changes while the next
    // page is still downloading.
    let in_url = move || {
        let address = Address::parse(&|name| query.read().get(name));
        pathname
            .read()
            .trim_end_matches('/')
            .ends_with("/timeline")
            .then_some(address)
    };
    Effect::new(move |was_moving: Option<bool>| {
        let (path, is_moving) = (state.settled.read().path(), state.is_moving.get_value());
        if let Some(before) = untrack(in_url).filter(|before| before.path() != path) {
            // Replace the history entry of a URL that selects an event but has no time. Opening such a URL redirects at
            // once to the URL with a time, so the back button could never get past it.
            let is_passing = before.selected.is_some() && before.at.is_none();
            let replace = is_passing || (is_moving && was_moving == Some(true));
            navigate(
                &prefixed(&path),
                NavigateOptions {
                    replace,
                    ..no_scroll_options()
                },
            );
        }
        is_moving
    });
    Effect::new(move |_| {
        if let Some(wanted) = in_url().filter(|wanted| wanted.path() != state.settled.read_untracked().path())
        {
            state.change(&|address| address.clone_from(&wanted));
        }
    });
}
