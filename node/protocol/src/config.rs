//! The configuration of a cluster, `config/cluster.yaml`:
//!
//! ```yaml
//! nodes:                                         # at least one
//!   - { id: n1, host: 127.0.0.1, port: 9101 }     # also `listen` and `advertise`, see [`NodeEntry`]
//! retention: { max_age: 7d, max_bytes: 10GiB }   # optional, either key or both
//! limits: { max_message: 64KiB }                 # optional
//! network: wan                                   # optional
//! ```
//!
//! Keys that later versions add are optional, so that existing files stay valid.

mod encoding;
mod fault;
mod limits;
mod read;
mod rules;
mod security;
mod summary;

use serde::Deserialize;

use self::fault::LineFault;
pub use self::limits::LimitsEntry;
pub use self::rules::is_node_id;
pub use self::security::{TlsDir, TlsEntry, UserEntry};
pub use self::summary::{FileSummary, in_words};
pub use crate::address::{MAX_HOST_BYTES, NodeSpec};
use crate::{ids::ClusterId, record::MAX_BODY_BYTES};

/// Maximum client port. The node-to-node port is the client port plus 1,000, and must not exceed 65,535.
pub const MAX_PORT: u16 = 64_535;
/// Maximum length of a node id, in bytes.
pub const MAX_NODE_ID_BYTES: usize = 32;

const ADMIN_PORT_OFFSET: u16 = 100;
/// The difference between a node's time synchronisation port and its client port.
pub const TIME_PORT_OFFSET: u16 = 200;
/// The difference between a node's node-to-node port and its client port.
pub const RPC_PORT_OFFSET: u16 = 1000;

/// The configuration of a cluster. [`ClusterConfig::parse`] ensures that there is at least one node, and that no two
/// nodes have the same id or use the same port of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The nodes in the file's order.
    pub nodes: Vec<NodeSpec>,
    pub retention: Retention,
    pub limits: Limits,
}

/// The whole configuration file, as nodes and the gateway read it. Clients need only the subset in [`ClusterConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with the list `nodes`")]
pub struct ConfigFile {
    pub nodes: Vec<NodeEntry>,
    #[serde(default)]
    pub retention: Retention,
    #[serde(default)]
    pub limits: LimitsEntry,
    #[serde(default)]
    pub network: NetworkKind,
    #[serde(default)]
    pub nats: NatsEntry,
    pub tls: Option<TlsEntry>,
    /// The users and their rights. If this is `None`, every client has all rights.
    pub users: Option<Vec<UserEntry>>,
    /// If true, a node listens beyond loopback without TLS or logins, and `users` is allowed without `tls`.
    #[serde(default)]
    pub insecure: bool,
    /// Like `tls.trust_loopback`, for logins without TLS.
    pub trust_loopback: Option<bool>,
    /// Additional host names that can reach any of the nodes, such as the name of a load balancer.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The id of the existing cluster. If it is set, nodes with empty data folders never form a new cluster.
    pub cluster_id: Option<String>,
}

/// How far apart the nodes are. This sets the timeouts between the nodes, so all nodes must have the same value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkKind {
    /// One data centre.
    #[default]
    Lan,
    /// Several cities, or slow disks.
    Wan,
}

/// A node in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    pub id: String,
    /// The node's host name or IP address. `listen` and `advertise` can override it.
    pub host: String,
    pub port: u16,
    /// The node's listen address. With `0.0.0.0` or `::`, the node listens on all addresses of its machine.
    pub listen: Option<String>,
    /// The address that other machines use to connect to the node, such as the public address of a NAT gateway.
    pub advertise: Option<String>,
    /// The port for NATS clients. If it is not set, the node does not open this port.
    pub nats: Option<u16>,
    /// The port that serves the NATS monitoring documents.
    pub nats_monitor: Option<u16>,
    /// The port for NATS clients that use a WebSocket.
    pub nats_websocket: Option<u16>,
}

/// The key `nats`: the settings for the NATS ports of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NatsEntry {
    /// If true, a node starts even if another program occupies some of the node's NATS ports. The node then runs
    /// without those ports.
    pub optional: bool,
    /// The origins of the web pages that may connect to `nats_websocket`.
    pub origins: Vec<String>,
    /// The `JetStream` domain that clients may name.
    pub domain: Option<String>,
    /// A NATS client that sends no login gets the rights of this user.
    pub no_auth_user: Option<String>,
}

/// The retention limits of the log. When the log exceeds a limit, the cluster deletes the oldest records. `None` means
/// no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    /// The maximum age of a record in milliseconds. Records do not age while the cluster has no leader.
    #[serde(rename = "max_age", deserialize_with = "rules::quantity")]
    pub max_age_ms: Option<u64>,
    /// The maximum size of the log on each node's disk, in bytes.
    #[serde(deserialize_with = "rules::quantity")]
    pub max_bytes: Option<u64>,
}

