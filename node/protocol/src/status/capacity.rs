//! The parts of a status that say how much of the log and of the cluster's limits is in use.

use serde::{Deserialize, Serialize};

/// How much of the log is still needed, and what cleaning has cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CleaningStatus {
    /// An estimate of the log's bytes that belong to stored records.
    pub live_bytes: u64,
    /// An estimate of the log's bytes that are no longer needed.
    pub dead_bytes: u64,
    /// The number of bytes that log cleaning has copied since the log began.
    pub copied_bytes: u64,
}

/// The remaining space on a disk that is filling up, and the topics that use the most.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Filling {
    /// The space for further messages, including the space that log cleaning can free.
    pub room_bytes: u64,
    /// Up to three topics, the largest one first.
    pub largest_topics: Vec<TopicSize>,
}

/// A topic, and the total size of its stored and delayed message bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicSize {
    pub name: String,
    pub bytes: u64,
}

/// How much memory a node's process uses, and how much it may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemoryStatus {
    /// The resident memory of the process, without the page cache.
    pub own_bytes: u64,
    /// The size to which `own_bytes` can grow before it reaches a limit. Other programs under the same limit lower it.
    pub allowed_bytes: u64,
}

/// The use of the cluster's limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LimitsStatus {
    pub topics: LimitUse,
    /// The stored records with a key or a time to live.
    pub tracked_records: LimitUse,
    pub delayed_records: LimitUse,
    /// The number of sleeping jobs. This limit and the following ones cannot be configured, and exist from log format 5
    /// on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleeping_jobs: Option<LimitUse>,
    /// The number of stored steps. This count and `child_jobs` cover only jobs that are unfinished or dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_steps: Option<LimitUse>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child_jobs: Option<LimitUse>,
}

/// A count and its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LimitUse {
    pub used: u64,
    pub max: u64,
}

impl LimitsStatus {
    /// Returns the usage of each built-in limit with its field name. [`Self::named`] returns the configurable limits.
    pub fn fixed(self) -> impl Iterator<Item = (&'static str, LimitUse)> {
        let all = [
            ("sleeping_jobs", self.sleeping_jobs),
            ("job_steps", self.job_steps),
            ("child_jobs", self.child_jobs),
        ];
        all.into_iter().filter_map(|(name, limit)| Some((name, limit?)))
    }

    /// Returns the usage of each limit that `cluster.yaml` configures, with its field name.
    pub fn named(self) -> [(&'static str, LimitUse); 3] {
        [
            ("topics", self.topics),
            ("tracked_records", self.tracked_records),
            ("delayed_records", self.delayed_records),
        ]
    }
}
