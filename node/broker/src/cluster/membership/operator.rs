//! Changes the cluster's membership when an operator requests it (`POST /members`). [`super::plan`] decides each step,
//! and the leader carries the step out.
//!
//! The leader does not contact a new member. The new node asks to join by itself, and [`super::joining`] admits the
//! node while the operator's request is open.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wiber_protocol::{
    config::NodeSpec,
    ids::RaftId,
    members::{Change, ChangeRequest, MemberLine, Members},
    membership::Member,
};

use super::{
    admission::RequestedChange,
    plan::{self, LeaderView, MembershipAction, Refusal},
    readiness::{has_caught_up, is_live},
};
use crate::{
    cluster::leadership::hand_over,
    platform::runtime,
    raft::{MembershipId, RaftState},
    replica::{Replica, ReplicaCell, leader::Leader},
    rpc::names::Names,
    timings::Timings,
};

/// How long a request waits for the new member to be started and to copy the log. The member can still finish joining
/// after that.
const JOIN_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a membership change waits for its new node to ask to join. After that, a request for a different change is
/// allowed to cancel it.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(30);
/// How long a request waits for an obstacle to clear: another change that is not complete, or members that do not
/// answer.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const UNFINISHED_CHANGE_TEXT: &str = "a change of the members is not complete: it needs a majority of the old and of the new voters; start \
                          those that do not answer, and free space on full disks";

/// Why a change of the members was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NoSuchMember(String),
    /// The change is not possible now. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
    /// This node is not the leader, or lost leadership before the change was complete.
    #[error("this node does not lead")]
    NotLeader,
    /// This node leads, but no majority answers it. Nothing was done.
    #[error("no majority answers the leader")]
    NoMajority,
}

/// The membership change that this leader is carrying out for an operator. It is cleared when no request waits for the
/// change any more. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct CurrentRequest(Arc<Mutex<Weak<OpenChange>>>);

/// A membership change that at least one request is waiting for. Identical requests share one `OpenChange`.
struct OpenChange {
    requested: RequestedChange,
    since: Instant,
    /// Whether this change cancels a pending addition, by removing the node that was to be added. Such a removal is
    /// valid even if the node is not a member yet.
    cancels_wait: bool,
    /// Set if a later request has cancelled this change. Holds the change that was requested instead.
    replaced_by: Mutex<Option<Change>>,
}

impl CurrentRequest {
    pub(super) fn get(&self) -> Option<RequestedChange> {
        let current = self.0.lock().upgrade();
        current.map(|open| open.requested.clone())
    }

    /// Registers a requested membership change, until the returned value is dropped. Identical requests share one
    /// `OpenChange`.
    ///
    /// Only one change can be open at a time. But if the open change is waiting for a new node, a later request can
    /// cancel it. A request to remove that node cancels it at once. Any other request cancels it if the node has not
    /// asked to join for [`REPLACEABLE_AFTER`].
    ///
    /// The callback `has_joined` returns whether the named node is a member or is copying the log.
    fn open(
        &self,
        requested: RequestedChange,
        has_joined: impl Fn(&str) -> bool,
    ) -> Result<Arc<OpenChange>, ChangeError> {
        let mut current = self.0.lock();
        let mut cancels_wait = false;
        if let Some(other) = current.upgrade() {
            let change = &other.requested.change;
            if *change == requested.change {
                return Ok(other);
            }
            let awaited = change.adds().filter(|name| !has_joined(name));
            let rest = REPLACEABLE_AFTER.saturating_sub(other.since.elapsed());
            cancels_wait =
                matches!(&requested.change, Change::Remove { id } if change.adds() == Some(id.as_str()));
            if !cancels_wait && (awaited.is_none() || !rest.is_zero()) {
                let way_out = awaited.map_or_else(
                    || "wait until that is complete, or stop the command that requested it".to_owned(),
                    |name| {
                        format!(
                            "{name} has not asked to join yet; start it, cancel this with `wiber members remove {name}`, or \
                             try again in {} s",
                            rest.as_secs() + 1
                        )
                    },
                );
                return Err(ChangeError::Refused(format!(
                    "the cluster is {change}; {way_out}"
                )));
            }
            tracing::info!(target: "raft", "no longer {change}: {} was requested", requested.change);
            *other.replaced_by.lock() = Some(requested.change.clone());
        }
        let open = Arc::new(OpenChange {
            requested,
            since: Instant::now(),
            cancels_wait,
            replaced_by: Mutex::default(),
        });
        *current = Arc::downgrade(&open);
        Ok(open)
    }
}

