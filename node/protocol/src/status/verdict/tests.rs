//! Tests the verdict on a cluster's health. The nodes are named n0, n1 and so on. Unless a test says otherwise, n0 is
//! the leader.

use super::*;
use crate::{
    ids::RaftId,
    status::{MemberList, MemberStatus, NodeStatus, PeerStatus, Role},
};

struct Cluster {
    nodes: Vec<NodeStatus>,
    /// The nodes whose status is missing.
    unreported: Vec<usize>,
}

impl Cluster {
    fn with_voters(voters: u64) -> Self {
        Self::with_learners(voters, 0)
    }

    fn with_learners(voters: u64, learners: u64) -> Self {
        let member = |number| MemberStatus {
            id: format!("n{number}"),
            raft_id: RaftId(number),
            voter: number < voters,
            ..MemberStatus::default()
        };
        let members: Vec<_> = (0..voters + learners).map(member).collect();
        let status = |own: &MemberStatus| {
            let leads = own.id == "n0";
            let peer = |other: &MemberStatus| PeerStatus {
                id: other.id.clone(),
                raft_id: other.raft_id,
                voter: other.voter,
                connected: true,
                match_index: leads.then_some(5_000),
                last_ack_ms: leads.then_some(50),
                ..PeerStatus::default()
            };
            NodeStatus {
                id: own.id.clone(),
                raft_id: own.raft_id,
                role: if leads { Role::Leader } else { Role::Follower },
                term: 1,
                leader: Some("n0".into()),
                quorum_ack_ms: leads.then_some(50),
                silence_ms: Some(1_000),
                commit_index: 5_000,
                flushed_index: 5_000,
                peers: members.iter().filter(|other| *other != own).map(peer).collect(),
                members: members.clone(),
                ..NodeStatus::default()
            }
        };
        Self {
            nodes: members.iter().map(status).collect(),
            unreported: Vec::new(),
        }
    }

    fn peer(&mut self, of: usize, peer: usize) -> &mut PeerStatus {
        let mut peers = self.nodes[of].peers.iter_mut();
        peers.find(|known| known.raft_id.0 == peer as u64).unwrap()
    }

    /// Makes the requests from node `from` to node `to` go unanswered. The connection stays open.
    fn cut(mut self, from: usize, to: usize) -> Self {
        let peer = self.peer(from, to);
        (peer.last_ack_ms, peer.suspicion) = (peer.last_ack_ms.map(|_| 1_500), Some(20.0));
        self
    }

    fn freeze(mut self, node: usize) -> Self {
        self.unreported.push(node);
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        others.fold(self, |cluster, other| cluster.cut(other, node))
    }

    fn change(mut self, nodes: &[usize], change: impl Fn(&mut NodeStatus)) -> Self {
        for at in nodes {
            change(&mut self.nodes[*at]);
        }
        self
    }

    fn without_leader(self) -> Self {
        let all: Vec<_> = (0..self.nodes.len()).collect();
        self.change(&all, |status| {
            (status.role, status.leader, status.quorum_ack_ms) = (Role::Candidate, None, None);
        })
    }

    fn quorum(&self) -> Quorum {
        let reported = (0..self.nodes.len()).filter(|at| !self.unreported.contains(at));
        let statuses: Vec<_> = reported.map(|at| &self.nodes[at]).collect();
        Quorum::of(&MemberList(self.nodes[0].members.clone()), &statuses, &[])
    }

    #[track_caller]
    fn assert_verdict(&self, expected: &str) {
        assert_quorum_verdict(&self.quorum(), expected);
    }
}

/// Asserts the verdict. `expected` lists the outlook, the number of tolerated failures, the needed nodes and the
/// troubles, as in `Stores 2 n4:CutOff`.
#[track_caller]
fn assert_quorum_verdict(quorum: &Quorum, expected: &str) {
    let verdict = quorum.verdict();
    let mut words = vec![format!("{:?} {}", verdict.outlook, verdict.may_fail)];
    words.extend(verdict.needed.iter().map(|id| format!("needs:{id}")));
    let trouble = |voter: &Voter| Some(format!("{}:{:?}", voter.id, voter.trouble?));
    words.extend(verdict.voters.iter().filter_map(trouble));
    assert_eq!(words.join(" "), expected);
}

fn fill_disk(status: &mut NodeStatus) {
    status.storage.is_full = true;
}

fn lose_tail(status: &mut NodeStatus) {
    status.storage.lost_tail = Some("waits for n0".into());
}

fn damage_log(status: &mut NodeStatus) {
    status.storage.damage = Some("1.seg".into());
}

