//! Warnings that each connection could cause again, and that the operator needs only once.

use std::{collections::BTreeSet, fmt::Arguments};

use parking_lot::Mutex;

/// Logs `text`, unless this process has already warned about `subject`.
pub(super) fn warn_once(subject: &'static str, text: Arguments<'_>) {
    static WARNED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    if WARNED.lock().insert(subject) {
        tracing::warn!("{text} (logged only once)");
    }
}
