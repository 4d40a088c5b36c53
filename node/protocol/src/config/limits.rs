//! The section `limits` of the configuration file.

use serde::Deserialize;

use super::{Limits, rules};
use crate::upkeep::{ClusterLimits, DEFAULT_MAX_ENDED_JOBS};

/// The whole section `limits`. Clients need only the subset in [`Limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsEntry {
    #[serde(rename = "max_message", deserialize_with = "rules::message_size")]
    pub max_message_bytes: usize,
    pub max_topics: u64,
    pub max_tracked_records: u64,
    pub max_delayed_records: u64,
    pub max_ended_jobs: u64,
}

impl Default for LimitsEntry {
    fn default() -> Self {
        let cluster = ClusterLimits::default();
        Self {
            max_message_bytes: Limits::default().max_message_bytes,
            max_topics: cluster.topics,
            max_tracked_records: cluster.tracked_records,
            max_delayed_records: cluster.delayed_records,
            max_ended_jobs: DEFAULT_MAX_ENDED_JOBS,
        }
    }
}

impl LimitsEntry {
    /// Returns the limits that the leader writes to the log, in log format 2 and later.
    pub fn of_cluster(self) -> ClusterLimits {
        ClusterLimits {
            topics: self.max_topics,
            tracked_records: self.max_tracked_records,
            delayed_records: self.max_delayed_records,
        }
    }
}
