//! Finds or writes the configuration of `wiber up`, and chooses free ports.

use std::{
    fmt::Write as _,
    fs::{self, File, TryLockError},
    io::Write as _,
    iter::once,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use rand::seq::SliceRandom as _;
use wiber_net::ports::Ports;
use wiber_protocol::{
    address::DEFAULT_PORT,
    config::{ConfigFile, MAX_PORT, NodeEntry},
    lock::LOCK_FILE,
};

use super::{UpOptions, claims::ClaimedResources};
use crate::{
    nodes::{DEFAULT_CONFIG, config_from_environment, config_in_current_folder, read_config},
    output::{nats_line, warn},
};

/// In a new configuration, a node's monitoring port is this far above its NATS port.
const MONITOR_OFFSET: u16 = 4_000;

/// The first line of a generated configuration. It marks the file as written by `wiber up`.
const GENERATED_CONFIG_HEADER: &str =
    "# Clients connect to `port`. Each node also uses port + 100, port + 200 and port + 1000.\n";
const NATS_CONFIG_LINES: &str =
    "# A node starts without a NATS port that another program has.\nnats: { optional: true }\n";
const HOST: &str = "127.0.0.1";

/// Finds or creates a valid configuration file whose ports are free. Returns its path, and those of its optional NATS
/// ports that another `wiber up` has claimed.
pub(super) fn config(
    options: &UpOptions,
    claims: &mut ClaimedResources,
) -> anyhow::Result<(PathBuf, Vec<u16>)> {
    let named = options.config.clone().or_else(config_from_environment);
    let (is_named, default) = (named.is_some(), Path::new(DEFAULT_CONFIG));
    let path = named
        .or_else(config_in_current_folder)
        .unwrap_or(default.to_owned());
    let is_own = !is_named && path == default;
    if is_own && !default.parent().is_none_or(|folder| claims.claim_folder(folder)) {
        bail!("`wiber up` already runs with {DEFAULT_CONFIG}; for a second cluster, use another folder");
    }
    if is_own && !path.exists() {
        let nodes = match options.node_port {
            Some(port) => free_nodes([port], claims)?,
            None => free_nodes(first_ports(), claims)?,
        };
        write(
            &path,
            &format!("{GENERATED_CONFIG_HEADER}{NATS_CONFIG_LINES}nodes:\n{nodes}"),
        )?;
        return Ok((path, Vec::new()));
    }
    let (file, name) = (read_config(&path)?, path.display().to_string());
    if options
        .node_port
        .is_some_and(|port| file.nodes.iter().all(|node| node.port != port))
    {
        bail!("--node-port is for a new configuration; change the ports in {name}");
    }
    // Check only the stopped nodes. The gateway takes over the running ones, and does not start them again.
    let stopped: Vec<_> = (file.nodes.iter())
        .filter(|node| !is_running(&options.data_root, node))
        .collect();
    let may_move = is_own && options.node_port.is_none() && stopped.len() == file.nodes.len();
    let generated = may_move.then(|| GeneratedConfig::read(&path, &file)).flatten();
    let claimed = claims.release_on_error(|claims| match claim_all(&file, claims) {
        taken if taken.is_empty() => Ok(taken),
        taken => generated.map_or(Ok(taken), Err),
    });
    let taken = match claimed {
        Ok(taken) => taken,
        Err(GeneratedConfig { text, nodes }) => {
            let free = free_nodes(port_candidates(file.nodes[0].port).chain(first_ports()), claims)?;
            write(&path, &text.replacen(&nodes, &free, 1))?;
            warn(&format!(
                "another `wiber up` has ports of this cluster, so {name} now has other ones"
            ));
            return Ok((path, Vec::new()));
        }
    };
    for node in stopped {
        let mut needed = once(node.port).chain(nats_ports(node).filter(|_| !file.nats.optional));
        let untaken = without_nats_ports(node, &taken);
        if let Some(port) =
            (needed.find(|port| taken.contains(port))).or_else(|| port_in_use(&untaken, file.nats.optional))
        {
            bail!(
                "port {port} of {} is in use, perhaps by another cluster; stop that program, or change the ports in {name}",
                node.id
            );
        }
    }
    Ok((path, taken))
}

/// A configuration that this command has generated, and whose list of nodes has not been edited.
struct GeneratedConfig {
    text: String,
    /// The lines of the nodes in `text`.
    nodes: String,
}

impl GeneratedConfig {
    fn read(path: &Path, file: &ConfigFile) -> Option<Self> {
        let [first, _, _] = &file.nodes[..] else {
            return None;
        };
        let nats = first
            .nats
            .filter(|port| port.checked_add(MONITOR_OFFSET + 3).is_some())?;
        let (text, nodes) = (fs::read_to_string(path).ok()?, node_lines(first.port, nats));
        (text.starts_with(GENERATED_CONFIG_HEADER) && text.contains(&nodes)).then_some(Self { text, nodes })
    }
}

/// Replaces the file atomically, so that no other command reads a half-written file.
fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || {
        let path = path.canonicalize().unwrap_or(path.to_owned());
        let partial = path.with_added_extension("partial");
        let mut file = File::create(&partial)?;
        if let Ok(old) = path.metadata() {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(partial, path)
    };
    write().with_context(|| format!("`wiber up` needs a folder in which it can create {DEFAULT_CONFIG}"))
}

/// Returns the ports that a new cluster tries for its first node. The gaps between them leave room for the ports that are
/// derived from the first port.
fn first_ports() -> impl Iterator<Item = u16> {
    let starts = [0, 300, 600, 2_000, 2_300].map(|gap| DEFAULT_PORT + gap);
    starts
        .into_iter()
        .flat_map(|start| (start..start + 100).step_by(10))
}

/// Returns the ports to try as a cluster's first port. A default port has no alternatives. For a port that the user
/// chose, the candidates are `first`, `first + 3` and `first + 6`.
fn port_candidates(first: u16) -> impl Iterator<Item = u16> {
    let count = if first_ports().any(|port| port == first) {
        1
    } else {
        3
    };
    (first..MAX_PORT - 1).step_by(3).take(count)
}

fn node_lines(first: u16, first_nats: u16) -> String {
    let line = |at: u16| {
        let (number, port, nats) = (at + 1, first + at, first_nats + at);
        let monitor = nats + MONITOR_OFFSET;
        format!(
            "  - {{ id: n{number}, host: {HOST}, port: {port}, nats: {nats}, nats_monitor: {monitor} }}\n"
        )
    };
    [0, 1, 2].map(line).concat()
}

/// Returns the configuration lines for three nodes. Tries each port in `firsts` as the first node's port, until all
/// ports that the nodes need are free.
fn free_nodes(
    firsts: impl IntoIterator<Item = u16>,
    claims: &mut ClaimedResources,
) -> anyhow::Result<String> {
    let mut taken = Vec::new();
    for first in firsts {
        let text = format!(
            "nodes:\n{}",
            node_lines(first, unrelated_nats_ports(first).next().unwrap_or(4222))
        );
        let file = ConfigFile::parse_bytes(text.as_bytes(), DEFAULT_CONFIG)?;
        let claimed = claims.release_on_error(|claims| {
            let in_use = file.nodes.iter().find_map(|node| {
                let node = without_nats_ports(node, &nats_ports(node).collect::<Vec<_>>());
                if claims.claim_port(HOST, node.port) {
                    port_in_use(&node, true)
                } else {
                    Some(node.port)
                }
            });
            in_use.map_or(Ok(()), Err)
        });
        match claimed {
            Ok(()) => return Ok(node_lines(first, first_nats_port(first, claims)?)),
            Err(port) => taken.push(port.to_string()),
        }
    }
    bail!(
        "ports for the nodes are in use ({}); choose others with --node-port",
        taken.join(", ")
    )
}

/// Claims the ports of three nodes for a temporary cluster, and returns its configuration. The ports start at 61000: Linux
/// does not assign those to outgoing connections, and no other cluster chooses them automatically.
pub(super) fn temporary_config(claims: &mut ClaimedResources) -> anyhow::Result<(String, ConfigFile)> {
    let starts = [61_000, 61_400, 63_000, 63_400];
    let mut firsts: Vec<u16> = starts
        .into_iter()
        .flat_map(|start| (start..start + 99).step_by(3))
        .collect();
    // Try the ports in random order, because a client left over from an earlier test might still be connecting to that
    // test's ports.
    firsts.shuffle(&mut rand::rng());
    for first in firsts {
        let line = |at: u16| {
            let (number, port, nats) = (at + 1, first + at, first + at + 300);
            format!("  - {{ id: n{number}, host: {HOST}, port: {port}, nats: {nats} }}\n")
        };
        let text = format!("nodes:\n{}", [0, 1, 2].map(line).concat());
        let file = ConfigFile::parse_bytes(text.as_bytes(), DEFAULT_CONFIG)?;
        let are_free = |claims: &mut ClaimedResources| {
            claim_all(&file, claims).is_empty()
                && file.nodes.iter().all(|node| port_in_use(node, false).is_none())
        };
        if claims
            .release_on_error(|claims| are_free(claims).then_some(()).ok_or(()))
            .is_ok()
        {
            return Ok((text, file));
        }
    }
    bail!("the ports from 61000 to 64500 are in use; stop some of the temporary clusters")
}

fn nats_ports(node: &NodeEntry) -> impl Iterator<Item = u16> {
    [node.nats, node.nats_monitor, node.nats_websocket]
        .into_iter()
        .flatten()
}

/// Returns a copy of `node` without the NATS ports that are listed in `ports`.
fn without_nats_ports(node: &NodeEntry, ports: &[u16]) -> NodeEntry {
    let mut node = node.clone();
    for port in [&mut node.nats, &mut node.nats_monitor, &mut node.nats_websocket] {
        port.take_if(|port| ports.contains(port));
    }
    node
}

/// Claims the ports of all nodes. Returns the ports that another `wiber up` has already claimed.
fn claim_all(file: &ConfigFile, claims: &mut ClaimedResources) -> Vec<u16> {
    let of_nodes = file.nodes.iter().flat_map(|node| {
        once(node.port)
            .chain(nats_ports(node))
            .map(|port| (node.host.as_str(), port))
    });
    let taken = of_nodes.filter(|&(host, port)| !claims.claim_port(host, port));
    taken.map(|(_, port)| port).collect()
}

/// Returns a port of `node` that is in use.
///
/// Other bind errors are ignored: either the node belongs to another machine, or the node will report the error itself
/// when it starts.
fn port_in_use(node: &NodeEntry, is_nats_optional: bool) -> Option<u16> {
    // If the node's host cannot be bound, the node belongs to another machine, so skip it. With `listen: 0.0.0.0`, the
    // test below would otherwise open that node's ports on this machine.
    TcpListener::bind((node.host.as_str(), 0)).ok()?;
    Ports::bind(node)
        .and_then(|mut ports| ports.bind_nats(node, None, is_nats_optional))
        .err()?
        .port_in_use()
}

/// Returns the NATS and monitoring ports of three nodes.
fn nats_block(first_nats: u16) -> impl Iterator<Item = u16> {
    (first_nats..first_nats + 3).flat_map(|port| [port, port + MONITOR_OFFSET])
}

/// Returns the candidates for the first NATS port: 4222, 4232 and so on. Skips a candidate if it would collide with the
/// nodes' other ports, which start at `first`.
fn unrelated_nats_ports(first: u16) -> impl Iterator<Item = u16> {
    let is_own = move |port: u16| {
        [0, 100, 200, 1_000]
            .iter()
            .any(|offset| (first + offset..=first + offset + 2).contains(&port))
    };
    (4222..4822)
        .step_by(10)
        .filter(move |nats| !nats_block(*nats).any(is_own))
}

/// Claims a block of free NATS and monitoring ports, and returns the first NATS port. Avoids the nodes' other ports,
/// which start at `first`.
fn first_nats_port(first: u16, claims: &mut ClaimedResources) -> anyhow::Result<u16> {
    let mut claim = |nats: &u16| {
        let all = |claims: &mut ClaimedResources| nats_block(*nats).all(|port| claim_free(port, claims));
        claims
            .release_on_error(|claims| all(claims).then_some(()).ok_or(()))
            .is_ok()
    };
    let free = unrelated_nats_ports(first).find(|nats| claim(nats));
    free.context("the NATS ports from 4222 to 4814 are in use; write a cluster.yaml with other ones")
}

/// Returns the output lines that list the nodes' NATS addresses. `taken` lists the ports that another `wiber up` has
/// claimed.
pub(super) fn nats_lines(config: &Path, data_root: &Path, taken: &[u16]) -> anyhow::Result<String> {
    let (mut addresses, mut warnings) = (Vec::new(), String::new());
    let file = read_config(config)?;
    for node in &file.nodes {
        let Some(port) = node.nats else { continue };
        let is_in_use =
            || taken.contains(&port) || port_in_use(&without_nats_ports(node, taken), false) == Some(port);
        if !is_running(data_root, node) && is_in_use() {
            writeln!(
                warnings,
                "{} takes no NATS clients, because another program has port {port}.",
                node.id
            )?;
        } else {
            addresses.push(node.address(port));
        }
    }
    if !addresses.is_empty()
        && file.nodes.iter().all(|node| node.nats != Some(4222))
        && !claim_free(4222, &mut ClaimedResources::default())
    {
        warnings += "Another program has port 4222, so NATS clients need one of these addresses.\n";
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

/// Claims the first free port from 8080 to 8099. If all are in use, returns 0, so that the system chooses a port.
pub(super) fn gateway_port(claims: &mut ClaimedResources) -> u16 {
    (8080..8100).find(|port| claim_free(*port, claims)).unwrap_or(0)
}

fn claim_free(port: u16, claims: &mut ClaimedResources) -> bool {
    let claim = |claims: &mut ClaimedResources| {
        (claims.claim_port(HOST, port) && is_free(port))
            .then_some(())
            .ok_or(())
    };
    claims.release_on_error(claim).is_ok()
}

fn is_free(port: u16) -> bool {
    // Test both addresses: on macOS, binding a port on all addresses succeeds even if another program has bound it on
    // one address.
    [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED]
        .iter()
        .all(|host| TcpListener::bind((*host, port)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clusters_get_different_ports_before_either_has_started() {
        let block = wiber_testkit::PortBlock::claim();
        let mut claims = [ClaimedResources::default(), ClaimedResources::default()];
        let mut ports = std::collections::BTreeSet::new();
        for claims in &mut claims {
            let text = format!(
                "nodes:\n{}",
                free_nodes([block.first, block.first + 3], claims).unwrap()
            );
            for node in ConfigFile::parse_bytes(text.as_bytes(), "").unwrap().nodes {
                ports.extend(nats_ports(&node).chain([node.port]));
            }
        }
        assert_eq!(ports.len(), 2 * 3 * 3);
    }

    #[test]
    fn a_new_cluster_avoids_ports_in_use() {
        let block = wiber_testkit::PortBlock::claim();
        let (first, next) = (block.first, block.first + 3);
        let _admin_port = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 101)).unwrap();
        let text = free_nodes([first, next], &mut ClaimedResources::default()).unwrap();
        assert!(
            text.contains(&format!("n1, host: 127.0.0.1, port: {next}, nats: 4")),
            "{text}"
        );
        let error = free_nodes([first], &mut ClaimedResources::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains(&format!("in use ({})", first + 101)), "{error}");
    }
}
