//! Compares the clocks of the nodes: which clocks agree with the majority, and how far each clock is from cluster time.
//!
//! A synchronised node reports its own offset. All other offsets come from one node, the *reference node*, because the
//! reports of several nodes could contradict each other.

use wiber_api::{injected::clock_fault as injected, node_state::NodeState, view::NodeView};
use wiber_protocol::status::{
    ClockPeer, ClockState, ClockStatus, Falseticker, OffsetRange, ProbeState, Role, Standing,
};

/// The clock that all other clocks are compared with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OffsetOrigin {
    /// No node is live, so no clock offsets are known.
    #[default]
    Unknown,
    ClusterTime,
    /// There is no cluster time, so offsets are relative to the clock of the named node.
    ClockOf(String),
}

/// Whether a clock agrees with the majority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Agreement {
    /// The clock belongs to the majority of clocks that agree with each other.
    Agrees,
    /// The clock disagrees with the majority.
    Outvoted,
    /// The node runs, but it is not known yet whether its clock agrees.
    #[default]
    Unsynchronised,
    /// The gateway receives no events from the node.
    Offline,
}

impl Agreement {
    /// Returns the word for this state. The page shows it, except for an offline node: see [`state_word`]. Browser
    /// tests look for the word in the `data-agreement` attribute.
    pub fn word(self) -> &'static str {
        match self {
            Self::Agrees => "agrees",
            Self::Outvoted => "outvoted",
            Self::Unsynchronised => "not synchronised",
            Self::Offline => "offline",
        }
    }
}

/// An estimated clock offset with its error bound. The actual offset differs from `offset_ms` by at most `bound_ms`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OffsetEstimate {
    pub offset_ms: f64,
    pub bound_ms: f64,
}

impl OffsetEstimate {
    fn from_parts(offset_ms: Option<f64>, bound_ms: Option<f64>) -> Option<Self> {
        Some(Self {
            offset_ms: offset_ms?,
            bound_ms: bound_ms?,
        })
    }

    /// Returns the lowest value that the actual offset can have.
    pub fn lowest_ms(self) -> f64 {
        self.offset_ms - self.bound_ms
    }

    /// Returns the highest value that the actual offset can have.
    pub fn highest_ms(self) -> f64 {
        self.offset_ms + self.bound_ms
    }

    /// Returns the largest absolute value that the actual offset can have.
    pub fn max_abs_ms(self) -> f64 {
        self.offset_ms.abs() + self.bound_ms
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Clock {
    pub id: String,
    pub agreement: Agreement,
    /// The clock's offset, relative to [`Clocks::origin`]; `None` if the offset is not known.
    pub estimate: Option<OffsetEstimate>,
    /// True if the offset was measured by the reference node, false if it was measured by the node itself.
    pub is_measured_by_reference: bool,
    /// The actual offset. It is set only for nodes with an injected clock fault.
    pub actual_offset_ms: Option<f64>,
    /// Why the clock is outvoted or not synchronised, as reported by a node.
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Clocks {
    /// The clocks of the members, in the order in which the page lists the nodes.
    pub clocks: Vec<Clock>,
    pub origin: OffsetOrigin,
    /// The name of the reference node, which reports on the clocks of the other nodes; `None` if no node is live.
    pub reference: Option<String>,
    /// The clocks of live nodes that disagree with the majority.
    pub outvoted: Vec<Falseticker>,
    /// The range of clock offsets that the majority agrees on.
    pub agreement: Option<OffsetRange>,
    /// Maximum error of a correct clock, in milliseconds. Two correct clocks differ by at most twice this value.
    pub tolerance_ms: f64,
    /// The number of clocks that the reference node can read, including its own.
    pub reachable: usize,
}

impl Clocks {
    pub fn from_nodes(nodes: &[NodeView]) -> Self {
        let members = nodes.iter().filter(|node| node.standing != Standing::NotMember);
        let nodes: Vec<&NodeView> = members.collect();
        let Some((reference, clock)) = reference_node(&nodes) else {
            let clocks = nodes.iter().map(|node| clock_of(node, None)).collect();
            return Self {
                clocks,
                ..Self::default()
            };
        };
        let base_ms = clock
            .offset_ms
            .filter(|_| clock.state == ClockState::Synchronised);
        let view = ReferenceView {
            id: &reference.id,
            clock,
            base_ms,
        };
        Self {
            clocks: nodes.iter().map(|node| clock_of(node, Some(&view))).collect(),
            origin: match base_ms {
                Some(_) => OffsetOrigin::ClusterTime,
                None => OffsetOrigin::ClockOf(reference.id.clone()),
            },
            reference: Some(reference.id.clone()),
            outvoted: outvoted(&nodes, clock),
            agreement: clock.agreement.map(|range| {
                let base_ms = base_ms.unwrap_or(0.0);
                OffsetRange {
                    from_ms: range.from_ms + base_ms,
                    to_ms: range.to_ms + base_ms,
                }
            }),
            tolerance_ms: clock.tolerance_ms,
            reachable: 1 + reachable_peers(clock),
        }
    }

    /// Returns the names of the nodes whose clocks are in the state `agreement`.
    pub fn names(&self, agreement: Agreement) -> Vec<&str> {
        self.clocks
            .iter()
            .filter(|clock| clock.agreement == agreement)
            .map(|clock| clock.id.as_str())
            .collect()
    }

    pub fn clock(&self, id: &str) -> Option<&Clock> {
        self.clocks.iter().find(|clock| clock.id == id)
    }

    pub fn is_outvoted(&self, id: &str) -> bool {
        self.outvoted.iter().any(|falseticker| falseticker.id == id)
    }

    pub fn majority(&self) -> usize {
        self.clocks.len() / 2 + 1
    }
}

/// The reference node's name and its report about the clocks.
struct ReferenceView<'a> {
    id: &'a str,
    clock: &'a ClockStatus,
    /// The reference node's own offset from cluster time; `None` if there is no cluster time.
    base_ms: Option<f64>,
}

/// Chooses the reference node among the live members. These criteria decide, the most important one first:
///
/// - The node is synchronised.
/// - The node does not report its own clock as outvoted.
/// - The node can read a majority of the clocks. If no node can, a node that can read more clocks is preferred.
/// - The node is the leader.
/// - The node comes first on the page.
fn reference_node<'a>(nodes: &[&'a NodeView]) -> Option<(&'a NodeView, &'a ClockStatus)> {
    let rank = |node: &NodeView, clock: &ClockStatus| {
        (
            clock.state == ClockState::Synchronised,
            !clock
                .falsetickers
                .iter()
                .any(|falseticker| falseticker.id == node.id),
            (1 + reachable_peers(clock)).min(nodes.len() / 2 + 1),
            node.live_role() == Some(Role::Leader),
        )
    };
    nodes
        .iter()
        .rev()
        .copied()
        .filter_map(|node| Some((node, &node.live_status()?.clock)))
        .max_by_key(|(node, clock)| rank(node, clock))
}