/// Shows and changes the members of the cluster.
pub struct Operator {
    pub(crate) replica: ReplicaCell,
    pub(crate) names: Arc<Names>,
    pub(crate) requested: CurrentRequest,
}

impl Operator {
    /// Returns the leader if it is another node.
    pub fn other_leader(&self) -> Option<NodeSpec> {
        let replica = self.replica.get()?;
        let Leader::Other { member, .. } = replica.leader() else {
            return None;
        };
        let Member { name: id, host, port } = replica.links.current_address(&member).unwrap_or(member);
        Some(NodeSpec { id, host, port })
    }

    /// Returns the members as this node knows them.
    pub fn members(&self) -> Members {
        let Some(replica) = self.replica.get() else {
            return Members::default();
        };
        let (leader, membership_index, members) = replica.raft.state(|state| {
            let leader = state
                .leader()
                .filter(|_| state.is_leader() || replica.hears_leader());
            let line = |member: wiber_protocol::status::MemberStatus| {
                let last = state.last_log_index().filter(|_| state.is_leader());
                let matched = if Some(member.raft_id) == leader {
                    last
                } else {
                    state.match_index(member.raft_id)
                };
                let alive = match leader {
                    Some(_) if !state.is_leader() => None,
                    Some(_) => Some(is_live(state, member.raft_id, replica.timings)),
                    None => state.member(member.raft_id).map(|stored| {
                        member.raft_id == replica.own || replica.links.reaches(member.raft_id, stored)
                    }),
                };
                MemberLine {
                    alive,
                    behind: last
                        .zip(matched)
                        .map(|(last, matched)| last.saturating_sub(matched)),
                    member,
                }
            };
            let members = state.member_list().into_iter().map(line).collect();
            (leader, state.membership_index(), members)
        });
        Members {
            leader: leader.map(|id| self.names.name_of(id)),
            membership_index,
            members,
            change: self.requested.get().map(|requested| requested.change.to_string()),
        }
    }

    pub fn is_leader(&self) -> bool {
        let replica = self.replica.get();
        replica.is_some_and(|replica| matches!(replica.leader(), Leader::Own { .. }))
    }

    /// Changes the members as the leader. Returns when the change is complete. If the caller stops waiting, a step that
    /// has begun is still completed.
    pub async fn change_members(&self, request: &ChangeRequest) -> Result<(), ChangeError> {
        let change = request.change().map_err(ChangeError::Invalid)?;
        let replica = self.replica.get().ok_or(ChangeError::NotLeader)?;
        if !self.is_leader() {
            return Err(ChangeError::NotLeader);
        }
        let is_member = |name: &str| {
            let is_named = |(_, member): (_, &Member)| member.name == name;
            replica.raft.state(|state| state.members().any(is_named))
        };
        let requested = RequestedChange {
            change: change.clone(),
            host: request.host.clone(),
            port: request.port,
        };
        let open = self.requested.open(requested, is_member)?;
        let mut is_begun = request.again || open.cancels_wait;
        let last = replica.raft.state(|state| state.last_log_index()).unwrap_or(0);
        let mut membership = replica.raft.watch_leadership();
        let mut blocked: Option<(Duration, Instant)> = None;
        loop {
            if let Some(other) = &*open.replaced_by.lock() {
                let reason = format!("the cluster is no longer {change}: {other} was requested");
                return Err(ChangeError::Refused(reason));
            }
            let (obstacle, patience) =
                match self.run_next_step(&replica, &change, last, &mut is_begun).await? {
                    Progress::Done => return Ok(()),
                    Progress::Step => {
                        blocked = None;
                        continue;
                    }
                    Progress::Blocked(obstacle, patience) => (obstacle, patience),
                };
            let (_, since) = blocked
                .filter(|(before, _)| *before == patience)
                .unwrap_or_else(|| (patience, Instant::now()));
            blocked = Some((patience, since));
            if since.elapsed() >= patience {
                return Err(ChangeError::Refused(obstacle));
            }
            if let Ok(Err(_)) = timeout(RETRY_PAUSE, membership.changed()).await {
                return Err(ChangeError::NotLeader);
            }
        }
    }

