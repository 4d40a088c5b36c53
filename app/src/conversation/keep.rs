//! Keeps unconfirmed messages in the browser's session storage. When the conversation is opened again or the page is
//! reloaded, these messages are sent again with the same ids.

use leptos::prelude::*;

use super::{Context, delivery::Unconfirmed, state::Transcript};

/// The prefix of the key in the session storage. The id of the conversation follows it, and the person of its seat.
const KEY: &str = "wiber outbox ";

/// Restores the unconfirmed messages from the session storage, and saves them there whenever they change. Returns true
/// if there are messages to send.
pub(super) fn persist_outbox(context: Context) -> bool {
    let key = key(context);
    let kept = kept(&key);
    if !kept.is_empty() {
        context.transcript.update(|transcript| transcript.restore(kept));
    }
    let unconfirmed = Memo::new(move |_| context.transcript.with(Transcript::unconfirmed));
    Effect::new(move |_| save(&key, &unconfirmed.read()));
    context.transcript.with_untracked(Transcript::has_unsent)
}

pub(super) fn key(context: Context) -> String {
    let seat = context.seat.map(|seat| format!(" {}", seat.person.get_value()));
    format!("{KEY}{}{}", context.convo.get_value(), seat.unwrap_or_default())
}

pub(super) fn kept(key: &str) -> Vec<Unconfirmed> {
    let text = storage().and_then(|storage| storage.get_item(key).ok()?);
    text.and_then(|text| serde_json::from_str(&text).ok())
        .unwrap_or_default()
}

pub(super) fn save(key: &str, unconfirmed: &[Unconfirmed]) {
    let Some(storage) = storage() else { return };
    // Saving fails if the session storage is full. Then unconfirmed messages are lost when the page closes.
    let _ = match serde_json::to_string(unconfirmed) {
        Ok(text) if !unconfirmed.is_empty() => storage.set_item(key, &text),
        _ => storage.remove_item(key),
    };
}

fn storage() -> Option<web_sys::Storage> {
    window().session_storage().ok()?
}
