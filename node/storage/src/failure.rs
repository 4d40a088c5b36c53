//! A failed disk operation. `io::Error` cannot be cloned, so each waiting callback receives the error as text.

use std::{io, path::Path};

#[derive(Debug, thiserror::Error)]
#[error("{op} {}: {source}", file.display())]
pub(crate) struct Failure {
    pub(crate) op: &'static str,
    pub(crate) file: std::path::PathBuf,
    pub(crate) source: io::Error,
    waits_for_space: bool,
}

impl Failure {
    /// Returns whether the disk was full, which may be temporary.
    pub(crate) fn is_full(&self) -> bool {
        matches!(
            self.source.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
    }

    /// Marks this failure as coming from a write that is safe to retry. If the cause was a full disk, the writer then
    /// waits for free space and retries the write.
    pub(crate) fn mark_repeatable(self) -> Self {
        let waits_for_space = self.is_full();
        Self {
            waits_for_space,
            ..self
        }
    }

    /// Returns whether the writer must repeat the failed command once the disk has free space.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.waits_for_space
    }

    pub(crate) fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
}

/// Adds the operation and the file to an error.
pub(crate) fn with_context<T>(op: &'static str, file: &Path, result: io::Result<T>) -> Result<T, Failure> {
    result.map_err(|source| Failure {
        op,
        file: file.to_owned(),
        source,
        waits_for_space: false,
    })
}
