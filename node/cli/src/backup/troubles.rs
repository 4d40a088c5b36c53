//! Error types and error reporting for work that is retried repeatedly.

use crate::output::warn;

/// An error that retrying cannot fix, such as a wrong password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct PermanentError(pub(super) String);

/// Reports a recurring error only once, and reports when it has ended.
#[derive(Default)]
pub(super) struct RecurringErrorReporter(Option<String>);

impl RecurringErrorReporter {
    pub(super) fn has_any(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn report_result(&mut self, result: &anyhow::Result<()>, recovered: &str) {
        // Compare only the root cause, because the file names in the full error differ between attempts.
        let cause = result.as_ref().err().map(|error| error.root_cause().to_string());
        match result {
            Err(error) if cause != self.0 => warn(&format!("{error:#}; trying again")),
            Ok(()) if self.0.is_some() => warn(recovered),
            _ => {}
        }
        self.0 = cause;
    }
}
