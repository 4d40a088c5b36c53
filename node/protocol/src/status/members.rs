//! Finds the newest membership that any of several nodes reports, and decides which of these nodes are members.
//!
//! Nodes are identified by Raft id, not by name. A node that restarts with another data folder keeps the member's name,
//! but it is no longer that member.

use serde::{Deserialize, Serialize};

use super::{Formation, MemberStatus, NodeStatus, Role};

/// The membership status of a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The node belongs to no cluster yet, or no node reports a membership.
    #[default]
    Unknown,
    Voter,
    /// The node copies the log and has no vote yet.
    Learner,
    /// The node is a member but takes part in nothing; see [`NodeStatus::out_of_service`].
    OutOfService,
    /// The node runs, but its Raft id is not in the membership.
    NotMember,
}

impl Standing {
    /// Returns false for a running node that is out of service or is not a member.
    pub fn takes_part(self) -> bool {
        !matches!(self, Self::OutOfService | Self::NotMember)
    }
}

/// The members of the cluster, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList(pub Vec<MemberStatus>);

impl MemberList {
    /// Returns the newest membership that any of the nodes reports. `live` are the current statuses of running nodes,
    /// `earlier` the last statuses of nodes that no longer answer. Returns `None` if no node reports a membership.
    ///
    /// If the nodes belong to several clusters, the cluster with the most nodes in `live` counts.
    pub fn newest(live: &[&NodeStatus], earlier: &[&NodeStatus]) -> Option<Self> {
        let formed = || {
            let all = live.iter().chain(earlier).copied();
            all.filter(|status| status.formation == Formation::Formed)
        };
        let same_cluster = |status: &NodeStatus| {
            let same = live.iter().filter(|other| other.cluster_id == status.cluster_id);
            same.count()
        };
        let newest = formed()
            .filter(|status| !status.members.is_empty())
            .max_by_key(|status| (same_cluster(status), status.membership_index, status.term));
        if let Some(newest) = newest {
            return Some(Self(newest.members.clone()));
        }
        // Nodes of older versions report only their peers. Prefer the leader, which knows the current membership.
        let leading = |status: &NodeStatus| (status.role == Role::Leader).then_some(status.term);
        formed()
            // Skip a node that is still starting, because it reports the nodes of its `cluster.yaml` as peers.
            .filter(|status| status.role != Role::Learner || status.term > 0)
            .filter(|status| status.role == Role::Leader || !status.peers.is_empty())
            .max_by_key(|status| (same_cluster(status), leading(status), status.last_log_index))
            .map(Self::from_peers)
    }

    /// Returns the membership that a node of an older version reports. The addresses are unknown and stay empty.
    fn from_peers(status: &NodeStatus) -> Self {
        let member = |id: &str, raft_id, voter| MemberStatus {
            id: id.to_owned(),
            raft_id,
            voter,
            ..MemberStatus::default()
        };
        let own = member(&status.id, status.raft_id, status.role != Role::Learner);
        let peers = status.peers.iter();
        let peers = peers.map(|peer| member(&peer.id, peer.raft_id, peer.voter));
        let mut members: Vec<MemberStatus> = std::iter::once(own).chain(peers).collect();
        members.sort_by(|a, b| a.id.cmp(&b.id));
        Self(members)
    }