#[test]
fn a_healthy_cluster_survives_the_loss_of_a_minority() {
    Cluster::with_voters(1).assert_verdict("Stores 0 needs:n0");
    for (voters, may_fail) in [(3, 1), (4, 1), (5, 2), (9, 4)] {
        Cluster::with_voters(voters).assert_verdict(&format!("Stores {may_fail}"));
    }
    assert_quorum_verdict(&Quorum::default(), "NoMajority 0");
}

#[test]
fn with_every_link_cut_nothing_is_stored_although_all_nodes_run() {
    let cut_off = Cluster::with_voters(3).cut(0, 1).cut(0, 2);
    cut_off.assert_verdict("LeaderCutOff 0 needs:n1 needs:n2 n1:CutOff n2:CutOff");
    let all_cut = cut_off.cut(1, 2);
    all_cut.assert_verdict("NoMajority 0 n1:CutOff n2:CutOff");
    let candidates = all_cut.without_leader();
    candidates.assert_verdict("NoMajority 0 n0:Apart n1:Apart n2:Apart");
}

#[test]
fn a_bridge_between_two_nodes_must_not_fail() {
    Cluster::with_voters(3)
        .cut(0, 2)
        .assert_verdict("Stores 0 needs:n1 n2:CutOff");
    let followers_apart = Cluster::with_voters(3).cut(2, 1);
    followers_apart.assert_verdict("Stores 0 needs:n0 n1:Apart n2:Apart");
    // Whichever two nodes fail, one of the remaining three reaches both others and can lead.
    Cluster::with_voters(5)
        .cut(0, 4)
        .assert_verdict("Stores 2 n4:CutOff");
}

#[test]
fn a_frozen_node_is_absent_although_its_connections_are_open() {
    let frozen = Cluster::with_voters(3).freeze(2);
    frozen.assert_verdict("Stores 0 needs:n0 needs:n1 n2:Absent");
    frozen
        .freeze(1)
        .assert_verdict("NoMajority 0 n1:Absent n2:Absent");
}

#[test]
fn the_leaders_status_suffices_and_a_followers_does_not() {
    let only = |mut cluster: Cluster, unreported: [usize; 2]| {
        cluster.unreported = unreported.into();
        cluster.quorum()
    };
    assert_quorum_verdict(&only(Cluster::with_voters(3), [1, 2]), "Stores 1");
    let cut = Cluster::with_voters(3).cut(0, 2);
    assert_quorum_verdict(&only(cut, [1, 2]), "Stores 0 needs:n0 needs:n1 n2:Absent");
    let full = Cluster::with_voters(3).change(&[0], |leader| leader.refuses_records = true);
    assert_quorum_verdict(&only(full, [1, 2]), "DiskFull 0");
    assert_eq!(
        only(Cluster::with_voters(3), [0, 2]).verdict().outlook,
        Outlook::Unknown
    );
}

#[test]
fn a_leader_stores_only_from_the_first_answer_until_a_later_term() {
    let new = Cluster::with_voters(3).change(&[0], |leader| leader.quorum_ack_ms = None);
    new.assert_verdict("Electing 1");
    let later = |status: &mut NodeStatus| (status.term, status.leader) = (2, None);
    let candidate = Cluster::with_voters(3).change(&[2], later);
    assert_eq!(candidate.quorum().verdict().leader, None);
    let candidate = candidate.change(&[2], |status| status.role = Role::Candidate);
    assert_eq!(candidate.quorum().verdict().outlook, Outlook::Stores);
}

#[test]
fn a_node_with_a_full_disk_is_no_spare() {
    let full = |nodes| Cluster::with_voters(3).change(nodes, fill_disk);
    full(&[2]).assert_verdict("Stores 0 needs:n0 needs:n1 n2:DiskFull");
    full(&[0]).assert_verdict("Electing 0 needs:n1 needs:n2 n0:DiskFull");
    full(&[1, 2]).assert_verdict("DiskFull 0 n1:DiskFull n2:DiskFull");
    full(&[0, 1]).assert_verdict("DiskFull 0 n0:DiskFull n1:DiskFull");
}

#[test]
fn messages_wait_for_a_follower_that_is_far_behind_only_if_the_majority_needs_it() {
    let mut cluster = Cluster::with_voters(3);
    cluster.peer(0, 2).match_index = Some(4_500);
    cluster.assert_verdict("Stores 1");
    cluster.peer(0, 2).match_index = Some(9);
    cluster.assert_verdict("Stores 0 needs:n0 needs:n1 n2:Behind");
    cluster
        .freeze(1)
        .assert_verdict("CatchingUp 0 n1:Absent n2:Behind");
}

