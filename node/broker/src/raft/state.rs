//! Read access to the state of the Raft engine, in the protocol's types.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use openraft::{Instant, ServerState, alias::WatchReceiverOf, async_runtime::WatchReceiver};
use tokio::sync::watch;
use wiber_protocol::{
    ids::{RaftId, Vote},
    membership::{Member, Membership},
    status::{MemberStatus, Role},
};

use super::{
    convert::{from_membership, from_vote},
    state_machine::Engine,
    types::{LogId, Metrics, TypeConfig},
};
use crate::platform::runtime;

/// Identifies a membership by the log entry that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipId(pub(super) Option<LogId>);

/// The state of the Raft engine at one moment.
#[derive(Clone, Copy)]
pub(crate) struct RaftState<'a>(&'a Metrics);

impl<'a> RaftState<'a> {
    pub(crate) fn term(self) -> u64 {
        self.0.current_term
    }

    pub(crate) fn vote(self) -> Vote {
        from_vote(&self.0.vote)
    }

    /// Returns the last known leader, which can be this node. That leader is not necessarily still running.
    pub(crate) fn leader(self) -> Option<RaftId> {
        self.0.current_leader.map(RaftId)
    }

    pub(crate) fn is_leader(self) -> bool {
        self.0.current_leader == Some(self.0.id)
    }

    /// Returns this node's role. The winner of an election stays a [`Role::Candidate`] until its vote is on disk,
    /// because it cannot accept publishes before that.
    pub(crate) fn role(self) -> Role {
        match self.0.state {
            ServerState::Leader if self.is_leader() => Role::Leader,
            ServerState::Leader | ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        }
    }

    pub(crate) fn last_log_index(self) -> Option<u64> {
        self.0.last_log_index
    }

    /// Returns the index of the newest entry that this node knows to be committed.
    pub(crate) fn commit_index(self) -> Option<u64> {
        self.0.local_committed.map(|at| at.index)
    }

    pub(crate) fn membership(self) -> Membership {
        from_membership(self.0.membership_config.membership())
    }

    /// Returns the index of the log entry that contains the membership. 0 for the founding membership.
    pub(crate) fn membership_index(self) -> u64 {
        let set_by = self.0.membership_config.log_id();
        set_by.as_ref().map_or(0, |log_id| log_id.index)
    }

    pub(crate) fn membership_id(self) -> MembershipId {
        MembershipId(*self.0.membership_config.log_id())
    }

    /// Returns whether this node's commit index has reached the log entry with its current membership.
    pub(crate) fn is_membership_committed(self) -> bool {
        self.commit_index() >= Some(self.membership_index())
    }

    pub(crate) fn members(self) -> impl Iterator<Item = (RaftId, &'a Member)> {
        let nodes = self.0.membership_config.membership().nodes();
        nodes.map(|(id, member)| (RaftId(*id), member))
    }

    /// Returns the members in the form used by status reports, sorted by name.
    pub(crate) fn member_list(self) -> Vec<MemberStatus> {
        let voters: BTreeSet<RaftId> = self.voters().collect();
        let mut members: Vec<MemberStatus> = self
            .members()
            .map(|(raft_id, member)| MemberStatus {
                id: member.name.clone(),
                raft_id,
                host: member.host.clone(),
                port: member.port,
                voter: voters.contains(&raft_id),
            })
            .collect();
        members.sort_by(|a, b| (&a.id, a.raft_id).cmp(&(&b.id, b.raft_id)));
        members
    }

