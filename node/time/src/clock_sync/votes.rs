//! Checks for a majority of the Raft voters. During a membership change, this means a majority of the old voters and a
//! majority of the new voters.

use super::{Bound, ClockSync};
use crate::peer::{MAX_SETS, VoterSets};

/// An upper bound for the difference between one node's cluster time and this node's cluster time.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerDistance {
    /// The node's index among the peers, or [`None`] for this node.
    pub(super) of: Option<usize>,
    /// The maximum difference, in nanoseconds.
    pub(super) reach_ns: i64,
    /// The node keeps its clock model at least until this time.
    pub(super) ends_ns: i64,
}

impl ClockSync {
    pub(super) fn votes(&self, of: Option<usize>) -> VoterSets {
        of.map_or(self.votes, |place| self.peers[place].votes)
    }

    pub(super) fn is_voter(&self) -> bool {
        self.votes.is_voter()
    }

    /// Returns the index and the size of each voter set that is not empty.
    fn set_sizes(&self) -> impl Iterator<Item = (usize, usize)> {
        let size = |set: usize| {
            self.all_node_indexes()
                .filter(|of| self.votes(*of).is_in(set))
                .count()
        };
        (0..MAX_SETS)
            .map(move |set| (set, size(set)))
            .filter(|(_, size)| *size > 0)
    }

    fn all_node_indexes(&self) -> impl Iterator<Item = Option<usize>> {
        std::iter::once(None).chain((0..self.peers.len()).map(Some))
    }

    /// Returns whether `holds` is true for a majority of each voter set. Returns `false` if there are no voters.
    pub(super) fn is_majority(&self, holds: impl Fn(Option<usize>) -> bool) -> bool {
        let mut sets = self.set_sizes().peekable();
        sets.peek().is_some()
            && sets.all(|(set, size)| {
                let of_set = self.all_node_indexes().filter(|of| self.votes(*of).is_in(set));
                of_set.filter(|of| holds(*of)).count() > size / 2
            })
    }

    /// Returns how far, at most, this node's cluster time is from that of the closest majority of voters. The bound
    /// expires, because each voter promises to keep its clock model only for a while.
    pub(super) fn majority_within(&self, mut all: Vec<PeerDistance>) -> Option<Bound> {
        all.sort_unstable_by_key(|away| away.reach_ns);
        let mut worst = Bound {
            ns: 0,
            until_ns: i64::MAX,
            ends_ns: i64::MAX,
        };
        let mut sets = self.set_sizes().peekable();
        sets.peek()?;
        for (set, size) in sets {
            let of_set = all.iter().filter(|away| self.votes(away.of).is_in(set));
            let ns = of_set.clone().nth(size / 2)?.reach_ns;
            let mut ends: Vec<i64> = of_set
                .filter(|away| away.reach_ns <= ns)
                .map(|away| away.ends_ns)
                .collect();
            ends.sort_unstable_by_key(|ends_ns| std::cmp::Reverse(*ends_ns));
            worst.ns = worst.ns.max(ns);
            worst.ends_ns = worst.ends_ns.min(*ends.get(size / 2)?);
        }
        Some(worst)
    }
}