/// Returns the number of peers that answer the node's clock probes.
fn reachable_peers(clock: &ClockStatus) -> usize {
    let answers = |peer: &&ClockPeer| matches!(peer.state, ProbeState::Good | ProbeState::False);
    clock.peers.iter().filter(answers).count()
}

/// Returns the clocks of live nodes that the reference node reports as outvoted.
fn outvoted(nodes: &[&NodeView], reference: &ClockStatus) -> Vec<Falseticker> {
    let runs = |id: &str| nodes.iter().any(|node| node.id == id && node.live);
    reference
        .falsetickers
        .iter()
        .filter(|falseticker| runs(&falseticker.id))
        .cloned()
        .collect()
}

fn clock_of(node: &NodeView, reference: Option<&ReferenceView<'_>>) -> Clock {
    let live = node.live_status().map(|status| &status.clock);
    let is_reference = reference.is_some_and(|reference| reference.id == node.id);
    let measured =
        reference.and_then(|reference| reference.clock.peers.iter().find(|peer| peer.id == node.id));
    let falseticker = reference.and_then(|reference| {
        let mut falsetickers = reference.clock.falsetickers.iter();
        falsetickers.find(|falseticker| falseticker.id == node.id)
    });
    let base_ms = reference.and_then(|reference| reference.base_ms);
    // Use the offset that a node reports for itself only if there is a cluster time. Without a cluster time, the
    // self-reported offsets are relative to different clocks and cannot be compared.
    let own_estimate = live
        .filter(|own| own.state == ClockState::Synchronised && base_ms.is_some())
        .and_then(|own| OffsetEstimate::from_parts(own.offset_ms, own.error_bound_ms));
    let reference_estimate = if is_reference && base_ms.is_none() {
        OffsetEstimate::from_parts(Some(0.0), Some(0.0))
    } else {
        measured.and_then(|peer| {
            let offset_ms = peer.offset_ms? + base_ms.unwrap_or(0.0);
            OffsetEstimate::from_parts(Some(offset_ms), peer.error_bound_ms)
        })
    };
    let agreement = match live {
        None => Agreement::Offline,
        Some(_) if falseticker.is_some() => Agreement::Outvoted,
        Some(own) if own.state == ClockState::Synchronised => Agreement::Agrees,
        Some(_) if base_ms.is_some() && measured.is_some_and(|peer| peer.state == ProbeState::Good) => {
            Agreement::Agrees
        }
        Some(_) => Agreement::Unsynchronised,
    };
    let reason = match agreement {
        Agreement::Outvoted => falseticker.map(|falseticker| falseticker.reason.clone()),
        Agreement::Unsynchronised => live.and_then(|own| own.reason.clone()),
        Agreement::Agrees | Agreement::Offline => None,
    };
    Clock {
        id: node.id.clone(),
        agreement,
        is_measured_by_reference: own_estimate.is_none() && reference_estimate.is_some() && !is_reference,
        estimate: own_estimate.or(reference_estimate),
        actual_offset_ms: live
            .filter(|own| injected(own).is_some())
            .and(measured)
            .and_then(|peer| peer.truth_ms)
            .map(|truth_ms| truth_ms + base_ms.unwrap_or(0.0)),
        reason: reason.filter(|reason| !reason.is_empty()),
    }
}

