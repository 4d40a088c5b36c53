//! The lines that begin and end an export.

use serde::{Deserialize, Serialize};

/// The first or the last line of an export. An incomplete export lacks the last line. Exports from earlier releases have
/// neither line.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
pub(super) enum ExportBoundary {
    Start,
    End { records: u64 },
}
