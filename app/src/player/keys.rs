//! The player's keyboard shortcuts. They work while the player, its deck or one of its tabs or steps has the focus.

use leptos::{ev::KeyboardEvent, prelude::*, web_sys::Element};

use super::engine::Move;

pub(super) fn move_for_key(event: &KeyboardEvent) -> Option<Move> {
    let is_on = |selector| event_target::<Element>(event).matches(selector) == Ok(true);
    if event.ctrl_key() || event.alt_key() || event.meta_key() || !is_on(".past, .deck *, .past nav a") {
        return None;
    }
    // Unless the slider has the focus, leave the page-scrolling keys to the browser.
    Some(match (event.key().as_str(), is_on("input")) {
        (key, _) if key != " " && is_on("select") => return None,
        ("ArrowLeft", _) if event.shift_key() => Move::PreviousEvent,
        ("ArrowRight", _) if event.shift_key() => Move::NextEvent,
        ("ArrowLeft", _) | ("ArrowDown", true) => Move::Previous,
        ("ArrowRight", _) | ("ArrowUp", true) => Move::Next,
        ("Home", true) => Move::Start,
        ("End", true) => Move::End,
        (" ", _) if !is_on("button, summary") => Move::PlayOrPause,
        _ => return None,
    })
}

/// Gives the player the focus, so that its keys work at once. The link that opened the player is no longer on the page.
#[cfg(feature = "hydrate")]
pub(super) fn take_focus(is_playing: bool) {
    use wasm_bindgen::JsCast as _;

    let selector = if is_playing {
        ".past .play"
    } else {
        ".past:not(:focus-within)"
    };
    if let Ok(Some(element)) = document().query_selector(selector) {
        let options = web_sys::FocusOptions::new();
        options.set_prevent_scroll(true);
        // Focusing fails only for an element that is not on the page.
        let _ = element
            .unchecked_ref::<web_sys::HtmlElement>()
            .focus_with_options(&options);
    }
}