/// Limits that a cluster may set lower than their defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum size of a message body that a node accepts from a publisher, in bytes. It is at most 8 MiB.
    #[serde(rename = "max_message", deserialize_with = "rules::message_size")]
    pub max_message_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_message_bytes: MAX_BODY_BYTES,
        }
    }
}

impl NodeEntry {
    /// Returns the address on which the node listens.
    pub fn listen_host(&self) -> &str {
        self.listen.as_ref().unwrap_or(&self.host)
    }

    /// Returns `host:port` for one of the node's ports, with the host that other machines use to reach the node.
    pub fn address(&self, port: u16) -> String {
        let host = self.spec().host;
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// Returns the configuration key and the number of each of the node's NATS ports.
    fn nats_ports(&self) -> impl Iterator<Item = (&'static str, u16)> {
        let ports = [
            ("nats", self.nats),
            ("nats_monitor", self.nats_monitor),
            ("nats_websocket", self.nats_websocket),
        ];
        ports.into_iter().filter_map(|(key, port)| Some((key, port?)))
    }

    /// Returns the node's id, its client port, and the host that other machines use to reach it.
    pub fn spec(&self) -> NodeSpec {
        NodeSpec {
            id: self.id.clone(),
            host: self.advertise.as_ref().unwrap_or(&self.host).clone(),
            port: self.port,
        }
    }
}

impl NodeSpec {
    /// Returns the port of the HTTP admin interface: `/healthz /readyz /metrics /status /events`.
    pub fn admin_port(&self) -> u16 {
        self.port.saturating_add(ADMIN_PORT_OFFSET)
    }

    /// Returns the port of time synchronisation.
    pub fn time_port(&self) -> u16 {
        self.port.saturating_add(TIME_PORT_OFFSET)
    }

    /// Returns the port of node-to-node requests.
    pub fn rpc_port(&self) -> u16 {
        self.port.saturating_add(RPC_PORT_OFFSET)
    }

    fn ports(&self) -> [u16; 4] {
        [self.port, self.admin_port(), self.time_port(), self.rpc_port()]
    }

    /// Returns a port that both nodes would use on the same host, if there is one.
    fn shared_port(&self, other: &Self) -> Option<u16> {
        let shared = |port: &u16| self.is_on_same_host(other) && other.ports().contains(port);
        self.ports().into_iter().find(shared)
    }

    /// Returns whether both nodes run on the same host. `localhost` and `::1` count as 127.0.0.1.
    fn is_on_same_host(&self, other: &Self) -> bool {
        let name = |host: &str| match host.to_ascii_lowercase() {
            local if local == "localhost" || local == "::1" => "127.0.0.1".to_owned(),
            other => other,
        };
        name(&self.host) == name(&other.host)
    }
}

/// The error for an invalid configuration. Its `Display` text is one line with the file, the line and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {reason}")]
pub struct ConfigError {
    pub file: String,
    /// The line of the error, from 1.
    pub line: usize,
    pub reason: String,
}

impl ConfigFile {
    /// Parses the bytes of a configuration file, in UTF-8 or UTF-16. `file` is the file's name in error messages.
    pub fn parse_bytes(bytes: &[u8], file: &str) -> Result<Self, ConfigError> {
        read::read_config(bytes).map_err(|LineFault(line, reason)| ConfigError {
            file: file.to_owned(),
            line,
            reason,
        })
    }

    /// Returns the node with this id.
    pub fn node(&self, id: &str) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the value of `cluster_id`.
    pub fn expected_cluster(&self) -> Option<ClusterId> {
        self.cluster_id.as_ref()?.parse().ok()
    }

    /// Returns the subset of the configuration that clients need.
    pub fn cluster(&self) -> ClusterConfig {
        ClusterConfig {
            nodes: self.nodes.iter().map(NodeEntry::spec).collect(),
            retention: self.retention,
            limits: Limits {
                max_message_bytes: self.limits.max_message_bytes,
            },
        }
    }
}

impl ClusterConfig {
    /// Returns the node with this id.
    pub fn node(&self, id: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Parses the text of a configuration. `file` is the file's name in error messages.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        Self::parse_bytes(text.as_bytes(), file)
    }

    /// Parses the bytes of a configuration file as [`Self::parse`] does.
    pub fn parse_bytes(bytes: &[u8], file: &str) -> Result<Self, ConfigError> {
        Ok(ConfigFile::parse_bytes(bytes, file)?.cluster())
    }
}

#[cfg(test)]
mod tests;
