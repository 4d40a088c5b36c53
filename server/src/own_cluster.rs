//! Prevents the gateway from sending admin requests to nodes of another cluster. [`Census`] decides which cluster is
//! the right one. The client library applies the same rule to messages.

use wiber_api::{
    service::ServiceError,
    view::{ClusterView, NodeView},
};
use wiber_protocol::{census::Census, config::NodeSpec};

/// The cluster id that each running node reports. Used to detect a node that belongs to another cluster.
pub(crate) struct OwnCluster(Census);

impl OwnCluster {
    pub(crate) fn from_view(view: &ClusterView) -> Self {
        let answers: Vec<_> = view.nodes.iter().map(NodeView::census_entry).collect();
        Self(Census::of_statuses(&answers))
    }

    /// Returns an error if `node` reports a different cluster from the gateway's.
    pub(crate) fn check(&self, node: &NodeSpec) -> Result<(), ServiceError> {
        let checked = self
            .0
            .vote_of(node)
            .map_or(Ok(()), |cluster_id| self.0.check(cluster_id));
        checked.map_err(|doubt| ServiceError::Unavailable(format!("{}: {doubt}.", node.id)))
    }
}

/// Returns the running members, with the leader first. An error takes the place of each node that belongs to another
/// cluster.
pub(crate) fn members_from_leader(view: &ClusterView) -> Vec<Result<NodeSpec, ServiceError>> {
    let members = view.nodes.iter().filter(|node| node.takes_part());
    let mut members: Vec<_> = members.map(NodeView::spec).collect();
    members.sort_by_key(|node| view.leader().is_none_or(|leader| leader.id != node.id));
    let own = OwnCluster::from_view(view);
    members
        .into_iter()
        .map(|node| own.check(&node).map(|()| node))
        .collect()
}
