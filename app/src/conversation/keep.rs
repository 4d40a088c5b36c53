//! Keeps the name, the draft, and unconfirmed and refused messages, in the browser's session storage. After a reload, the
//! unconfirmed ones are sent again with the same ids, whichever page is open.

use std::cell::RefCell;

use leptos::prelude::*;

use super::{Context, delivery::UnconfirmedMessage, field_id, state::Transcript};
use crate::ui::{controls::focus, early_input::take_typed_ahead};

/// The prefix of the key in the session storage. The rest of the key is the conversation's id and, in the messenger, the
/// person's name.
const STORAGE_KEY_PREFIX: &str = "wiber outbox ";

thread_local! {
    /// The keys of the outboxes whose conversations are on the page. These send their messages themselves.
    static OPEN_KEYS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// An outbox in the session storage.
pub(crate) struct SavedOutbox {
    pub key: String,
    pub topic: String,
    /// The person whose messenger has the outbox. It is empty for a room's own page.
    pub person: Option<String>,
    pub messages: Vec<UnconfirmedMessage>,
}

impl SavedOutbox {
    pub(crate) fn has_pending(&self) -> bool {
        self.messages.iter().any(|message| message.refusal.is_none())
    }
}

pub(crate) fn saved_outboxes() -> Vec<SavedOutbox> {
    let keys = (0..).map_while(|at| storage()?.key(at).ok()?);
    let outbox = |key: String| {
        // A topic's name has no space.
        let mut names = key
            .strip_prefix(STORAGE_KEY_PREFIX)?
            .splitn(2, ' ')
            .map(str::to_owned);
        Some(SavedOutbox {
            topic: names.next()?,
            person: names.next(),
            messages: load_unconfirmed(&key),
            key,
        })
    };
    keys.filter_map(outbox).collect()
}

pub(crate) fn is_open(key: &str) -> bool {
    OPEN_KEYS.with_borrow(|keys| keys.iter().any(|open| open == key))
}

fn mark_open(key: String) {
    OPEN_KEYS.with_borrow_mut(|keys| keys.push(key.clone()));
    on_cleanup(move || {
        OPEN_KEYS.with_borrow_mut(|keys| {
            if let Some(place) = keys.iter().position(|open| *open == key) {
                keys.swap_remove(place);
            }
        });
    });
}

/// Restores the unconfirmed messages from the session storage, and saves them there whenever they change. Returns true
/// if there are messages to send.
pub(super) fn persist_outbox(context: Context) -> bool {
    let key = storage_key(context);
    let kept = load_unconfirmed(&key);
    persist_draft(context, format!("draft of {key}"));
    if context.options.seat.is_none() {
        persist_name(context.sender, format!("name in {key}"));
    }
    mark_open(key.clone());
    if !kept.is_empty() {
        context.transcript.update(|transcript| transcript.restore(kept));
    }
    let unconfirmed = Memo::new(move |_| context.transcript.with(Transcript::unconfirmed));
    Effect::new(move |_| save(&key, &unconfirmed.read()));
    context.transcript.with_untracked(Transcript::has_unsent)
}

fn persist_name(name: RwSignal<String>, key: String) {
    Effect::new(move |before: Option<()>| {
        if before.is_none() && name.read_untracked().is_empty() {
            name.set(
                storage()
                    .and_then(|storage| storage.get_item(&key).ok()?)
                    .unwrap_or_default(),
            );
        }
        set_storage_item(&key, &name.read());
    });
}

fn persist_draft(context: Context, key: String) {
    let draft = context.draft;
    let kept = storage()
        .and_then(|storage| storage.get_item(&key).ok()?)
        .unwrap_or_default();
    let id = field_id("say", context.options.seat);
    let typed = draft.get_untracked();
    // After a reload, some browsers put the draft into the field themselves.
    let kept = if typed.starts_with(&kept) { "" } else { &kept };
    draft.set([kept, &typed].concat());
    Effect::new(move |_| set_storage_item(&key, &draft.read()));
    // The field is on the page by the next frame.
    request_animation_frame(move || {
        // Whoever only looks has typed no message.
        if let Some(typed) = take_typed_ahead(&id).filter(|_| !untrack(|| context.is_guarded())) {
            draft.try_update(|draft| draft.push_str(&typed));
            focus(&format!("#{id}"));
        }
    });
}

/// If any outbox holds a pending message, makes the browser ask for confirmation before the user leaves the page. The outboxes
/// are in session storage, so closing the tab would lose their messages.
pub(super) fn warn_before_closing() {
    window_event_listener_untyped("beforeunload", |event| {
        if saved_outboxes().iter().any(SavedOutbox::has_pending) {
            event.prevent_default();
        }
    });
}

pub(super) fn storage_key(context: Context) -> String {
    let person = match context.options.seat {
        Some(seat) => format!(" {}", seat.person.get_value()),
        // The space tells a later page that this topic is a room.
        None if context.options.is_room => " ".to_owned(),
        None => String::new(),
    };
    format!("{STORAGE_KEY_PREFIX}{}{person}", context.convo.get_value())
}

pub(super) fn load_unconfirmed(key: &str) -> Vec<UnconfirmedMessage> {
    let text = storage().and_then(|storage| storage.get_item(key).ok()?);
    text.and_then(|text| serde_json::from_str(&text).ok())
        .unwrap_or_default()
}

pub(super) fn save(key: &str, unconfirmed: &[UnconfirmedMessage]) {
    let text = serde_json::to_string(unconfirmed).expect("JSON can represent texts and numbers");
    set_storage_item(key, if unconfirmed.is_empty() { "" } else { &text });
}

fn set_storage_item(key: &str, text: &str) {
    let Some(storage) = storage() else { return };
    let saved = if text.is_empty() {
        storage.remove_item(key)
    } else {
        storage.set_item(key, text)
    };
    if saved.is_err() {
        leptos::logging::warn!("the browser's storage is full: unsent text will not survive a reload");
    }
}

fn storage() -> Option<web_sys::Storage> {
    window().session_storage().ok()?
}
