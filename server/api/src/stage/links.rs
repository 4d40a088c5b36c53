//! The links between the nodes, and what travels on them.

use serde::{Deserialize, Serialize};
use wiber_protocol::status::{Fault, FaultKind};

use super::{Fate, Picture, PictureRow};
use crate::{injected, node_state::NodeState, view::NodeView, words::group_digits};

/// A link that is in trouble, in at least one direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Link {
    pub ends: [String; 2],
    pub label: String,
    /// Whether requests or their answers do not arrive at all.
    pub is_broken: bool,
    /// Whether the trouble was made on purpose.
    pub is_injected: bool,
}

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Hop {
    pub from: String,
    pub to: String,
    pub label: String,
    /// Whether it belongs to an election.
    pub is_ballot: bool,
    /// Whether no reaction to it was recorded.
    pub is_lost: bool,
}

impl Hop {
    pub fn new(from: &str, to: &str, label: String, is_ballot: bool) -> Self {
        Self {
            from: from.to_owned(),
            to: to.to_owned(),
            label,
            is_ballot,
            is_lost: false,
        }
    }

    /// Returns the hop of the entries from `first` to `last`.
    pub fn of_entries(from: &str, to: &str, first: u64, last: u64) -> Self {
        let label = if first < last {
            format!("{} entries", group_digits(last - first + 1))
        } else {
            format!("entry {}", group_digits(last))
        };
        Self::new(from, to, label, false)
    }
}

impl Link {
    pub fn joins(&self, one: &str, other: &str) -> bool {
        self.ends == [one, other] || self.ends == [other, one]
    }
}

pub(super) fn troubled_links(nodes: &[NodeView]) -> Vec<Link> {
    let faults: Vec<Fault> = nodes.iter().flat_map(injected::faults_of).collect();
    let suspects = |one: &NodeView, other: &NodeView| {
        let mut peers = one.live_status().into_iter().flat_map(|status| &status.peers);
        other.live && peers.any(|peer| peer.id == other.id && peer.is_suspected())
    };
    let link = |one: &NodeView, other: &NodeView| {
        let injected = |kind| {
            [(one, other), (other, one)].map(|(from, to)| {
                let is_it = |fault: &&Fault| fault.kind == kind && fault.node == from.id;
                let mut own = faults.iter().filter(is_it);
                Some(own.find(|fault| fault.to.as_ref() == Some(&to.id))?.amount)
            })
        };
        let most = |kind| injected(kind).into_iter().flatten().max();
        let (label, is_broken) = match (
            injected(FaultKind::Cut),
            most(FaultKind::Delay),
            most(FaultKind::Loss),
        ) {
            ([Some(_), Some(_)], ..) => ("cut".to_owned(), true),
            ([Some(_), None], ..) => (format!("cut towards {}", other.id), true),
            ([None, Some(_)], ..) => (format!("cut towards {}", one.id), true),
            (_, Some(ms), Some(percent)) => (format!("+{ms} ms, {percent} % lost"), false),
            (_, Some(ms), None) => (format!("+{ms} ms"), false),
            (_, None, Some(percent)) => (format!("{percent} % lost"), false),
            _ if suspects(one, other) || suspects(other, one) => ("silent".to_owned(), true),
            _ => return None,
        };
        Some(Link {
            ends: [one.id.clone(), other.id.clone()],
            label,
            is_broken,
            is_injected: !is_broken || most(FaultKind::Cut).is_some(),
        })
    };
    let pairs =
        (nodes.iter().enumerate()).flat_map(|(at, one)| nodes[..at].iter().map(move |other| (other, one)));
    pairs.filter_map(|(one, other)| link(one, other)).collect()
}

/// Returns what the nodes' reports show to be under way: a candidate's requests, and the leader's uncommitted entry.
pub(super) fn hops_under_way(picture: &Picture) -> Vec<Hop> {
    let mut hops = Vec::new();
    for from in &picture.rows {
        for to in picture.reachable_from(from) {
            match (from.state, from.cells().next_back()) {
                (NodeState::Candidate, _) if to.is_voter => {
                    hops.push(Hop::new(&from.node, &to.node, "vote?".to_owned(), true));
                }
                (NodeState::Leader, Some(last))
                    if last.fate == Fate::Open && !to.cells().any(|own| own.is(last)) =>
                {
                    hops.push(Hop::of_entries(&from.node, &to.node, last.index, last.index));
                }
                _ => {}
            }
        }
    }
    hops
}

impl Picture {
    fn reachable_from<'a>(&'a self, from: &'a PictureRow) -> impl Iterator<Item = &'a PictureRow> {
        self.rows.iter().filter(move |to| {
            let is_cut = |link: &Link| link.is_broken && link.joins(&from.node, &to.node);
            to.node != from.node && !to.is_outdated && !self.links.iter().any(is_cut)
        })
    }

    /// Returns the entries that the followers have received from the leader since the picture `before`.
    pub fn arrivals_since(&self, before: &Self) -> Vec<Hop> {
        let Some(leader) = self.rows.iter().find(|row| row.state == NodeState::Leader) else {
            return Vec::new();
        };
        let arrival = |row: &PictureRow| {
            let had = before.rows.iter().find(|old| old.node == row.node)?;
            let (had, has) = (had.cells().next_back()?, row.cells().next_back()?);
            (has.index > had.index && leader.cells().any(|own| own.is(has)))
                .then(|| Hop::of_entries(&leader.node, &row.node, had.index + 1, has.index))
        };
        self.reachable_from(leader).filter_map(arrival).collect()
    }
}
