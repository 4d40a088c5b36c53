//! The part of a status that says which settings are in force, and how the members' configuration files differ.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum number of keys in [`ConfigurationStatus::differences`].
pub const STATUS_DIFFERENCES: usize = 32;

/// The cluster's settings, and the members' `cluster.yaml` files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConfigurationStatus {
    /// The `retention.max_age` that is in force. Here and in the next field, `null` means no limit.
    pub max_age_ms: Option<u64>,
    pub max_bytes: Option<u64>,
    /// The `limits.max_message` that is in force. The other limits are in `limits`.
    pub max_message_bytes: u64,
    /// The value of `WIBER_MAX_LOG_FORMAT` in this node's environment.
    pub pinned_log_format: Option<u32>,
    /// Whether this node's file has the key `cluster_id`.
    pub has_cluster_id: bool,
    /// Whether the cluster was founded from empty data folders, and has run for less than a day.
    pub is_new: bool,
    /// The keys in which the files differ, at most [`STATUS_DIFFERENCES`].
    pub differences: Vec<Difference>,
    /// The number of configuration keys whose value on this node differs from the most common value among the members.
    /// A wrong `cluster_id` counts too.
    pub own_differences: u64,
    /// The members whose files are unknown, because they do not answer or run an older version.
    pub not_compared: Vec<String>,
}

/// A key that has different values in the members' files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Difference {
    /// The path of the key, such as `retention.max_age` or `users.ann.publish`.
    pub key: String,
    /// The most common value comes first.
    pub values: Vec<FileValue>,
}

/// One value of a key, and the nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FileValue {
    /// `null` if the key is not set. A password's hash is not shown, and a long value is cut.
    pub value: Option<String>,
    pub nodes: Vec<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of_value = |FileValue { value, nodes }: &FileValue| {
            format!(
                "{} on {}",
                value.as_deref().unwrap_or("not set"),
                nodes.join(", ")
            )
        };
        let values: Vec<String> = self.values.iter().map(of_value).collect();
        write!(f, "cluster.yaml differs in {}: {}", self.key, values.join("; "))
    }
}
