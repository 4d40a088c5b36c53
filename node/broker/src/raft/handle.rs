//! The handle through which the rest of the node uses the Raft engine.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use openraft::{
    ChangeMembers, ReadPolicy,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError},
    raft::{Precondition, TransferLeaderRequest},
};
use wiber_protocol::{
    ids::{LogId, RaftId, Vote},
    membership::Member,
};
use wiber_state::mutant::{self, Mutant};

use super::{
    LogStore, Network, PeerCheck, StateMachine, config,
    convert::{self, from_log_id},
    network::PurgeGoal,
    state::{EngineStopped, LeadershipWatch, MembershipId, RaftState, RaftStateWatch},
    state_machine::{Engine, apply_failure},
    types::{Metrics, Proposal, TypeConfig},
};
use crate::timings::Timings;

/// How long [`Raft::purge`] waits for its snapshot. After a timeout, nothing is purged. The old log entries then stay
/// until retention next deletes records.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The Raft engine of one replica. Clones share the engine.
#[derive(Clone)]
pub(crate) struct Raft(pub(super) Engine, LeadershipWatch, Arc<PurgeGoal>);

/// The reason why a request to the engine failed: the engine refused the request or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct EngineError(String);

impl EngineError {
    pub(super) fn new(error: impl fmt::Display) -> Self {
        Self(error.to_string())
    }

    /// Builds the error for a failed request that only a leader can serve. `forward` is `Some` if the engine refused
    /// because this node is not the leader or has no lease.
    fn from_leader_request(forward: Option<&ForwardToLeader<TypeConfig>>, error: impl fmt::Display) -> Self {
        match forward.map(|forward| forward.reason) {
            Some(ForwardReason::LeaseExpired) => Self::new("no majority answers this leader"),
            Some(_) => Self::new("this node no longer leads"),
            None => Self::new(error),
        }
    }
}

/// Returns the result of a request to write an entry, without the engine's types.
fn convert_write_result<T>(
    written: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
) -> Result<(), EngineError> {
    written
        .map(|_| ())
        .map_err(|error| EngineError::from_leader_request(error.forward_to_leader(), &error))
}

impl Raft {
    /// Starts the engine. The engine then applies the committed log entries that the state does not contain yet.
    pub(crate) async fn start(
        own: RaftId,
        timings: &Timings,
        network: Network<impl PeerCheck>,
        log: LogStore,
        state_machine: StateMachine,
    ) -> anyhow::Result<Self> {
        let purge_goal = network.purge_goal.clone();
        let engine = Engine::new(own.0, config(timings)?, network, log, state_machine).await;
        let engine =
            engine.map_err(|error| apply_failure(&error).map_or_else(|| error.into(), anyhow::Error::msg))?;
        let leadership = LeadershipWatch::start(&engine);
        Ok(Self(engine, leadership, purge_goal))
    }

    pub(crate) async fn stop(&self) -> Result<(), EngineError> {
        self.0.shutdown().await.map_err(EngineError::new)
    }

    /// Calls `look` with the engine's current state. `look` must be quick, because the engine waits until it returns.
    pub(crate) fn state<T>(&self, look: impl FnOnce(RaftState<'_>) -> T) -> T {
        self.watch().read(look)
    }

    pub(crate) fn watch(&self) -> RaftStateWatch {
        RaftStateWatch(self.0.metrics())
    }

    pub(crate) fn watch_leadership(&self) -> LeadershipWatch {
        self.1.clone()
    }

    /// Starts an ordinary election with this node as the candidate.
    pub(crate) async fn elect(&self) -> Result<(), EngineError> {
        self.0.trigger().elect(false).await.map_err(EngineError::new)
    }

    /// Adds a member without a vote. Returns once the change is committed.
    pub(crate) async fn add_learner(&self, id: RaftId, member: Member) -> Result<(), EngineError> {
        let added = self.0.add_learner(id.0, member, false).await;
        convert_write_result(added)
    }

    /// Removes members that have no vote. Returns once the change is committed. Fails if the membership has changed
    /// since the caller read `known`.
    pub(crate) async fn remove_learners(
        &self,
        learners: &BTreeSet<RaftId>,
        known: &MembershipId,
    ) -> Result<(), EngineError> {
        self.change_membership(ChangeMembers::RemoveNodes(raw_ids(learners)), known)
            .await
    }

    /// Makes `voters` the only voters and removes the former ones. Returns once the change is committed. Fails if the
    /// membership has changed since the caller read `known`.
    pub(crate) async fn set_voters(
        &self,
        voters: &BTreeSet<RaftId>,
        known: &MembershipId,
    ) -> Result<(), EngineError> {
        self.change_membership(ChangeMembers::ReplaceAllVoters(raw_ids(voters)), known)
            .await
    }

    /// Changes the addresses of members. Returns once the change is committed. Fails if the membership has changed
    /// since the caller read `known`. Without that check, the engine could re-add a member that was removed in the
    /// meantime.
    pub(crate) async fn set_addresses(
        &self,
        members: BTreeMap<RaftId, Member>,
        known: &MembershipId,
    ) -> Result<(), EngineError> {
        let members = members.into_iter().map(|(id, member)| (id.0, member));
        self.change_membership(ChangeMembers::SetNodes(members.collect()), known)
            .await
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, Member>,
        known: &MembershipId,
    ) -> Result<(), EngineError> {
        let is_unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: known.0,
        };
        let changed = self.0.change_membership_if(change, false, [is_unchanged]).await;
        convert_write_result(changed)
    }

