//! Discovery: how a node with an empty data folder becomes part of a cluster.
//!
//! A node is *blank* while its data folder belongs to no cluster. A blank node asks all configured nodes
//! whether they have a cluster:
//!
//! - If all nodes are blank, the node with the smallest name creates the cluster. This node is the *founder*. It
//!   announces the cluster to the other members before it stores the cluster itself. So the cluster never exists on the
//!   founder's disk alone, and survives the founder. Nodes that `--form-without` names are left out, and need not answer.
//! - If a cluster exists and this node's Raft id is among its founding members, the node adopts that cluster.
//! - If a cluster exists without this node's Raft id, the node asks to join.
//!
//! With `cluster_id` in `cluster.yaml`, a node takes no part in founding another cluster.
//!
//! A data folder never changes its cluster. A node whose data folder was deleted gets a new Raft id, so it never votes
//! under its former id.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use wiber_folder::identity::IdentityError;
use wiber_protocol::{
    ids::{ClusterId, RaftId},
    membership::{Member, Membership},
    rpc::{FormedCluster, JoinReply, JoinRequest, ProbeReply, ProbeRequest, Request, Response},
    status::Formation,
};
use wiber_state::mutant::{self, Mutant};

use crate::{
    platform::runtime,
    rpc::{links::Links, names::Names, shared_identity::SharedIdentity},
};

/// The pause between two rounds of probes.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The additional pause after a join request that was not accepted.
const JOIN_PAUSE: Duration = Duration::from_millis(400);
/// Timeout for the answer to a probe or a join request.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Forms or joins a cluster for a *blank* node: a node whose data folder belongs to no cluster yet.
pub(crate) struct Discovery {
    pub own: Member,
    /// Every configured node, including this one.
    pub configured: Vec<Member>,
    /// The names of configured nodes that are not needed to form the cluster (`--form-without`).
    pub without: Vec<String>,
    /// If true, the node only joins an existing cluster and never forms a new cluster (`--rebuild`).
    pub join_only: bool,
    /// The value of `cluster_id` in `cluster.yaml`.
    pub expected: Option<ExpectedCluster>,
    pub identity: SharedIdentity,
    pub links: Arc<Links>,
    pub names: Arc<Names>,
    /// This node's progress in forming or joining a cluster, for `/status`.
    pub formation: Arc<Mutex<Formation>>,
    /// Why this node can neither form nor join a cluster, for `/status`.
    pub refused: Arc<Mutex<Option<String>>>,
}

/// The answer of the cluster to a request to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinAnswer {
    Accepted(FormedCluster),
    Refused(String),
    /// No leader has answered the request to join.
    None,
}

/// The next step of a node that has no cluster yet. It is chosen after each round of probes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiscoveryAction {
    /// Probe again, because the nodes `missing` have not answered.
    Wait { missing: Vec<String> },
    /// Probe again: this node cannot form or join a cluster until an operator solves the problem in `reason`.
    Conflict { reason: String },
    /// Create the cluster: no node has a cluster yet, and this node is the founder. `awaited` lists the nodes that are
    /// left out now and may join later.
    Bootstrap {
        founding: Membership,
        awaited: Vec<Member>,
    },
    /// Probe again: no node has a cluster yet, and another node, the founder `name`, will create it.
    WaitForFounder { name: String },
    /// Adopt an existing cluster: this node is one of its founding members.
    Adopt(FormedCluster),
    /// Ask to join an existing cluster. `through` is the first of its nodes that answered.
    Join { through: Member },
}

impl DiscoveryAction {
    /// Keeps a new, empty cluster from replacing the `expected` one, which is the `cluster_id` in `cluster.yaml`. An
    /// action that would create a different cluster becomes a `Conflict`.
    ///
    /// Joining an existing cluster with a different id is still allowed, because restoring a backup changes the id.
    fn without_founding(self, expected: &ExpectedCluster) -> Self {
        match self {
            Self::Adopt(ref formed) if formed.cluster_id == expected.id() => self,
            Self::Bootstrap { .. } | Self::WaitForFounder { .. } | Self::Adopt(_) => Self::Conflict {
                reason: expected.refusal(),
            },
            Self::Wait { .. } | Self::Conflict { .. } | Self::Join { .. } => self,
        }
    }
}

/// A cluster that a node belongs to, even if its data folder is empty.
#[derive(Clone, Debug)]
pub enum ExpectedCluster {
    /// `cluster_id` in `cluster.yaml` names it.
    Configured(ClusterId),
    /// The node has been in it, as this data root says.
    Remembered(ClusterId, std::path::PathBuf),
}

