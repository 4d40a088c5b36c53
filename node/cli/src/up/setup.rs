//! Finds or writes the configuration of `wiber up`, and chooses free ports.

use std::{
    fmt::Write as _,
    fs::{self, File, TryLockError},
    net::{IpAddr, Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use wiber_net::ports::Ports;
use wiber_protocol::{
    address::DEFAULT_PORT,
    config::{ConfigFile, NodeEntry},
    lock::LOCK_FILE,
};

use super::UpOptions;
use crate::{
    nodes::{DEFAULT_CONFIG, config_from_environment, config_in_current_folder, read_config},
    output::nats_line,
};

/// In a new configuration, a node's monitoring port is this far above its NATS port.
const MONITOR_OFFSET: u16 = 4_000;

/// Returns the path of a valid configuration whose ports are free. Creates the file if there is none.
pub(super) fn config(options: &UpOptions) -> anyhow::Result<PathBuf> {
    let named = options.config.clone().or_else(config_from_environment);
    let Some(path) = named.or_else(config_in_current_folder) else {
        return create(options.node_port);
    };
    let (file, name) = (read_config(&path)?, path.display());
    if options
        .node_port
        .is_some_and(|port| file.nodes.iter().all(|node| node.port != port))
    {
        bail!("--node-port is for a new configuration; change the ports in {name}");
    }
    // The gateway takes over the nodes that already run with this data.
    let mut stopped = file
        .nodes
        .iter()
        .filter(|node| !is_running(&options.data_root, node));
    if let Some((id, port)) =
        stopped.find_map(|node| Some((&node.id, port_in_use(node, file.nats.optional)?)))
    {
        bail!(
            "port {port} of {id} is in use, perhaps by another cluster; stop that program, or change the ports in {name}"
        );
    }
    Ok(path)
}

fn create(node_port: Option<u16>) -> anyhow::Result<PathBuf> {
    let text = match node_port {
        Some(port) => with_free_ports([port])?,
        // Further ports would be the admin ports of the first clusters.
        None => with_free_ports((DEFAULT_PORT..DEFAULT_PORT + 100).step_by(10))?,
    };
    let path = PathBuf::from(DEFAULT_CONFIG);
    let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
    folder
        .and_then(|()| fs::write(&path, text))
        .with_context(|| format!("`wiber up` needs a folder in which it can create {DEFAULT_CONFIG}"))?;
    Ok(path)
}

/// Returns a configuration of three nodes, at the first of `firsts` where all their ports are free.
fn with_free_ports(firsts: impl IntoIterator<Item = u16>) -> anyhow::Result<String> {
    let mut taken = Vec::new();
    for first in firsts {
        let mut text =
            "# Clients connect to `port`. Each node also uses port + 100, port + 200 and port + 1000.\n\
            # A node starts without a NATS port that another program has.\nnats: { optional: true }\nnodes:\n"
                .to_owned();
        for ((number, port), nats) in (1..=3).zip(first..).zip(first_nats_port(first)..) {
            let monitor = nats + MONITOR_OFFSET;
            writeln!(
                text,
                "  - {{ id: n{number}, host: 127.0.0.1, port: {port}, nats: {nats}, nats_monitor: {monitor} }}"
            )?;
        }
        let file = ConfigFile::parse_bytes(text.as_bytes(), DEFAULT_CONFIG)?;
        match file.nodes.iter().find_map(|node| port_in_use(node, true)) {
            Some(port) => taken.push(port.to_string()),
            None => return Ok(text),
        }
    }
    bail!(
        "ports for the nodes are in use ({}); choose others with --node-port",
        taken.join(", ")
    )
}

/// Returns a port of `node` that is in use.
///
/// Other errors do not count: the node may belong to another machine, or it reports the error when it starts.
fn port_in_use(node: &NodeEntry, is_nats_optional: bool) -> Option<u16> {
    // With `listen: 0.0.0.0`, the ports of another machine's node could be opened here.
    TcpListener::bind((node.host.as_str(), 0)).ok()?;
    Ports::bind(node)
        .and_then(|mut ports| ports.bind_nats(node, None, is_nats_optional))
        .err()?
        .port_in_use()
}

/// Returns the first node's NATS port: 4222, or 4232 and so on if that is in use. The nodes' own ports begin at `first`.
fn first_nats_port(first: u16) -> u16 {
    let ports = |nats: u16| (nats..nats + 3).flat_map(|port| [port, port + MONITOR_OFFSET]);
    let is_own = |port: u16| {
        [0, 100, 200, 1_000]
            .iter()
            .any(|offset| (first + offset..=first + offset + 2).contains(&port))
    };
    let candidates = (4222..4322).step_by(10).filter(|nats| !ports(*nats).any(is_own));
    candidates
        .clone()
        .find(|nats| ports(*nats).all(is_free))
        .or(candidates.min())
        .unwrap_or(4222)
}

/// Returns the lines that say where the nodes will take NATS clients.
pub(super) fn nats_lines(config: &Path, data_root: &Path) -> anyhow::Result<String> {
    let (mut addresses, mut warnings) = (Vec::new(), String::new());
    let file = read_config(config)?;
    for node in &file.nodes {
        let Some(port) = node.nats else { continue };
        if !is_running(data_root, node) && port_in_use(node, false) == Some(port) {
            writeln!(
                warnings,
                "{} takes no NATS clients, because another program has port {port}.",
                node.id
            )?;
        } else {
            addresses.push(node.address(port));
        }
    }
    if !addresses.is_empty() && file.nodes.iter().all(|node| node.nats != Some(4222)) && !is_free(4222) {
        warnings += "Another program has port 4222, so NATS clients need one of these addresses.\n";
    }
    let listen = std::env::var("WIBER_NATS_LISTEN")
        .ok()
        .and_then(|address| address.parse::<IpAddr>().ok());
    if file.users.is_none() && !file.insecure && listen.is_some_and(|address| !address.is_loopback()) {
        warnings += "Anybody who reaches the NATS ports may use them, because cluster.yaml has no `users`.\n";
    }
    let websocket = file.nodes.iter().find_map(|node| {
        Some(format!(
            "NATS over WebSocket: ws://{}\n",
            node.address(node.nats_websocket?)
        ))
    });
    Ok(nats_line(addresses.into_iter()) + &websocket.unwrap_or_default() + &warnings)
}

fn is_running(data_root: &Path, node: &NodeEntry) -> bool {
    File::open(data_root.join(&node.id).join(LOCK_FILE))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns the first free port from 8080, or 0, which lets the system choose.
pub(super) fn gateway_port() -> u16 {
    (8080..8100).find(|port| is_free(*port)).unwrap_or(0)
}

fn is_free(port: u16) -> bool {
    // On macOS, a port on all addresses can be opened although another program has it on one address.
    [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED]
        .iter()
        .all(|host| TcpListener::bind((*host, port)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_avoids_ports_in_use() {
        let block = wiber_testkit::PortBlock::claim();
        let (first, next) = (block.first, block.first + 3);
        let _admin_port = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 101)).unwrap();
        let text = with_free_ports([first, next]).unwrap();
        assert!(
            text.contains(&format!("n1, host: 127.0.0.1, port: {next}, nats: 4")),
            "{text}"
        );
        let error = with_free_ports([first]).unwrap_err().to_string();
        assert!(error.contains(&format!("in use ({})", first + 101)), "{error}");
    }
}
