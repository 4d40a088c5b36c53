//! Compares the running nodes with the cluster's newest membership, to find out which are members, which members the
//! page does not show yet, and which nodes can serve clients.

use wiber_api::view::{NodeView, newest_members};
use wiber_protocol::{
    config::NodeSpec,
    status::{MemberList, Standing},
};

use super::{TrackedNode, ViewBuilder};
use crate::cluster::{event_texts, pace::Urgency};

/// The nodes that the gateway connects to, as derived from the cluster's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topology {
    /// The nodes that the gateway knows only from the cluster's membership, not from `cluster.yaml`. This includes
    /// removed members that are still running.
    pub(crate) discovered: Vec<NodeSpec>,
    /// All nodes that can serve clients, configured or not.
    pub(crate) serving: Vec<NodeSpec>,
}

impl ViewBuilder {
    /// Adds a node that `cluster.yaml` lacks. Returns its position.
    pub(crate) fn add_node(&mut self, spec: &NodeSpec) -> usize {
        let mut node = TrackedNode::new(spec, false);
        node.throttle.raise_urgency(Urgency::Immediate);
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    pub(crate) fn move_node(&mut self, node: usize, spec: &NodeSpec) {
        let tracked = &mut self.nodes[node];
        (tracked.view.host, tracked.view.port) = (spec.host.clone(), spec.port);
        tracked.throttle.raise_urgency(Urgency::Immediate);
    }

    pub(crate) fn is_live(&self, node: usize) -> bool {
        self.nodes[node].view.live
    }

    /// Removes a node from the page.
    pub(crate) fn remove_node(&mut self, node: usize) {
        let tracked = &mut self.nodes[node];
        tracked.is_removed = true;
        // Leave an empty entry in the list, so that no index changes. Without a process or a status, the entry affects
        // nothing.
        let id = tracked.view.id.clone();
        self.removed.push(id.clone());
        tracked.view = NodeView {
            id,
            ..NodeView::default()
        };
        tracked.throttle.raise_urgency(Urgency::Immediate);
    }

    /// Sets the reason why the gateway cannot start the node.
    pub(crate) fn set_start_refusal(&mut self, node: usize, reason: Option<String>) {
        self.nodes[node].view.start_refusal = reason;
        self.nodes[node].throttle.raise_urgency(Urgency::Immediate);
    }

    pub(crate) fn mark_initially_idle(&mut self, node: usize) {
        self.nodes[node].view.began_idle = true;
        self.nodes[node].throttle.raise_urgency(Urgency::Immediate);
    }

    fn visible_nodes(&self) -> impl Iterator<Item = &TrackedNode> {
        self.nodes.iter().filter(|node| !node.is_removed)
    }

    /// Returns the newest membership that any node knows. `None` if no node has reported one.
    pub(crate) fn members(&self) -> Option<MemberList> {
        newest_members(self.visible_nodes().map(|node| &node.view))
    }

    /// Updates for each node whether it is a member of the cluster.
    pub(super) fn update_standings(&mut self, at_ms: i64) {
        let members = self.members();
        if let Some(members) = &members {
            let voters = members.voters().map(|voter| voter.id.clone()).collect();
            let before = std::mem::replace(&mut self.voters, voters);
            if !before.is_empty() && before != self.voters {
                let text = self.event_context().describe_voters(&before, &self.voters);
                self.add_event(None, at_ms, text);
            }
        }
        for node in 0..self.nodes.len() {
            let tracked = &mut self.nodes[node];
            let status = tracked.view.status.as_ref();
            let standing = match (&members, status) {
                (Some(members), Some(status)) => members.standing(status),
                (Some(members), None) if !members.has_name(&tracked.view.id) => Standing::NotMember,
                _ => Standing::Unknown,
            };
            if standing != tracked.view.standing {
                tracked.view.standing = standing;
                tracked.throttle.raise_urgency(Urgency::Immediate);
            }
            let text = match (&members, &tracked.view.status) {
                (Some(members), Some(status)) => event_texts::non_participation_event(status, members),
                _ => None,
            };
            let explained = text
                .as_ref()
                .and(tracked.view.status.as_ref())
                .map(|status| (status.pid, status.out_of_service.is_some(), standing));
            let was_explained = std::mem::replace(&mut tracked.explained, explained) == explained;
            if let Some(text) = text.filter(|_| !was_explained) {
                self.add_event(Some(node), at_ms, text);
            }
        }
    }

    pub(crate) fn topology(&self) -> Topology {
        let members = self.members();
        let is_configured = |id: &str| {
            self.nodes
                .iter()
                .any(|node| node.is_configured && node.view.id == id)
        };
        let mut discovered: Vec<NodeSpec> = Vec::new();
        // If no member is running, no node reports the cluster's current addresses. So use the addresses in
        // `cluster.yaml`.
        if !self.visible_nodes().any(|node| node.view.takes_part()) {
            discovered.extend(
                self.listed
                    .iter()
                    .filter(|node| !is_configured(&node.id))
                    .cloned(),
            );
        }
        // While a node rejoins, it is listed twice under one name: as a voter and as a learner. Sort voters first, so
        // that the loop below takes the voter's address.
        let mut listed: Vec<_> = members.iter().flat_map(|members| &members.0).collect();
        listed.sort_by_key(|member| !member.voter);
        for member in listed {
            let is_new = !is_configured(&member.id) && discovered.iter().all(|known| known.id != member.id);
            // Skip a member without an address. Nodes of older versions do not report addresses.
            if is_new && !member.host.is_empty() {
                discovered.push(NodeSpec {
                    id: member.id.clone(),
                    host: member.host.clone(),
                    port: member.port,
                });
            }
        }
        for node in self
            .visible_nodes()
            .filter(|node| !node.is_configured && node.view.live)
        {
            if discovered.iter().all(|known| known.id != node.view.id) {
                discovered.push(node.view.spec());
            }
        }
        discovered.sort_by(|a, b| a.id.cmp(&b.id));
        // Use only members to serve clients, because a process that is not a member could return outdated messages.
        let serving = self
            .visible_nodes()
            .filter(|node| node.view.standing.takes_part());
        Topology {
            serving: serving.map(|node| node.view.spec()).collect(),
            discovered,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use wiber_api::view::ProcessState;
    use wiber_protocol::{
        ids::RaftId,
        status::{Formation, MemberStatus, NodeStatus},
    };

    use super::*;

    const RUNNING: ProcessState = ProcessState::Running {
        pid: 9,
        by_gateway: false,
    };

    fn spec(number: u16) -> NodeSpec {
        NodeSpec {
            id: format!("n{number}"),
            host: "127.0.0.1".into(),
            port: 9100 + number,
        }
    }

    /// Returns the status of the node `n<number>` with the Raft id `raft_id`. The status reports the membership
    /// `members` as of the log index `at`.
    fn status(number: u16, raft_id: u64, at: u64, members: &[u16]) -> NodeStatus {
        let member = |number: &u16| {
            let spec = spec(*number);
            MemberStatus {
                id: spec.id,
                raft_id: RaftId(u64::from(*number)),
                host: spec.host,
                port: spec.port,
                voter: true,
            }
        };
        NodeStatus {
            id: spec(number).id,
            raft_id: RaftId(raft_id),
            membership_index: at,
            members: members.iter().map(member).collect(),
            ..NodeStatus::default()
        }
    }

    fn two_node_builder() -> ViewBuilder {
        let mut tracked = ViewBuilder::new(&[spec(1), spec(2)], 0);
        (0..2).for_each(|node| tracked.set_process_state(node, RUNNING));
        tracked
    }

    fn ids(specs: &[NodeSpec]) -> Vec<&str> {
        specs.iter().map(|spec| spec.id.as_str()).collect()
    }

    #[test]
    fn a_new_member_is_discovered_and_disappears_once_removed_and_stopped() {
        let (mut tracked, now) = (two_node_builder(), Instant::now());
        tracked.update_status(0, status(1, 1, 1, &[1, 2]), 0, now);
        assert_eq!(tracked.topology().discovered, []);
        tracked.update_status(0, status(1, 1, 8, &[1, 2, 4]), 0, now);
        assert_eq!(tracked.topology().discovered, [spec(4)]);
        let n4 = tracked.add_node(&spec(4));
        tracked.set_process_state(n4, RUNNING);
        tracked.update_status(n4, status(4, 4, 8, &[1, 2, 4]), 0, now);
        assert_eq!(ids(&tracked.topology().serving), ["n1", "n2", "n4"]);

        tracked.update_status(0, status(1, 1, 9, &[1, 2]), 0, now);
        assert_eq!(tracked.topology().discovered, [spec(4)], "it still runs");
        assert_eq!(ids(&tracked.topology().serving), ["n1", "n2"]);
        tracked.mark_disconnected(n4);
        assert_eq!(tracked.topology().discovered, []);

        let mut browser = tracked.view().clone();
        let (seq, at_ms, change) = tracked.take_due(now, 0).unwrap();
        browser.apply(seq, at_ms, change).unwrap();
        assert_eq!(browser.nodes.len(), 3);
        tracked.remove_node(n4);
        let (seq, at_ms, change) = tracked.take_due(now, 0).unwrap();
        browser.apply(seq, at_ms, change).unwrap();
        assert_eq!(browser.nodes.len(), 2);
        assert_eq!(&browser, tracked.view());
    }

    #[test]
    fn a_process_with_a_new_data_directory_does_not_keep_the_standing_of_the_previous_one() {
        let (mut tracked, now) = (two_node_builder(), Instant::now());
        tracked.update_status(0, status(1, 1, 1, &[1, 2]), 0, now);
        assert_eq!(tracked.nodes[0].view.standing, Standing::Voter);
        // No other node has reported the members yet.
        let blank = NodeStatus {
            formation: Formation::Joining,
            ..status(1, 77, 0, &[])
        };
        tracked.update_status(0, blank, 0, now);
        assert_eq!(tracked.nodes[0].view.standing, Standing::Unknown);
    }

    #[test]
    fn an_expelled_process_is_marked_once_and_serves_no_clients() {
        let (mut tracked, now) = (two_node_builder(), Instant::now());
        let asking = status(1, 77, 0, &[1, 2]);
        let mut refused = asking.clone();
        refused.out_of_service = Some("another process is n1".into());
        for of_n1 in [asking, refused.clone(), refused] {
            tracked.update_status(1, status(2, 2, 5, &[1, 2]), 0, now);
            tracked.update_status(0, of_n1, 0, now);
        }
        assert_eq!(ids(&tracked.topology().serving), ["n2"]);
        let (_, _, change) = tracked.take_due(now, 0).unwrap();
        assert_eq!(change.nodes[0].standing, Standing::NotMember);
        let alarms = change.cluster_events.iter().filter(|event| event.alarm);
        assert_eq!(alarms.count(), 1);
    }
}