impl ExpectedCluster {
    fn id(&self) -> ClusterId {
        let (Self::Configured(id) | Self::Remembered(id, _)) = self;
        *id
    }

    /// Says why the node forms no new cluster.
    pub fn refusal(&self) -> String {
        match self {
            Self::Configured(id) => format!(
                "cluster.yaml names the cluster {id}, but this node's data folder is empty and no other node has \
                 that cluster. Check the volumes and --data-root, or restore a backup. To begin a new, empty cluster, \
                 remove `cluster_id` and restart the nodes"
            ),
            Self::Remembered(id, data_root) => format!(
                "this node has been in the cluster {id}, but its data folder is empty and no other node has that \
                 cluster. Mount its disk, or restore a backup. To begin a new, empty cluster, delete `*.cluster` and `.last-cluster` \
                 in {}, and restart the nodes",
                data_root.display()
            ),
        }
    }
}

impl Discovery {
    /// Probes the configured nodes until this node has formed or joined a cluster and has stored that cluster in its
    /// data folder. Calls `changed` whenever the next [`DiscoveryAction`] differs from the previous one.
    pub(crate) async fn run(&self, changed: impl Fn()) -> Result<(), IdentityError> {
        let mut reported = None;
        let mut pause = Duration::ZERO;
        while self.identity.formed_cluster().is_none() {
            let round = async {
                tokio::time::sleep(pause).await;
                let answers = self.probe_all(&self.configured).await;
                let own_id = self.identity.raft_id();
                (
                    decide(&self.own, own_id, &self.configured, &self.without, &answers),
                    answers,
                )
            };
            let (mut step, answers) = tokio::select! {
                biased;
                formed = self.identity.await_announcement() => (DiscoveryAction::Adopt(formed), Vec::new()),
                decided = round => decided,
            };
            if self.join_only
                && matches!(
                    step,
                    DiscoveryAction::Bootstrap { .. } | DiscoveryAction::WaitForFounder { .. }
                )
            {
                step = DiscoveryAction::Conflict {
                    reason:
                        "this node was started with --rebuild, but no other node has data to copy; start it \
                             without --rebuild to form a new cluster"
                            .to_owned(),
                };
            }
            if let Some(expected) = &self.expected {
                step = step.without_founding(expected);
            }
            if reported.as_ref() != Some(&step) {
                self.report(&step);
                changed();
                reported = Some(step.clone());
            }
            match step {
                DiscoveryAction::Bootstrap { founding, awaited } => {
                    let formed = FormedCluster {
                        cluster_id: cluster_id_of(&founding),
                        founding,
                        awaited,
                    };
                    self.announce(&formed).await;
                    return self.adopt(formed).await;
                }
                DiscoveryAction::Adopt(formed) => return self.adopt(formed).await,
                DiscoveryAction::Join { .. } => {
                    if let JoinAnswer::Accepted(formed) = self.ask_each_to_join(answers, |_| true).await {
                        tracing::info!(target: "node", "joining cluster {}", formed.cluster_id);
                        return self.adopt(formed).await;
                    }
                    tokio::time::sleep(JOIN_PAUSE).await;
                }
                DiscoveryAction::Wait { .. }
                | DiscoveryAction::WaitForFounder { .. }
                | DiscoveryAction::Conflict { .. } => {}
            }
            pause = ROUND_PAUSE;
        }
        Ok(())
    }

    /// Announces the new cluster to the other founding members. A member that misses the announcement finds the cluster
    /// through its own probes.
    async fn announce(&self, formed: &FormedCluster) {
        let members = formed.founding.members.values();
        let others = members.filter(|member| member.name != self.own.name);
        join_all(others.map(|member| async move {
            let link = self.links.link_to(member);
            if link.connected().is_some()
                && !mutant::is_broken(Mutant::ClusterNotAnnounced)
                && let Err(error) = link
                    .call(Request::Found(formed.clone()), None, CALL_TIMEOUT)
                    .await
            {
                tracing::info!(target: "node", "could not announce the new cluster: {error}");
            }
        }))
        .await;
    }

    async fn adopt(&self, formed: FormedCluster) -> Result<(), IdentityError> {
        self.names.learn_all(&formed.founding);
        let identity = self.identity.clone();
        runtime::blocking(move || identity.adopt_cluster(formed)).await?
    }

