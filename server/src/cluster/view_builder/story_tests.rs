//! What the view shows while a cluster of three is busy, loses its leader and restarts a node.

use std::time::Duration;

use wiber_api::node_state::{ClusterSummary, NodeState};
use wiber_protocol::{ids::RaftId, status::PeerStatus};

use super::{liveness::SILENT_TICKS, *};

struct ThreeNodeScenario {
    builder: ViewBuilder,
    now: Instant,
}

/// Returns a node's status with all log positions at `index`, including the positions that it reports for its peers.
fn status(node: usize, role: Role, term: u64, index: u64) -> NodeStatus {
    let peer = |peer: usize| PeerStatus {
        id: format!("n{peer}"),
        raft_id: RaftId(peer as u64),
        voter: true,
        match_index: (role == Role::Leader).then_some(index),
        ..PeerStatus::default()
    };
    NodeStatus {
        id: format!("n{node}"),
        raft_id: RaftId(node as u64),
        pid: 9,
        role,
        term,
        commit_index: index,
        flushed_index: index,
        last_log_index: index,
        peers: (0..3).filter(|peer| *peer != node).map(peer).collect(),
        ..NodeStatus::default()
    }
}

impl ThreeNodeScenario {
    /// n0 leads term 1, and all logs end at 10.
    fn new() -> Self {
        let specs = [0, 1, 2].map(|node| NodeSpec {
            id: format!("n{node}"),
            host: "127.0.0.1".into(),
            port: 9101,
        });
        let mut story = Self {
            builder: ViewBuilder::new(&specs, 0),
            now: Instant::now(),
        };
        for node in 0..3 {
            story.builder.set_process_state(
                node,
                ProcessState::Running {
                    pid: 9,
                    by_gateway: true,
                },
            );
        }
        story.report_all([10; 3]);
        story
    }

    fn report(&mut self, node: usize, role: Role, term: u64, index: u64) {
        self.builder
            .update_status(node, status(node, role, term, index), 0, self.now);
        self.builder.take_due(self.now, 0);
    }

    /// Lets every node report, and returns the shown commit indexes.
    fn report_all(&mut self, indexes: [u64; 3]) -> [u64; 3] {
        for (node, role) in [Role::Leader, Role::Follower, Role::Follower]
            .into_iter()
            .enumerate()
        {
            self.report(node, role, 1, indexes[node]);
        }
        self.now += Duration::from_millis(500);
        self.builder.take_due(self.now, 0);
        [0, 1, 2].map(|node| {
            self.builder.view().nodes[node]
                .status
                .as_ref()
                .unwrap()
                .commit_index
        })
    }

    fn state(&self, node: usize) -> NodeState {
        NodeState::of(&self.builder.view().nodes[node])
    }
}

#[test]
fn only_reports_that_fit_together_are_shown() {
    let mut story = ThreeNodeScenario::new();
    assert_eq!(
        story.report_all([20, 21, 20]),
        [10; 3],
        "committed beyond the leader"
    );
    assert_eq!(
        story.report_all([30, 30, 29]),
        [10; 3],
        "the match is beyond the log"
    );
    assert_eq!(story.report_all([40; 3]), [40; 3]);
}

#[test]
fn a_lasting_contradiction_is_not_hidden() {
    let mut story = ThreeNodeScenario::new();
    assert!((0..8).any(|_| story.report_all([20, 25, 20]) == [20, 25, 20]));
}

#[test]
fn a_frozen_leader_is_silent_as_soon_as_a_later_term_begins() {
    let mut story = ThreeNodeScenario::new();
    story.report(1, Role::Candidate, 2, 10);
    assert_eq!(story.state(0), NodeState::Unresponsive);
    for _ in 0..2 * SILENT_TICKS {
        story.builder.tick();
        story.report(1, Role::Leader, 2, 11);
        story.report(2, Role::Follower, 2, 11);
    }
    story.report(0, Role::Leader, 1, 10);
    assert_eq!(story.state(0), NodeState::Deposed);
    let events = &story.builder.view().cluster_events;
    assert_eq!(events.len(), 2, "{events:?}");
    assert!(events[0].text.starts_with("n0 fell silent while leading term 1."));
    assert!(events[1].text.starts_with("n0 answers again"));
}

#[test]
fn a_leader_that_is_cut_off_is_deposed_by_a_winner_and_not_by_a_candidate() {
    let mut story = ThreeNodeScenario::new();
    story.report(0, Role::Leader, 1, 10);
    story.report(1, Role::Candidate, 2, 10);
    assert_eq!(story.state(0), NodeState::Leader);
    assert_eq!(ClusterSummary::of_nodes(&story.builder.view().nodes).term, 1);
    story.report(1, Role::Leader, 2, 10);
    assert_eq!(story.state(0), NodeState::Deposed);
    assert_eq!(
        ClusterSummary::of_nodes(&story.builder.view().nodes).alive,
        ["n1", "n2"]
    );
}

#[test]
fn a_restarted_node_is_starting_until_it_has_read_its_log() {
    let mut story = ThreeNodeScenario::new();
    story.builder.mark_disconnected(2);
    story.builder.set_process_state(
        2,
        ProcessState::Running {
            pid: 10,
            by_gateway: true,
        },
    );
    story.report(2, Role::Learner, 0, 0);
    assert_eq!(story.state(2), NodeState::Starting);
    assert_eq!(story.builder.view().nodes[2].status.as_ref().unwrap().term, 1);

    let mut repairing = status(2, Role::Learner, 0, 0);
    repairing.storage.damage = Some("1.seg is damaged".into());
    story.builder.update_status(2, repairing, 0, story.now);
    story.report(0, Role::Leader, 1, 10);
    assert_eq!(story.state(2), NodeState::Repairing);
    story.report(2, Role::Follower, 1, 10);
    assert_eq!(story.builder.view().nodes[2].repair, None);
}

#[test]
fn a_warning_after_a_node_woke_up_is_listed_only_if_it_lasts() {
    let mut story = ThreeNodeScenario::new();
    story.builder.mark_disconnected(2);
    story.report(2, Role::Follower, 1, 10);
    let mut warns = status(0, Role::Leader, 1, 10);
    warns.warnings.push("the answers of n2 are too slow".into());
    for (seconds, listed) in [(1, 0), (4, 1)] {
        story
            .builder
            .update_status(0, warns.clone(), 0, story.now + Duration::from_secs(seconds));
        assert_eq!(story.builder.cluster_events.len(), listed);
    }
}