    pub(crate) fn member(self, id: RaftId) -> Option<&'a Member> {
        self.0.membership_config.membership().get_node(&id.0)
    }

    pub(crate) fn voters(self) -> impl Iterator<Item = RaftId> {
        self.0.membership_config.membership().voter_ids().map(RaftId)
    }

    /// During a membership change, returns the voters after the change. Otherwise returns `None`.
    pub(crate) fn next_voters(self) -> Option<BTreeSet<RaftId>> {
        let sets = self.0.membership_config.membership().get_joint_config();
        let last = sets.last().filter(|_| sets.len() > 1)?;
        Some(last.iter().copied().map(RaftId).collect())
    }

    /// Returns whether this node replicates its log to followers. Only a leader does.
    pub(crate) fn is_replicating(self) -> bool {
        self.0.replication.is_some()
    }

    /// Returns the highest log index that the follower `id` has confirmed. `None` if this node is not the leader, or if
    /// the follower has not answered yet.
    pub(crate) fn match_index(self, id: RaftId) -> Option<u64> {
        let followers = self.0.replication.as_ref()?;
        let matched = followers.get(&id.0)?.as_ref()?;
        Some(matched.index)
    }

    /// Returns the time since the follower `id` last acknowledged a heartbeat of this leader. `None` if this node does
    /// not lead or has no acknowledgement from `id` yet.
    pub(crate) fn since_ack(self, id: RaftId) -> Option<Duration> {
        let followers = self.0.heartbeat.as_ref()?;
        let acked = followers.get(&id.0)?.as_ref()?;
        Some(acked.elapsed())
    }

    /// Returns the time since a majority last acknowledged this leader. `None` if this node does not lead or no
    /// majority has acknowledged it yet. A leader without other voters is always acknowledged.
    pub(crate) fn since_quorum_ack(self) -> Option<Duration> {
        if self.is_leader() && self.voters().eq([RaftId(self.0.id)]) {
            return Some(Duration::ZERO);
        }
        self.0.last_quorum_acked.as_ref().map(|at| at.elapsed())
    }

    /// Returns why the engine has stopped. `None` while the engine runs.
    pub(crate) fn failure(self) -> Option<String> {
        let running = self.0.running_state.as_ref();
        let error = running.err()?;
        Some(super::state_machine::apply_failure(error).unwrap_or_else(|| error.to_string()))
    }
}

/// A copy of the engine's state. Reading the copy does not block the engine.
pub(crate) struct RaftStateCopy(Metrics);

impl RaftStateCopy {
    pub(crate) fn get(&self) -> RaftState<'_> {
        RaftState(&self.0)
    }
}

/// The Raft engine has stopped. Callers that wait for the engine get this error.
#[derive(Debug, thiserror::Error)]
#[error("the Raft engine has stopped")]
pub(crate) struct EngineStopped;

/// A handle that reads the engine's state and waits for its changes.
pub(crate) struct RaftStateWatch(pub(super) WatchReceiverOf<TypeConfig, Metrics>);

impl RaftStateWatch {
    /// Calls `look` with the engine's current state. `look` must be quick, because the engine waits until it returns.
    pub(crate) fn read<T>(&self, look: impl FnOnce(RaftState<'_>) -> T) -> T {
        look(RaftState(&self.0.borrow_watched()))
    }

    pub(crate) fn copy(&self) -> RaftStateCopy {
        RaftStateCopy(self.0.borrow_watched().clone())
    }

    /// Waits until the engine's state changes.
    pub(crate) async fn changed(&mut self) -> Result<(), EngineStopped> {
        self.0.changed().await.map_err(|_| EngineStopped)
    }

    /// Waits until `condition` returns `Some` for the engine's state, and returns the value.
    pub(crate) async fn wait_for<T>(
        &mut self,
        condition: impl Fn(RaftState<'_>) -> Option<T>,
    ) -> Result<T, EngineStopped> {
        loop {
            if let Some(value) = self.read(&condition) {
                return Ok(value);
            }
            self.changed().await?;
        }
    }
}

/// A watch that wakes its task only for a new vote, leader, role or membership. In contrast, a [`RaftStateWatch`] wakes
/// its task several times for every log entry.
#[derive(Clone)]
pub(crate) struct LeadershipWatch(watch::Receiver<()>);

/// Extracts the fields that a [`LeadershipWatch`] compares. This is a macro because the engine has two metrics types
/// with these fields.
macro_rules! leadership {
    ($receiver:expr) => {{
        let of = $receiver.borrow_watched();
        let memberships = [&of.membership_config, &of.committed_membership_config].map(Arc::clone);
        (of.vote, of.state, of.current_leader, memberships)
    }};
}

impl LeadershipWatch {
    /// Creates the watch, and spawns a task that notifies all clones of the watch when the leadership changes. The
    /// engine's own watch is no substitute, because on a follower it also fires for each append.
    pub(super) fn start(engine: &Engine) -> Self {
        let (mut server, mut state) = (engine.server_metrics(), engine.metrics());
        let (changed, watch) = watch::channel(());
        runtime::spawn(async move {
            let mut reported = None;
            while server.changed().await.is_ok() {
                if reported == Some(leadership!(server)) {
                    continue;
                }
                // The engine updates `server` before `state`. Wait until both agree, so that woken tasks see the
                // change.
                loop {
                    reported = Some(leadership!(server));
                    if reported == Some(leadership!(state)) || state.changed().await.is_err() {
                        break;
                    }
                }
                changed.send_replace(());
            }
        });
        Self(watch)
    }

    /// Waits until the engine's vote, leader, role or membership changes. [`RaftState`] then shows the change.
    pub(crate) async fn changed(&mut self) -> Result<(), EngineStopped> {
        self.0.changed().await.map_err(|_| EngineStopped)
    }
}
