//! Converts between the types of the Raft engine and those of the protocol.

use std::io;

use openraft::raft::{AppendError, AppendResult};
use wiber_protocol::{
    ids, membership,
    rpc::{self, AppendReply},
};

use super::types::{LogId, Membership, TypeConfig, Vote};

type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;

pub(super) fn to_engine_log_id(from: ids::LogId) -> LogId {
    LogId::new_term_index(from.term, from.index)
}

/// Returns the engine's id for the leader of a term.
pub(super) fn leader_of(term: u64) -> openraft::vote::leader_id_std::CommittedLeaderId<u64> {
    openraft::vote::leader_id_std::CommittedLeaderId::new(term)
}

pub(super) fn from_log_id(from: &LogId) -> ids::LogId {
    ids::LogId {
        term: from.committed_leader_id().term,
        index: from.index(),
    }
}

pub(super) fn from_log_ids(from: Option<&LogId>) -> Option<ids::LogId> {
    from.map(from_log_id)
}

pub(super) fn to_engine_vote(from: ids::Vote) -> Vote {
    if from.committed {
        Vote::new_committed(from.term, from.voted_for.0)
    } else {
        Vote::new(from.term, from.voted_for.0)
    }
}

pub(super) fn from_vote(from: &Vote) -> ids::Vote {
    ids::Vote {
        term: from.leader_id.term,
        voted_for: ids::RaftId(from.leader_id.voted_for),
        committed: from.committed,
    }
}

/// Converts a membership to the engine's type. Fails if a voter is not a member, which the engine never allows.
pub(super) fn to_engine_membership(from: &membership::Membership) -> io::Result<Membership> {
    if from.voter_sets.is_empty() && from.members.is_empty() {
        return Ok(Membership::default());
    }
    let sets = from
        .voter_sets
        .iter()
        .map(|set| set.iter().map(|id| id.0).collect())
        .collect();
    let nodes: std::collections::BTreeMap<_, _> = from
        .members
        .iter()
        .map(|(id, member)| (id.0, member.clone()))
        .collect();
    Membership::new(sets, nodes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

pub(super) fn from_membership(from: &Membership) -> membership::Membership {
    membership::Membership {
        voter_sets: from
            .get_joint_config()
            .iter()
            .map(|set| set.iter().map(|id| ids::RaftId(*id)).collect())
            .collect(),
        members: from
            .nodes()
            .map(|(id, member)| (ids::RaftId(*id), member.clone()))
            .collect(),
    }
}

/// Converts a leader's append from the engine's type to the message that is sent. The entries are not copied: they
/// share their bytes with the log.
pub(super) fn from_append(from: AppendRequest) -> rpc::AppendRequest {
    rpc::AppendRequest {
        vote: from_vote(&from.vote),
        prev: from_log_ids(from.prev_log_id.as_ref()),
        leader_commit: from_log_ids(from.leader_commit.as_ref()),
        entries: from
            .entries
            .into_iter()
            .map(|entry| entry.encode().bytes().clone())
            .collect(),
    }
}

/// Converts a peer's answer to an append into the result that the engine expects.
pub(super) fn append_result(reply: &AppendReply) -> AppendResult<TypeConfig> {
    match reply {
        AppendReply::Stored(log_id) => Ok(log_id.map(self::to_engine_log_id)),
        AppendReply::Conflict(log_id) => Err(AppendError::Conflict {
            log_id: self::to_engine_log_id(*log_id),
            hint: None,
        }),
        AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(self::to_engine_vote(*vote))),
    }
}
