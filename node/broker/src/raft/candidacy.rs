//! Records why this node last started an election, and which nodes voted for it. The engine reports neither. The data
//! only explains an election to people; no decision depends on it.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use wiber_protocol::ids::RaftId;

use crate::clock::Elapsed;

/// Why a node starts an election.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ElectionCause {
    /// The leader's port refuses connections.
    ProcessGone { leader: RaftId },
    /// The leader has stopped sending. `suspicion` is the value φ of the phi accrual failure detector, if known.
    Silent {
        leader: RaftId,
        silence: Elapsed,
        suspicion: Option<f64>,
    },
    /// The leader asked this node to take over.
    Handover { leader: RaftId },
    /// The cluster is new.
    First,
    /// This node has heard no leader since its process started.
    NoLeaderSinceStart,
    /// This node has not heard from any leader in `term`.
    NoWinner { term: u64 },
    /// The election timeout expired. No more specific cause is known.
    Timeout,
    /// The leader has been silent for several election timeouts, and this node has reached no majority in that time.
    Outage { leader: RaftId, silence: Elapsed },
}

/// The cause of the last election that this node started, and the votes that it received. Each is stored with its term.
#[derive(Debug, Default)]
pub(crate) struct Candidacy {
    cause: Mutex<Option<(u64, ElectionCause)>>,
    votes: Mutex<(u64, BTreeSet<RaftId>)>,
}

impl Candidacy {
    /// Notes why this node is about to start the election of `term`.
    pub(crate) fn record_cause(&self, term: u64, cause: ElectionCause) {
        *self.cause.lock() = Some((term, cause));
    }

    /// Returns why this node started the election of `term`. `None` if the engine started it after its own timeout.
    pub(crate) fn cause(&self, term: u64) -> Option<ElectionCause> {
        let (noted, cause) = (*self.cause.lock())?;
        (noted == term).then_some(cause)
    }

    pub(super) fn record_vote(&self, term: u64, voter: RaftId) {
        let (newest, voters) = &mut *self.votes.lock();
        if term > *newest {
            *newest = term;
            voters.clear();
        }
        if term == *newest {
            voters.insert(voter);
        }
    }

    /// Returns the other nodes whose votes for `term` have arrived.
    pub(crate) fn votes(&self, term: u64) -> Vec<RaftId> {
        let (newest, voters) = &*self.votes.lock();
        voters.iter().copied().filter(|_| *newest == term).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_count_only_for_their_own_term() {
        let candidacy = Candidacy::default();
        candidacy.record_cause(4, ElectionCause::Timeout);
        assert!(candidacy.cause(4).is_some() && candidacy.cause(5).is_none());
        for (term, voter) in [(4, 1), (5, 2), (4, 3)] {
            candidacy.record_vote(term, RaftId(voter));
        }
        assert_eq!(candidacy.votes(5), [RaftId(2)]);
        assert_eq!(candidacy.votes(6), []);
    }
}
