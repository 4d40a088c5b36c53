//! Finds the configured nodes again when they have moved to other addresses.
//!
//! A new address comes from `cluster.yaml` or from the membership. The gateway switches to it once the node answers
//! there and no longer at its old address.
//!
//! An address in the membership is used only if the gateway has seen it *change*. A cluster that was copied from
//! another one can still list the original's addresses, and the gateway must not follow those.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::task::spawn_blocking;
use wiber_client::Client;
use wiber_net::admin;
use wiber_protocol::{
    config::{ClusterConfig, ConfigFile, NodeSpec},
    status::NodeStatus,
};

use crate::{
    cluster::Cluster,
    periods::await_period,
    supervisor::{Supervisor, is_this_machine},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct AddressTracker {
    /// The path of `cluster.yaml`.
    pub path: PathBuf,
    pub cluster: Cluster,
    pub supervisor: Supervisor,
    pub client: Client,
}

impl AddressTracker {
    /// Follows the nodes' address changes until the future is dropped. `listed` holds the nodes that were configured
    /// when the gateway started.
    pub(crate) async fn follow(self, mut listed: Vec<NodeSpec>) {
        let (configured, mut content) = (listed.len(), Vec::new());
        // `stored`: each voter's last known address in the membership, by (cluster, node name).
        // `announced`: the new address of each node that has moved, by node name.
        let (mut stored, mut announced) = (BTreeMap::new(), BTreeMap::new());
        loop {
            await_period(CHECK_INTERVAL).await;
            let (path, before) = (self.path.clone(), content.clone());
            if let Ok(Some(changed)) = spawn_blocking(move || read_changed(&path, &before)).await {
                (content, listed) = changed;
                self.client.set_witnesses(&listed);
                self.cluster.set_configured_nodes(listed.clone());
            }
            if let Some((cluster, members)) = self.cluster.id().zip(self.cluster.members()) {
                for voter in members.voters() {
                    let spec = NodeSpec {
                        id: voter.id.clone(),
                        host: voter.host.clone(),
                        port: voter.port,
                    };
                    let before = stored.insert((cluster.clone(), spec.id.clone()), spec.clone());
                    if before.is_some_and(|before| before != spec) {
                        announced.insert(spec.id.clone(), spec);
                    }
                }
            }
            for index in 0..configured {
                let present = self.supervisor.spec(index);
                let of_file = listed.iter().find(|node| node.id == present.id);
                for spec in [of_file, announced.get(&present.id)].into_iter().flatten() {
                    if *spec != present && !self.cluster.is_live(index) && self.is_reachable_at(spec).await {
                        tracing::info!(
                            "{} has moved to {}",
                            spec.id,
                            admin::host_and_port(&spec.host, spec.port)
                        );
                        self.supervisor.move_to(index, spec.clone()).await;
                        break;
                    }
                }
            }
        }
    }

    /// Returns whether the node at the address of `spec` reports the name `spec.id`. If any members are running, the
    /// node must also belong to their cluster.
    async fn is_reachable_at(&self, spec: &NodeSpec) -> bool {
        let answer = admin::fetch(spec, admin::get("/status"), STATUS_TIMEOUT).await;
        let status = answer
            .ok()
            .and_then(|(_, body)| serde_json::from_slice::<NodeStatus>(&body).ok());
        status.is_some_and(|status| {
            let clusters = self.cluster.id().zip(status.cluster_id);
            status.id == spec.id && clusters.is_none_or(|(own, found)| own == found.to_string())
        })
    }
}

/// Reads the configuration file, and returns its content and its nodes. Returns `None` if the content equals `before`.
/// Also returns `None` for an invalid file, because the nodes already report that error.
fn read_changed(path: &Path, before: &[u8]) -> Option<(Vec<u8>, Vec<NodeSpec>)> {
    // Read only regular files, because a pipe can be read only once.
    let content = path
        .is_file()
        .then(|| std::fs::read(path))?
        .ok()
        .filter(|content| content != before)?;
    let file = ConfigFile::parse_bytes(&content, "cluster.yaml").ok()?;
    Some((content, with_local_addresses(&file).nodes))
}

/// Returns the cluster as this machine sees it. Nodes of this machine are reached at their local address, because the
/// address that other machines use may not work here.
pub(crate) fn with_local_addresses(file: &ConfigFile) -> ClusterConfig {
    let mut config = file.cluster();
    for (node, entry) in config.nodes.iter_mut().zip(&file.nodes) {
        if node.host != entry.host && is_this_machine(&entry.host) {
            node.host.clone_from(&entry.host);
        }
    }
    config
}