    /// Tells the leader's engine that `follower` might have lost entries that it had acknowledged. The engine then
    /// resends those entries. Without this call, the engine either fails when it notices the loss, or keeps counting
    /// the lost entries as stored. Does nothing if this node is not the leader.
    pub(crate) async fn allow_lost_entries(&self, follower: RaftId) -> Result<(), EngineError> {
        let told = self.0.trigger().allow_next_revert(&follower.0, true).await;
        // Ignore the inner error. It only means that this node is not the leader, or that the follower was just
        // removed.
        told.map(drop).map_err(EngineError::new)
    }

    /// Asks `next` to become the leader. Returns before `next` is elected.
    pub(crate) async fn transfer_leadership(&self, next: RaftId) -> Result<(), EngineError> {
        let asked = self.0.trigger().transfer_leader(next.0).await;
        asked.map_err(EngineError::new)
    }

    /// Starts an election with this node as the candidate, even if the leader still has a lease. Does nothing and
    /// returns `false` if this node's Raft vote has changed since the caller read `vote`.
    pub(crate) async fn campaign(&self, own: RaftId, vote: Vote, last: Option<LogId>) -> bool {
        let request = TransferLeaderRequest::new(
            convert::to_engine_vote(vote),
            own.0,
            last.map(convert::to_engine_log_id),
        );
        matches!(self.0.handle_transfer_leader(request).await, Ok(Ok(())))
    }

    /// Allows or forbids the engine to start elections after its own timeouts. [`Self::campaign`] is always allowed.
    pub(crate) fn allow_elections(&self, are_allowed: bool) {
        self.0.runtime_config().elect(are_allowed);
    }

    /// Sends a heartbeat to every follower if this node is the leader. The engine sends heartbeats on its own only to
    /// serve [`Self::read_index`].
    pub(crate) async fn send_heartbeats(&self) -> Result<(), EngineStopped> {
        self.0.trigger().heartbeat().await.map_err(|_| EngineStopped)
    }

    /// Asks a majority to confirm that this node is still the leader, and returns a log id. The caller must wait until
    /// that entry is applied before it answers a strong read.
    pub(crate) async fn read_index(&self) -> Result<LogId, EngineError> {
        let policy = if mutant::is_broken(Mutant::ReadConfirmedEarly) {
            ReadPolicy::LeaseRead
        } else {
            ReadPolicy::ReadIndex
        };
        match self.0.get_read_log_id(policy).await {
            Ok((read_log_id, _)) => Ok(from_log_id(read_log_id.log_id())),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(EngineError::new("no majority answered"))
            }
            Err(error) => Err(EngineError::from_leader_request(
                error.forward_to_leader(),
                &error,
            )),
        }
    }

    /// Returns whether this node is the leader and has a valid lease from a majority.
    pub(crate) async fn has_lease(&self) -> bool {
        self.0.get_read_log_id(ReadPolicy::LeaseRead).await.is_ok()
    }

    /// Appends an entry to the log and waits until this node has applied the entry.
    pub(crate) async fn write(&self, proposal: Proposal) -> Result<(), EngineError> {
        let written = self.0.client_write(proposal).await;
        convert_write_result(written)
    }

    /// Deletes this node's log up to the entry `at`. If no snapshot covers these entries, takes one first. If the
    /// snapshot takes longer than [`SNAPSHOT_TIMEOUT`], deletes nothing and returns `Ok(false)`.
    pub(crate) async fn purge(&self, at: LogId) -> Result<bool, EngineError> {
        let covers = move |metrics: &Metrics| {
            let snapshot = metrics.snapshot.as_ref();
            snapshot.is_some_and(|last| last.index >= at.index)
        };
        if !covers(&self.0.metrics().borrow_watched()) {
            self.0.trigger().snapshot().await.map_err(EngineError::new)?;
            let wait = self.0.wait(Some(SNAPSHOT_TIMEOUT));
            if wait.metrics(covers, "a snapshot at the cut").await.is_err() {
                return Ok(false);
            }
        }
        self.2.raise(at.index);
        let purged = self.0.trigger().purge_log(at.index).await;
        purged.map(|()| true).map_err(EngineError::new)
    }

    /// Makes the engine retry a postponed [`Self::purge`]. A leader postpones a purge while it sends the affected
    /// entries to a follower. If it loses leadership meanwhile, the engine forgets the purge.
    pub(crate) async fn resume_purge(&self, at: LogId) -> Result<(), EngineError> {
        let snapshot = self.0.metrics().borrow_watched().snapshot.map(|last| last.index);
        if snapshot != Some(at.index) {
            return Ok(());
        }
        // The engine ignores a repeated purge request for the same index, so ask for one more. That purges no extra
        // entry, because the engine never purges beyond its snapshot.
        let purged = self.0.trigger().purge_log(at.index + 1).await;
        purged.map_err(EngineError::new)
    }
}

fn raw_ids(ids: &BTreeSet<RaftId>) -> BTreeSet<u64> {
    ids.iter().map(|id| id.0).collect()
}