/// Returns the label for the state of a node's clock. If the node is offline, returns the label for the node's state
/// instead.
pub fn state_word(node: &NodeView, agreement: Agreement) -> &'static str {
    match agreement {
        Agreement::Offline => NodeState::of(node).label(),
        other => other.word(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{
        clocks_agree, killed_node, live_node, one_wrong_clock, unstarted_node, unsynchronised,
    };

    #[test]
    fn synchronised_nodes_report_their_own_offsets() {
        let clocks = Clocks::from_nodes(&clocks_agree());
        assert_eq!(clocks.origin, OffsetOrigin::ClusterTime);
        assert_eq!(clocks.reference.as_deref(), Some("n2"), "the leader");
        assert_eq!(clocks.names(Agreement::Agrees), ["n1", "n2", "n3"]);
        assert!(clocks.clocks.iter().all(|clock| !clock.is_measured_by_reference));
        assert!(clocks.outvoted.is_empty());
        assert!(clocks.agreement.is_some());
    }

    #[test]
    fn an_outvoted_clock_has_a_reason_and_a_actual_offset() {
        let clocks = Clocks::from_nodes(&one_wrong_clock());
        assert_eq!(clocks.names(Agreement::Outvoted), ["n3"]);
        let n3 = clocks.clock("n3").expect("it is configured");
        assert!(n3.reason.as_deref().is_some_and(|reason| !reason.is_empty()));
        let (estimate, truth_ms) = (
            n3.estimate.expect("measured"),
            n3.actual_offset_ms.expect("injected"),
        );
        assert!(
            estimate.lowest_ms() <= truth_ms && truth_ms <= estimate.highest_ms(),
            "{estimate:?} {truth_ms}"
        );
    }

    #[test]
    fn an_outvoted_leader_is_not_the_reference_node() {
        let mut nodes = one_wrong_clock();
        nodes.rotate_left(2);
        for (node, role) in nodes
            .iter_mut()
            .zip([Role::Leader, Role::Follower, Role::Follower])
        {
            if let Some(status) = &mut node.status {
                status.role = role;
            }
        }
        let clocks = Clocks::from_nodes(&nodes);
        assert_eq!(clocks.reference.as_deref(), Some("n1"));
        assert_eq!(clocks.names(Agreement::Outvoted), ["n3"]);
    }

    #[test]
    fn without_cluster_time_offsets_are_relative_to_one_node() {
        let clocks = Clocks::from_nodes(&unsynchronised());
        assert_eq!(clocks.origin, OffsetOrigin::ClockOf("n1".into()));
        assert_eq!(clocks.reachable, 1);
        let own = clocks.clock("n1").and_then(|clock| clock.estimate);
        assert_eq!(
            own,
            Some(OffsetEstimate {
                offset_ms: 0.0,
                bound_ms: 0.0
            })
        );
    }

    #[test]
    fn a_node_that_is_not_live_is_offline_even_if_its_clock_was_outvoted() {
        let mut nodes = one_wrong_clock();
        nodes[2].live = false;
        let clocks = Clocks::from_nodes(&nodes);
        assert_eq!(clocks.names(Agreement::Offline), ["n3"]);
        assert!(clocks.outvoted.is_empty());
    }

    #[test]
    fn the_clock_of_a_running_node_that_is_no_member_does_not_count() {
        let mut nodes = one_wrong_clock();
        nodes[2].standing = Standing::NotMember;
        let clocks = Clocks::from_nodes(&nodes);
        assert_eq!(clocks.names(Agreement::Agrees), ["n1", "n2"]);
        assert_eq!((clocks.clocks.len(), clocks.outvoted.len()), (2, 0));
    }

    #[test]
    fn a_clock_that_was_never_measured_has_no_estimate() {
        let clocks = Clocks::from_nodes(&[unstarted_node("n1"), killed_node("n2", false)]);
        assert_eq!((clocks.origin, clocks.reference), (OffsetOrigin::Unknown, None));
        assert!(clocks.clocks.iter().all(|clock| clock.estimate.is_none()));
        let older = Clocks::from_nodes(&[live_node("n1", Role::Leader, 1)]);
        assert_eq!(older.reachable, 1);
        assert_eq!(older.names(Agreement::Unsynchronised), ["n1"]);
    }
}
