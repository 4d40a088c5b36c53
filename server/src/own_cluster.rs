//! Keeps the gateway's requests to admin ports away from nodes of another cluster. The rule is that of [`Census`], which
//! the client library applies to messages by itself.

use wiber_app::{
    service::ServiceError,
    view::{ClusterView, NodeView},
};
use wiber_protocol::{census::Census, config::NodeSpec, line::NodesLine};

/// The clusters that the running nodes report.
pub(crate) struct OwnCluster(Census);

impl OwnCluster {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let spec = |node: &NodeView| NodeSpec {
            id: node.id.clone(),
            host: node.host.clone(),
            port: node.port,
        };
        let specs: Vec<_> = view.nodes.iter().map(spec).collect();
        let mut census = Census::new(&specs);
        for (spec, node) in specs.iter().zip(&view.nodes) {
            let status = node.status.as_ref().filter(|_| node.live);
            if let Some(line) =
                status.and_then(|status| NodesLine::of_status(status.cluster_id, &status.members))
            {
                census.note(spec, line);
            }
        }
        Self(census)
    }

    /// Returns an error if `node` reports another cluster than that of the gateway.
    pub(crate) fn check(&self, node: &NodeSpec) -> Result<(), ServiceError> {
        let checked = self
            .0
            .vote_of(node)
            .map_or(Ok(()), |cluster_id| self.0.check(cluster_id));
        checked.map_err(|doubt| ServiceError::Unavailable(format!("{}: {doubt}.", node.id)))
    }
}
