//! The lines that begin and end an export.

use serde::{Deserialize, Serialize};

/// The first and the last line. An export that is not whole lacks the last one. Those of the releases have neither.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
pub(super) enum Edge {
    Start,
    End { records: u64 },
}
