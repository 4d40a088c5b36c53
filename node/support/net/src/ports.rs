//! The node's ports. The node opens all of them before it changes anything on disk.

use std::{
    io,
    net::{IpAddr, TcpListener, UdpSocket},
};

use wiber_protocol::config::{NodeEntry, NodeSpec};

use crate::listening::{bind_udp, listen_on};

/// A port that could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {host}:{port} ({purpose}): {source}{}", in_use_hint(source))]
pub struct PortError {
    host: String,
    port: u16,
    purpose: &'static str,
    source: io::Error,
}

impl PortError {
    /// Returns the port number if the port is already in use by another socket.
    pub fn port_in_use(&self) -> Option<u16> {
        (self.source.kind() == io::ErrorKind::AddrInUse).then_some(self.port)
    }
}

fn in_use_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse {
        "; this node may already be running"
    } else {
        ""
    }
}

/// The node's open sockets. No task serves them yet.
#[derive(Debug)]
pub struct Ports {
    pub client: TcpListener,
    pub admin: TcpListener,
    pub rpc: TcpListener,
    /// The listener for time requests as text lines over TCP.
    pub time_lines: TcpListener,
    /// The socket for time probes as UDP datagrams.
    pub time: UdpSocket,
    pub nats: Option<TcpListener>,
    pub nats_monitor: Option<TcpListener>,
    pub nats_websocket: Option<TcpListener>,
}

impl Ports {
    /// Opens the ports of `node`, except those for NATS. If one of them cannot be opened, closes the others and returns an error.
    pub fn bind(node: &NodeEntry) -> Result<Self, PortError> {
        let spec = &NodeSpec {
            host: node.listen_host().to_owned(),
            ..node.spec()
        };
        Ok(Self {
            client: bind(spec, spec.port, "client port")?,
            admin: bind(spec, spec.admin_port(), "admin port, client port + 100")?,
            rpc: bind(spec, spec.rpc_port(), "node-to-node port, client port + 1000")?,
            time_lines: bind(spec, spec.time_port(), "time port, client port + 200")?,
            time: bind_with(
                spec,
                spec.time_port(),
                "time port, client port + 200, UDP",
                bind_udp,
            )?,
            nats: None,
            nats_monitor: None,
            nats_websocket: None,
        })
    }

    /// Opens the NATS ports of `node`, on `host` if given. If `is_optional` is true, a port that another program uses
    /// is skipped instead of causing an error. Returns the numbers of the skipped ports.
    pub fn bind_nats(
        &mut self,
        node: &NodeEntry,
        host: Option<&str>,
        is_optional: bool,
    ) -> Result<Vec<u16>, PortError> {
        let spec = &NodeSpec {
            host: host.unwrap_or(node.listen_host()).to_owned(),
            ..node.spec()
        };
        let mut taken = Vec::new();
        for (listener, port, purpose) in [
            (&mut self.nats, node.nats, "NATS port"),
            (&mut self.nats_monitor, node.nats_monitor, "NATS monitoring port"),
            (
                &mut self.nats_websocket,
                node.nats_websocket,
                "NATS WebSocket port",
            ),
        ] {
            match port.map(|port| bind(spec, port, purpose)).transpose() {
                Err(error) if is_optional && error.port_in_use().is_some() => taken.push(error.port),
                bound => *listener = bound?,
            }
        }
        Ok(taken)
    }
}

fn bind(spec: &NodeSpec, port: u16, purpose: &'static str) -> Result<TcpListener, PortError> {
    bind_with(spec, port, purpose, listen_on)
}

/// Returns the known addresses of `host`. If the host has never been looked up, blocks until its first DNS lookup ends.
fn addresses(host: &str) -> Vec<std::net::SocketAddr> {
    wiber_names::Lookups::of([host]).block();
    wiber_names::known(host)
}

