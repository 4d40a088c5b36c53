//! Recognises the errors that deny access. Each function takes an error's text, with or without `ERR `.

/// A running program exits once the nodes have denied it access for this long. It does not exit at the first denial,
/// because brief denials can occur while passwords are being changed.
pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(30);

/// Returns whether the error says that a connection failed because of a password or a certificate. The same credentials
/// can still work at another node.
pub fn is_of_connection(text: &str) -> bool {
    matches!(first_word(text), Some("unauthorized" | "untrusted"))
}

/// Returns whether the error says that the user has no permission for a command.
pub fn is_of_command(text: &str) -> bool {
    first_word(text) == Some("forbidden")
}

pub fn is_any(text: &str) -> bool {
    is_of_connection(text) || is_of_command(text)
}

fn first_word(text: &str) -> Option<&str> {
    Some(text.strip_prefix("ERR ").unwrap_or(text).split_once(": ")?.0)
}