    /// Asks each of `members`, except this node, whether it has a cluster.
    async fn probe_all(&self, members: &[Member]) -> Vec<(Member, Option<ProbeReply>)> {
        let others = members.iter().filter(|member| member.name != self.own.name);
        join_all(others.map(|member| async move {
            let probe = Request::Probe(ProbeRequest {
                name: self.own.name.clone(),
                configured: self.configured.clone(),
            });
            let reply = match self.links.link_to(member).call(probe, None, CALL_TIMEOUT).await {
                Ok(Response::Probe(reply)) => Some(reply),
                Ok(_) | Err(_) => None,
            };
            if let Some(reply) = &reply {
                self.names.learn(reply.raft_id, &reply.name);
            }
            (member.clone(), reply)
        }))
        .await
    }

    /// Sends a join request to the member `through`. If the answer names another node as the leader, sends the request
    /// to that node too.
    async fn ask_to_join(&self, through: Member) -> JoinAnswer {
        let mut asked = through;
        for _ in 0..2 {
            match self
                .links
                .link_to(&asked)
                .call(self.join_request(), None, CALL_TIMEOUT)
                .await
            {
                Ok(Response::Join(JoinReply::Accepted(formed))) => {
                    self.refused.lock().take();
                    return JoinAnswer::Accepted(formed);
                }
                Ok(Response::Join(JoinReply::NotLeader(Some(leader)))) if leader.name != self.own.name => {
                    self.links.addresses.record_leader_hint(leader.clone());
                    asked = leader;
                }
                Ok(Response::Join(JoinReply::Refused(reason))) => {
                    // The join request is repeated, so log a refusal only if its reason is new.
                    if self.refused.lock().replace(reason.clone()).as_ref() != Some(&reason) {
                        tracing::warn!(target: "node", "{} refused to let this node join: {reason}", asked.name);
                    }
                    return JoinAnswer::Refused(reason);
                }
                Ok(_) | Err(_) => return JoinAnswer::None,
            }
        }
        JoinAnswer::None
    }

    /// Sends a join request to each node in `answers`, until a leader answers. Skips a node unless `wanted` returns
    /// true for its cluster id. Asking a single node is not enough: that node might not know the leader, for example
    /// because it was removed from the cluster.
    async fn ask_each_to_join(
        &self,
        answers: Vec<(Member, Option<ProbeReply>)>,
        wanted: impl Fn(ClusterId) -> bool,
    ) -> JoinAnswer {
        for (member, reply) in answers {
            let cluster = reply.and_then(|reply| reply.formed);
            if cluster.is_some_and(|formed| wanted(formed.cluster_id)) {
                match self.ask_to_join(member).await {
                    JoinAnswer::None => {}
                    answer => return answer,
                }
            }
        }
        JoinAnswer::None
    }

    /// Asks the leader to make this node a voter. Tries the cluster's members in turn, until the leader answers. The
    /// request has no effect if this node already is a voter.
    ///
    /// Tries both the nodes in `cluster.yaml` and `members`, the last known membership. The file alone is not enough:
    /// after all nodes were replaced, it might not list any current member.
    pub(crate) async fn ask_to_become_voter(&self, mut members: Vec<Member>) -> JoinAnswer {
        members.retain(|member| self.configured.iter().all(|known| known.name != member.name));
        members.extend(self.configured.iter().cloned());
        let own = self.identity.formed_cluster().map(|formed| formed.cluster_id);
        let answers = self.probe_all(&members).await;
        self.ask_each_to_join(answers, |cluster| Some(cluster) == own)
            .await
    }

    fn join_request(&self) -> Request {
        Request::Join(JoinRequest {
            raft_id: self.identity.raft_id(),
            member: self.own.clone(),
        })
    }

    /// Logs the next step of the discovery and shows it in `/status`.
    fn report(&self, step: &DiscoveryAction) {
        match step {
            DiscoveryAction::Conflict { reason } => *self.refused.lock() = Some(reason.clone()),
            // Leave `self.refused` unchanged. It is updated when the join request is answered.
            DiscoveryAction::Join { .. } => {}
            _ => *self.refused.lock() = None,
        }
        let formation = match step {
            DiscoveryAction::Wait { missing } => {
                let names = missing.join(", ");
                tracing::info!(
                    target: "node",
                    "no cluster yet: waiting for {names}; start the missing nodes, or form the cluster without them \
                     (--form-without)"
                );
                Formation::Waiting {
                    missing: missing.clone(),
                }
            }
            DiscoveryAction::WaitForFounder { name } => {
                tracing::info!(target: "node", "no cluster yet: all nodes answered, waiting for {name} to create it");
                Formation::Waiting { missing: Vec::new() }
            }
            DiscoveryAction::Conflict { reason } => {
                tracing::error!(target: "node", "cannot form or join a cluster: {reason}");
                Formation::Waiting { missing: Vec::new() }
            }
            DiscoveryAction::Bootstrap { founding, .. } => {
                tracing::info!(target: "node", "creating a cluster with {} members", founding.members.len());
                Formation::Formed
            }
            DiscoveryAction::Adopt(formed) => {
                tracing::info!(target: "node", "adopting cluster {} as a founding member", formed.cluster_id);
                Formation::Formed
            }
            DiscoveryAction::Join { through } => {
                tracing::info!(target: "node", "{} is in a cluster; asking to join as a new member", through.name);
                Formation::Joining
            }
        };
        *self.formation.lock() = formation;
    }
}

