//! Handles requests to join the cluster, on the leader. [`super::admission`] decides which nodes may join.
//!
//! The joining node first copies the log as a learner. Then one membership change makes it a voter and removes its
//! former Raft ids, so that it never has two votes. If the node replaces another member, the same change removes that
//! member.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::Context as _;
use parking_lot::Mutex;
use wiber_protocol::{
    ids::RaftId,
    members::Change,
    membership::Member,
    rpc::{JoinReply, JoinRequest, Request},
};

use super::{
    admission::{self, Admission, KnownMember},
    operator::CurrentRequest,
    readiness::{has_caught_up, is_live},
};
use crate::{
    raft::{MembershipId, RaftState},
    replica::{Replica, ReplicaCell, leader::Leader},
    rpc::{names::Names, shared_identity::SharedIdentity},
    timings::Timings,
};

/// The time limit for a joining node to catch up with the log. After that, another node can join instead. The slow node
/// keeps the entries that it has copied, and asks to join again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The handler of join requests. One node joins at a time.
pub(crate) struct JoinHandler {
    pub identity: SharedIdentity,
    pub replica: ReplicaCell,
    pub names: Arc<Names>,
    pub busy: CurrentJoin,
    /// The membership change that an operator has requested.
    pub requested: CurrentRequest,
}

/// The join in progress, if any. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct CurrentJoin(Arc<Mutex<Option<JoinInProgress>>>);

struct JoinInProgress {
    id: RaftId,
    name: String,
    /// Nodes that asked to join while another node was joining. Kept so that only each node's first request is logged.
    waiting: BTreeSet<RaftId>,
}

/// Marks a join as in progress. Dropping it allows the next join.
struct JoinGuard(CurrentJoin);

impl Drop for JoinGuard {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

impl CurrentJoin {
    /// Records that the node `id` is now joining the cluster. Returns `None` if some node is already joining, even the
    /// same one.
    fn begin(&self, id: RaftId, name: &str) -> Option<JoinGuard> {
        let mut current = self.0.lock();
        let Some(other) = current.as_mut() else {
            *current = Some(JoinInProgress {
                id,
                name: name.to_owned(),
                waiting: BTreeSet::new(),
            });
            return Some(JoinGuard(self.clone()));
        };
        if other.id != id && other.waiting.insert(id) {
            tracing::info!(target: "raft", "{name} waits to join: {} is joining", other.name);
        }
        None
    }
}

impl JoinHandler {
    /// Answers a join request at once. The join itself continues in the background. If the join fails, the node sends
    /// its request again.
    pub(crate) fn handle(&self, join: JoinRequest) -> JoinReply {
        let (Some(replica), Some(formed)) = (self.replica.get(), self.identity.cluster_description()) else {
            return JoinReply::NotLeader(None);
        };
        match replica.leader() {
            Leader::Own { .. } => {}
            Leader::Other { member, .. } => return JoinReply::NotLeader(Some(member)),
            Leader::Unknown => return JoinReply::NotLeader(None),
        }
        let name = &join.member.name;
        self.names.learn(join.raft_id, name);
        match replica
            .raft
            .state(|state| self.decide(&join, state, replica.timings))
        {
            Some(Admission::Admit) => {}
            Some(Admission::Voter) => return JoinReply::Accepted(formed),
            Some(Admission::Refuse(reason)) => {
                self.remove_refused_learner(replica, &join);
                return JoinReply::Refused(reason);
            }
            None => return JoinReply::NotLeader(None),
        }
        if let Some(reason) = replica.log_format.join_refusal(join.raft_id, name) {
            return JoinReply::Refused(reason);
        }
        replica
            .links
            .addresses
            .announce_as(join.raft_id, join.member.clone());
        if let Some(slot) = self.busy.begin(join.raft_id, name) {
            let requested = self.requested.clone();
            crate::platform::runtime::spawn(async move {
                let (name, id) = (join.member.name.clone(), join.raft_id);
                match admit(&replica, join, &requested).await {
                    Ok(true) => {
                        tracing::info!(target: "raft", "{name} has joined as a voter, with Raft id {id}");
                    }
                    Ok(false) => {}
                    Err(reason) => {
                        tracing::warn!(target: "raft", "{name} could not join: {reason}; it will ask again");
                    }
                }
                drop(slot);
            });
        }
        JoinReply::Accepted(formed)
    }

