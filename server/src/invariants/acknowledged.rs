//! Checks that every acknowledged entry is stored on a majority. A publisher gets its OK when its entry is committed.
//! So each commit index that a leader reports is a *claim* that a majority has flushed the log up to that index.
//!
//! The claim passes when a majority of the voters report the flush themselves. A report without the flush might just be
//! old, so it counts against the claim only if it already shows the commit.

use std::collections::VecDeque;

use wiber_api::words::{group_digits, join_with_and};
use wiber_protocol::{
    ids::RaftId,
    status::{NodeStatus, Role},
};

use super::{Outcome, has_entry, violation};

/// How many commits that leaders have reported can wait to be verified. With more, the oldest is dropped, and counts as
/// neither passed nor failed.
const MAX_OPEN_CLAIMS: usize = 64;

#[derive(Default)]
pub(super) struct CommitClaims {
    open: VecDeque<CommitClaim>,
    /// The highest commit that any leader has reported so far. Every leader of a later term must have that entry in its
    /// log.
    highest: Option<CommitClaim>,
}

#[derive(Clone)]
struct CommitClaim {
    leader: String,
    term: u64,
    index: u64,
    voters: Vec<Voter>,
}

#[derive(Clone)]
struct Voter {
    id: String,
    raft_id: RaftId,
    disk: FlushState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushState {
    Unknown,
    /// The voter itself has reported that the entry is flushed.
    Flushed,
    /// The entry was committed before this voter had both flushed and confirmed it.
    Late,
}

impl CommitClaims {
    pub(super) fn check(&mut self, before: Option<&NodeStatus>, status: &NodeStatus) -> Outcome {
        if let Some(CommitClaim {
            leader, term, index, ..
        }) = &self.highest
            && status.role == Role::Leader
            && status.term > *term
            && status.last_log_index < *index
        {
            let facts = format!(
                "{leader} committed entry {} in term {term}, but {} leads term {} with a log that ends at {}.",
                group_digits(*index),
                status.id,
                status.term,
                group_digits(status.last_log_index)
            );
            return Err(violation(facts, &[leader, &status.id], Some(*index)));
        }
        if let Some(claim) = before.and_then(|before| CommitClaim::from_reports(before, status)) {
            if self
                .highest
                .as_ref()
                .is_none_or(|highest| highest.index < claim.index)
            {
                self.highest = Some(claim.clone());
            }
            if self.open.len() == MAX_OPEN_CLAIMS {
                self.open.pop_front();
            }
            self.open.push_back(claim);
        }
        let mut passed = 0;
        for mut claim in std::mem::take(&mut self.open) {
            claim.apply_voter_report(status);
            match claim.outcome()? {
                0 => self.open.push_back(claim),
                checks => passed += checks,
            }
        }
        Ok(passed)
    }
}

impl CommitClaim {
    /// Returns the commit to verify, if this node is the leader and has committed an entry of its own term since the
    /// report `before`. A majority of the voters in `status.members` must confirm that commit.
    fn from_reports(before: &NodeStatus, status: &NodeStatus) -> Option<Self> {
        let audit = status.audit.filter(|audit| audit.voters_settled)?;
        let index = audit.commit_index;
        let has_led = (before.role, status.role, before.term) == (Role::Leader, Role::Leader, status.term);
        if !has_led || index <= before.audit?.commit_index || !has_entry(status, index, status.term) {
            return None;
        }
        let voters = status.members.iter().filter(|member| member.voter).map(|member| {
            let peer = status.peers.iter().find(|peer| peer.raft_id == member.raft_id);
            let is_late = peer
                .and_then(|peer| peer.match_index)
                .is_some_and(|matched| matched < index);
            Voter {
                id: member.id.clone(),
                raft_id: member.raft_id,
                disk: if is_late {
                    FlushState::Late
                } else {
                    FlushState::Unknown
                },
            }
        });
        Some(Self {
            leader: status.id.clone(),
            term: status.term,
            index,
            voters: voters.collect(),
        })
    }

    fn apply_voter_report(&mut self, status: &NodeStatus) {
        let voter = self
            .voters
            .iter_mut()
            .find(|voter| voter.raft_id == status.raft_id && voter.disk == FlushState::Unknown);
        let knows_commit = status.audit.is_some_and(|audit| audit.commit_index >= self.index);
        let Some(voter) = voter.filter(|_| knows_commit) else {
            return;
        };
        if status.flushed_index >= self.index {
            voter.disk = FlushState::Flushed;
        } else if has_entry(status, self.index, self.term) {
            voter.disk = FlushState::Late;
        }
    }

    fn outcome(&self) -> Outcome {
        let with = |disk| self.voters.iter().filter(move |voter| voter.disk == disk);
        let (voters, majority) = (self.voters.len(), self.voters.len() / 2 + 1);
        if voters - with(FlushState::Late).count() >= majority {
            return Ok((with(FlushState::Flushed).count() >= majority).into());
        }
        let late: Vec<&str> = with(FlushState::Late).map(|voter| voter.id.as_str()).collect();
        let facts = format!(
            "{} committed entry {} before {} had confirmed it on disk; {majority} of {voters} disks are needed.",
            self.leader,
            group_digits(self.index),
            join_with_and(&late)
        );
        Err(violation(facts, &late, Some(self.index)))
    }
}
