//! Decides whether this node stays in service when its committed log conflicts with another member's log. It stays in
//! service if a majority supports its log.

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::ids::RaftId;

use super::{Comparison, LogAgreement};

/// Whether the majority agrees with this node when the members' committed logs conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MajorityVerdict {
    /// As far as this node knows, no voter has committed a different log.
    Undisputed,
    /// Some voters have a different committed log, but a majority agrees with this node.
    Supported(Conflict),
    /// This node cannot be part of a majority, because too many voters have a different committed log.
    Outvoted(Conflict),
    /// It is not known yet which of the conflicting logs a majority has.
    Undecided(Conflict),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conflict {
    /// The first entry that differs.
    pub(crate) from: u64,
    /// The voters whose committed log differs from this node's.
    pub(crate) others: BTreeSet<RaftId>,
}

/// Returns whether a majority supports this node's committed log, given the latest comparisons. A voter supports this
/// node only if their logs match at or beyond the first disputed entry. A log that ends before that entry is consistent
/// with both sides, so it supports neither.
pub(crate) fn majority_verdict(
    own: RaftId,
    voter_sets: &[BTreeSet<RaftId>],
    compared: &BTreeMap<RaftId, Comparison>,
) -> MajorityVerdict {
    let is_voter = |id: &RaftId| voter_sets.iter().any(|set| set.contains(id));
    let mut conflict: Option<Conflict> = None;
    for (id, found) in compared.iter().filter(|(id, _)| is_voter(id)) {
        if let LogAgreement::Differs { from } = found.agreement {
            let conflict = conflict.get_or_insert_with(|| Conflict {
                from,
                others: BTreeSet::new(),
            });
            conflict.from = conflict.from.min(from);
            conflict.others.insert(*id);
        }
    }
    let Some(conflict) = conflict else {
        return MajorityVerdict::Undisputed;
    };
    let supports = |id: &&RaftId| {
        let same = compared.get(*id).map(|found| found.agreement);
        **id == own || matches!(same, Some(LogAgreement::Same { up_to }) if up_to >= Some(conflict.from))
    };
    let may_support = |id: &&RaftId| !conflict.others.contains(*id);
    let is_majority = |counts: &dyn Fn(&&RaftId) -> bool| {
        let has_majority = |set: &BTreeSet<RaftId>| set.iter().filter(counts).count() * 2 > set.len();
        voter_sets.iter().all(has_majority)
    };
    if is_majority(&supports) {
        MajorityVerdict::Supported(conflict)
    } else if is_majority(&may_support) {
        MajorityVerdict::Undecided(conflict)
    } else {
        MajorityVerdict::Outvoted(conflict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAME_LOG: LogAgreement = LogAgreement::Same { up_to: Some(80) };
    const COMMON_PREFIX_ONLY: LogAgreement = LogAgreement::Same { up_to: Some(50) };
    const DIFFERENT_LOG: LogAgreement = LogAgreement::Differs { from: 51 };

    fn verdict_for(voters: u64, found: &[(u64, LogAgreement)]) -> MajorityVerdict {
        let compared = found.iter().map(|(id, agreement)| {
            let comparison = Comparison {
                connection: 1,
                committed: None,
                agreement: *agreement,
            };
            (RaftId(*id), comparison)
        });
        let voters = (1..=voters).map(RaftId).collect();
        majority_verdict(RaftId(1), &[voters], &compared.collect())
    }

    fn conflict(others: &[u64]) -> Conflict {
        Conflict {
            from: 51,
            others: others.iter().copied().map(RaftId).collect(),
        }
    }

    #[test]
    fn the_history_of_a_majority_goes_on() {
        assert_eq!(
            verdict_for(3, &[(2, SAME_LOG), (3, COMMON_PREFIX_ONLY)]),
            MajorityVerdict::Undisputed
        );
        assert_eq!(
            verdict_for(3, &[(2, SAME_LOG), (3, DIFFERENT_LOG)]),
            MajorityVerdict::Supported(conflict(&[3]))
        );
        assert_eq!(
            verdict_for(3, &[(2, DIFFERENT_LOG), (3, DIFFERENT_LOG)]),
            MajorityVerdict::Outvoted(conflict(&[2, 3]))
        );
        // Two against two: neither side can have a majority.
        assert_eq!(
            verdict_for(4, &[(2, SAME_LOG), (3, DIFFERENT_LOG), (4, DIFFERENT_LOG)]),
            MajorityVerdict::Outvoted(conflict(&[3, 4]))
        );
    }

    #[test]
    fn nobody_goes_on_while_no_majority_can_be_told() {
        assert_eq!(
            verdict_for(3, &[(2, DIFFERENT_LOG)]),
            MajorityVerdict::Undecided(conflict(&[2]))
        );
        // The third node's log ends before the first differing entry, so it supports neither side.
        assert_eq!(
            verdict_for(3, &[(2, DIFFERENT_LOG), (3, COMMON_PREFIX_ONLY)]),
            MajorityVerdict::Undecided(conflict(&[2]))
        );
    }

    #[test]
    fn a_member_without_a_vote_does_not_count() {
        assert_eq!(
            verdict_for(3, &[(2, SAME_LOG), (9, DIFFERENT_LOG)]),
            MajorityVerdict::Undisputed
        );
    }
}
