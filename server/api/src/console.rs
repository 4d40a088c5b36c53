//! Response types of the HTTP routes for connected clients, trends and current values.

use serde::{Deserialize, Serialize};
use wiber_protocol::clients::NodeClients;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterClients {
    pub nodes: Vec<NodeClients>,
    /// The running nodes that did not return a list.
    pub unknown: Vec<String>,
    /// Only present if this gateway has a port for an application's users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_users: Option<AppUsers>,
}

/// The users of an application on one gateway.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AppUsers {
    pub users: u64,
    pub sockets: u64,
    pub subscriptions: u64,
    /// The refusals since the gateway started. The most frequent cause comes first.
    pub refusals: Vec<RefusalCount>,
    /// The bytes that all users together may still store. `null` while no node reports its disk.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// The bytes that one user may store in a day. `null` while no node reports its disk.
    #[serde(default)]
    pub budget_bytes: Option<u64>,
    /// The ten users who have used most of their budget, the largest first.
    #[serde(default)]
    pub storing_most: Vec<StoredByUser>,
    /// Why the gateway refuses all users, if it does.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoredByUser {
    pub user: String,
    pub bytes: u64,
    /// How many of the user's messages the budget has refused.
    pub refused: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RefusalCount {
    pub cause: String,
    pub count: u64,
}

/// The values of one metric over time, for up to an hour.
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
