//! The metrics that summarise the cluster's health, judged from this node's status alone.

use wiber_protocol::status::{MemberList, NodeStatus, Outlook, Quorum, Trouble};
use wiber_telemetry::metrics::Page;

pub(super) fn render(page: &mut Page, status: &NodeStatus) {
    let verdict = Quorum::of(&MemberList(status.members.clone()), &[status], &[]).verdict();
    let stores = verdict.outlook == Outlook::Stores;
    let is_ready = |id: &&String| {
        let mut voters = verdict.voters.iter();
        voters.any(|voter| voter.id == **id && voter.trouble != Some(Trouble::Behind))
    };
    let figures = [
        (
            "wiber_can_store",
            "1 on a leader that can store messages now. Absent on a node that hears another leader. Otherwise 0.",
            (verdict.outlook != Outlook::Unknown).then_some(usize::from(stores)),
        ),
        (
            "wiber_tolerated_failures",
            "Any this many voters may still fail. Only on a leader that can store messages.",
            stores.then_some(verdict.may_fail),
        ),
        (
            "wiber_voters_ready",
            "Voters that answer and are not far behind. Only on a leader that can store messages.",
            stores.then(|| verdict.storing.iter().filter(is_ready).count()),
        ),
    ];
    for (name, help, value) in figures {
        page.gauge(name, help);
        if let Some(value) = value {
            page.sample(name, &[], value);
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{
        ids::RaftId,
        status::{MemberStatus, PeerStatus, Role},
    };

    use super::*;

    fn rendered_sample_values(status: &NodeStatus) -> String {
        let mut page = Page::default();
        render(&mut page, status);
        let samples = page.text.lines().filter(|line| !line.starts_with('#'));
        samples.filter_map(|line| line.rsplit(' ').next()).collect()
    }

    #[test]
    fn a_connected_voter_that_does_not_answer_is_not_ready() {
        let member = |number| MemberStatus {
            id: format!("n{number}"),
            raft_id: RaftId(number),
            voter: true,
            ..MemberStatus::default()
        };
        let peer = |number| PeerStatus {
            raft_id: RaftId(number),
            voter: true,
            connected: true,
            last_ack_ms: Some(50),
            ..PeerStatus::default()
        };
        let mut status = NodeStatus {
            raft_id: RaftId(1),
            role: Role::Leader,
            term: 1,
            quorum_ack_ms: Some(50),
            members: (1..=3).map(member).collect(),
            peers: (2..=3).map(peer).collect(),
            ..NodeStatus::default()
        };
        assert_eq!(rendered_sample_values(&status), "113");
        status.peers[0].last_ack_ms = Some(9_000);
        assert_eq!(rendered_sample_values(&status), "102");
        status.peers[1].last_ack_ms = Some(9_000);
        assert_eq!(rendered_sample_values(&status), "0");
        (status.role, status.leader) = (Role::Follower, Some("n2".into()));
        assert_eq!(rendered_sample_values(&status), "", "the leader judges");
        assert_eq!(rendered_sample_values(&NodeStatus::default()), "0");
    }
}
