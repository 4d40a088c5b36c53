//! Errors of work that is tried again and again.

use crate::output::warn;

/// An error that will not pass by itself, such as a wrong password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct PermanentError(pub(super) String);

/// Says each trouble once, and its end.
#[derive(Default)]
pub(super) struct Troubles(Option<String>);

impl Troubles {
    pub(super) fn has_any(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn note(&mut self, result: &anyhow::Result<()>, recovered: &str) {
        // The names of files differ from one attempt to the next.
        let cause = result.as_ref().err().map(|error| error.root_cause().to_string());
        match result {
            Err(error) if cause != self.0 => warn(&format!("{error:#}; trying again")),
            Ok(()) if self.0.is_some() => warn(recovered),
            _ => {}
        }
        self.0 = cause;
    }
}
