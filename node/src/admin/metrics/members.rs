//! The membership metrics of `/metrics`.

use wiber_protocol::status::NodeStatus;
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, status: &NodeStatus) {
    let own = status
        .members
        .iter()
        .find(|member| member.raft_id == status.raft_id);
    let voters = status.members.iter().filter(|member| member.voter);
    let others = status.peers.iter().filter(|peer| peer.voter && peer.connected);
    let takes_part = own.is_some() && status.out_of_service.is_none();
    let figures = [
        (
            "wiber_members",
            "Members of the cluster in the newest membership that this node knows.",
            status.members.len(),
        ),
        ("wiber_voters", "Members with a vote.", voters.count()),
        (
            "wiber_voters_connected",
            "Voters that this node is connected to, and the node itself if it votes.",
            others.count() + usize::from(own.is_some_and(|own| own.voter)),
        ),
        (
            "wiber_member",
            "1 if the node takes part in the cluster. 0 if it was removed, is out of service, or has not joined yet.",
            usize::from(takes_part),
        ),
    ];
    for (name, help, value) in figures {
        page.write_single_metric(Kind::Gauge, name, help, value);
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{
        ids::RaftId,
        status::{MemberStatus, PeerStatus},
    };

    use super::*;

    #[test]
    fn only_connected_voters_and_the_node_itself_are_counted() {
        let member = |number: u64| MemberStatus {
            raft_id: RaftId(number),
            voter: number < 4,
            ..MemberStatus::default()
        };
        let peer = |number: u64| PeerStatus {
            raft_id: RaftId(number),
            voter: number < 4,
            connected: number != 2,
            ..PeerStatus::default()
        };
        let mut status = NodeStatus {
            raft_id: RaftId(1),
            members: (1..=4).map(member).collect(),
            peers: (2..=4).map(peer).collect(),
            ..NodeStatus::default()
        };
        let values = |status: &NodeStatus| -> Vec<String> {
            let mut page = Page::default();
            render(&mut page, status);
            let samples = page.text.lines().filter(|line| !line.starts_with('#'));
            samples
                .map(|line| line.rsplit(' ').next().unwrap().to_owned())
                .collect()
        };
        assert_eq!(values(&status), ["4", "3", "2", "1"]);
        status.out_of_service = Some("its log contradicts".into());
        assert_eq!(values(&status)[3], "0");
        assert_eq!(values(&NodeStatus::default()), ["0", "0", "0", "0"]);
    }
}
