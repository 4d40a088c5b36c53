//! Log lines that each connection could cause again, and that the operator needs only once.

use std::{collections::BTreeSet, fmt::Arguments};

use parking_lot::Mutex;

use super::refusal::Refusal;

fn is_new(subject: &'static str) -> bool {
    static LOGGED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    LOGGED.lock().insert(subject)
}

/// Logs `text`, unless this process has already warned about `subject`.
pub(super) fn warn_once(subject: &'static str, text: Arguments<'_>) {
    if is_new(subject) {
        tracing::warn!("{text} (logged only once)");
    }
}

/// Logs the first refusal of a correctly signed token for a `cause` that also occurs when nobody has made a mistake.
pub(super) fn tell_of_refused_token(cause: &'static str) {
    if is_new(cause) {
        tracing::info!("refusing a correctly signed token: {cause} (logged only once)");
    }
}

/// Refuses a token with a valid signature for good. The operator is told, because the backend has made the mistake.
pub(super) fn refuse_signed(fault: &'static str) -> Refusal {
    warn_once(fault, format_args!("refusing a correctly signed token: {fault}"));
    Refusal::invalid_token(fault)
}
