//! Sample nodes for tests.

use std::collections::VecDeque;

use wiber_protocol::{
    ids::RaftId,
    status::{
        ClockPeer, ClockState, ClockStatus, EntryMark, Falseticker, InjectedFault, MemberStatus, NodeStatus,
        OffsetRange, PeerStatus, ProbeState, Role, Standing,
    },
};

use crate::view::{ClusterView, NodeView, ProcessState, newest_members};

pub fn live_node(id: &str, role: Role, term: u64) -> NodeView {
    NodeView {
        id: id.into(),
        host: "127.0.0.1".into(),
        port: 7001,
        process: ProcessState::Running {
            pid: 41_000,
            by_gateway: true,
        },
        status: Some(status(id, role, term)),
        status_at_ms: Some(1_000_000),
        live: true,
        ..NodeView::default()
    }
}

/// Returns a node whose process was killed. `expected` is true if the gateway was asked to kill it.
pub fn killed_node(id: &str, expected: bool) -> NodeView {
    NodeView {
        process: ProcessState::Exited {
            how: "killed (SIGKILL)".into(),
            at_ms: 1_000_000,
            expected,
        },
        live: false,
        ..live_node(id, Role::Follower, 7)
    }
}

/// Returns a node that was never started.
pub fn unstarted_node(id: &str) -> NodeView {
    NodeView {
        id: id.into(),
        host: "127.0.0.1".into(),
        port: 7001,
        ..NodeView::default()
    }
}

pub fn status(id: &str, role: Role, term: u64) -> NodeStatus {
    let peers = ["n1", "n2", "n3"].into_iter().filter(|peer| *peer != id);
    NodeStatus {
        id: id.into(),
        raft_id: raft_id(id),
        pid: 41_000,
        role,
        term,
        leader: (role == Role::Leader).then(|| id.into()),
        quorum_ack_ms: (role == Role::Leader).then_some(50),
        peers: peers
            .map(|peer| PeerStatus {
                id: peer.into(),
                raft_id: raft_id(peer),
                voter: true,
                connected: true,
                last_ack_ms: (role == Role::Leader).then_some(50),
                ..PeerStatus::default()
            })
            .collect(),
        ..NodeStatus::default()
    }
}

/// Returns the Raft id of a node in these samples: the digits of its name.
pub fn raft_id(id: &str) -> RaftId {
    RaftId(id.trim_start_matches('n').parse().unwrap_or(0))
}

/// Sets a membership on every live node of `nodes`. The first `voters` names in `ids` are voters, and the rest are
/// learners.
pub fn with_members(nodes: &mut [NodeView], ids: &[&str], voters: usize) {
    let member = |(place, id): (usize, &&str)| MemberStatus {
        id: (*id).into(),
        raft_id: raft_id(id),
        host: "127.0.0.1".into(),
        port: 7001,
        voter: place < voters,
    };
    let members: Vec<MemberStatus> = ids.iter().enumerate().map(member).collect();
    for status in nodes.iter_mut().filter_map(|node| node.status.as_mut()) {
        status.members.clone_from(&members);
    }
    let known = newest_members(nodes.iter()).unwrap_or_default();
    for node in nodes {
        node.standing = node
            .status
            .as_ref()
            .map_or(Standing::Unknown, |status| known.standing(status));
    }
}

/// Simulates a cut link: the requests from `nodes[from]` to the node named `to` get no answer, but the connection stays
/// open.
pub fn cut_link(nodes: &mut [NodeView], from: usize, to: &str) {
    let peers = nodes[from].status.iter_mut().flat_map(|status| &mut status.peers);
    for peer in peers.filter(|peer| peer.id == to) {
        (peer.last_ack_ms, peer.suspicion) = (peer.last_ack_ms.map(|_| 9_000), Some(20.0));
    }
}

/// Changes the node's Raft id, as if it ran with a different data folder. The node then no longer counts as the cluster
/// member with the same name.
pub fn with_other_folder(mut node: NodeView) -> NodeView {
    if let Some(status) = &mut node.status {
        status.raft_id = RaftId(900);
        status.out_of_service = Some("another process has its name; stop one of them".into());
    }
    node
}

/// Sets the log positions of `node`. Its last 64 entries have ten records each.
pub fn at_positions(mut node: NodeView, [applied, commit, flushed, last]: [u64; 4]) -> NodeView {
    if let Some(status) = &mut node.status {
        status.applied_index = applied;
        status.commit_index = commit;
        status.flushed_index = flushed;
        status.last_log_index = last;
        status.tail = (last.saturating_sub(63)..=last)
            .map(|index| EntryMark {
                index,
                term: status.term,
                records: 10,
                bytes: 1_000,
                ..EntryMark::default()
            })
            .collect();
    }
    node
}

