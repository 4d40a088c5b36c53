//! Detects that the nodes in `cluster.yaml` belong to different clusters.
//!
//! Clients send messages to any node in `cluster.yaml`. Suppose that one node runs with a wrong data folder, or with
//! data that a new cluster has replaced. The messages would then be split between two clusters, and each cluster would
//! return only its own part.
//!
//! To prevent that, a node stays in service only if its cluster has more running nodes than any other cluster. As an
//! exception, a cluster always stays in service if it has a leader and contains most of the nodes in `cluster.yaml`. So
//! nodes of another cluster cannot take a healthy cluster out of service.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use wiber_protocol::{ids::ClusterId, membership::Member};

use crate::{
    replica::{Replica, leader::Leader},
    rpc::{
        link::{Link, PeerProcessState},
        shared_identity::SharedIdentity,
    },
};

/// The pause between two checks of the other nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct OtherClusters {
    pub(crate) replica: Arc<Replica>,
    pub(crate) identity: SharedIdentity,
    pub(crate) own: Member,
    pub(crate) configured: Vec<Member>,
}

impl OtherClusters {
    /// Takes this node out of service while it is in the wrong cluster. Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut links = Vec::new();
        loop {
            // Keep the links from one check to the next, so that their connections stay open.
            links = self.check_other_nodes(links).await;
            self.replica.await_period(CHECK_INTERVAL).await;
        }
    }

    /// Runs the first check, before this node serves clients. Skips the check if most of the nodes in `cluster.yaml`
    /// are members of this node's cluster.
    pub(crate) async fn check_at_startup(&self) {
        if !self.has_most_configured_nodes() {
            self.check_other_nodes(Vec::new()).await;
        }
    }

    /// Checks which clusters the other nodes belong to, and puts this node in or out of service. Reuses the `open`
    /// links, and returns the links for the next round.
    async fn check_other_nodes(&self, open: Vec<Link>) -> Vec<Link> {
        let links = self.links();
        drop(open);
        join_all(links.iter().map(async |link| {
            let mut presence = link.presence();
            let is_untried = *presence.borrow_and_update() == PeerProcessState::Unknown;
            if is_untried {
                drop(tokio::time::timeout(self.replica.timings.comparison, presence.changed()).await);
            }
        }))
        .await;
        self.update_service_state(&links);
        links
    }

    fn has_most_configured_nodes(&self) -> bool {
        let covered = self.replica.raft.state(|state| {
            let is_member = |node: &&Member| state.members().any(|(_, member)| member.name == node.name);
            self.configured.iter().filter(is_member).count()
        });
        covered * 2 > self.configured.len()
    }

    /// Returns links to the other nodes in `cluster.yaml`. Returns an empty list if this cluster has a leader and
    /// contains most of the configured nodes, because no check is needed then.
    fn links(&self) -> Vec<Link> {
        let is_led = || self.replica.hears_leader() || matches!(self.replica.leader(), Leader::Own { .. });
        if self.has_most_configured_nodes() && is_led() {
            return Vec::new();
        }
        let others = self.configured.iter().filter(|node| node.name != self.own.name);
        others.map(|node| self.replica.links.link_to(node)).collect()
    }

    fn update_service_state(&self, links: &[Link]) {
        let Some(formed) = self.identity.formed_cluster() else {
            return;
        };
        let found = links.iter().filter_map(|link| {
            let connected = link.connected()?;
            let hello = &connected.hello;
            // Count a member as part of this cluster even if its `Hello` names no cluster. The `Hello` was sent when
            // the connection was opened, so it is outdated if the node has joined the cluster since.
            let is_member = self
                .replica
                .raft
                .state(|state| state.member(hello.raft_id).is_some());
            let cluster = if is_member {
                formed.cluster_id
            } else {
                hello.cluster?
            };
            Some((connected.address.name.clone(), cluster))
        });
        let reason = out_of_service_reason(formed.cluster_id, found.collect());
        self.replica.out_of_service.send_if_modified(|out| {
            let is_new = out.other_cluster != reason;
            if is_new {
                if let Some(reason) = &reason {
                    tracing::error!(target: "node", "out of service: {reason}");
                } else {
                    tracing::info!(target: "node", "back in service: no larger cluster runs in cluster.yaml any more");
                }
                out.other_cluster = reason;
            }
            is_new
        });
    }
}

/// Returns why this node must go out of service, or `None` if its cluster, `own`, has more nodes than any other
/// cluster. `found` lists `(name, cluster)` for each other node in `cluster.yaml` that has answered.
fn out_of_service_reason(own: ClusterId, found: Vec<(String, ClusterId)>) -> Option<String> {
    let mut names: BTreeMap<ClusterId, Vec<String>> = BTreeMap::new();
    for (name, cluster) in found {
        names.entry(cluster).or_default().push(name);
    }
    let same = 1 + names.remove(&own).map_or(0, |names| names.len());
    let (other, names) = names.into_iter().max_by_key(|(_, names)| names.len())?;
    (names.len() >= same).then(|| {
        let (verb, names) = (if names.len() == 1 { "is" } else { "are" }, names.join(" and "));
        format!(
            "cluster.yaml leads to two clusters: {names} {verb} in cluster {other}, this node is in cluster {own}. If this \
             node has the wrong data folder, start it with the right one. If the other cluster shall not go on, stop all its \
             nodes, and then start them with --rebuild"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn goes_out_of_service(others: &[u128]) -> bool {
        let found = others.iter().zip(2..);
        let found = found.map(|(cluster, number)| (format!("n{number}"), ClusterId(*cluster)));
        out_of_service_reason(ClusterId(1), found.collect()).is_some()
    }

    #[test]
    fn the_cluster_with_most_running_nodes_goes_on() {
        assert!(!goes_out_of_service(&[]));
        assert!(!goes_out_of_service(&[1, 2]));
        assert!(goes_out_of_service(&[2]));
        assert!(goes_out_of_service(&[2, 2]));
        assert!(!goes_out_of_service(&[1, 1, 2, 2]));
        // Each of the three nodes was restored from its own backup and has its own cluster. No cluster is the largest,
        // so this node goes out of service.
        assert!(goes_out_of_service(&[2, 3]));
    }
}