    /// Removes a learner whose join was refused, if a voter has the same name. That learner can never become a voter,
    /// and would otherwise stay a member forever.
    fn remove_refused_learner(&self, replica: Arc<Replica>, join: &JoinRequest) {
        let (id, name) = (join.raft_id, join.member.name.clone());
        let known = replica.raft.state(|state| {
            let mut voters = state.voters().filter_map(|voter| state.member(voter));
            (state.member(id).is_some() && voters.any(|voter| voter.name == name))
                .then(|| state.membership_id())
        });
        if let Some(known) = known
            && let Some(slot) = self.busy.begin(id, &name)
        {
            crate::platform::runtime::spawn(async move {
                match replica.raft.remove_learners(&BTreeSet::from([id]), &known).await {
                    Ok(()) => {
                        tracing::warn!(target: "raft", "removed the learner {id}: another process is {name}");
                    }
                    Err(error) => {
                        tracing::warn!(target: "raft", "could not remove the learner {id}: {error}");
                    }
                }
                drop(slot);
            });
        }
    }

    /// Decides whether to admit a joining node. Returns `None` if this leader cannot decide now.
    ///
    /// Any decision requires that the leader has heard from a majority recently. A refusal also requires that the
    /// leader's membership is committed. Otherwise the leader could refuse a valid member because of an outdated or
    /// uncommitted membership.
    fn decide(&self, join: &JoinRequest, state: RaftState<'_>, timings: &Timings) -> Option<Admission> {
        let voters: BTreeSet<RaftId> = state.voters().collect();
        let members: Vec<KnownMember<'_>> = state
            .members()
            .map(|(id, member)| KnownMember {
                id,
                member,
                is_voter: voters.contains(&id),
                is_live: is_live(state, id, timings),
                is_leader: state.leader() == Some(id),
            })
            .collect();
        let requested = self.requested.get();
        let is_awaited = self.identity.is_awaited(&join.member.name);
        let admission = admission::decide(join, &members, requested.as_ref(), is_awaited);
        let has_majority = |within| state.since_quorum_ack().is_some_and(|age| age <= within);
        let is_possible = match &admission {
            Admission::Voter => true,
            Admission::Admit => has_majority(timings.isolation_timeout()),
            Admission::Refuse(_) => has_majority(timings.member_silence) && state.is_membership_committed(),
        };
        is_possible.then_some(admission)
    }
}

/// Adds the joining node as a learner, and makes it a voter when it has caught up. Returns `false` if it already was a
/// voter.
async fn admit(replica: &Replica, join: JoinRequest, requested: &CurrentRequest) -> anyhow::Result<bool> {
    let id = join.raft_id;
    let has = |is: fn(RaftState<'_>, RaftId) -> bool| replica.raft.state(|state| is(state, id));
    if has(|state, id| state.voters().any(|voter| voter == id)) {
        return Ok(false);
    }
    let name = join.member.name.clone();
    if !has(|state, id| state.member(id).is_some()) {
        let _format = replica.log_format.members_lock.lock().await;
        if let Some(reason) = replica.log_format.join_refusal(id, &name) {
            anyhow::bail!(reason);
        }
        tracing::info!(target: "raft", "adding {name} as a learner, with Raft id {id}");
        replica.raft.add_learner(id, join.member.clone()).await?;
    }
    await_caught_up(replica, id).await?;
    tell_missing_backups(replica, id, &join.member).await?;
    let requested = requested.get().map(|requested| requested.change);
    let promotion = |state: RaftState<'_>| Promotion::new(state, id, &name, requested.as_ref());
    let mut next = replica.raft.state(promotion)?;
    // The node may still be a learner under former Raft ids. Remove those learners here, because `set_voters` removes
    // only voters.
    if !next.learners.is_empty() {
        replica.raft.remove_learners(&next.learners, &next.known).await?;
        next = replica.raft.state(promotion)?;
    }
    replica.raft.set_voters(&next.voters, &next.known).await?;
    Ok(true)
}

/// Tells a joining node which kinds of backup the cluster lacks. After a restore, only the restored node has this
/// information. Passing it on keeps the alert about missing backups active if the restored node is lost.
async fn tell_missing_backups(replica: &Replica, id: RaftId, member: &Member) -> anyhow::Result<()> {
    const CONNECTION_LOST_TEXT: &str = "the connection to it was lost";
    let [continuous, file] = replica.backups.missing_kinds();
    if continuous || file {
        let link = replica.links.get(member).context(CONNECTION_LOST_TEXT)?;
        link.call(
            Request::MissingBackups { continuous, file },
            Some(id),
            CATCH_UP_TIMEOUT,
        )
        .await?;
    }
    Ok(())
}

/// The membership change that makes a joining node a voter.
struct Promotion {
    /// The id of the membership that this change is based on.
    known: MembershipId,
    /// The voters after the change.
    voters: BTreeSet<RaftId>,
    /// The node's former Raft ids that are still learners. They must be removed from the membership.
    learners: BTreeSet<RaftId>,
}

impl Promotion {
    fn new(state: RaftState<'_>, id: RaftId, name: &str, requested: Option<&Change>) -> anyhow::Result<Self> {
        anyhow::ensure!(
            state.next_voters().is_none(),
            "another change of the members is not complete"
        );
        anyhow::ensure!(
            requested.is_none_or(|change| change.removes() != Some(name)),
            "it is being removed"
        );
        // Find the member that the operator wants to replace with the joining node. If that member is the current
        // leader, keep it for now. The operator's request removes it later, when another node leads.
        let replaced = requested
            .filter(|change| change.adds() == Some(name))
            .and_then(Change::removes)
            .filter(|replaced| {
                state
                    .leader()
                    .and_then(|id| state.member(id))
                    .is_none_or(|own| own.name != *replaced)
            });
        let is_former = |(known, member): &(RaftId, &Member)| {
            *known != id && (member.name == name || Some(member.name.as_str()) == replaced)
        };
        let former: BTreeSet<RaftId> = state
            .members()
            .filter(is_former)
            .map(|(known, _)| known)
            .collect();
        let voters: BTreeSet<RaftId> = state.voters().collect();
        let mut next: BTreeSet<RaftId> = voters.difference(&former).copied().collect();
        next.insert(id);
        Ok(Self {
            known: state.membership_id(),
            voters: next,
            learners: former.difference(&voters).copied().collect(),
        })
    }
}

/// Waits until the learner `id` has every entry that this leader had at the start of the call, and lags by at most
/// [`CATCH_UP_LAG`] entries.
async fn await_caught_up(replica: &Replica, id: RaftId) -> anyhow::Result<()> {
    let mut state = replica.raft.watch();
    let last_at_start = state.read(|state| state.last_log_index()).unwrap_or(0);
    // `Some(false)` means that this node no longer leads.
    let caught_up = state.wait_for(|state| {
        if !state.is_replicating() {
            return Some(false);
        }
        has_caught_up(state, id, last_at_start).then_some(true)
    });
    match tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => anyhow::bail!("this node lost leadership"),
        Ok(Err(stopped)) => Err(stopped.into()),
        Err(_) => anyhow::bail!("it did not catch up within {} s", CATCH_UP_TIMEOUT.as_secs()),
    }
}
