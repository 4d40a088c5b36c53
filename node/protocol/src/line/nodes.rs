//! The answer to `NODES`: `OK nodes <cluster id> <name>=<host>:<port>…`.

use super::push_fmt;
use crate::{
    address::{self, NodeSpec},
    ids::ClusterId,
    status::MemberStatus,
};

/// The members of a cluster with their client addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodesLine {
    pub cluster_id: String,
    pub nodes: Vec<NodeSpec>,
}

/// A removed node refuses `NODES` with a reason and a list of members. This text separates the two.
const REFERRAL_SEPARATOR: &str = "; last known members: ";

impl NodesLine {
    /// Formats the members' addresses as a referral. A removed node appends the referral when it refuses `NODES`, so
    /// that its clients can find the other members.
    pub fn referral(&self) -> String {
        let addresses = self
            .nodes
            .iter()
            .map(|node| address::host_and_port(&node.host, node.port));
        [REFERRAL_SEPARATOR, &addresses.collect::<Vec<_>>().join(",")].concat()
    }

    /// Parses the [referral](Self::referral) at the end of `refusal`, and returns its addresses.
    pub fn referred(refusal: &str) -> Option<Vec<NodeSpec>> {
        address::parse_list(refusal.split_once(REFERRAL_SEPARATOR)?.1).ok()
    }

    /// Builds the line from the fields of a node's status. Returns `None` if the node is in no cluster.
    pub fn of_status(cluster_id: Option<ClusterId>, members: &[MemberStatus]) -> Option<Self> {
        let spec = |member: &MemberStatus| NodeSpec {
            id: member.id.clone(),
            host: member.host.clone(),
            port: member.port,
        };
        Some(Self {
            cluster_id: cluster_id?.to_string(),
            nodes: members.iter().map(spec).collect(),
        })
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        push_fmt(out, format_args!("OK nodes {}", self.cluster_id));
        for NodeSpec { id, host, port } in &self.nodes {
            push_fmt(out, format_args!(" {id}={}", address::host_and_port(host, *port)));
        }
        out.push(b'\n');
    }

    /// Parses an `OK nodes` line. Returns `None` for any other line. Ignores unknown words, so that later versions can
    /// add some.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("OK nodes ")?.split_whitespace();
        let node = |word: &str| {
            let (id, address) = word
                .split_once('=')
                .filter(|(_, address)| address.contains(':'))?;
            let (host, port) = address::parse(address).ok()?;
            let (id, host) = (id.to_owned(), host.to_owned());
            Some(NodeSpec { id, host, port })
        };
        Some(Self {
            cluster_id: words.next()?.to_owned(),
            nodes: words.filter_map(node).collect(),
        })
    }
}
