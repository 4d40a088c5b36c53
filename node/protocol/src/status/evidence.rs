//! The parts of a status that the gateway evaluates itself and does not pass on to browsers.

use serde::{Deserialize, Serialize};

/// A node's work since its process started. The difference between two samples gives the rates and mean durations for that
/// interval.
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

/// Extra values for the invariant checks, which need them because the fields of a status are not read atomically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Audit {
    /// The commit index, read at the same moment as the status's `term`, `members` and each `match_index`. The fields
    /// `flushed_index` and `tail` are read later.
    pub commit_index: u64,
    /// Whether no membership change is in progress at `commit_index`: there is a single set of voters, the one in
    /// `members`.
    pub voters_settled: bool,
    /// The term of the entry at `applied_index`.
    pub applied_term: u64,
}
