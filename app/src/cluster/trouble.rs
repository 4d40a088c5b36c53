//! Finds the nodes that run but need attention: those with a slow disk or a wrong clock. Pure functions.

use wiber_api::view::NodeView;
use wiber_protocol::status::{ClockState, NodeStatus};

pub fn statuses(nodes: &[NodeView]) -> impl Iterator<Item = &NodeStatus> {
    nodes
        .iter()
        .filter(|node| node.takes_part())
        .filter_map(|node| node.status.as_ref())
}

/// Returns the names of the nodes whose recent flushes were slow, according to the gateway.
pub fn slow_disks(nodes: &[NodeView]) -> Vec<String> {
    let slow = nodes
        .iter()
        .filter(|node| node.takes_part() && node.slow_flush_us.is_some());
    slow.map(|node| node.id.clone()).collect()
}

/// Returns the names of the nodes with a wrong clock. A clock is wrong if a synchronised node reports that the other
/// clocks outvoted it.
pub fn wrong_clocks(nodes: &[NodeView]) -> Vec<String> {
    let is_outvoted = |id: &String| {
        statuses(nodes)
            .filter(|status| status.clock.state == ClockState::Synchronised)
            .any(|status| status.clock.falsetickers.iter().any(|clock| clock.id == *id))
    };
    statuses(nodes)
        .map(|status| status.id.clone())
        .filter(is_outvoted)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::one_wrong_clock;

    #[test]
    fn only_a_running_node_has_a_wrong_clock() {
        let mut nodes = one_wrong_clock();
        assert_eq!(wrong_clocks(&nodes), ["n3"]);
        nodes[2].live = false;
        assert!(wrong_clocks(&nodes).is_empty());
    }
}
