//! The answer of `GET /api/invariants`.

use serde::{Deserialize, Serialize};

/// A property that must hold whatever fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Invariant {
    OneLeader,
    EqualLogs,
    CommitNeverBack,
    OnMajority,
    GaplessOffsets,
}

impl Invariant {
    pub const ALL: [Self; 5] = [
        Self::OneLeader,
        Self::EqualLogs,
        Self::CommitNeverBack,
        Self::OnMajority,
        Self::GaplessOffsets,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::OneLeader => "One leader a term",
            Self::EqualLogs => "Logs are equal where they overlap",
            Self::CommitNeverBack => "Commit never goes back",
            Self::OnMajority => "Acknowledged means on a majority",
            Self::GaplessOffsets => "Offsets have no gaps",
        }
    }
}

/// The results of the checks on this cluster since the gateway started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InvariantsReport {
    pub lights: Vec<Light>,
}

/// The result for one invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Light {
    pub invariant: Invariant,
    /// The number of passed checks. With 0, nothing is known.
    pub checks: u64,
    /// The first violation.
    pub violation: Option<Violation>,
}

/// Reports that contradict an invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Violation {
    /// The time of the newest of the reports that show the violation, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The contradiction, as a sentence.
    pub facts: String,
    pub nodes: Vec<String>,
    pub log_index: Option<u64>,
}
