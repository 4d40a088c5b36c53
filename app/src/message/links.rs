//! The navigation that the pages about a message and about an election share.

use leptos::prelude::*;

use crate::{past::event_link, prefix::prefixed, reactive::derived};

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
