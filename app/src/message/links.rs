//! The navigation that the pages about a message and about an election share.

use leptos::prelude::*;
use leptos_router::{
    NavigateOptions,
    hooks::{use_location, use_navigate},
};

use crate::{pages::no_scroll_options, past::event_link, prefix::prefixed, reactive::derived};

/// The address and the text of a link.
pub(crate) type Link = Option<(String, String)>;

/// Renders a link whose element stays in place when its target changes, so that the link keeps the focus.
pub(crate) fn link(class: &'static str, target: Signal<Link>) -> AnyView {
    let href = derived(move || target.get().map(|(href, _)| href));
    let text = derived(move || target.get().unwrap_or_default().1);
    view! { <a class=class href=href hidden=derived(move || target.with(Option::is_none))>{text}</a> }
        .into_any()
}

/// Returns the link to the timeline at the time `at_us`, or to the live timeline.
pub(crate) fn timeline_link(at_us: Option<i64>) -> (String, String) {
    let href = at_us.map_or_else(|| prefixed("/timeline"), |us| event_link(us / 1_000));
    (href, "On the timeline".to_owned())
}

/// Returns a function that replaces the query of the page's address. It does nothing once the user has left the page.
pub(crate) fn use_replace_query() -> Callback<String> {
    let (navigate, path) = (use_navigate(), use_location().pathname);
    let own = path.get_untracked();
    Callback::new(move |query: String| {
        if path.get_untracked() == own {
            let options = NavigateOptions {
                replace: true,
                ..no_scroll_options()
            };
            untrack(|| navigate(&format!("{own}?{query}"), options));
        }
    })
}