    /// Does the next step of a change. `last` is the index of the last log entry when the change was requested.
    async fn run_next_step(
        &self,
        replica: &Replica,
        change: &Change,
        last: u64,
        is_begun: &mut bool,
    ) -> Result<Progress, ChangeError> {
        let timings = replica.timings;
        let look = |state: RaftState<'_>| {
            let is_cut_off = state
                .since_quorum_ack()
                .is_some_and(|age| age > timings.isolation_timeout());
            state.is_leader().then(|| {
                let is_joint = state.next_voters().is_some();
                let situation = leader_view(state, last, timings);
                (situation, state.membership_id(), is_joint, is_cut_off)
            })
        };
        let (mut situation, known, is_joint, is_cut_off) =
            replica.raft.state(look).ok_or(ChangeError::NotLeader)?;
        if !*is_begun && (is_cut_off || !situation.has_majority()) {
            return Err(ChangeError::NoMajority);
        }
        // If this node has lost its majority since the change began, report `NotLeader`, because another node probably
        // leads now.
        if is_cut_off {
            return Err(ChangeError::NotLeader);
        }
        if is_joint {
            return Ok(Progress::Blocked(
                UNFINISHED_CHANGE_TEXT.to_owned(),
                OBSTACLE_TIMEOUT,
            ));
        }
        situation.known = self.names.all();
        situation
            .known
            .extend(replica.links.addresses.configured().cloned());
        match plan::next_step(change, *is_begun, &situation) {
            Ok(MembershipAction::Done) => Ok(Progress::Done),
            Ok(MembershipAction::AwaitJoin) => {
                *is_begun = true;
                let reason = format!(
                    "{} has not joined within {} minutes; start it, and request the change again",
                    change.adds().unwrap_or_default(),
                    JOIN_TIMEOUT.as_secs() / 60
                );
                Ok(Progress::Blocked(reason, JOIN_TIMEOUT))
            }
            Ok(MembershipAction::HandOver) => {
                *is_begun = true;
                // Ignore a timeout of the handover. This node then remains the leader and repeats the step.
                drop(timeout(timings.handover, hand_over(replica, &self.names)).await);
                let reason = "no other voter took over leadership from this node, which is to be removed";
                Ok(Progress::Blocked(reason.to_owned(), OBSTACLE_TIMEOUT))
            }
            Ok(step @ (MembershipAction::SetVoters(_) | MembershipAction::RemoveLearners(_))) => {
                tracing::info!(target: "raft", "{change}, as requested");
                *is_begun = true;
                Ok(match commit(replica, known, step).await {
                    Ok(()) => Progress::Step,
                    Err(error) => {
                        Progress::Blocked(format!("the change was not committed: {error}"), OBSTACLE_TIMEOUT)
                    }
                })
            }
            Err(Refusal::NoSuchMember(reason)) => Err(ChangeError::NoSuchMember(reason)),
            Err(Refusal::AlreadyMember(reason) | Refusal::SimilarName(reason)) => {
                Err(ChangeError::Refused(reason))
            }
            // Wait instead of refusing at once. If this leader is new, it has not heard from all members yet, so a safe
            // change can look unsafe.
            Err(Refusal::Unsafe(reason)) => Ok(Progress::Blocked(reason, timings.member_silence * 2)),
        }
    }
}

