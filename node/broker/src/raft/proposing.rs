//! Passes new log entries to the Raft engine, which replicates them.

use futures_util::FutureExt;
use openraft::{
    alias::OneshotReceiverOf,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, ForwardReason},
    impls::ProgressResponder,
    raft::ClientWriteResult,
};
use tokio::task::unconstrained;
use wiber_protocol::rpc::PublishOutcome;

use super::{
    convert::leader_of,
    handle::Raft,
    state::EngineStopped,
    types::{Proposal, TypeConfig},
};

/// The final result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// The entry is committed and this node has applied it. Contains the outcome of each record.
    Applied(Vec<PublishOutcome>),
    /// The entry was not appended, because this node is no longer the leader of the term.
    NotLeader,
    /// The entry was not appended, because no majority has answered the leader recently. A retry may succeed soon.
    NoLease,
    /// The result is unknown: either the engine stopped, or this node truncated the entry to follow a new leader's log.
    /// The cluster can still commit the entry.
    Unknown,
}

impl From<ClientWriteResult<TypeConfig>> for ProposalOutcome {
    fn from(result: ClientWriteResult<TypeConfig>) -> Self {
        match result {
            Ok(response) => Self::Applied(response.data.outcomes),
            Err(ClientWriteError::ForwardToLeader(refused))
                if refused.reason == ForwardReason::LeaseExpired =>
            {
                Self::NoLease
            }
            Err(ClientWriteError::ForwardToLeader(_)) => Self::NotLeader,
            Err(_) => Self::Unknown,
        }
    }
}

/// The state of a proposal after the engine has handled it. Either its outcome is already known, or its entry is in the
/// log and awaits the commit.
pub(crate) enum Proposed {
    Decided(ProposalOutcome),
    /// The entry is in this node's log, but not yet committed.
    Appended(OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>),
}

impl Proposed {
    /// Waits for the final result of the proposal.
    pub(crate) async fn decision(self) -> ProposalOutcome {
        match self {
            Self::Decided(decision) => decision,
            Self::Appended(applied) => applied
                .await
                .map_or(ProposalOutcome::Unknown, ProposalOutcome::from),
        }
    }
}

impl Raft {
    /// Appends an entry to the log as the leader of `term`, without waiting for the commit. The entries of consecutive
    /// calls enter the log in the order of the calls.
    pub(crate) async fn propose(&self, proposal: Proposal, term: u64) -> Result<Proposed, EngineStopped> {
        let (responder, mut applied) = ProgressResponder::complete_only();
        let write = self.0.write(proposal).with_leader(leader_of(term));
        write.responder(responder).await.map_err(|_| EngineStopped)?;
        // Send an empty request as a barrier: the engine answers it only after it has handled the proposal.
        self.0.with_raft_state(|_| ()).await.map_err(|_| EngineStopped)?;
        Ok(match unconstrained(&mut applied).now_or_never() {
            Some(answer) => Proposed::Decided(answer.map_or(ProposalOutcome::Unknown, ProposalOutcome::from)),
            None => Proposed::Appended(applied),
        })
    }

    /// Appends an entry as the leader of `term`, and waits for the result.
    pub(crate) async fn commit(&self, proposal: Proposal, term: u64) -> ProposalOutcome {
        match self.propose(proposal, term).await {
            Ok(proposed) => proposed.decision().await,
            Err(EngineStopped) => ProposalOutcome::Unknown,
        }
    }

    /// Returns whether this node's vote is still in `term`, which means that it has seen no later term.
    pub(crate) fn is_latest_term(&self, term: u64) -> bool {
        self.0.server_metrics().borrow_watched().vote.leader_id.term == term
    }
}
