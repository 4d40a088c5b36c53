//! The player's outer element and its keyboard shortcuts. The shortcuts work while that element or a playback control
//! has the focus.

use leptos::{html::Div, prelude::*};
use web_sys::{Element, FocusOptions, KeyboardEvent};

use super::tape::OpenRecording;
use crate::reactive::derived;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Start,
    PreviousEvent,
    Previous,
    PlayOrPause,
    Next,
    NextEvent,
    End,
}

fn move_for_key(event: &KeyboardEvent) -> Option<Move> {
    let is_on = |selector| event_target::<Element>(event).matches(selector) == Ok(true);
    if event.ctrl_key() || event.alt_key() || event.meta_key() || !is_on(".past, .deck *") {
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

/// Wraps `content` in an element that handles the player's keys, and focuses that element. The focus would otherwise be
/// lost, because the link that opened the recording is no longer on the page.
pub(super) fn with_keys(
    tape: OpenRecording,
    class: &'static str,
    go: Callback<Move>,
    content: Vec<AnyView>,
) -> AnyView {
    let outer = NodeRef::<Div>::new();
    Effect::new(move |_| {
        let options = FocusOptions::new();
        options.set_prevent_scroll(true);
        // Focusing fails only for an element that is not on the page.
        let _ = outer.get().map(|outer| outer.focus_with_options(&options));
    });
    let press = move |event: KeyboardEvent| {
        if let Some(wanted) = move_for_key(&event) {
            event.prevent_default();
            go.run(wanted);
        }
    };
    let frame = derived(move || tape.frame.get().to_string());
    view! { <div class=class tabindex="-1" data-frame=frame node_ref=outer on:keydown=press>{content}</div> }
        .into_any()
}