/// The state of a membership change after one step.
enum Progress {
    Done,
    Step,
    /// The change cannot continue now: `(reason, timeout)`. If it stays blocked for the timeout, the request fails.
    Blocked(String, Duration),
}

fn leader_view(state: RaftState<'_>, last: u64, timings: &Timings) -> LeaderView {
    let with_vote: BTreeSet<RaftId> = state.voters().collect();
    let members = state.members().map(|(id, member)| (id, member.name.clone()));
    let (voters, learners) = members.partition(|(id, _)| with_vote.contains(id));
    let ids = || state.members().map(|(id, _)| id);
    let lags = |id: &RaftId| state.leader() != Some(*id) && !has_caught_up(state, *id, last);
    LeaderView {
        own: state.leader().unwrap_or_default(),
        voters,
        learners,
        live: ids().filter(|id| is_live(state, *id, timings)).collect(),
        lagging: ids().filter(lags).collect(),
        known: BTreeSet::new(),
    }
}

/// Submits `step` to the Raft engine and waits for the result. The step runs in its own task, so it continues if the
/// caller stops waiting.
async fn commit(replica: &Replica, known: MembershipId, step: MembershipAction) -> Result<(), String> {
    let raft = replica.raft.clone();
    let changing = runtime::spawn(async move {
        match step {
            MembershipAction::SetVoters(voters) => raft.set_voters(&voters, &known).await,
            MembershipAction::RemoveLearners(learners) => raft.remove_learners(&learners, &known).await,
            MembershipAction::Done | MembershipAction::AwaitJoin | MembershipAction::HandOver => Ok(()),
        }
    });
    match timeout(OBSTACLE_TIMEOUT, changing).await {
        Ok(Ok(changed)) => changed.map_err(|error| error.to_string()),
        Ok(Err(_)) => Err("this node is stopping".to_owned()),
        Err(_) => {
            Err("no majority has answered yet; the change completes by itself when one does".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested_change(change: Change) -> RequestedChange {
        RequestedChange {
            change,
            host: None,
            port: None,
        }
    }

    fn add(id: &str) -> RequestedChange {
        requested_change(Change::Add { id: id.to_owned() })
    }

    fn remove(id: &str) -> RequestedChange {
        requested_change(Change::Remove { id: id.to_owned() })
    }

    #[test]
    fn a_wait_for_a_node_gives_way_when_it_has_lasted_long() {
        let long_ago = Instant::now().checked_sub(REPLACEABLE_AFTER);
        for (since, has_joined, gives_way) in [
            (long_ago, false, true),
            (long_ago, true, false),
            (Some(Instant::now()), false, false),
        ] {
            let waiting = Arc::new(OpenChange {
                requested: add("n4"),
                since: since.expect("the machine runs for longer"),
                cancels_wait: false,
                replaced_by: Mutex::default(),
            });
            let current = CurrentRequest(Arc::new(Mutex::new(Arc::downgrade(&waiting))));
            assert_eq!(current.open(remove("n3"), |_| has_joined).is_ok(), gives_way);
            assert_eq!(waiting.replaced_by.lock().is_some(), gives_way);
        }
    }

    #[test]
    fn a_change_is_open_until_all_its_requests_have_ended() {
        let current = CurrentRequest::default();
        let open = |requested| current.open(requested, |_| false);
        let (first, second) = (open(add("n4")), open(add("n4")));
        assert!(first.is_ok() && open(remove("n3")).is_err());
        drop(first);
        assert!(open(remove("n3")).is_err());
        // A request to remove n4 cancels the change that waits for n4 to join.
        let removal = open(remove("n4"));
        drop(second);
        assert_eq!(current.get(), Some(remove("n4")));
        drop(removal);
        assert_eq!(current.get(), None);
    }
}
