//! What a node found in its data folder when it opened its log.

use serde::{Deserialize, Serialize};

/// The state of a node's log and index at startup, before the Raft engine began to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecoveredLog {
    /// The index of the last entry, or 0 for an empty log.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The term of the node's last vote.
    pub voted_term: u64,
    /// The last entry that the saved state includes. The node applies the later entries again.
    pub checkpoint_index: Option<u64>,
    pub segments: u64,
    pub bytes: u64,
    /// The size of an incomplete write that the node truncated.
    pub torn_bytes: u64,
}
