//! The time zone rules that a node uses to plan schedules.

use serde::{Deserialize, Serialize};

/// The copy of the IANA database that a node uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ZoneRules {
    /// The version of the database, such as `2025b`.
    pub version: String,
    pub source: ZoneSource,
    /// `null` if the machine has no time zone rules, or if its rules do not state a version.
    pub machine_version: Option<String>,
    /// The number of schedules in another zone than UTC.
    pub schedules: u64,
}

/// Where the rules of the time zones come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ZoneSource {
    Machine,
    BuiltIn,
}
