//! The answers of the routes for daily work: what needs a person, clients, trends and current values.

use serde::{Deserialize, Serialize};
use wiber_protocol::{
    clients::NodeClients,
    group_report::{Health, ListedGroup},
};

use crate::words::{counted, list};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Attention {
    /// The most urgent first.
    pub items: Vec<AttentionItem>,
    /// Whether the cluster is known to have no topic.
    pub is_empty: bool,
    /// Whether the topics of the sample traffic exist.
    pub has_sample: bool,
    /// Whether the sample traffic is stopped, and the cluster has few topics.
    pub can_start_sample: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AttentionItem {
    pub text: String,
    /// The page that says more.
    pub path: String,
}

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

pub fn lost_jobs(count: u64) -> String {
    counted(count, "lost job", "lost jobs")
}

/// Says what a group has that needs a person, such as "no member and 2 dead letters". Empty if there is nothing.
pub fn troubles(group: &ListedGroup) -> String {
    let (parked, dead) = (group.parked_keys, group.summary.dead_letters);
    let lost = group.summary.newly_lost;
    let health = match Health::of_pace(&group.summary, group.records_per_s) {
        Health::Fine | Health::Lost => None,
        Health::NoMember => Some("no member".to_owned()),
        Health::Behind => Some(counted(group.summary.lag, "message waiting", "messages waiting")),
    };
    let parts = [
        (lost > 0).then(|| lost_jobs(lost)),
        (parked > 0).then(|| counted(parked, "parked key", "parked keys")),
        health,
        (dead > 0).then(|| counted(dead, "dead letter", "dead letters")),
    ];
    list(&parts.into_iter().flatten().collect::<Vec<_>>())
}