pub fn cluster(nodes: &[NodeView]) -> ClusterView {
    ClusterView {
        seq: 1,
        at_ms: 1_041_000,
        nodes: nodes.to_vec(),
        records_per_s: 0.0,
        cluster_events: VecDeque::new(),
        trace: VecDeque::new(),
    }
}

/// Returns three nodes on one machine whose clocks agree within microseconds. The leader is n2.
pub fn clocks_agree() -> Vec<NodeView> {
    nodes_with_clock_offsets([0.0; 3])
}

/// Returns the nodes of [`clocks_agree`], but with n3's clock set five seconds ahead.
pub fn one_wrong_clock() -> Vec<NodeView> {
    let mut nodes = nodes_with_clock_offsets([0.0, 0.0, 5_000.0]);
    for node in &mut nodes {
        if let Some(status) = &mut node.status {
            status.clock.falsetickers = vec![Falseticker {
                id: "n3".into(),
                off_ms: 4_999.97,
                reason: "n3 is 5.000 s ahead of the two clocks that agree".into(),
            }];
            for peer in &mut status.clock.peers {
                if peer.id == "n3" {
                    peer.state = ProbeState::False;
                }
            }
            if node.id == "n3" {
                status.clock.injected = Some(InjectedFault {
                    skew_ms: 5_000.0,
                    drift_ppm: 0.0,
                    offset_ms: 5_000.0,
                });
            }
        }
    }
    nodes
}

/// Returns three nodes. Only n1 runs, so there is no majority of clocks.
pub fn unsynchronised() -> Vec<NodeView> {
    let mut n1 = live_node("n1", Role::Candidate, 8);
    if let Some(status) = &mut n1.status {
        status.uptime_ms = 60_000;
        status.clock.reason = Some("Too few clocks answer".into());
        status.clock.peers = ["n2", "n3"]
            .map(|id| ClockPeer {
                id: id.into(),
                sent: 12,
                ..ClockPeer::default()
            })
            .into();
    }
    vec![n1, killed_node("n2", true), killed_node("n3", true)]
}

/// The errors of the clock measurements, in milliseconds. `[a][b]` is the error when node `a` measures the clock of
/// node `b`.
const MEASUREMENT_ERRORS_MS: [[f64; 3]; 3] =
    [[0.0, 0.004, -0.006], [0.003, 0.0, 0.002], [-0.005, 0.001, 0.0]];

/// Returns three nodes whose clocks are ahead by the values in `injected_ms`.
fn nodes_with_clock_offsets(injected_ms: [f64; 3]) -> Vec<NodeView> {
    let ids = ["n1", "n2", "n3"];
    let roles = [Role::Follower, Role::Leader, Role::Follower];
    (0..3)
        .map(|own| {
            let mut node = live_node(ids[own], roles[own], 7);
            let peers = (0..3).filter(|other| *other != own).map(|other| {
                let truth_ms = injected_ms[other] - injected_ms[own];
                ClockPeer {
                    id: ids[other].into(),
                    state: ProbeState::Good,
                    offset_ms: Some(truth_ms + MEASUREMENT_ERRORS_MS[own][other]),
                    error_bound_ms: Some(0.011),
                    cluster_offset_ms: Some(0.001),
                    delay_ms: Some(0.021),
                    drift_ppm: Some(-0.1),
                    drift_bound_ppm: Some(0.3),
                    age_ms: Some(400),
                    interval_ms: 1_000,
                    sent: 600,
                    answered: 598,
                    suspicion: Some(0.24),
                    truth_ms: Some(truth_ms),
                    truth_checked: 598,
                    truth_inside: 598,
                    ..ClockPeer::default()
                }
            });
            let peers = peers.collect();
            if let Some(status) = &mut node.status {
                status.at_us = 1_041_000_250_000;
                status.clock = ClockStatus {
                    lamport: 94_564_218,
                    offset_ms: Some(injected_ms[own] + MEASUREMENT_ERRORS_MS[0][own]),
                    error_bound_ms: Some(0.012 + 0.001 * [1.0, 0.0, 2.0][own]),
                    drift_ppm: Some(0.2),
                    state: ClockState::Synchronised,
                    cluster_us: Some(1_041_000_250_000),
                    tolerance_ms: 1.0,
                    agreement: Some(OffsetRange {
                        from_ms: -0.005 - injected_ms[own],
                        to_ms: 0.006 - injected_ms[own],
                    }),
                    peers,
                    ..ClockStatus::default()
                };
            }
            node
        })
        .collect()
}
