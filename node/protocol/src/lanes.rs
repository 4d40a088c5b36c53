//! The documents about the lanes of a group (`docs/reference/jobs.md`).

use serde::{Deserialize, Serialize};

use crate::settings::LanePolicy;

/// The lane for jobs without a key. In a group that does not use lanes, this lane contains all jobs.
pub const NO_KEY_LANE: &str = "(none)";
/// The overflow lane. While a group has [`MAX_LANES`] lanes, jobs that would need a new lane are put here.
pub const REST_LANE: &str = "(rest)";
pub const MAX_LANES: usize = 100_000;
/// Maximum number of a group's lanes that have settings of their own.
pub const MAX_SPECIAL_LANES: usize = 1_000;
/// The default and the maximum number of lanes in a [`LaneList`].
pub const LISTED_LANES: u64 = 1_000;

/// Returns the lane of a job: the first `parts` dot-separated parts of its key.
pub fn lane_of(key: Option<&str>, parts: u64) -> &str {
    let (key, mut dots) = (key.filter(|_| parts > 0).unwrap_or_default(), 0);
    let end = key.bytes().position(|byte| {
        dots += u64::from(byte == b'.');
        dots == parts
    });
    match &key[..end.unwrap_or(key.len())] {
        "" => NO_KEY_LANE,
        name => name,
    }
}

/// Why the jobs of a lane do not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LaneWait {
    /// The whole group is paused.
    Paused,
    /// A worker has deferred the whole group.
    Deferred,
    /// The group is still sorting its backlog into lanes.
    Sorting,
    LanePaused,
    LaneDeferred,
    LaneMaxRunning,
    LaneRate,
    /// The lane's jobs wait for their next attempts.
    Backoff,
    /// The lane's jobs wait for earlier jobs with the same keys.
    Order,
    /// The cluster has too many retrying jobs, and this lane has the most.
    TooManyRetrying,
    /// The group has reached its limit of unanswered jobs.
    TooManyPending,
    MaxRunning,
    Rate,
    NoWorker,
    /// A job may start as soon as a worker is free and the scheduler picks this lane.
    Turn,
}

impl LaneWait {
    /// Returns the cause in a few words.
    pub fn text(self) -> &'static str {
        match self {
            Self::Paused => "the group is paused",
            Self::Deferred => "the group is deferred",
            Self::Sorting => "the group sorts its backlog",
            Self::LanePaused => "the lane is paused",
            Self::LaneDeferred => "the lane is deferred",
            Self::LaneMaxRunning => "the lane's max running",
            Self::LaneRate => "the lane's rate",
            Self::Backoff => "the backoff of failed jobs",
            Self::Order => "earlier jobs of the same keys",
            Self::TooManyRetrying => "the limit of retrying jobs",
            Self::TooManyPending => "the limit of pending jobs",
            Self::MaxRunning => "the group's max running",
            Self::Rate => "the group's rate",
            Self::NoWorker => "no worker",
            Self::Turn => "its turn at a free worker",
        }
    }
}

/// Some lanes of a group, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LaneList {
    /// The lanes that have jobs or settings of their own. Empty for a group without lanes and limits.
    pub lanes: Vec<ListedLane>,
    /// The total number of lanes that have jobs or settings of their own, including those that are not on this page.
    pub lane_count: u64,
    /// If more lanes follow, the value of `after` for the next request.
    pub next_after: Option<String>,
    /// The newest attempts that the node has seen: at most 256, oldest first. Only the first page has them.
    #[serde(default)]
    pub runs: Vec<LaneRun>,
}

/// One attempt of a job. Its times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LaneRun {
    pub lane: String,
    pub start_ms: i64,
    /// When the attempt ended. `null` while it runs.
    pub end_ms: Option<i64>,
    pub has_failed: bool,
}

/// One lane of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListedLane {
    /// The lane's name. The lane `(none)` has the jobs without a key.
    pub lane: String,
    pub waiting: u64,
    pub running: u64,
    pub retrying: u64,
    /// Why the lane's waiting and retrying jobs do not start. `null` if the lane has no such jobs.
    pub why: Option<LaneWait>,
    /// When a rate limit or a deferral lets the lane continue, in milliseconds since the Unix epoch.
    pub until_ms: Option<i64>,
    /// The settings in effect: the lane's own, or else the group's defaults for lanes.
    #[serde(flatten)]
    pub settings: LanePolicy,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_is_the_start_of_a_key() {
        let lanes = [0, 1, 2, 4].map(|parts| lane_of(Some("ä.b.c"), parts));
        assert_eq!(lanes, [NO_KEY_LANE, "ä", "ä.b", "ä.b.c"]);
        assert_eq!([None, Some(".a")].map(|key| lane_of(key, 1)), [NO_KEY_LANE; 2]);
    }
}