    pub fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.0.iter().filter(|member| member.voter)
    }

    pub fn has_name(&self, id: &str) -> bool {
        self.0.iter().any(|member| member.id == id)
    }

    /// Returns the membership status of a running node.
    pub fn standing(&self, status: &NodeStatus) -> Standing {
        if status.formation != Formation::Formed {
            return Standing::Unknown;
        }
        match self.0.iter().find(|member| member.raft_id == status.raft_id) {
            None => Standing::NotMember,
            Some(_) if status.out_of_service.is_some() => Standing::OutOfService,
            Some(member) if member.voter => Standing::Voter,
            Some(_) => Standing::Learner,
        }
    }

    /// Returns whether a running node is asking to join in place of the member with the same name.
    ///
    /// Two kinds of node never ask:
    ///
    /// - A node of Wiber's first release, recognised by its empty member list.
    /// - A node of another cluster, recognised by having a leader already.
    pub fn asks_to_join(&self, status: &NodeStatus) -> bool {
        self.standing(status) == Standing::NotMember
            && self.has_name(&status.id)
            && status.out_of_service.is_none()
            && status.leader.is_none()
            && !status.members.is_empty()
    }

    /// Returns why a running node takes no part in the cluster, and what to do. `None` if it takes part.
    pub fn why_no_part(&self, status: &NodeStatus) -> Option<String> {
        let id = &status.id;
        let reason = status.out_of_service.as_deref();
        match self.standing(status) {
            // Use the node's own reason, which quotes the leader's answer to its request to join.
            Standing::NotMember if let Some(reason) = reason => {
                let verdict = format!("{id} is not a member");
                Some(if reason.starts_with(&verdict) {
                    reason.to_owned()
                } else {
                    format!("{verdict}: {reason}")
                })
            }
            Standing::NotMember if self.asks_to_join(status) => Some(format!(
                "{id} is not a member yet: it asks to join in place of the member {id}, which has another data folder"
            )),
            // The node has the same name as a member. But it already has a leader and does not ask to join, so it runs
            // in another cluster.
            Standing::NotMember if self.has_name(id) && status.leader.is_some() => Some(format!(
                "{id} is not a member: it has another data folder than the member {id}, and seems to run in another cluster; stop it, \
                 and start the member with its own folder"
            )),
            Standing::NotMember if self.has_name(id) => Some(format!(
                "{id} is not a member: it runs with another data folder than the member {id}; start it with that folder \
                 or, if that folder is lost, once with --rebuild"
            )),
            Standing::NotMember => Some(format!(
                "{id} is not a member: it was removed, or it belongs to another cluster; stop it, or add it again"
            )),
            Standing::OutOfService => Some(format!("{id} is out of service: {}", reason.unwrap_or_default())),
            Standing::Unknown | Standing::Voter | Standing::Learner => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::{ClusterId, RaftId},
        status::PeerStatus,
    };

    fn member(id: &str, raft_id: u64, voter: bool) -> MemberStatus {
        MemberStatus {
            id: id.into(),
            raft_id: RaftId(raft_id),
            host: "127.0.0.1".into(),
            port: 9101,
            voter,
        }
    }

    fn node(id: &str, raft_id: u64, membership_index: u64, members: &[MemberStatus]) -> NodeStatus {
        NodeStatus {
            id: id.into(),
            raft_id: RaftId(raft_id),
            cluster_id: Some(ClusterId(1)),
            role: Role::Follower,
            membership_index,
            members: members.to_vec(),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn a_node_with_a_members_name_and_another_raft_id_is_not_a_member() {
        let before = [
            member("n1", 1, true),
            member("n2", 2, true),
            member("n3", 3, true),
        ];
        let after = [
            member("n1", 9, true),
            member("n2", 2, true),
            member("n3", 3, false),
        ];
        // The expelled n1 still knows the old membership.
        let expelled = node("n1", 1, 0, &before);
        let (n2, n3) = (node("n2", 2, 40, &after), node("n3", 3, 40, &after));
        let members = MemberList::newest(&[&expelled, &n2, &n3], &[]).unwrap();
        let standings = [&expelled, &n2, &n3].map(|status| members.standing(status));
        assert_eq!(
            standings,
            [Standing::NotMember, Standing::Voter, Standing::Learner]
        );
        let why = members.why_no_part(&expelled).unwrap();
        assert!(why.contains("another data folder"), "{why}");
        // A node of the first release does not ask to join. A current node asks, and then learns why it is refused.
        let mut first_release = expelled.clone();
        first_release.members.clear();
        assert!(members.asks_to_join(&expelled) && !members.asks_to_join(&first_release));
        assert!(members.why_no_part(&first_release).unwrap().contains("--rebuild"));
        let mut refused = expelled.clone();
        refused.out_of_service = Some("another process is n1".into());
        assert_eq!(
            members.why_no_part(&refused).unwrap(),
            "n1 is not a member: another process is n1"
        );
        assert_eq!(members.why_no_part(&n3), None);
        assert_eq!(members.voters().count(), 2);
        // The membership is still known after the nodes that reported it have stopped.
        let members = MemberList::newest(&[&expelled], &[&n2, &n3]).unwrap();
        assert_eq!(members.standing(&expelled), Standing::NotMember);
    }

    #[test]
    fn a_node_of_another_cluster_does_not_decide_the_membership() {
        let ours = [
            member("n1", 1, true),
            member("n2", 2, true),
            member("n3", 3, true),
        ];
        let (n2, n3) = (node("n2", 2, 0, &ours), node("n3", 3, 0, &ours));
        let mut stranger = node("n1", 7, 900, &[member("n1", 7, true)]);
        stranger.cluster_id = Some(ClusterId(2));
        let members = MemberList::newest(&[&stranger, &n2, &n3], &[]).unwrap();
        assert_eq!(members.0, ours);
        assert_eq!(members.standing(&stranger), Standing::NotMember);
        let removed = node("n4", 4, 0, &[]);
        assert!(members.why_no_part(&removed).unwrap().contains("it was removed"));
    }

    #[test]
    fn the_peers_of_an_older_leader_are_its_membership() {
        let mut leader = node("n2", 2, 0, &[]);
        leader.role = Role::Leader;
        leader.peers = [("n1", 1, true), ("n3", 3, false)]
            .map(|(id, raft_id, voter)| PeerStatus {
                id: id.into(),
                raft_id: RaftId(raft_id),
                voter,
                ..PeerStatus::default()
            })
            .into();
        let members = MemberList::newest(&[&node("n1", 8, 0, &[]), &leader], &[]).unwrap();
        let voters: Vec<&str> = members.voters().map(|voter| voter.id.as_str()).collect();
        assert_eq!(voters, ["n1", "n2"]);
        assert_eq!(members.standing(&node("n1", 8, 0, &[])), Standing::NotMember);
        assert_eq!(MemberList::newest(&[&node("n1", 8, 0, &[])], &[]), None);
    }

    #[test]
    fn a_node_without_a_cluster_or_out_of_service_is_told_apart() {
        let members = MemberList(vec![member("n1", 1, true)]);
        let mut status = node("n1", 1, 0, &[]);
        status.out_of_service = Some("its log contradicts".into());
        assert_eq!(members.standing(&status), Standing::OutOfService);
        let blank = NodeStatus {
            formation: Formation::Joining,
            ..node("n4", 4, 0, &[])
        };
        assert_eq!(members.standing(&blank), Standing::Unknown);
    }
}
