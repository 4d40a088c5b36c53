//! Answers `NODES` from the membership that this node knows.

use wiber_protocol::{
    config::NodeSpec,
    line::{NodesLine, Reply},
};

use super::Responder;
use crate::line::NOT_LOADED;

impl Responder {
    pub(super) fn nodes(&mut self) {
        let Some(replica) = self.replica() else { return };
        let Some(cluster_id) = replica.links.cluster_id() else {
            return Reply::Unavailable { reason: NOT_LOADED }.write(&mut self.out);
        };
        let members: Vec<_> = replica
            .raft
            .state(|state| state.members().map(|(_, member)| member.clone()).collect());
        // In a copy of a cluster, the stored addresses are those of the original.
        let current = members.iter().filter_map(|member| replica.links.current(member));
        let mut nodes: Vec<_> = current
            .map(|member| NodeSpec {
                id: member.name,
                host: member.host,
                port: member.port,
            })
            .collect();
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        let cluster_id = cluster_id.to_string();
        NodesLine { cluster_id, nodes }.write(&mut self.out);
    }
}