#[test]
fn learners_and_nodes_out_of_service_do_not_count() {
    let learners = Cluster::with_learners(3, 2).freeze(1).freeze(2);
    learners.assert_verdict("NoMajority 0 n1:Absent n2:Absent");
    let out = Cluster::with_voters(3).change(&[2], |status| {
        status.out_of_service = Some("two histories".into());
    });
    out.assert_verdict("Stores 0 needs:n0 needs:n1 n2:Absent");
}

#[test]
fn a_change_of_voters_needs_a_majority_of_the_old_and_of_the_new_ones() {
    let sets = [[0, 1, 2], [0, 3, 4]].map(|set| set.map(RaftId).to_vec());
    let changing =
        Cluster::with_voters(5).change(&[0, 1, 2, 3, 4], |status| status.voter_sets = sets.to_vec());
    changing.assert_verdict("Stores 1");
    let old_only = changing.freeze(3).freeze(4);
    old_only.assert_verdict("NoMajority 0 n3:Absent n4:Absent");
}

#[test]
fn a_node_with_a_tail_in_doubt_stores_but_elects_only_if_all_are_present() {
    let doubting = Cluster::with_voters(3).change(&[2], lose_tail);
    doubting.assert_verdict("Stores 0 needs:n0 n2:TailInDoubt");
    assert_quorum_verdict(
        &doubting.quorum().without("n0"),
        "NoMajority 0 n0:Absent n2:TailInDoubt",
    );
    let power_loss = Cluster::with_voters(3)
        .without_leader()
        .change(&[0, 1, 2], lose_tail);
    assert_eq!(power_loss.quorum().verdict().outlook, Outlook::Electing);
}

#[test]
fn the_only_intact_log_must_not_fail() {
    Cluster::with_voters(3)
        .change(&[2], damage_log)
        .assert_verdict("Stores 1 n2:Damaged");
    let both = Cluster::with_voters(3).change(&[1, 2], damage_log);
    both.assert_verdict("Stores 0 needs:n0 n1:Damaged n2:Damaged");
    let starting = Cluster::with_voters(3).change(&[2], |status| {
        (status.role, status.term, status.members) = (Role::Learner, 0, Vec::new());
        damage_log(status);
    });
    starting.assert_verdict("Stores 0 needs:n0 needs:n1 n2:Repairing");
}

#[test]
fn released_nodes_get_more_time_and_need_no_connection_between_followers() {
    let mut cluster = Cluster::with_voters(3).change(&[0, 1, 2], |status| status.silence_ms = None);
    cluster.peer(1, 2).connected = false;
    cluster.peer(0, 2).last_ack_ms = Some(2_000);
    cluster.assert_verdict("Stores 1");
    cluster.peer(0, 2).last_ack_ms = Some(3_500);
    cluster.assert_verdict("Stores 0 needs:n1 n2:CutOff");
}

#[test]
fn a_forecast_starts_from_the_present_troubles() {
    let cut = Cluster::with_voters(3).cut(0, 2).quorum();
    assert_quorum_verdict(&cut.without("n0"), "Electing 0 needs:n1 needs:n2 n0:Absent");
    assert_quorum_verdict(&cut.without("n1"), "NoMajority 0 n1:Absent n2:CutOff");
    assert_quorum_verdict(&cut.supposing(&|_| true, &|_, _| true), "Stores 1");
    let frozen = Cluster::with_voters(4).freeze(3).quorum();
    assert_quorum_verdict(&frozen.with("n3"), "Stores 1");
    assert_quorum_verdict(&frozen.after_removal("n3"), "Stores 1");
}

#[test]
fn a_node_whose_disk_hangs_is_named_for_that_and_not_counted() {
    let expected = "Stores 0 needs:n0 needs:n2 n1:DiskHangs";
    let stall = |status: &mut NodeStatus| status.storage.stalled_ms = 900;
    Cluster::with_voters(3)
        .change(&[1], stall)
        .assert_verdict("Stores 1");
    Cluster::with_voters(3)
        .change(&[1], stall)
        .cut(0, 1)
        .assert_verdict(expected);
    let hung = Cluster::with_voters(3).change(&[1], |status| status.storage.is_hung = true);
    hung.assert_verdict(expected);
    assert_quorum_verdict(&hung.quorum().supposing(&|_| true, &|_, _| true), expected);
    let mut unreported = Cluster::with_voters(3).freeze(1);
    unreported.peer(0, 1).disk_hangs = true;
    unreported.assert_verdict(expected);
}
