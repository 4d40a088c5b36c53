//! Decides the cluster's retention and limits from the voters' `cluster.yaml` files, which may differ.
//!
//! - **The longest retention in any voter's file applies,** because a deletion cannot be undone. So a single file can
//!   lengthen the retention at once. Shortening it also needs answers from a majority, so that one stale file cannot
//!   decide alone.
//! - **A limit changes when the files of a majority have the same new value.**

use std::sync::Arc;

use wiber_protocol::{
    config::FileSummary,
    upkeep::{ClusterLimits, Policy},
};

/// What this node knows about a member's `cluster.yaml`.
#[derive(Clone, Debug)]
pub(crate) enum MemberConfig {
    Says(Arc<FileSummary>),
    /// The member does not answer, but its last known `cluster.yaml` had a longer retention than this node's. That last
    /// known file still counts, so that the retention does not shrink while the member restarts.
    KeptMore(Arc<FileSummary>),
    Silent,
}

impl MemberConfig {
    pub(crate) fn file(&self) -> Option<&FileSummary> {
        match self {
            Self::Says(file) | Self::KeptMore(file) => Some(file),
            Self::Silent => None,
        }
    }
}

/// The retention and limits that the cluster uses, as decided from the voters' `cluster.yaml` files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgreedSettings {
    pub policy: Policy,
    pub limits: ClusterLimits,
    pub max_ended_jobs: u64,
    /// Whether the known `cluster.yaml` files ask for a shorter retention, but too few voters have answered to apply
    /// it.
    pub lacks_answers: bool,
}

/// The input for deciding the cluster's settings: what is known about each voter's `cluster.yaml`.
pub(crate) struct VoterConfigs {
    /// The voter sets: one, or two during a membership change. A decision needs a majority in each set.
    pub sets: Vec<Vec<MemberConfig>>,
    /// True if the cluster has a single voter, and that voter's `cluster.yaml` could be older than the settings in the
    /// log. The file then cannot shorten the retention.
    pub may_be_stale: bool,
}

/// Returns `policy` with its age limit and size limit each set to the larger of the values in `policy` and `other`.
pub(super) fn longer_retention(policy: Policy, other: Policy) -> Policy {
    let longer = |a: Option<u64>, b: Option<u64>| Some(a?.max(b?));
    Policy {
        max_age_ms: longer(policy.max_age_ms, other.max_age_ms),
        max_bytes: longer(policy.max_bytes, other.max_bytes),
        ..policy
    }
}

impl VoterConfigs {
    /// Returns the new settings. The arguments are the settings that are currently in force.
    pub(crate) fn decide(
        &self,
        policy: Policy,
        limits: ClusterLimits,
        max_ended_jobs: u64,
    ) -> AgreedSettings {
        let has_answers = self.is_majority(|voice| matches!(voice, MemberConfig::Says(_)));
        let of_files = self
            .files()
            .map(|file| file.policy)
            .reduce(longer_retention)
            .unwrap_or(policy);
        let kept = if has_answers && !self.may_be_stale {
            of_files
        } else {
            longer_retention(of_files, policy)
        };
        AgreedSettings {
            policy: Policy {
                max_message_bytes: self
                    .majority_limit(|file| file.policy.max_message_bytes, policy.max_message_bytes),
                ..kept
            },
            limits: ClusterLimits {
                topics: self.majority_limit(|file| file.limits.topics, limits.topics),
                tracked_records: self
                    .majority_limit(|file| file.limits.tracked_records, limits.tracked_records),
                delayed_records: self
                    .majority_limit(|file| file.limits.delayed_records, limits.delayed_records),
            },
            max_ended_jobs: self.majority_limit(FileSummary::max_ended_jobs, max_ended_jobs),
            lacks_answers: kept != of_files,
        }
    }

    fn files(&self) -> impl Iterator<Item = &FileSummary> {
        self.sets.iter().flatten().filter_map(MemberConfig::file)
    }

    /// Returns the value of one limit that a majority of the members' `cluster.yaml` files agree on. `of` reads the
    /// limit from a file. If no value has a majority, returns `before`.
    fn majority_limit(&self, of: impl Fn(&FileSummary) -> u64, before: u64) -> u64 {
        let has_majority = |value: &u64| {
            self.is_majority(|voice| matches!(voice, MemberConfig::Says(file) if of(file) == *value))
        };
        self.files().map(&of).find(has_majority).unwrap_or(before)
    }

    fn is_majority(&self, counts: impl Fn(&MemberConfig) -> bool) -> bool {
        let of_set =
            |set: &Vec<MemberConfig>| set.iter().filter(|voice| counts(voice)).count() * 2 > set.len();
        !self.sets.is_empty() && self.sets.iter().all(of_set)
    }
}

#[cfg(test)]
mod tests {
    use super::{MemberConfig::*, *};

    /// Returns a configuration summary in which both the retention age and the maximum number of topics are `value`.
    fn file(value: u64) -> Arc<FileSummary> {
        let mut file = FileSummary::default();
        (file.policy.max_age_ms, file.limits.topics) = (Some(value), value);
        file.into()
    }

    fn member_reporting(value: u64) -> MemberConfig {
        Says(file(value))
    }

    /// Returns the `(retention age, topic limit)` that the first voter decides on. The previous value of both is 30.
    fn decide(sets: &[&[MemberConfig]]) -> (Option<u64>, u64) {
        let poll = VoterConfigs {
            sets: sets.iter().map(|set| set.to_vec()).collect(),
            may_be_stale: false,
        };
        let agreed = poll.decide(file(30).policy, file(30).limits, 30);
        (agreed.policy.max_age_ms, agreed.limits.topics)
    }

    #[test]
    fn one_file_neither_deletes_nor_changes_a_limit() {
        for voters in [
            &[member_reporting(2), member_reporting(30), member_reporting(30)][..],
            &[member_reporting(2), member_reporting(30), Silent],
            &[member_reporting(2), Silent, Silent],
            &[member_reporting(2), member_reporting(30)],
            &[member_reporting(2), Silent],
        ] {
            assert_eq!(decide(&[voters]), (Some(30), 30), "{voters:?}");
        }
        assert_eq!(
            decide(&[&[member_reporting(2)], &[member_reporting(2), Silent]]),
            (Some(30), 30)
        );
    }

    #[test]
    fn the_first_file_keeps_more_and_the_last_one_keeps_less() {
        assert_eq!(
            decide(&[&[member_reporting(30), member_reporting(90), member_reporting(30)]]),
            (Some(90), 30)
        );
        assert_eq!(
            decide(&[&[member_reporting(30), KeptMore(file(90)), member_reporting(30)]]),
            (Some(90), 30)
        );
        assert_eq!(
            decide(&[&[member_reporting(30), Says(Arc::default()), member_reporting(30)]]),
            (None, 30)
        );
        assert_eq!(
            decide(&[&[member_reporting(2), member_reporting(2), member_reporting(30)]]),
            (Some(30), 2)
        );
        assert_eq!(
            decide(&[&[member_reporting(2), member_reporting(2), Silent]]),
            (Some(2), 2)
        );
        assert_eq!(decide(&[&[member_reporting(2)]]), (Some(2), 2));
    }
}
