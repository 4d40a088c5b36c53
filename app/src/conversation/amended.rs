//! Folds edits and reactions into their message. They follow their message, so a page that has a message has them all.
//!
//! The first page has this code, so it uses no map and no parser of its own: each would add kilobytes to the download.

use wiber_api::{bidi::isolate_bidi, service::MessageView, words::NBSP};
use wiber_protocol::chat::message::EventKind;

/// Returns the key of a reaction as it is written in JSON, and whether the reaction is on.
fn reaction(text: &str) -> Option<(&str, bool)> {
    let (key, on) = text.strip_prefix(r#"{"key":""#)?.rsplit_once(r#"","on":"#)?;
    Some((key, on == "true}"))
}

/// Undoes the escapes of quotes and backslashes. Those of control characters stay.
fn unescaped(key: &str) -> String {
    let mut text = String::new();
    let mut is_escaped = false;
    for character in key.chars() {
        if is_escaped && matches!(character, '"' | '\\') {
            text.pop();
        }
        is_escaped = !is_escaped && character == '\\';
        text.push(character);
    }
    text
}

/// Gives `message` its newest text from `events`. Returns a note of the edit and the reactions, which may be empty.
pub(super) fn fold(message: &mut MessageView, events: &[&MessageView]) -> String {
    let mut note = String::new();
    // The key and the person of each reaction that is on.
    let mut reactions = Vec::new();
    for event in events {
        if event.target != Some(message.offset) {
            continue;
        }
        if event.event.as_deref() == Some(EventKind::Edited.name()) {
            message.text.clone_from(&event.text);
            message.binary_bytes = event.binary_bytes;
            "edited".clone_into(&mut note);
        // An erasure takes reactions back without a name, and also deletes their records.
        } else if let Some(((key, on), person)) = reaction(&event.text).zip(event.sender.as_deref()) {
            reactions.retain(|known| *known != (key, person));
            if on {
                reactions.push((key, person));
            }
        }
    }
    while let Some(&(key, _)) = reactions.first() {
        let before = reactions.len();
        reactions.retain(|(other, _)| *other != key);
        let separator = if note.is_empty() { "" } else { " · " };
        note = format!(
            "{note}{separator}{}{NBSP}{}",
            isolate_bidi(&unescaped(key)),
            before - reactions.len()
        );
    }
    note
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_shows_its_quotes_and_backslashes() {
        assert_eq!(super::unescaped(r#"\"a\\\\\n"#), r#""a\\\n"#);
    }
}