/// Binds to the first of the host's addresses that can be bound.
fn bind_with<T>(
    spec: &NodeSpec,
    port: u16,
    purpose: &'static str,
    bind_one: fn(std::net::SocketAddr) -> io::Result<T>,
) -> Result<T, PortError> {
    let listen = || {
        let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "the host name has no address");
        for mut address in addresses(&spec.host) {
            address.set_port(port);
            match bind_one(address) {
                Ok(listener) => return Ok(listener),
                // The port is in use, perhaps by another process of this same node. Do not try the host's next address:
                // that bind could succeed, and the node would then run twice.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
                Err(error) => last = error,
            }
        }
        Err(last)
    };
    listen().map_err(|source| PortError {
        host: spec.host.clone(),
        port,
        purpose,
        source,
    })
}

/// Returns a warning if other machines cannot reach the node at the configured address.
pub fn unreachable_warning(node: &NodeEntry, ports: &Ports, others: &[NodeSpec]) -> Option<String> {
    let host = node.spec().host;
    if host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
        return Some(format!(
            "other machines cannot connect to {} at {host}; in cluster.yaml, change its `host` to the address of this \
             machine and add `listen: 0.0.0.0`",
            node.id
        ));
    }
    if node.listen_host() == "0.0.0.0"
        && addresses(&host).iter().map(std::net::SocketAddr::is_ipv6).min() == Some(true)
    {
        return Some(format!(
            "{} listens only for IPv4, but {host} has only IPv6; write `listen: \"::\"` in cluster.yaml",
            node.id
        ));
    }
    loopback_warning(node, ports, others)
}

/// Returns a warning if the node listens only on a loopback address, although `others` run on other machines.
///
/// This can happen by accident. Some systems map a machine's own name to an address such as 127.0.1.1, which other
/// machines cannot reach.
fn loopback_warning(node: &NodeEntry, ports: &Ports, others: &[NodeSpec]) -> Option<String> {
    let address = ports.client.local_addr().ok()?.ip();
    let is_elsewhere = |host: &str| {
        wiber_names::known(host)
            .iter()
            .any(|address| !address.ip().is_loopback())
    };
    if !address.is_loopback() || is_elsewhere(node.listen_host()) {
        return None;
    }
    wiber_names::Lookups::of(others.iter().map(|other| &*other.host)).block();
    if !others.iter().any(|other| is_elsewhere(&other.host)) {
        return None;
    }
    Some(format!(
        "{} listens on {address}, which other machines cannot reach; add `listen: 0.0.0.0` to {} in cluster.yaml",
        node.id, node.id
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_only_its_own_machine_reaches_gets_a_warning() {
        let port = TcpListener::bind(("127.0.0.1", 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let node = |listen: Option<&str>| NodeEntry {
            id: "n1".into(),
            host: "127.0.0.1".into(),
            port: port.min(wiber_protocol::config::MAX_PORT),
            listen: listen.map(str::to_owned),
            advertise: None,
            nats: None,
            nats_monitor: None,
            nats_websocket: None,
        };
        let other = |host: &str| NodeSpec {
            id: "n2".into(),
            host: host.into(),
            port: 9102,
        };
        // 192.0.2.1 is an address reserved for documentation (RFC 5737). The test only parses it, and never connects to
        // it.
        let (near, far) = (other("127.0.0.1"), other("192.0.2.1"));
        let warning = |entry: &NodeEntry, others: &[NodeSpec]| {
            unreachable_warning(entry, &Ports::bind(entry).unwrap(), others)
        };
        let text = warning(&node(None), &[near.clone(), far.clone()]).unwrap();
        assert!(text.contains("add `listen: 0.0.0.0` to n1"), "{text}");
        assert_eq!(warning(&node(None), &[near]), None);
        assert_eq!(warning(&node(Some("0.0.0.0")), &[far]), None);
        let mut everywhere = node(None);
        everywhere.host = "0.0.0.0".into();
        let text = warning(&everywhere, &[]).unwrap();
        assert!(text.contains("`listen: 0.0.0.0`"), "{text}");
        everywhere.advertise = Some("192.0.2.1".into());
        assert_eq!(warning(&everywhere, &[]), None);
    }
}
