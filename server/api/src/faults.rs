//! The JSON of the routes under `/api/faults`.

use serde::{Deserialize, Serialize};
use wiber_protocol::status::Fault;

/// Scenarios publish their messages to this topic.
pub const TOPIC: &str = wiber_protocol::chat::rooms::FAULTS_TOPIC;
pub const PUBLISH_INTERVAL_MS: u64 = 500;
/// The number of publishes after a scenario's faults are healed, for comparison.
pub const PUBLISHES_AFTER_HEALING: usize = 4;
/// The maximum duration of a scenario. A scenario is refused if it exceeds this limit, `MAX_FAULTS` or
/// `MAX_TEXT_CHARS`.
pub const MAX_SECONDS: u64 = 60;
pub const MAX_FAULTS: usize = 256;
pub const MAX_TEXT_CHARS: usize = 1_000;

/// Faults that begin together and are healed together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Scenario {
    pub title: String,
    /// What to watch for. The dashboard shows this text.
    pub watch: Option<String>,
    /// The time until the faults are healed, from 1 to 60.
    pub seconds: u64,
    pub faults: Vec<Fault>,
    /// Faults that are injected or healed at the beginning, and stay so afterwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lasting: Vec<Fault>,
}

/// The progress of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Playback {
    pub scenario: Scenario,
    /// The scenario's test publishes. One is sent every 500 ms.
    pub publishes: Vec<TimedPublish>,
    /// The number of publishes that began before the faults were healed. `null` until they are healed.
    pub healed_after: Option<usize>,
    /// A sentence for each failure to heal.
    pub not_healed: Vec<String>,
    /// Whether the scenario's last publish has ended.
    pub is_over: bool,
}

/// The outcome of a publish in a fault scenario. Both fields are `null` until the publish has ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TimedPublish {
    /// The time until the acknowledgement, including retries.
    pub took_ms: Option<f64>,
    pub error: Option<String>,
}

/// The faults that the nodes have last reported, and the newest scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FaultsReport {
    pub faults: Vec<Fault>,
    pub playback: Option<Playback>,
    /// Whether this caller can switch faults on with `/api/faults/allow`.
    #[serde(default)]
    pub can_allow: bool,
}

/// The result of healing everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HealReport {
    /// A sentence for each node that may still have faults.
    pub not_healed: Vec<String>,
}
