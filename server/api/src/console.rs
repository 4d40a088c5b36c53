//! The answers of the routes for daily work: clients, trends and current values.

use serde::{Deserialize, Serialize};
use wiber_protocol::clients::NodeClients;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterClients {
    pub nodes: Vec<NodeClients>,
    /// The running nodes that gave no list.
    pub unknown: Vec<String>,
}

/// Up to an hour of one figure.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Trend {
    pub step_ms: u64,
    /// Oldest first. `null` where the gateway had no report.
    pub values: Vec<Option<f64>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyValues {
    pub rows: Vec<KeyValue>,
    /// The `from` of the next page, if there is one.
    pub next: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyValue {
    /// The newest record of a key.
    pub record: crate::preview::Preview,
    /// The file that the record describes, in a NATS object store.
    pub file: Option<StoredFile>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoredFile {
    pub name: String,
    pub bytes: u64,
}
