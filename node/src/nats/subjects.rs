//! The form of a subject.

/// Returns whether no part of `subject` is empty.
pub(super) fn is_valid(subject: &str) -> bool {
    !(subject.is_empty() || subject.starts_with('.') || subject.ends_with('.') || subject.contains(".."))
}
