//! The participants of a conversation and the sender of each message.
//!
//! A record has no sender field, so its text has the form `<sender>: <message>`. The text before the colon is a name only
//! if the conversation's id or the record's header `sender` says so. Otherwise, the whole text is the message.

/// Returns the participants that a conversation's id names: `alice` and `bob` for `dm:alice:bob`.
pub fn participants(convo: &str) -> Vec<&str> {
    match convo.strip_prefix("dm:") {
        Some(names) => names.split(':').filter(|name| !name.is_empty()).collect(),
        None => Vec::new(),
    }
}

/// Splits a record's text into the sender and the message. `declared` is the record's header `sender`.
pub fn split_sender<'a>(text: &'a str, convo: &str, declared: Option<&str>) -> (Option<&'a str>, &'a str) {
    match text.split_once(": ") {
        Some((name, message)) if declared == Some(name) || participants(convo).contains(&name) => {
            (Some(name), message)
        }
        _ => (None, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dm_id_names_its_participants() {
        assert_eq!(participants("dm:alice:bob"), ["alice", "bob"]);
        assert!(participants("orders").is_empty());
    }

    #[test]
    fn only_a_participant_or_a_declared_name_is_a_sender() {
        let split = |text, declared| split_sender(text, "dm:alice:bob", declared);
        assert_eq!(split("alice: hello: you", None), (Some("alice"), "hello: you"));
        assert_eq!(split("Mary Ann: hi", Some("Mary Ann")), (Some("Mary Ann"), "hi"));
        assert_eq!(split("Traceback: line 3", None), (None, "Traceback: line 3"));
        assert_eq!(split("plain", Some("carol")), (None, "plain"));
    }
}
