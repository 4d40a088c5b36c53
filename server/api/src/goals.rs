//! The JSON of `/api/goals`: the scenes that demonstrate Wiber's goals on the real cluster, and the results of running
//! them.

mod cast;

use serde::{Deserialize, Serialize};
use wiber_protocol::status::EntryMark;

pub use self::cast::SceneNodes;

/// A demonstration that the gateway plays on its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Scene {
    Detection,
    Recovery,
    Dedup,
    Reads,
    Reordering,
}

impl Scene {
    /// All scenes in the order of the variants, each with the name that identifies it in URLs, requests and topics.
    pub const ALL_WITH_NAMES: [(&str, Self); 5] = [
        ("detection", Self::Detection),
        ("recovery", Self::Recovery),
        ("dedup", Self::Dedup),
        ("reads", Self::Reads),
        ("reordering", Self::Reordering),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL_WITH_NAMES[self as usize].0
    }

    /// Returns whether the user chooses the node that the scene disturbs.
    pub fn takes_node(self) -> bool {
        matches!(self, Self::Recovery | Self::Reads)
    }

    /// Returns whether the scene disturbs links. The other scenes disturb a process.
    pub fn needs_faults(self) -> bool {
        matches!(self, Self::Reads | Self::Reordering)
    }
}

#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneRequest {
    pub scene: Scene,
    /// For `recovery` and `reads`: the node to kill or to cut off. The default is a follower.
    pub node: Option<String>,
}

/// The newest run of each scene since the gateway started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneRuns {
    pub runs: Vec<SceneRun>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneRun {
    pub scene: Scene,
    /// By the gateway's clock, in milliseconds since the Unix epoch.
    pub began_ms: i64,
    pub steps: Vec<SceneStep>,
    /// `null` while the scene plays, and if it has failed.
    pub findings: Option<SceneFindings>,
    /// One sentence if the demonstration failed, and one for each of its changes that could not be undone.
    pub problems: Vec<String>,
    pub is_over: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneStep {
    /// The time from the start of the run to the end of the step.
    pub at_ms: f64,
    pub text: String,
    /// The step's exchange in the line protocol. Each command is prefixed with `> `. The last line of each answer is
    /// prefixed with `< `.
    pub lines: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneFindings {
    /// The result in one sentence.
    pub summary: String,
    pub rows: Vec<ReadingRow>,
    /// For `recovery`: the last entries that the node found in its own log when it restarted, if its status still lists
    /// them.
    pub found: Vec<EntryMark>,
    /// For `recovery`: the first entries that the node fetched.
    pub fetched: Vec<EntryMark>,
    /// For `reordering`: the messages in their original order, with the times at which they were sent.
    pub sent: Vec<SeenMessage>,
    /// For `reordering`: the messages that each subscriber received. There is one subscriber for each window size, and the
    /// first subscriber has no window.
    pub received: Vec<Vec<SeenMessage>>,
    /// For `detection`: the other nodes' suspicions of the frozen leader, oldest first.
    #[serde(default)]
    pub suspicions: Vec<SuspicionSample>,
}

/// The suspicion φ that `node` had of `peer` when the gateway asked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SuspicionSample {
    /// Microseconds since the start of the run.
    pub at_us: i64,
    pub node: String,
    pub peer: String,
    pub phi: f64,
}

/// The reordering window of each subscriber in the scene `reordering`. A subscriber with the window 0 receives the
/// records in log order.
pub const WINDOWS_MS: [u64; 7] = [0, 50, 100, 200, 400, 600, 1_000];

/// A row of observed values, which the page shows side by side.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReadingRow {
    pub title: String,
    pub readings: Vec<SceneReading>,
}

/// One observed value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SceneReading {
    pub label: String,
    pub value: String,
    pub note: String,
    /// Whether the value shows a failure or outdated data.
    pub is_alarm: bool,
}

impl SceneReading {
    pub fn new(label: &str, value: &str, note: &str) -> Self {
        Self {
            label: label.to_owned(),
            value: value.to_owned(),
            note: note.to_owned(),
            is_alarm: false,
        }
    }

    #[must_use]
    pub fn alarm_if(self, is_alarm: bool) -> Self {
        Self { is_alarm, ..self }
    }
}

/// A message of the scene `reordering`, with the time at which the gateway sent or received it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SeenMessage {
    pub id: String,
    /// The time since the subscribers were ready.
    pub at_ms: f64,
    /// Whether the message took the delayed link.
    pub is_delayed: bool,
    /// Whether the node marked the message as late.
    pub is_late: bool,
}
