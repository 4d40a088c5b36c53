//! Finds the nodes that run but need attention: those with a slow disk or a wrong clock. Pure functions.

use wiber_protocol::status::{ClockState, NodeStatus};

use crate::view::NodeView;

/// A disk is slow if its median flush takes at least this long, and [`SLOW_FACTOR`] times as long as on the fastest disk.
const SLOW_FLUSH_US: u64 = 10_000;
const SLOW_FACTOR: u64 = 5;
/// A median of fewer flushes says too little.
const MIN_FLUSHES: u64 = 3;

fn statuses(nodes: &[NodeView]) -> impl Iterator<Item = &NodeStatus> {
    nodes
        .iter()
        .filter(|node| node.takes_part())
        .filter_map(|node| node.status.as_ref())
}

/// Returns the names of the nodes whose disks are much slower than the fastest one.
pub fn slow_disks(nodes: &[NodeView]) -> Vec<String> {
    let median = |status: &NodeStatus| {
        status
            .storage
            .fsync_p50_us
            .filter(|_| status.storage.fsync_count >= MIN_FLUSHES)
    };
    let fastest = statuses(nodes).filter_map(median).min().unwrap_or(0);
    let limit = SLOW_FLUSH_US.max(fastest.saturating_mul(SLOW_FACTOR));
    let slow = statuses(nodes).filter(|status| median(status) >= Some(limit));
    slow.map(|status| status.id.clone()).collect()
}

/// Returns the names of the nodes whose clocks a synchronised node reports as outvoted.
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
    use crate::fixture::{clocks_agree, one_outvoted};

    fn slow_among(medians_us: [u64; 3]) -> Vec<String> {
        let mut nodes = clocks_agree();
        for (node, median_us) in nodes.iter_mut().zip(medians_us) {
            let storage = &mut node.status.as_mut().unwrap().storage;
            (storage.fsync_p50_us, storage.fsync_count) = (Some(median_us), 100);
        }
        slow_disks(&nodes)
    }

    #[test]
    fn a_disk_is_slow_only_if_it_is_noticeably_slower_than_another() {
        assert_eq!(slow_among([400, 50_000, 500]), ["n2"]);
        assert!(slow_among([100, 2_000, 100]).is_empty());
        assert!(slow_among([20_000, 30_000, 25_000]).is_empty());
    }

    #[test]
    fn only_a_running_node_has_a_wrong_clock() {
        let mut nodes = one_outvoted();
        assert_eq!(wrong_clocks(&nodes), ["n3"]);
        nodes[2].live = false;
        assert!(wrong_clocks(&nodes).is_empty());
    }
}
