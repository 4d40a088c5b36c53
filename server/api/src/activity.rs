//! The answer of `GET /api/activity`.

use serde::{Deserialize, Serialize};

/// The number of seconds in each series.
pub const SECONDS_KEPT: u16 = 180;

/// The activity of the nodes in the last three minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ActivityReport {
    /// The end of the series by the gateway's clock, in milliseconds since the Unix epoch.
    pub until_ms: i64,
    /// Nodes that have not reported, or run an older version, are missing.
    pub nodes: Vec<NodeActivity>,
}

/// Each series has one value a second, oldest first. A value is `null` if nothing was measured in that second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeActivity {
    pub id: String,
    /// The median of the newest three values of `flush_us`, or of fewer if there are not three. `null` after 30 s
    /// without a flush.
    pub current_flush_us: Option<u32>,
    /// Like `current_flush_us`, but computed from `publish_us`.
    pub current_publish_us: Option<u32>,
    /// The mean duration of a flush.
    pub flush_us: Vec<Option<u32>>,
    /// The mean time that a message from this node's clients took to be committed or to time out.
    pub publish_us: Vec<Option<u32>>,
    pub flushes_per_s: Vec<Option<u32>>,
    pub publishes_per_s: Vec<Option<u32>>,
    pub delivered_per_s: Vec<Option<u32>>,
    pub clients: Vec<Option<u32>>,
}

impl ActivityReport {
    pub fn node(&self, id: &str) -> Option<&NodeActivity> {
        self.nodes.iter().find(|node| node.id == id)
    }
}
