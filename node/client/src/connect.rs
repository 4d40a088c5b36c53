//! Connects to a cluster by the address of one node, and learns the other nodes from that node.
//!
//! A node lists the addresses that the nodes use among themselves. If the client connects through a forwarded port,
//! these addresses can lead to another cluster. So the client uses a learned address only after the node at that
//! address has reported the same cluster id.

use std::{
    collections::BTreeSet,
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;
use wiber_protocol::{
    address::{self, AddressError},
    config::{ClusterConfig, Limits, NodeSpec, Retention},
    line::{Consistency, NodesLine, Reply},
};

use crate::{Client, ClientOptions, Inner, ReadError, link::Answer, reasons::Reason};

/// The interval at which a client asks for the members again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of learned nodes. Further members are not used.
const MAX_LEARNED: usize = 64;
const NODES_COMMAND: &[u8] = b"NODES\n";

/// The error of [`Client::connect`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The text is not a list of addresses.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// No node accepted the client, or the addresses lead to several clusters. The text gives the reason for each node.
    #[error("cannot connect to the cluster: {0}")]
    Unavailable(String),
    /// A password or a certificate is missing or was refused. Another attempt would fail as well.
    #[error("{0}")]
    Denied(String),
}

impl Client {
    /// Connects to a cluster. `addresses` is the client address of a node, such as `127.0.0.1:9101`, or several addresses
    /// separated by commas. One of these nodes must answer now.
    ///
    /// The client learns the other nodes from the cluster, so it also fails over if it was given one address.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(addresses: impl AsRef<str>) -> Result<Self, ConnectError> {
        Self::connect_with(addresses, ClientOptions::default()).await
    }

    /// Like [`Self::connect`], with other timeouts.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_with(
        addresses: impl AsRef<str>,
        options: ClientOptions,
    ) -> Result<Self, ConnectError> {
        let client = Self::new(&resolve_config(addresses.as_ref()).await?, options);
        client.discover().await?;
        Ok(client)
    }

    /// Adds the cluster's members to this client's nodes, and keeps tracking membership changes until
    /// [`Self::set_nodes`] is called. [`Self::connect`] already calls this method. The client also keeps using its
    /// current nodes, even if they are not members.
    ///
    /// # Errors
    /// If no node answers now. The client keeps asking in the background.
    pub async fn discover(&self) -> Result<(), ConnectError> {
        let mut discovery = Discovery {
            epoch: self.inner.end_discovery(),
            given: self.inner.nodes.used_specs(),
            learned: Vec::new(),
        };
        let result = discovery.refresh(&self.inner).await;
        tokio::spawn(discovery.refresh_periodically(Arc::downgrade(&self.inner)));
        result
    }
}

/// Resolves the host names in `addresses`, and returns a configuration with those nodes.
pub(crate) async fn resolve_config(addresses: &str) -> Result<ClusterConfig, AddressError> {
    let nodes = address::parse_list(addresses)?;
    let lookups = wiber_names::Lookups::of(nodes.iter().map(|node| &*node.host));
    lookups.wait().await;
    Ok(ClusterConfig {
        nodes,
        retention: Retention::default(),
        limits: Limits::default(),
    })
}

struct Discovery {
    /// The client's discovery epoch when this discovery began. The discovery ends when the client's epoch changes.
    epoch: u64,
    /// The nodes that the program specified. The client keeps using them, because they might be the only route to the
    /// cluster.
    given: Vec<NodeSpec>,
    learned: Vec<NodeSpec>,
}

impl Discovery {
    async fn refresh_periodically(mut self, client: Weak<Inner>) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            let Some(client) = client
                .upgrade()
                .filter(|client| *client.discovery_epoch() == self.epoch)
            else {
                return;
            };
            if let Err(error) = self.refresh(&client).await {
                tracing::debug!(%error, "cannot refresh the list of nodes");
            }
        }
    }

    async fn refresh(&mut self, client: &Inner) -> Result<(), ConnectError> {
        let members = client.members().await;
        match (&members, client.dialer.cluster()) {
            (Ok(Some(line)), _) => {
                client.dialer.record_members(line);
                self.add_verified_nodes(client, &line.cluster_id, line.nodes.clone())
                    .await;
            }
            // No node answered with the list of members. They may all have been replaced since the last refresh, so try
            // the remaining known addresses.
            (_, Some(own)) => {
                let leads = [self.learned.clone(), client.dialer.fallback_addresses()].concat();
                self.add_verified_nodes(client, &own, leads).await;
            }
            _ => {}
        }
        members.map(drop)
    }

    /// Asks each of `nodes` for its cluster id. The client then uses the nodes that report `cluster_id`, in addition to
    /// the nodes that the program specified.
    async fn add_verified_nodes(&mut self, client: &Inner, cluster_id: &str, mut nodes: Vec<NodeSpec>) {
        let address = |node: &NodeSpec| (node.host.clone(), node.port);
        let mut seen: BTreeSet<_> = self.given.iter().map(address).collect();
        nodes.retain(|node| seen.insert(address(node)));
        nodes.truncate(MAX_LEARNED);
        let checks = nodes.into_iter().map(|node| async {
            let is_member = self.learned.contains(&node) || client.is_in_cluster(&node, cluster_id).await;
            is_member.then_some(node)
        });
        self.learned = join_all(checks).await.into_iter().flatten().collect();
        let epoch = client.discovery_epoch();
        if *epoch == self.epoch {
            let nodes = [&self.given[..], &self.learned].concat();
            client.nodes.set(&nodes, &client.dialer);
        }
    }
}

impl Inner {
    fn discovery_epoch(&self) -> std::sync::MutexGuard<'_, u64> {
        self.discovery_epoch
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the current search for the cluster's nodes. Returns the epoch (generation number) for the next search.
    pub(crate) fn end_discovery(&self) -> u64 {
        let mut epoch = self.discovery_epoch();
        *epoch += 1;
        *epoch
    }

    /// Asks for the members. Returns `None` if the nodes that answer are still starting.
    async fn members(&self) -> Result<Option<NodesLine>, ConnectError> {
        let mut has_node = false;
        let judge = |Answer { reply, .. }| {
            self.dialer.record_referral(&reply);
            has_node |= matches!(Reply::parse(&reply), Some(Reply::Unavailable { .. }));
            Ok(NodesLine::parse(&reply).ok_or_else(|| Reason::from_error_line(&reply)))
        };
        let asked = self
            .ask_in_turn(&Bytes::from_static(NODES_COMMAND), Consistency::Local, judge)
            .await;
        match asked {
            Ok(members) => Ok(Some(members)),
            Err(ReadError::Rejected(denial)) => Err(ConnectError::Denied(denial)),
            Err(_) if has_node => Ok(None),
            Err(ReadError::Unavailable(reasons)) => Err(ConnectError::Unavailable(reasons)),
            Err(error) => Err(ConnectError::Unavailable(error.to_string())),
        }
    }

    async fn is_in_cluster(&self, node: &NodeSpec, cluster_id: &str) -> bool {
        // If the node does not answer, return false. The next refresh asks the node again.
        let line = self.dialer.query_cluster(node).await;
        line.is_some_and(|line| line.cluster_id == cluster_id)
    }
}
