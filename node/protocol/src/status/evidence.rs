//! The parts of a status that the gateway evaluates itself and does not pass on to browsers.

use serde::{Deserialize, Serialize};

/// A node's work since its process started. Two of these give the rates and mean durations between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Activity {
    pub flushes: DurationSum,
    /// For each record of this node's clients, the time until it was committed or timed out.
    pub publishes: DurationSum,
    /// The number of records written to subscribers and to members of consumer groups.
    pub delivered: u64,
    /// The number of client connections that are open now.
    pub clients: u64,
}

/// The number of operations and their total duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DurationSum {
    pub count: u64,
    pub sum_us: u64,
}

/// What the invariant checks need because the fields of a status are read one after the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Audit {
    /// The commit index at the moment of `term`, `members` and each `match_index`. `flushed_index` and `tail` are newer.
    pub commit_index: u64,
    /// Whether that commit index lies in a single set of voters, the one in `members`.
    pub voters_settled: bool,
    /// The term of the entry at `applied_index`.
    pub applied_term: u64,
}