/// Decides the next step of the node `own`, which has no cluster yet and has just probed the other nodes. In `answers`,
/// `None` means that a node did not reply. The cluster can be formed without the nodes named in `without`.
pub(crate) fn decide(
    own: &Member,
    own_id: RaftId,
    configured: &[Member],
    without: &[String],
    answers: &[(Member, Option<ProbeReply>)],
) -> DiscoveryAction {
    let replies = || {
        answers
            .iter()
            .filter_map(|(member, reply)| Some((member, reply.as_ref()?)))
    };
    for (member, reply) in replies() {
        if reply.name != member.name {
            let reason = format!(
                "the node at {}:{} is {}, but cluster.yaml says {}; check the host and port of both nodes",
                member.host, member.port, reply.name, member.name
            );
            return DiscoveryAction::Conflict { reason };
        }
    }
    let formed: Vec<(&Member, &FormedCluster)> = replies()
        .filter_map(|(member, reply)| Some((member, reply.formed.as_ref()?)))
        .collect();
    if let Some((first, cluster)) = formed.first() {
        if let Some((other, found)) = formed
            .iter()
            .find(|(_, other)| other.cluster_id != cluster.cluster_id)
        {
            let reason = format!(
                "{} is in cluster {}, {} in cluster {}; remove or set aside the data folders of the wrong cluster",
                first.name, cluster.cluster_id, other.name, found.cluster_id
            );
            return DiscoveryAction::Conflict { reason };
        }
        return if cluster.founding.members.contains_key(&own_id) {
            DiscoveryAction::Adopt((*cluster).clone())
        } else {
            DiscoveryAction::Join {
                through: (*first).clone(),
            }
        };
    }
    let awaited: Vec<Member> = configured
        .iter()
        .filter(|member| without.contains(&member.name))
        .cloned()
        .collect();
    let missing: Vec<String> = answers
        .iter()
        .filter(|(member, reply)| reply.is_none() && !awaited.contains(member))
        .map(|(member, _)| member.name.clone())
        .collect();
    if !missing.is_empty() {
        return DiscoveryAction::Wait { missing };
    }
    let same = |reply: &ProbeReply| sorted(&reply.configured) == sorted(configured);
    if let Some((member, _)) = replies().find(|(_, reply)| !same(reply)) {
        let reason = format!(
            "{} was started with another list of nodes than this one; use the same cluster.yaml on every node",
            member.name
        );
        return DiscoveryAction::Conflict { reason };
    }
    let mut members = std::collections::BTreeMap::from([(own_id, own.clone())]);
    for (member, reply) in replies().filter(|(member, _)| !awaited.contains(member)) {
        members.insert(reply.raft_id, member.clone());
    }
    let founder = members
        .values()
        .map(|member| &member.name)
        .min()
        .unwrap_or(&own.name);
    if *founder != own.name {
        return DiscoveryAction::WaitForFounder {
            name: founder.clone(),
        };
    }
    let voters = members.keys().copied().collect();
    DiscoveryAction::Bootstrap {
        founding: Membership {
            voter_sets: vec![voters],
            members,
        },
        awaited,
    }
}

/// Derives a new cluster's id from the random Raft ids of its members. If the founder crashes after announcing the
/// cluster, it derives the same id after its restart, and so does not create a second cluster.
fn cluster_id_of(founding: &Membership) -> ClusterId {
    let (mut hasher, mut id) = (blake3::Hasher::new(), [0; 16]);
    for member in founding.members.keys() {
        hasher.update(&member.0.to_le_bytes());
    }
    hasher.finalize_xof().fill(&mut id);
    ClusterId(u128::from_le_bytes(id).max(1))
}

fn sorted(members: &[Member]) -> Vec<&Member> {
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by_key(|member| &member.name);
    members
}

#[cfg(test)]
mod tests;
