//! Performs the keyboard shortcuts in the browser, and remembers whether they are switched off.

use leptos::{ev, html::Dialog, leptos_dom::helpers::window_event_listener, prelude::*};
use leptos_router::hooks::use_navigate;
use wasm_bindgen::JsCast;
use web_sys::{HtmlElement, KeyboardEvent};

use super::{KeyAction, Keys, PUBLISH_BOX, show};
use crate::{live::use_live, ui::early_input::TYPED_AHEAD};

/// The key in the browser's local storage. Its value is `on` or `off`.
const STORAGE_KEY: &str = "shortcuts";

/// Reads the stored choice into `enabled`, and stores each later change.
fn persist_enabled(enabled: RwSignal<bool>) {
    let Ok(Some(storage)) = window().local_storage() else {
        return;
    };
    enabled.set(storage.get_item(STORAGE_KEY).ok().flatten().as_deref() != Some("off"));
    Effect::new(move |_| {
        // If `localStorage` is full, the setting is forgotten when the page is closed.
        let _ = storage.set_item(STORAGE_KEY, if enabled.get() { "on" } else { "off" });
    });
}

pub(super) fn listen(dialog: NodeRef<Dialog>, enabled: RwSignal<bool>) {
    persist_enabled(enabled);
    let live = use_live();
    let navigate = use_navigate();
    // Turn off the router's path resolution. It would turn `/` into the path prefix without a trailing slash, but the
    // navigation bar links to that page with the slash.
    let go = move |path| {
        let options = leptos_router::NavigateOptions {
            resolve: false,
            ..Default::default()
        };
        navigate(&crate::prefix::prefixed(path), options);
    };
    let keys = StoredValue::new(Keys::default());
    let handle = window_event_listener(ev::keydown, move |event| {
        let is_modified = event.ctrl_key() || event.alt_key() || event.meta_key();
        if is_modified || event.default_prevented() || is_typing(&event) {
            return;
        }
        if type_into_messenger(&event).is_some() || !enabled.get_untracked() {
            return;
        }
        let key = event.key();
        let action = keys
            .try_update_value(|keys| keys.press(&key, event.time_stamp()))
            .flatten();
        let Some(action) = action else { return };
        event.prevent_default();
        match action {
            KeyAction::Go(href) => go(href),
            KeyAction::Pause if let Some(play) = find(".past .play", 0) => play.click(),
            KeyAction::Pause => live.set_paused(!live.paused_untracked()),
            KeyAction::ListKeys => show(dialog),
            KeyAction::SelectNode(row) => _ = focus(".node .name", row),
            KeyAction::MoveInEvents(by) => move_in_events(by),
            KeyAction::Control(name) => {
                // Require Shift and ignore key repeats, so that Caps Lock or a held-down key cannot end a node's
                // process by accident.
                if event.shift_key()
                    && !event.repeat()
                    && let Some(button) = find(&format!(".node:focus-within button.{name}"), 0)
                {
                    button.click();
                }
            }
            // The key opens no other page, or the rest of a word that was typed there would become a message.
            KeyAction::Publish => _ = focus(PUBLISH_BOX, 0),
        }
    });
    on_cleanup(move || handle.remove());
}

/// Returns true if the key was pressed in a form field or in a confirmation dialog.
fn is_typing(event: &KeyboardEvent) -> bool {
    event
        .target()
        .and_then(|target| target.dyn_into::<HtmlElement>().ok())
        .is_some_and(|element| {
            matches!(element.tag_name().as_str(), "INPUT" | "TEXTAREA" | "SELECT")
                || element.is_content_editable()
                || matches!(element.closest("dialog[open]:not(.keys)"), Ok(Some(_)))
        })
}

/// In an open conversation of the Messages page, every character belongs to the message. Returns `None` for another key.
fn type_into_messenger(event: &KeyboardEvent) -> Option<()> {
    let (key, target) = (event.key(), event.target()?.dyn_into::<HtmlElement>().ok()?);
    let set = match target.closest(".seat > .is-open").ok()? {
        // Of two open conversations, neither is meant more than the other.
        None if matches!(target.tag_name().as_str(), "BODY" | "MAIN")
            && find(".seat > .is-open", 1).is_none() =>
        {
            find(".seat > .is-open", 0)?.into()
        }
        set => set?,
    };
    let conversation = set.query_selector(".conversation").ok()??;
    let typed = conversation.get_attribute(TYPED_AHEAD);
    // Until a text has begun, the space bar presses buttons and scrolls.
    if key.chars().count() != 1 || key == " " && typed.is_none() {
        return None;
    }
    if typed.is_none()
        && let Some(field) = conversation.query_selector(PUBLISH_BOX).ok()?
    {
        // The browser puts the character into the field that has the focus after this event.
        return field.dyn_into::<HtmlElement>().ok()?.focus().ok();
    }
    conversation
        .query_selector(".loading, .say, .only-looking")
        .ok()??;
    event.prevent_default();
    // Whoever only looks writes no message, and means no shortcut either.
    if let Ok(Some(_)) = conversation.query_selector(".only-looking") {
        return Some(());
    }
    conversation
        .set_attribute(TYPED_AHEAD, &(typed.unwrap_or_default() + &key))
        .ok()
}

fn move_in_events(by: i32) {
    const EVENT_SELECTOR: &str = ".happened .when";
    let mut links = (0..u32::MAX).map_while(|place| Some((place, find(EVENT_SELECTOR, place)?)));
    let focused = links.find(|(_, link)| link.matches(":focus") == Ok(true));
    focus(
        EVENT_SELECTOR,
        focused.map_or(0, |(place, _)| place.saturating_add_signed(by)),
    );
}

/// Returns the element at `place` among those that match `selector`.
fn find(selector: &str, place: u32) -> Option<HtmlElement> {
    document()
        .query_selector_all(selector)
        .ok()?
        .get(place)?
        .dyn_into()
        .ok()
}

fn focus(selector: &str, place: u32) -> bool {
    find(selector, place).is_some_and(|element| element.focus().is_ok())
}
