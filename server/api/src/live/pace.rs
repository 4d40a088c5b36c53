//! Decides which changes a page must show at once, and which can wait.

use wiber_protocol::status::ClockStatus;

use crate::view::NodeView;

/// The longest time between two frames on `/live/page`, in milliseconds.
pub const IDLE_FRAME_MS: u32 = 2_000;

/// Returns true if the node's state in `now` differs from `painted`, the state that the page shows. Ignores changes of
/// log positions and latencies.
pub fn node_state_changed(painted: &NodeView, now: &NodeView) -> bool {
    let flags = |node: &NodeView| [node.live, node.deposed, node.frozen, node.slow_flush_us.is_some()];
    if painted.process != now.process || flags(painted) != flags(now) || painted.standing != now.standing {
        return true;
    }
    match (&painted.status, &now.status) {
        (Some(old), Some(new)) => {
            old.role != new.role
                || old.term != new.term
                || old.leader != new.leader
                || old.voted_for != new.voted_for
                || old.formation != new.formation
                || old.faults != new.faults
                || !have_same_clock_state(&old.clock, &new.clock)
        }
        (None, None) => false,
        _ => true,
    }
}

/// Returns true if both statuses have the same clock state, the same injected clock fault, and the same list of nodes
/// whose clocks disagree with the majority.
pub fn have_same_clock_state(before: &ClockStatus, after: &ClockStatus) -> bool {
    let named = |clock: &ClockStatus| {
        clock
            .falsetickers
            .iter()
            .map(|one| one.id.clone())
            .collect::<Vec<_>>()
    };
    let asked = |clock: &ClockStatus| clock.injected.map(|fault| (fault.skew_ms, fault.drift_ppm));
    before.state == after.state && named(before) == named(after) && asked(before) == asked(after)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::{Falseticker, NodeStatus, Role};

    use super::*;

    #[test]
    fn a_new_role_changes_the_state_and_a_new_position_does_not() {
        let status = NodeStatus {
            commit_index: 1,
            ..NodeStatus::default()
        };
        let node = NodeView {
            status: Some(status.clone()),
            ..NodeView::default()
        };
        let moved = NodeView {
            status: Some(NodeStatus {
                commit_index: 2,
                ..status.clone()
            }),
            ..node.clone()
        };
        let elected = NodeView {
            status: Some(NodeStatus {
                role: Role::Leader,
                ..status.clone()
            }),
            ..node.clone()
        };
        let outvoted = {
            let mut clock = status.clock.clone();
            clock.falsetickers.push(Falseticker::default());
            NodeView {
                status: Some(NodeStatus {
                    clock,
                    ..status.clone()
                }),
                ..node.clone()
            }
        };
        assert!(node_state_changed(&node, &outvoted));
        assert!(!node_state_changed(&node, &moved));
        assert!(node_state_changed(&node, &elected));
        assert!(node_state_changed(
            &node,
            &NodeView {
                live: true,
                ..node.clone()
            }
        ));
    }
}
